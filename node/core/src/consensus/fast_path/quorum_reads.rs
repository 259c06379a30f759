//! Determines when a replica's own state is recent enough for a linearizable read.
//!
//! Every committed entry is in the logs of a majority. The greatest last entry of any majority is
//! therefore an upper bound for all entries that were committed when the read arrived. A replica
//! that holds a read lease has all committed entries in its own log, and needs no poll.

use std::collections::BTreeMap;

use az::SaturatingAs;
use bytes::Bytes;

use super::pending_reads::{FinishedReads, LocalRead};
use super::state::FastPathState;
use super::{has_fast_paths, send};
use crate::api::fast_path::{FastPathBody, LogPosition, Poll, PollId, PollResponse};
use crate::api::inputs_outputs::{Outputs, SyncReadStep};
use crate::catalog::wan_settings::ReadLeases;
use crate::consensus::raft_view::RaftView;
use crate::ids::{ReplicaId, RequestId};
use crate::limits::{LOCAL_READ_WAIT_MS_MAX, READ_LEASE_MS, READ_LEASE_PROMISE_MS};
use crate::node_context::NodeContext;
use crate::time::Now;
use crate::tracker::RequestTracker;

impl FastPathState {
    /// Whether this replica may be able to serve a linearizable read without a read index.
    pub(crate) fn can_read_locally(&self, view: RaftView<'_>) -> bool {
        has_fast_paths(view)
            && view.knows_leader()
            && (!view.is_leader() || self.may_hold_lease(view))
    }

    /// `longest_ms` is the longest round trip to the group's zones. It bounds the estimate from polls,
    /// which includes the time in queues.
    pub(super) fn queue_read(
        &mut self,
        now: Now,
        longest_ms: u64,
        ticket: RequestId,
        key: Option<Bytes>,
    ) {
        let limit_ms = longest_ms.max(LOCAL_READ_WAIT_MS_MAX);
        let round_trip_ms = match self.round_trips.shortest_us() / 1_000 {
            0 if longest_ms > LOCAL_READ_WAIT_MS_MAX => longest_ms,
            measured_ms => measured_ms.min(limit_ms),
        };
        let deadline_ns = now.after_ms(LOCAL_READ_WAIT_MS_MAX + round_trip_ms);
        self.reads.arrived.push(LocalRead {
            ticket,
            key,
            deadline_ns,
        });
        self.lease.record_read(now);
    }

    /// Sends a poll if one is needed, and returns the reads that have stopped waiting. Called once
    /// the turn's batch is written.
    pub(crate) fn advance_local_reads(
        &mut self,
        view: RaftView<'_>,
        node: &NodeContext,
        tracker: &mut RequestTracker,
    ) -> FinishedReads {
        let mut reads = std::mem::take(&mut self.reads.arrived);
        let Some(applied) = view.applied_log_position().filter(|_| view.can_apply) else {
            self.reads.fall_back(reads);
            self.reads.cancel();
            return self.reads.take_finished(LogPosition::default());
        };

        let needs_poll = self.is_poll_due(view, node.now);
        if reads.is_empty() && !needs_poll {
            return self.reads.take_finished(applied);
        }
        if !self.is_stable(view) {
            self.reads.fall_back(reads);
            return self.reads.take_finished(applied);
        }

        if self.lease.count_grantors(node.now, applied) + 1 >= view.majority() {
            let last_index = view.last_position().index;
            tracker.observe_sync_read(node, view.id, || SyncReadStep::LeaseHeld { last_index });
            self.queue_lease_reads(view, std::mem::take(&mut reads));
        } else if view.is_leader() {
            self.reads.fall_back(reads.drain(..));
        } else if self.bugs.read_joins_running_poll.is_on() {
            self.reads.inject_late_join(&mut reads);
        }

        if needs_poll || !reads.is_empty() {
            self.send_poll(view, node, reads, &mut tracker.out);
        }
        self.reads.take_finished(applied)
    }

    /// Makes each read wait for the unapplied entries that may be committed and affect its key.
    fn queue_lease_reads(&mut self, view: RaftView<'_>, reads: Vec<LocalRead>) {
        let raft_log = &view.raft.raft_log;
        let applied = view.machine.applied();
        let through = if self.bugs.lease_ignores_pending.is_on() {
            applied
        } else if view.has_committed_in_term() {
            raft_log.committed.max(self.announced_index(view))
        } else {
            raft_log.last_index()
        };

        let unapplied = (applied..=through)
            .skip(1)
            .filter_map(|index| raft_log.store.entry(index));
        self.pending_writes.refresh(unapplied, self.bugs);
        for read in reads {
            let position = self.pending_writes.last_affecting(read.key.as_ref());
            self.reads.await_entry(position, read);
        }
    }

