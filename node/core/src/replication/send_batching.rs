//! Batches the replication messages of a core: all its groups send together, at intervals of at
//! least [`REPLICATION_INTERVAL_MS`].
//!
//! A message costs both nodes more than the small effects in it: a frame, thread wake-ups, and an
//! event-loop iteration with a disk write on the receiver. Effects that are applied soon after the
//! last send therefore wait for the next one. Effects are sent immediately after an idle period,
//! and if their write must reach other zones before it is acknowledged.
//!
//! `sender` and `receiver` determine the contents of the messages. Anti-entropy messages are not
//! batched, and periodic subscriptions are sent on ticks.

use std::collections::BTreeSet;

use crate::ids::GroupId;
use crate::limits::REPLICATION_INTERVAL_MS;
use crate::time::Now;

/// The groups that have replication messages to send, and the earliest time of the next send.
#[derive(Debug, Default)]
pub(crate) struct SendBatcher {
    unsent: BTreeSet<GroupId>,
    due_ns: u64,
}

impl SendBatcher {
    /// Returns the time of the next send in monotonic nanoseconds, or `None` if no group has
    /// anything to send.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        (!self.unsent.is_empty()).then_some(self.due_ns)
    }

    /// Includes a group in the next send.
    pub(crate) fn schedule(&mut self, id: GroupId) {
        self.unsent.insert(id);
    }

    /// Excludes a group from the next send, because it sends immediately.
    pub(crate) fn cancel(&mut self, id: GroupId) {
        self.unsent.remove(&id);
    }

    /// Returns the groups that must send now. If there are any, the next interval starts.
    pub(crate) fn take_due(&mut self, now: Now) -> BTreeSet<GroupId> {
        if self.unsent.is_empty() || now.mono_ns < self.due_ns {
            return BTreeSet::new();
        }
        self.due_ns = now.after_ms(REPLICATION_INTERVAL_MS);
        std::mem::take(&mut self.unsent)
    }
}
