//! Decides whether a group has any use for the next tick. `replica::rest` adds the other components.

use super::Group;
use crate::node_context::NodeContext;

impl Group {
    /// Makes the next tick visit this group, even if it appears idle.
    pub(crate) const fn wake(&mut self) {
        self.wants_tick = true;
    }

    /// Returns the time until which the group needs no tick, unless it receives an input. Returns `None` if
    /// it needs the next one.
    pub(crate) fn idle_until_ns(&self, node: &NodeContext) -> Option<u64> {
        let is_only_member = self.is_only_voter() && self.log().conf().learners.is_empty();
        let until_ns = if is_only_member {
            self.has_committed_in_term().then_some(u64::MAX)?
        } else {
            self.suspended_until_ns(node)?
        };

        let is_idle = !self.wants_tick
            && !self.has_pending_work()
            && !self.is_recovering()
            && !self.has_running_timer(node);
        is_idle.then_some(until_ns)
    }

    fn has_pending_work(&self) -> bool {
        let is_shard_busy = self
            .shard()
            .is_some_and(|shard| !shard.locks().is_empty() || shard.meta().anti_entropy.is_some());
        is_shard_busy
            || self.queued_ops() > 0
            || !self.merges.is_empty()
            || !self.blocked_writes.is_empty()
            || self.machine.applied() < self.raft.raft.raft_log.committed
    }

    fn is_recovering(&self) -> bool {
        self.disk_lost
            || self.is_recovered
            || self.is_quarantined()
            || self.is_vote_held()
            || self.needs_snapshot()
            || self.log().is_installing()
            || self.download.is_running()
            || !self.damage.is_idle()
    }

    /// Whether any counter of ticks has yet to run out.
    fn has_running_timer(&self, node: &NodeContext) -> bool {
        let may_retry = self.catalog_retry_ticks > 0
            || self
                .multi_zone
                .as_ref()
                .is_some_and(|state| state.degrade_retry_ticks > 0);
        may_retry
            || self.log().chunk_reads.borrow().has_reads()
            || (self.id.spans_zones() && !self.fast_path.is_idle(self.view(), node.now))
            || (self.is_leader()
                && (self.plans_transfer()
                    || self.plans_zone_move()
                    || self.plans_to_park_witness()))
    }

    /// Advances the counters of ticks that span a rest, by the `ticks` that the group has skipped.
    pub(crate) fn skip_ticks(&mut self, ticks: usize) {
        self.transfer.rebalance.skip_ticks(ticks);
        if let Some(multi_zone) = &mut self.multi_zone {
            multi_zone.write_load.tick(ticks);
        }
    }
}
