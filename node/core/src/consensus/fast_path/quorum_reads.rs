//! Determines when a replica's own state is recent enough for a linearizable read.
//!
//! Every committed entry is in the logs of a majority. The greatest last entry of any majority is
//! therefore an upper bound for all entries that were committed when the read arrived. A replica
//! that holds a read lease has all committed entries in its own log, and needs no poll.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::pending_reads::{FinishedReads, LocalRead};
use crate::api::fast_path::{FastPathBody, LogPosition, Poll, PollId, PollResponse};
use crate::api::inputs_outputs::{Outputs, SyncReadStep};
use crate::catalog::wan_settings::ReadLeases;
use crate::consensus::Group;
use crate::ids::{ReplicaId, RequestId};
use crate::limits::{LOCAL_READ_WAIT_MS_MAX, READ_LEASE_MS, READ_LEASE_PROMISE_MS};
use crate::node_context::NodeContext;
use crate::time::Now;
use crate::tracker::RequestTracker;

impl Group {
    /// Whether this replica may be able to serve a linearizable read without a read index.
    pub(crate) fn can_read_locally(&self) -> bool {
        self.has_fast_paths()
            && self.leader().is_some()
            && (!self.is_leader() || self.may_hold_lease())
    }

    /// Queues a linearizable read for the end of the next turn. `key` is the only key that it
    /// depends on, if there is one.
    pub(crate) fn queue_local_read(&mut self, now: Now, ticket: RequestId, key: Option<Bytes>) {
        let round_trip_ms = self.fast_path.round_trips.shortest_us() / 1_000;
        let deadline_ns =
            now.after_ms(LOCAL_READ_WAIT_MS_MAX + round_trip_ms.min(LOCAL_READ_WAIT_MS_MAX));
        self.fast_path.reads.arrived.push(LocalRead {
            ticket,
            key,
            deadline_ns,
        });
        self.fast_path.lease.record_read(now);
        self.count_reads(self.replica, 1);
    }

    /// Sends a poll if one is needed, and returns the reads that have stopped waiting. Called once
    /// the turn's batch is written.
    pub(crate) fn advance_local_reads(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
    ) -> FinishedReads {
        let mut reads = std::mem::take(&mut self.fast_path.reads.arrived);
        let Some(applied) = self.applied_log_position().filter(|_| self.can_apply()) else {
            self.fast_path.reads.fall_back(reads);
            self.fast_path.reads.cancel();
            return self.fast_path.reads.take_finished(LogPosition::default());
        };
        let needs_poll = self.is_poll_due(node.now);
        if reads.is_empty() && !needs_poll {
            return self.fast_path.reads.take_finished(applied);
        }
        if !self.is_stable() {
            self.fast_path.reads.fall_back(reads);
            return self.fast_path.reads.take_finished(applied);
        }
        if self.fast_path.lease.count_grantors(node.now, applied) + 1 >= self.majority() {
            let last_index = self.last_position().index;
            tracker.observe_sync_read(node, self.id, || SyncReadStep::LeaseHeld { last_index });
            self.queue_lease_reads(std::mem::take(&mut reads));
        } else if self.is_leader() {
            self.fast_path.reads.fall_back(reads.drain(..));
        } else if self.fast_path.bugs.read_joins_running_poll.is_on() {
            self.fast_path.reads.inject_late_join(&mut reads);
        }
        if needs_poll || !reads.is_empty() {
            self.send_poll(node, reads, &mut tracker.out);
        }
        self.fast_path.reads.take_finished(applied)
    }

    /// Makes each read wait for the unapplied entries that may be committed and affect its key.
    fn queue_lease_reads(&mut self, reads: Vec<LocalRead>) {
        let raft_log = &self.raft.raft.raft_log;
        let applied = self.machine.applied();
        let through = if self.fast_path.bugs.lease_ignores_pending.is_on() {
            applied
        } else if self.has_committed_in_term() {
            raft_log.committed.max(self.announced_index())
        } else {
            raft_log.last_index()
        };
        let state = &mut self.fast_path;
        let unapplied = (applied..=through)
            .skip(1)
            .filter_map(|index| raft_log.store.entry(index));
        state.pending_writes.refresh(unapplied, state.bugs);
        for read in reads {
            let position = state.pending_writes.last_affecting(read.key.as_ref());
            state.reads.await_entry(position, read);
        }
    }

