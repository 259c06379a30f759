//! Removes the log entries that neither a lagging member nor a lagging data zone needs any more.

use crate::api::inputs_outputs::Observation;
use crate::consensus::{Group, TurnContext};
use crate::marks::Mark;

impl Group {
    /// Returns the index through which the log may be compacted without losing a needed copy.
    pub(in crate::consensus) fn discardable_index(&self) -> u64 {
        self.witness
            .discardable_index()
            .min(self.retention.discardable_index())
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
            Mark::WitnessSkippedEntries.reach();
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
}
