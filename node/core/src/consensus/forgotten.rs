//! Handles operations that a group has executed but no longer remembers, because it was recreated
//! on empty disks or its store is an old copy.
//!
//! A retry of such an operation may already have taken effect. Before the group accepts any write,
//! it therefore logs a *loss marker* ([`Op::MarkOpIdsLost`]) with the op id timestamp up to which
//! its memory is incomplete. Forgotten leases are handled in `leader::leases::grace_period`.

use super::Group;
use crate::catalog::level::Level;
use crate::log::command::Op;
use crate::shard::Shard;
use crate::time::MS;
use crate::time::stamps::Stamped;

/// Time after which a node has received the op id clocks of the other nodes, which send them once a
/// second. The wait ends earlier if a majority of the nodes agrees on the time.
const STAMPS_HEARD_MS: u64 = 2_000;

impl Group {
    /// Whether the group has lost its disks, and has not yet logged which operations may have taken
    /// effect before the loss.
    pub(crate) fn is_to_mark_loss(&self) -> bool {
        let marked = |shard: &Shard| shard.meta().forgot_before_ms > 0;
        self.marks_loss && !self.shard().is_some_and(marked)
    }

    /// Queues the loss marker if it is pending and this leader can propose it now. Returns whether
    /// it was queued.
    pub(super) fn mark_loss(&mut self, stamped: Stamped) -> bool {
        let marks = self.is_to_mark_loss() && self.is_current() && self.queued() == 0;
        marks && self.forget_before(stamped)
    }

    /// Queues a loss marker for all operations from before this process opened the group. The group
    /// then knows those operations only if another zone reports them.
    ///
    /// Returns false and queues nothing if the boundary timestamp cannot be determined yet, or if
    /// the log's feature level is too low.
    pub(super) fn forget_before(&mut self, stamped: Stamped) -> bool {
        let open_ms = stamped.now.mono_ns.saturating_sub(self.opened_ns) / MS;
        let level = self.shard().map(|shard| shard.meta().level);
        let is_known = stamped.is_certain || open_ms >= STAMPS_HEARD_MS;
        let may = is_known && level.is_some_and(|level| level >= Level::AGREED_TIME);
        if may {
            let before_ms = stamped.stamp_ms.saturating_sub(open_ms).max(1);
            self.enqueue(Op::Forgot { before_ms });
        }
        may
    }
}
