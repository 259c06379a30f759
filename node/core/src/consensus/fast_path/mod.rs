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

use bytes::Bytes;

use super::raft_view::RaftView;
use super::{Group, ignore_raft_error};
use crate::api::fast_path::{FastPathBody, FastPathMessage};
use crate::api::inputs_outputs::Outputs;
use crate::api::peer_message::PeerMessage;
use crate::ids::{ReplicaId, RequestId};
use crate::node_context::NodeContext;
use crate::time::Now;

/// The steps that change more than the fast paths' own state.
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

        let (state, view) = self.split_fast_path();
        match message.body {
            FastPathBody::Stored(report) => {
                if state.receive_stored_report(view, message.from, report) {
                    self.commit_as_follower(self.raft.raft.raft_log.persisted);
                }
            }
            FastPathBody::Poll(poll) => {
                if state.respond_to_poll(view, node.now, message.from, poll, out) && poll.reads > 0
                {
                    self.count_reads(message.from, poll.reads);
                }
            }
            FastPathBody::PollResponse(response) => {
                return state.receive_poll_response(view, node, message.from, response);
            }
        }
        self.has_work()
    }

    /// Runs the timers of the fast paths. Returns whether the group needs a turn.
    pub(in crate::consensus) fn tick_fast_paths(&mut self, now: Now) -> bool {
        if !self.id.spans_zones() {
            return false;
        }

        let opened_ns = self.opened_ns;
        let (state, view) = self.split_fast_path();
        state.tick(view, now, opened_ns);
        self.release_limited_acks();

        let (state, view) = self.split_fast_path();
        let has_timed_out = state.reads.expire(now);
        has_timed_out || state.is_poll_due(view, now) || state.has_unannounced_entries(view)
    }

    /// Queues a linearizable read for the end of the next turn. `key` is the only key that it
    /// depends on, if there is one.
    pub(crate) fn queue_local_read(
        &mut self,
        node: &NodeContext,
        ticket: RequestId,
        key: Option<Bytes>,
    ) {
        let longest_ms = node.group_round_trip_ms(self.id);
        self.fast_path.queue_read(node.now, longest_ms, ticket, key);
        self.count_reads(self.replica, 1);
    }

    /// Commits the announced entries that a majority has stored. This replica's log must be durable
    /// up to `persisted`.
    pub(in crate::consensus) fn commit_as_follower(&mut self, persisted: u64) {
        if let Some(index) = self.fast_path.follower_commit_index(self.view(), persisted) {
            let term = self.term();
            self.raft.raft.raft_log.maybe_commit(index, term);
        }
    }

    /// Passes to Raft the acknowledgments that no longer wait for a lease holder.
    pub(in crate::consensus) fn release_limited_acks(&mut self) {
        for ack in self.fast_path.released_acks(self.view()) {
            ignore_raft_error(&self.raft.step(ack));
        }
    }
}

/// Whether the group spans zones, and this replica is not a witness.
fn has_fast_paths(view: RaftView<'_>) -> bool {
    view.id.spans_zones() && view.shard().is_some()
}

fn send(view: RaftView<'_>, to: ReplicaId, body: FastPathBody, out: &mut Outputs) {
    let message = Box::new(FastPathMessage {
        from: view.replica,
        to,
        body,
    });
    let message = PeerMessage::FastPath {
        group: view.id,
        message,
    };
    out.messages.push((to.node(), message));
}