    fn may_hold_lease(&self, view: RaftView<'_>) -> bool {
        match self.read_leases {
            ReadLeases::Off => false,
            ReadLeases::Leader => view.is_leader(),
            ReadLeases::All => true,
        }
    }

    /// Whether a poll is needed to renew the read lease or to measure round trips.
    pub(super) fn is_poll_due(&self, view: RaftView<'_>, now: Now) -> bool {
        let needs_renewal = self.may_hold_lease(view) && self.lease.is_renewal_due(now);
        (needs_renewal || self.round_trips.is_measurement_due(now)) && has_fast_paths(view)
    }

    fn send_poll(
        &mut self,
        view: RaftView<'_>,
        node: &NodeContext,
        reads: Vec<LocalRead>,
        out: &mut Outputs,
    ) {
        let mut last = view.last_position();
        if self.bugs.poll_ignores_own_log.is_on() {
            last = LogPosition::default();
        }
        let wants_lease = self.may_hold_lease(view) && self.lease.begin_renewal(node.now);
        self.round_trips.record_poll(node.now);
        let count = reads.len().saturating_as::<u64>();
        let number = self.reads.open_poll(node.now, last, reads);
        let poll = Poll {
            id: PollId {
                boot: node.boot_id,
                number,
            },
            wants_lease,
            reads: count,
        };

        // A witness is polled only by a leader that needs it for a majority.
        let is_polled = |voter: &ReplicaId| !view.is_witness_replica(*voter) || view.uses_witness;
        for voter in view
            .voters()
            .filter(|voter| *voter != view.replica && is_polled(voter))
        {
            send(view, voter, FastPathBody::Poll(poll), out);
        }
    }

    /// Returns whether this replica has responded.
    pub(super) fn respond_to_poll(
        &mut self,
        view: RaftView<'_>,
        now: Now,
        from: ReplicaId,
        poll: Poll,
        out: &mut Outputs,
    ) -> bool {
        // Only a leader's heartbeat reveals that the store is an old copy.
        if !view.knows_leader() || self.has_lost_entries(view) {
            return false;
        }

        let is_from_leader = from.0 == view.raft.leader_id;
        // After a restart, the stored term shows whether the replica may have granted leases.
        let grants_lease = poll.wants_lease
            && view.log().hard_state().term == view.term()
            && (is_from_leader || self.may_grant_to_follower(view, now, from));
        if grants_lease {
            self.promises.grant(now, from);
        }
        if poll.reads > 0 && self.read_leases == ReadLeases::Leader {
            self.round_trips.record_activity(now);
        }

        let round_trips_us = if is_from_leader {
            self.round_trips.own_us()
        } else {
            BTreeMap::new()
        };
        let response = PollResponse {
            id: poll.id,
            last: view.last_position(),
            announced: self.announced,
            grants_lease,
            round_trips_us,
        };
        send(view, from, FastPathBody::PollResponse(response), out);
        true
    }

    /// Whether this replica is the leader, and `follower` acknowledges entries promptly. Any grant
    /// would be safe, but a slow holder delays all writes.
    fn may_grant_to_follower(&mut self, view: RaftView<'_>, now: Now, follower: ReplicaId) -> bool {
        let stored = self.enter_term(view.raft.term).durable_index(follower);
        view.is_leader()
            && view.is_voter(follower)
            && stored > 0
            && self.promises.check_progress(now, follower, stored)
    }

    /// Handles a response to this replica's poll. Returns whether a read may be ready.
    pub(super) fn receive_poll_response(
        &mut self,
        view: RaftView<'_>,
        node: &NodeContext,
        from: ReplicaId,
        response: PollResponse,
    ) -> bool {
        let (bugs, majority) = (self.bugs, view.majority());
        let is_own = response.id.boot == node.boot_id || bugs.poll_id_reused.is_on();
        if !is_own || !view.is_voter(from) {
            return false;
        }

        self.announced = self.announced.max(response.announced);
        let Some(sent) =
            self.reads
                .record_response(response.id.number, from, response.last, majority)
        else {
            return false;
        };

        let elapsed_us = node.now.mono_ns.saturating_sub(sent.mono_ns) / 1_000;
        self.round_trips
            .record_sample(node.now, from, elapsed_us, response.round_trips_us);
        self.round_trips.retain(&view.log().conf().voters);

        if response.grants_lease {
            let start = if bugs.lease_timed_from_reply.is_on() {
                node.now
            } else {
                sent
            };
            let lease_ms = if bugs.lease_without_margin.is_on() {
                READ_LEASE_PROMISE_MS
            } else {
                READ_LEASE_MS
            };
            let floor = if bugs.lease_without_floor.is_on() {
                LogPosition::default()
            } else {
                response.last
            };
            self.lease.add_grant(from, floor, start.after_ms(lease_ms));
        }
        self.reads.awaits_entries()
    }
}
