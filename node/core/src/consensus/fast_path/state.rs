//! The volatile state of one replica's fast paths.

use std::collections::BTreeMap;

use super::pending_reads::PendingReads;
use super::pending_writes::PendingWrites;
use super::read_leases::{HeldLease, LeasePromises};
use super::round_trips::RoundTrips;
use crate::api::fast_path::LogPosition;
use crate::api::write::ProposalWaiter;
use crate::catalog::wan_settings::ReadLeases;
use crate::config::FastPathBugs;
use crate::ids::{ReplicaId, RequestId};

/// A replica's state for follower commit, quorum reads and read leases.
#[derive(Default)]
pub(in crate::consensus) struct FastPathState {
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
