//! Keeps the entries that a data zone lacks in the logs of the other replicas, on disk and within a
//! limit.
//!
//! The leader sends the index through which logs may be compacted in the otherwise unused `index`
//! of its heartbeats. At the limit it rejects writes, unless the keyspace may degrade. A degraded
//! group discards the entries, and the lagging zone then needs a Raft snapshot.

use raft::eraftpb::{Message, MessageType};

use super::WitnessState;
use super::data_zones::{data_voters, stored_in_both_zones};
use crate::api::request::WitnessLogUsage;
use crate::catalog::OnZoneLoss;
use crate::consensus::raft_view::RaftView;
use crate::ids::ReplicaId;

impl WitnessState {
    /// Decides how much of the log must be kept. The logs of all groups that share the witness may
    /// take `bytes_max`. Valid only at the leader.
    pub(super) fn tick_retention(&mut self, view: RaftView<'_>, bytes_max: u64) {
        let committed = view.raft.raft_log.committed;
        self.discard_through = self
            .discard_through
            .max(stored_in_both_zones(view).min(committed));

        self.backlog_bytes_max = bytes_max / self.sharing_groups.max(1);
        self.backlog_bytes = if self.lag.is_lagging() {
            view.log().bytes_after(self.discard_through)
        } else {
            0
        };

        let is_degraded = view
            .shard()
            .is_some_and(|shard| !shard.meta().degraded_zones.is_empty());
        if is_degraded && self.backlog_bytes > self.backlog_bytes_max {
            self.discard_through = committed;
        }
    }

    /// Returns the size of the witness's log, if this leader is sending it entries.
    pub(in crate::consensus) fn log_usage(&self) -> Option<WitnessLogUsage> {
        self.lag.is_lagging().then_some(WitnessLogUsage {
            bytes: self.backlog_bytes,
            bytes_max: self.backlog_bytes_max,
        })
    }

    /// Whether the entries that a data zone lacks exceed their limit.
    pub(in crate::consensus) fn is_log_full(&self) -> bool {
        self.log_usage()
            .is_some_and(|log| log.bytes > log.bytes_max)
    }

    /// Whether the witness's log is full, and the keyspace may not degrade.
    pub(crate) fn blocks_writes(&self, view: RaftView<'_>) -> bool {
        self.is_log_full()
            && view
                .multi_zone
                .is_some_and(|state| state.on_zone_loss == OnZoneLoss::Refuse)
    }

    /// Adds the index through which logs may be compacted to the heartbeats in `messages`.
    pub(in crate::consensus) fn attach_discard_index(&self, messages: &mut [Message]) {
        if self.zone.is_none() {
            return;
        }
        for message in messages {
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                message.index = self.discard_through;
            }
        }
    }

    /// Records the index through which the sender of a heartbeat allows compaction.
    pub(in crate::consensus) fn record_discard_index(&mut self, message: &Message) {
        if self.zone.is_some() && message.get_msg_type() == MessageType::MsgHeartbeat {
            let index = if self.bugs.drops_early.is_on() {
                message.commit
            } else {
                message.index
            };
            self.discard_through = self.discard_through.max(index);
        }
    }

    /// Returns the index through which both data zones are known to have the log.
    pub(in crate::consensus) const fn discardable_index(&self) -> u64 {
        if self.zone.is_some() {
            self.discard_through
        } else {
            u64::MAX
        }
    }

    /// Whether joint consensus may end without losing a copy of an entry. A data replica in `target`
    /// that is joining must have all entries that the witness may have discarded because the leaving
    /// replica had them.
    pub(in crate::consensus) fn may_drop_outgoing_voters(
        &self,
        view: RaftView<'_>,
        target: &[ReplicaId],
    ) -> bool {
        if self.zone.is_none() {
            return true;
        }

        let outgoing = &view.log().conf().voters_outgoing;
        let mut joining = data_voters(view)
            .filter(|voter| target.contains(voter) && !outgoing.contains(&voter.0));
        joining.all(|voter| {
            // An entry of this term follows everything that earlier leaders have allowed to discard.
            let matched = view.matched_index(voter);
            matched >= self.discard_through && view.log().term_at(matched) == Some(view.term())
        })
    }
}
