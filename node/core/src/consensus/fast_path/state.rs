//! The volatile state of one replica's fast paths.

use std::collections::BTreeMap;

use raft::eraftpb::EntryType;

use super::pending_reads::PendingReads;
use super::pending_writes::PendingWrites;
use super::read_leases::{HeldLease, LeasePromises};
use super::round_trips::RoundTrips;
use crate::api::fast_path::LogPosition;
use crate::api::write::ProposalWaiter;
use crate::catalog::wan_settings::ReadLeases;
use crate::config::FastPathBugs;
use crate::consensus::raft_view::RaftView;
use crate::ids::{ReplicaId, RequestId};
use crate::time::Now;

/// A replica's state for follower commit, quorum reads and read leases.
#[derive(Default)]
pub(crate) struct FastPathState {
    /// The keyspace's setting.
    pub(in crate::consensus) read_leases: ReadLeases,
    pub(in crate::consensus) bugs: FastPathBugs,
    pub(in crate::consensus) round_trips: RoundTrips,
    /// The highest commit index that a leader has sent although this log ended before it.
    pub(in crate::consensus) lost_through: u64,
    /// The last entry that any leader is known to have announced.
    pub(super) announced: LogPosition,
    /// The last entry that this replica has reported as stored.
    pub(super) reported: LogPosition,
    pub(super) in_term: TermState,
    pub(super) reads: PendingReads,
    pub(super) pending_writes: PendingWrites,
    pub(super) lease: HeldLease,
    pub(super) promises: LeasePromises,
}

/// The part of the fast paths' state that is valid in one term only.
#[derive(Default)]
pub(super) struct TermState {
    pub(super) term: u64,
    /// The durable log of each other replica. A leader learns it from append responses, and a
    /// follower from reports.
    pub(super) copies: BTreeMap<ReplicaId, DurableCopy>,
    /// At the leader, the writes that are proposed and not yet announced.
    pub(super) proposed: Vec<ProposalWaiter>,
    /// At a follower, the request that waits for each write that it has forwarded.
    pub(super) forwarded: BTreeMap<ProposalWaiter, RequestId>,
}

/// The durable part of another replica's log.
#[derive(Default)]
pub(super) struct DurableCopy {
    pub(super) index: u64,
    /// The replicas that must have an entry before this copy of it counts toward a commit.
    pub(super) lease_holders: Vec<ReplicaId>,
}

impl FastPathState {
    /// Creates the state of a replica. `has_restarted` is true if the replica existed before.
    pub(in crate::consensus) fn new(bugs: FastPathBugs, has_restarted: bool) -> Self {
        Self {
            bugs,
            promises: LeasePromises::new(has_restarted && !bugs.promise_lost_in_restart.is_on()),
            ..Self::default()
        }
    }

    /// Returns the state of `term`, after discarding that of an earlier term.
    pub(super) fn enter_term(&mut self, term: u64) -> &mut TermState {
        if self.in_term.term != term {
            self.in_term = TermState {
                term,
                ..TermState::default()
            };
        }
        &mut self.in_term
    }

    /// Discards the polls and read leases, whose majorities may no longer be majorities after a
    /// membership change or a Raft snapshot.
    pub(in crate::consensus) fn reset_reads(&mut self) {
        if !self.bugs.poll_survives_conf_change.is_on() {
            self.reads.cancel();
            self.lease.drop_grants();
        }
    }

    /// Ends expired promises, and samples the log for the round trips. `opened_ns` is the time of the
    /// replica's start.
    pub(super) fn tick(&mut self, view: RaftView<'_>, now: Now, opened_ns: u64) {
        let last_index = view.last_position().index;
        self.promises.tick(now, opened_ns, last_index);
        if self.bugs.promise_ends_with_term.is_on() {
            self.promises.inject_loss_in_new_term(view.term());
        }
        self.round_trips.record_log_end(now, last_index);
    }

    /// Whether no read, lease, forwarded write or report depends on the next tick.
    pub(in crate::consensus) fn is_idle(&self, view: RaftView<'_>, now: Now) -> bool {
        self.reads.is_empty()
            && self.promises.is_empty()
            && self.in_term.forwarded.is_empty()
            && (self.read_leases == ReadLeases::Off || !self.lease.is_wanted(now))
            && !self.round_trips.is_active(now)
            && !self.has_unannounced_entries(view)
    }

    /// Whether this replica is a voter with a complete state, and knows of no membership change in
    /// progress.
    pub(super) fn is_stable(&self, view: RaftView<'_>) -> bool {
        let (log, raft_log) = (view.log(), &view.raft.raft_log);
        let unapplied = (view.machine.applied()..=log.last_entry_index()).skip(1);
        let mut unapplied = unapplied
            .filter_map(|index| log.entry(index))
            .chain(raft_log.unstable_entries());
        view.is_voter(view.replica)
            && log.conf().voters_outgoing.is_empty()
            && view.can_apply
            && raft_log.unstable_snapshot().is_none()
            && view.applied_log_position().is_some()
            && !self.has_lost_entries(view)
            && unapplied.all(|entry| entry.get_entry_type() == EntryType::EntryNormal)
    }

    /// Discards the record of the durable log of `replica`, which has lost entries.
    pub(in crate::consensus) fn forget_copy(&mut self, replica: ReplicaId) {
        self.in_term.copies.remove(&replica);
    }

    /// Whether the store is an old copy that is missing entries which this replica has acknowledged.
    pub(super) fn has_lost_entries(&self, view: RaftView<'_>) -> bool {
        view.raft.raft_log.last_index() < self.lost_through || view.log().is_vote_held()
    }
}

impl TermState {
    /// Records a replica's durable log, unless a later message has overtaken this one.
    pub(super) fn record_copy(&mut self, replica: ReplicaId, copy: DurableCopy) {
        if copy.index >= self.durable_index(replica) {
            self.copies.insert(replica, copy);
        }
    }

    /// Returns the index up to which the log of `replica` is known to be durable.
    pub(super) fn durable_index(&self, replica: ReplicaId) -> u64 {
        self.copies.get(&replica).map_or(0, |copy| copy.index)
    }
}
