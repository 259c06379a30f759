//! The fast paths of a group that spans zones, with which every zone completes a write or a
//! linearizable read in one round trip to its nearest neighbor.
//!
//! * `follower_commit`: the leader reports its durable entries, so a follower can commit and
//!   acknowledge a write without waiting for the leader's commit index.
//! * `quorum_reads` and `pending_reads`: a follower polls a majority for the end of their logs,
//!   applies that much, and reads locally.
//! * `read_leases`, `ack_limits` and `pending_writes`: a poll response that stays valid for a while,
//!   because its sender then counts toward a commit only together with the lease's holder.
//! * `round_trips`: the durations of polls, for leader placement.
//!
//! All of this state is volatile. A request that cannot use a fast path goes through the leader.
//!
//! Invariants:
//! * only a *stable* replica uses a fast path: a voter with a complete state, whose configuration is
//!   not joint and whose log has no unapplied membership change;
//! * a follower exposes its state only if a leader has *announced* its last applied entry. A leader
//!   therefore knows an upper bound of all that clients have seen, and can hold that bound for a
//!   view.
//!
//! See `docs/internals/sync-fast-paths.md`.

mod ack_limits;
mod follower_commit;
pub(crate) mod pending_reads;
mod pending_writes;
mod quorum_reads;
mod read_leases;
mod round_trips;
pub(super) mod state;

use raft::eraftpb::EntryType;

use super::Group;
use crate::api::fast_path::{FastPathBody, FastPathMessage, LogPosition};
use crate::api::inputs_outputs::Outputs;
use crate::api::peer_message::PeerMessage;
use crate::catalog::feature_level::FeatureLevel;
use crate::ids::ReplicaId;
use crate::node_context::NodeContext;
use crate::time::Now;

impl Group {
    /// Handles a message from another replica. Returns whether the group needs a turn.
    pub(crate) fn receive_fast_path(
        &mut self,
        node: &NodeContext,
        message: FastPathMessage,
        out: &mut Outputs,
    ) -> bool {
        if message.to != self.replica || !self.id.spans_zones() {
            return false;
        }
        match message.body {
            FastPathBody::Stored(report) => self.receive_stored_report(message.from, report),
            FastPathBody::Poll(poll) => self.respond_to_poll(node.now, message.from, poll, out),
            FastPathBody::PollResponse(response) => {
                return self.receive_poll_response(node, message.from, response);
            }
        }
        self.has_work()
    }

    /// Runs the timers of the fast paths. Returns whether the group needs a turn.
    pub(in crate::consensus) fn tick_fast_paths(&mut self, now: Now) -> bool {
        if !self.id.spans_zones() {
            return false;
        }
        let (last, term) = (self.last_position(), self.term());
        let state = &mut self.fast_path;
        state.promises.tick(now, self.opened_ns, last.index);
        if state.bugs.promise_ends_with_term.is_on() {
            state.promises.inject_loss_in_new_term(term);
        }
        state.round_trips.record_log_end(now, last.index);
        self.release_limited_acks();
        let has_timed_out = self.fast_path.reads.expire(now);
        has_timed_out || self.is_poll_due(now) || self.has_unannounced_entries()
    }

    /// Discards the polls and read leases, whose majorities may no longer be majorities after a
    /// membership change or a Raft snapshot.
    pub(in crate::consensus) fn reset_fast_reads(&mut self) {
        if !self.fast_path.bugs.poll_survives_conf_change.is_on() {
            self.fast_path.reads.cancel();
            self.fast_path.lease.drop_grants();
        }
    }

    /// Whether the group spans zones, and all of its replicas support the fast paths.
    fn has_fast_paths(&self) -> bool {
        self.id.spans_zones()
            && self
                .shard()
                .is_some_and(|shard| shard.meta().feature_level >= FeatureLevel::WAN)
    }

    /// Whether this replica is a voter with a complete state, and knows of no membership change in
    /// progress.
    fn is_stable(&self) -> bool {
        let (log, raft_log) = (self.log(), &self.raft.raft.raft_log);
        let unapplied = (self.machine.applied()..=log.last_entry_index()).skip(1);
        let mut unapplied = unapplied
            .filter_map(|index| log.entry(index))
            .chain(raft_log.unstable_entries());
        self.is_voter(self.replica)
            && log.conf().voters_outgoing.is_empty()
            && self.can_apply()
            && raft_log.unstable_snapshot().is_none()
            && self.applied_log_position().is_some()
            && !self.has_lost_entries()
            && unapplied.all(|entry| entry.get_entry_type() == EntryType::EntryNormal)
    }

    /// Whether the store is an old copy that is missing entries which this replica has acknowledged.
    fn has_lost_entries(&self) -> bool {
        self.raft.raft.raft_log.last_index() < self.fast_path.lost_through
    }

    fn is_voter(&self, replica: ReplicaId) -> bool {
        self.log().conf().voters.contains(&replica.0)
    }

    /// Returns the size of a majority of the voters.
    pub(in crate::consensus) fn majority(&self) -> usize {
        self.log().conf().voters.len() / 2 + 1
    }

    fn position_at(&self, index: u64) -> Option<LogPosition> {
        // raft-rs returns term 0 for an index outside of its log.
        let term = self
            .raft
            .raft
            .raft_log
            .term(index)
            .ok()
            .filter(|term| *term > 0)?;
        Some(LogPosition { term, index })
    }

    fn last_position(&self) -> LogPosition {
        self.position_at(self.raft.raft.raft_log.last_index())
            .unwrap_or_default()
    }

    fn applied_log_position(&self) -> Option<LogPosition> {
        self.position_at(self.machine.applied())
    }

    fn send_fast_path(&self, to: ReplicaId, body: FastPathBody, out: &mut Outputs) {
        let message = Box::new(FastPathMessage {
            from: self.replica,
            to,
            body,
        });
        out.messages.push((
            to.node(),
            PeerMessage::FastPath {
                group: self.id,
                message,
            },
        ));
    }
}
