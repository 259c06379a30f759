//! Enforces read leases on the leader's commits.
//!
//! A follower lists its lease holders in the otherwise unused `context` of each append response. The
//! leader records the acknowledged index, but passes to Raft only the part that those holders and
//! its own have acknowledged too. It passes the rest when they catch up or their leases end. Raft
//! keeps probing a follower that seems to be behind, so the list is refreshed with each heartbeat.

use raft::eraftpb::{Message, MessageType};

use super::state::{DurableCopy, FastPathState};
use crate::consensus::raft_view::RaftView;
use crate::ids::ReplicaId;

fn is_ack(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject && message.index > 0
}

impl FastPathState {
    /// Adds this replica's lease holders to its outgoing acknowledgments. While they are unknown, it
    /// drops the acknowledgments instead.
    pub(in crate::consensus) fn attach_lease_holders(&self, messages: &mut Vec<Message>) {
        let promises = &self.promises;
        if promises.has_unknown_holders() {
            messages.retain(|message| !is_ack(message));
        }
        for message in messages.iter_mut().filter(|message| is_ack(message)) {
            message.context = promises
                .holders()
                .flat_map(|holder| holder.0.to_be_bytes())
                .collect();
        }
    }

    /// If `message` is an acknowledgment for this leader, records it and lowers its index to the
    /// part that may count toward a commit.
    pub(in crate::consensus) fn limit_ack(&mut self, view: RaftView<'_>, message: &mut Message) {
        if !view.id.spans_zones()
            || !view.is_leader()
            || message.term != view.term()
            || !is_ack(message)
        {
            return;
        }

        let holders = message.context.as_chunks().0.iter();
        let copy = DurableCopy {
            index: message.index,
            lease_holders: holders
                .map(|id| ReplicaId(u64::from_be_bytes(*id)))
                .collect(),
        };
        let from = ReplicaId(message.from);
        self.enter_term(message.term).record_copy(from, copy);
        message.index = message.index.min(self.countable_index(view, from));
    }

    /// Returns the acknowledgments that no longer wait for a lease holder, for Raft.
    pub(super) fn released_acks(&self, view: RaftView<'_>) -> Vec<Message> {
        let term = view.term();
        if !view.is_leader() || self.in_term.term != term {
            return Vec::new();
        }

        let released = view.raft.prs().iter().filter_map(|(id, progress)| {
            let index = self.countable_index(view, ReplicaId(*id));
            (index > progress.matched).then_some((*id, index))
        });
        let mut released: Vec<(u64, u64)> = released.collect();
        released.sort_unstable();

        let to_ack = |(from, index)| {
            let mut ack = Message {
                from,
                to: view.replica.0,
                term,
                index,
                ..Message::default()
            };
            ack.set_msg_type(MessageType::MsgAppendResponse);
            ack
        };
        released.into_iter().map(to_ack).collect()
    }

    /// Returns the index up to which the log of `follower` may count toward a commit.
    fn countable_index(&self, view: RaftView<'_>, follower: ReplicaId) -> u64 {
        let (state, promises) = (&self.in_term, &self.promises);
        let Some(copy) = state.copies.get(&follower) else {
            return 0;
        };
        let holders = copy.lease_holders.iter().copied().chain(promises.holders());
        let stored = holders
            .filter(|holder| *holder != view.replica)
            .map(|holder| state.durable_index(holder));
        let limit = if promises.has_unknown_holders() {
            0
        } else {
            stored.min().unwrap_or(u64::MAX)
        };
        copy.index.min(limit.max(view.raft.raft_log.committed))
    }
}
