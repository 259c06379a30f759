//! Handles operations that a group has executed but no longer remembers, because it was recreated
//! on empty disks or its store is an old copy.
//!
//! A retry of such an operation may already have taken effect. Before the group accepts any write,
//! it therefore logs a *loss marker* ([`Op::MarkOpIdsLost`]) with the timestamp up to which its
//! record of op ids is incomplete. Forgotten leases are handled in `leader::leases::grace_period`.

use crate::consensus::Group;
use crate::log::command::Op;
use crate::shard::Shard;
use crate::time::MS;
use crate::time::op_id_clock::OpIdClockReading;

/// Time after which a node can assume that it has received the clocks that the other nodes use to
/// timestamp op ids. Nodes send them once a second. The wait ends earlier if a majority of the
/// nodes agrees on the time.
const OP_ID_CLOCK_SYNC_MS: u64 = 2_000;

impl Group {
    /// Whether the group has lost its disks, and has not yet logged which operations may have taken
    /// effect before the loss.
    pub(crate) fn is_loss_marker_pending(&self) -> bool {
        let has_marker = |shard: &Shard| shard.meta().ops_lost_before_ms > 0;
        self.disk_lost && !self.shard().is_some_and(has_marker)
    }

    /// Queues the loss marker (a log entry which records that earlier operations may have been
    /// forgotten), if the group still needs one and this leader can propose it now. Returns whether
    /// it was queued.
    pub(in crate::consensus) fn enqueue_loss_marker(
        &mut self,
        op_id_time: OpIdClockReading,
    ) -> bool {
        let is_due =
            self.is_loss_marker_pending() && self.has_applied_in_term() && self.queued_ops() == 0;
        is_due && self.mark_op_ids_lost(op_id_time)
    }

    /// Queues a log entry which records that all operations from before this process opened the
    /// group may have been forgotten. The group then knows those operations only if another zone
    /// reports them.
    ///
    /// Returns false and queues nothing if the boundary timestamp cannot be determined yet.
    pub(in crate::consensus) fn mark_op_ids_lost(&mut self, op_id_time: OpIdClockReading) -> bool {
        let open_ms = op_id_time.now.mono_ns.saturating_sub(self.opened_ns) / MS;
        let can_mark = op_id_time.is_certain || open_ms >= OP_ID_CLOCK_SYNC_MS;
        if can_mark {
            let before_ms = op_id_time.stamp_ms.saturating_sub(open_ms).max(1);
            self.enqueue(Op::MarkOpIdsLost { before_ms });
        }
        can_mark
    }
}