    fn may_hold_lease(&self) -> bool {
        match self.fast_path.read_leases {
            ReadLeases::Off => false,
            ReadLeases::Leader => self.is_leader(),
            ReadLeases::All => true,
        }
    }

    /// Whether a poll is needed to renew the read lease or to measure round trips.
    pub(super) fn is_poll_due(&self, now: Now) -> bool {
        let needs_renewal = self.may_hold_lease() && self.fast_path.lease.is_renewal_due(now);
        (needs_renewal || self.fast_path.round_trips.is_measurement_due(now))
            && self.has_fast_paths()
    }

    fn send_poll(&mut self, node: &NodeContext, reads: Vec<LocalRead>, out: &mut Outputs) {
        let mut last = self.last_position();
        if self.fast_path.bugs.poll_ignores_own_log.is_on() {
            last = LogPosition::default();
        }
        let wants_lease = self.may_hold_lease() && self.fast_path.lease.begin_renewal(node.now);
        self.fast_path.round_trips.record_poll(node.now);
        let count = u64::try_from(reads.len()).unwrap_or(u64::MAX);
        let number = self.fast_path.reads.open_poll(node.now, last, reads);
        let poll = Poll {
            id: PollId {
                boot: node.boot_id,
                number,
            },
            wants_lease,
            reads: count,
        };
        // A witness is polled only by a leader that needs it for a majority.
        let is_polled =
            |voter: &ReplicaId| !self.is_witness_replica(*voter) || self.witness_log().is_some();
        for voter in self
            .voters()
            .filter(|voter| *voter != self.replica && is_polled(voter))
        {
            self.send_fast_path(voter, FastPathBody::Poll(poll), out);
        }
    }

    pub(super) fn respond_to_poll(
        &mut self,
        now: Now,
        from: ReplicaId,
        poll: Poll,
        out: &mut Outputs,
    ) {
        // Only a leader's heartbeat reveals that the store is an old copy.
        if self.leader().is_none() || self.has_lost_entries() {
            return;
        }
        let is_from_leader = from.0 == self.raft.raft.leader_id;
        // After a restart, the stored term shows whether the replica may have granted leases.
        let grants_lease = poll.wants_lease
            && self.log().hard_state().term == self.term()
            && (is_from_leader || self.may_grant_to_follower(now, from));
        if grants_lease {
            self.fast_path.promises.grant(now, from);
        }
        if poll.reads > 0 && self.fast_path.read_leases == ReadLeases::Leader {
            self.fast_path.round_trips.record_activity(now);
            self.count_reads(from, poll.reads);
        }
        let round_trips_us = if is_from_leader {
            self.fast_path.round_trips.own_us()
        } else {
            BTreeMap::new()
        };
        let response = PollResponse {
            id: poll.id,
            last: self.last_position(),
            announced: self.fast_path.announced,
            grants_lease,
            round_trips_us,
        };
        self.send_fast_path(from, FastPathBody::PollResponse(response), out);
    }

    /// Whether this replica is the leader, and `follower` acknowledges entries promptly. Any grant
    /// would be safe, but a slow holder delays all writes.
    fn may_grant_to_follower(&mut self, now: Now, follower: ReplicaId) -> bool {
        let stored = self
            .fast_path
            .enter_term(self.raft.raft.term)
            .durable_index(follower);
        self.is_leader()
            && self.is_voter(follower)
            && stored > 0
            && self
                .fast_path
                .promises
                .check_progress(now, follower, stored)
    }

    /// Handles a response to this replica's poll. Returns whether a read may be ready.
    pub(super) fn receive_poll_response(
        &mut self,
        node: &NodeContext,
        from: ReplicaId,
        response: PollResponse,
    ) -> bool {
        let (bugs, majority) = (self.fast_path.bugs, self.majority());
        let is_own = response.id.boot == node.boot_id || bugs.poll_id_reused.is_on();
        if !is_own || !self.is_voter(from) {
            return false;
        }
        let state = &mut self.fast_path;
        state.announced = state.announced.max(response.announced);
        let Some(sent) =
            state
                .reads
                .record_response(response.id.number, from, response.last, majority)
        else {
            return false;
        };
        let elapsed_us = node.now.mono_ns.saturating_sub(sent.mono_ns) / 1_000;
        state
            .round_trips
            .record_sample(from, elapsed_us, response.round_trips_us);
        state.round_trips.retain(&self.raft.store().conf().voters);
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
            state.lease.add_grant(from, floor, start.after_ms(lease_ms));
        }
        state.reads.awaits_entries()
    }
}
