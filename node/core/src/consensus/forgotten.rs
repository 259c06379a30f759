//! Operations that a group has done and does not know of: it was founded anew on empty disks, or its store is an old copy.
//!
//! One that is sent again may have taken effect before. So the log says up to which stamp that is so ([`Op::Forgot`]), before the group
//! takes any write. Of leases: `lead::forgotten`.

use super::Group;
use crate::catalog::level::Level;
use crate::log::command::Op;
use crate::shard::Shard;
use crate::time::MS;
use crate::time::stamps::Stamped;

/// After this time a node has heard what others stamp op ids with: they tell it once a second. Sooner, where most agree on the time.
const STAMPS_HEARD_MS: u64 = 2_000;

impl Group {
    /// It has lost its disks, and the log does not say yet which operations may have taken effect before.
    pub(crate) fn is_to_mark_loss(&self) -> bool {
        let marked = |shard: &Shard| shard.meta().forgot_before_ms > 0;
        self.marks_loss && !self.shard().is_some_and(marked)
    }

    /// Queues that mark where it is lacking. True if it did.
    pub(super) fn mark_loss(&mut self, stamped: Stamped) -> bool {
        let marks = self.is_to_mark_loss() && self.is_current() && self.queued() == 0;
        marks && self.forget_before(stamped)
    }

    /// Queues that the group knows operations since it was opened here, and earlier ones only as far as it is told. False: it cannot say yet
    /// which these are.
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
