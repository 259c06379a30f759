//! Keeps the entries that a data zone lacks in the logs of the other replicas, on disk and within a
//! limit.
//!
//! The leader sends the index through which logs may be compacted in the otherwise unused `index`
//! of its heartbeats. At the limit it rejects writes, unless the keyspace may degrade. A degraded
//! group discards the entries, and the lagging zone then needs a Raft snapshot.

use raft::eraftpb::{Message, MessageType};

use crate::api::inputs_outputs::Observation;
use crate::api::request::WitnessLogUsage;
use crate::catalog::OnZoneLoss;
use crate::config::ConfigurableLimits;
use crate::consensus::{Group, TurnContext};
use crate::ids::ReplicaId;

impl Group {
    /// Runs a leader's periodic work for the witness: decides whether it gets entries, and how much
    /// of the log must be kept.
    pub(crate) fn tick_witness(&mut self, bounds: &ConfigurableLimits) {
        if self.witness.is_none() || !self.is_leader() {
            return;
        }
        self.tick_witness_feed();
        let committed = self.raft.raft.raft_log.committed;
        let (stored, is_degraded) = (
            self.stored_in_both_zones(),
            !self.degraded_zones().is_empty(),
        );
        let Some(witness) = &mut self.witness else {
            return;
        };
        witness.discard_through = witness.discard_through.max(stored.min(committed));
        witness.backlog_bytes_max = bounds.witness_log_bytes / witness.sharing_groups.max(1);
        witness.backlog_bytes = if witness.lag.is_lagging() {
            self.raft.store().bytes_after(witness.discard_through)
        } else {
            0
        };
        if is_degraded && witness.backlog_bytes > witness.backlog_bytes_max {
            witness.discard_through = committed;
        }
    }

    /// Returns the size of the witness's log, if this leader is sending it entries.
    pub(in crate::consensus) fn witness_log(&self) -> Option<WitnessLogUsage> {
        let witness = self
            .witness
            .as_ref()
            .filter(|witness| witness.lag.is_lagging())?;
        Some(WitnessLogUsage {
            bytes: witness.backlog_bytes,
            bytes_max: witness.backlog_bytes_max,
        })
    }

    /// Whether the entries that a data zone lacks exceed their limit.
    pub(in crate::consensus) fn is_witness_log_full(&self) -> bool {
        self.witness_log()
            .is_some_and(|log| log.bytes > log.bytes_max)
    }

    /// Whether the witness's log is full, and the keyspace may not degrade.
    pub(crate) fn is_blocked_by_witness_log(&self) -> bool {
        let multi_zone = self.multi_zone.as_ref();
        self.is_witness_log_full()
            && multi_zone.is_some_and(|state| state.on_zone_loss == OnZoneLoss::Refuse)
    }

    /// Adds the index through which logs may be compacted to the heartbeats in `messages`.
    pub(in crate::consensus) fn attach_discard_index(&self, messages: &mut [Message]) {
        if let Some(witness) = &self.witness {
            for message in messages
                .iter_mut()
                .filter(|message| message.get_msg_type() == MessageType::MsgHeartbeat)
            {
                message.index = witness.discard_through;
            }
        }
    }

    /// Records the index through which the sender of a heartbeat allows compaction.
    pub(in crate::consensus) fn record_discard_index(&mut self, message: &Message) {
        if let Some(witness) = &mut self.witness
            && message.get_msg_type() == MessageType::MsgHeartbeat
        {
            let index = if witness.bugs.drops_early.is_on() {
                message.commit
            } else {
                message.index
            };
            witness.discard_through = witness.discard_through.max(index);
        }
    }

    /// Returns the index through which the log may be compacted without losing a needed copy.
    pub(in crate::consensus) fn discardable_index(&self) -> u64 {
        let witness = self.witness.as_ref();
        let in_both_zones = witness.map_or(u64::MAX, |witness| witness.discard_through);
        in_both_zones.min(self.retention.discardable_index())
    }

    /// Returns the last spilled entry that may be removed, if there is one.
    pub(in crate::consensus) fn spilled_compaction_index(&self) -> Option<u64> {
        let index = self.log().last_spilled()?.min(self.discardable_index());
        (index > self.log().truncated().index).then_some(index)
    }

    /// Removes the spilled entries that no member needs. A witness spills every applied entry.
    /// Returns whether the log has changed.
    pub(in crate::consensus) fn compact_spilled(
        &mut self,
        context: &mut TurnContext<'_, '_>,
    ) -> bool {
        if self.is_witness() {
            let applied = self.machine.applied();
            self.raft.mut_store().spill(applied);
        }
        let Some(index) = self.spilled_compaction_index() else {
            return false;
        };
        self.keep_lag_times(index);
        self.raft.mut_store().compact(index, context.work);
        self.observe_discard(context);
        true
    }

    /// Moves a witness's applied index to the empty snapshot that its log has just been reset to.
    pub(in crate::consensus) fn install_empty_snapshot(
        &mut self,
        context: &mut TurnContext<'_, '_>,
    ) {
        if self.is_witness() {
            self.machine.skip_to(self.log().truncated().index);
            self.save_machine(context.work);
            self.observe_discard(context);
        }
    }

    fn observe_discard(&self, context: &mut TurnContext<'_, '_>) {
        if context.observe && self.is_witness() {
            let (group, start) = (self.id, self.log().truncated());
            context
                .out
                .observations
                .push(Observation::WitnessDiscarded {
                    group,
                    index: start.index,
                    term: start.term,
                });
        }
    }

    /// Whether joint consensus may end without losing a copy of an entry. A data replica in `target`
    /// that is joining must have all entries that the witness may have discarded because the leaving
    /// replica had them.
    pub(in crate::consensus) fn may_drop_outgoing_voters(&self, target: &[ReplicaId]) -> bool {
        let Some(witness) = &self.witness else {
            return true;
        };
        let outgoing = &self.log().conf().voters_outgoing;
        let mut joining = self
            .data_voters()
            .filter(|voter| target.contains(voter) && !outgoing.contains(&voter.0));
        joining.all(|voter| {
            // An entry of this term follows everything that earlier leaders have allowed to discard.
            let matched = self.matched_index(voter);
            matched >= witness.discard_through && self.log().term_at(matched) == Some(self.term())
        })
    }
}
