//! When the groups of a core send to other zones: together, [`REPLICATION_EVERY_MS`] apart.
//!
//! A message costs both ends more than the small effects in it: its frame, its wake-ups, at the other end a turn with a
//! write of the disk. So what groups apply soon after the last message leaves with the next one, all groups together.
//! After a silence nothing waits, nor does the effect of a write that is to reach other zones before it is answered.
//!
//! What it is not: what is sent (`sender`, `receiver`). Anti-entropy asks and answers without it, and time's own
//! subscriptions come with ticks.

use std::collections::BTreeSet;

use crate::ids::GroupId;
use crate::limits::REPLICATION_EVERY_MS;
use crate::time::Now;

/// Which groups have something to send, and since when they may.
#[derive(Debug, Default)]
pub(crate) struct Rhythm {
    unsent: BTreeSet<GroupId>,
    due_ns: u64,
}

impl Rhythm {
    /// When the next send is due, in monotonic nanoseconds, if any group has something to send.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        (!self.unsent.is_empty()).then_some(self.due_ns)
    }

    /// Includes a group in the next send.
    pub(crate) fn schedule(&mut self, id: GroupId) {
        self.unsent.insert(id);
    }

    /// Excludes a group from the next send, because it sends at once.
    pub(crate) fn cancel(&mut self, id: GroupId) {
        self.unsent.remove(&id);
    }

    /// Returns the groups that must send now. If there are any, the next interval starts.
    pub(crate) fn take_due(&mut self, now: Now) -> BTreeSet<GroupId> {
        if self.unsent.is_empty() || now.mono_ns < self.due_ns {
            return BTreeSet::new();
        }
        self.due_ns = now.after_ms(REPLICATION_EVERY_MS);
        std::mem::take(&mut self.unsent)
    }
}
