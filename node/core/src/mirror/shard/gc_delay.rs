//! Delays the garbage collection of a mirrored shard's generations in a zone with standby replicas.
//!
//! When the coordinator fails, another node may keep its old pointer for longer than the new
//! coordinator needs to advance twice: it detects the failure later, and its poll times out.

use crate::time::Now;

/// The minimum delay, in milliseconds. The actual one is up to twice as long.
const GC_DELAY_MS: u64 = 3_000;

/// A delayed copy of the number of the oldest generation that must be retained.
#[derive(Default)]
pub(super) struct GcDelay {
    oldest: u64,
    next_oldest: u64,
    due_ns: u64,
}

impl GcDelay {
    /// Records the oldest generation that would be retained without the delay.
    pub(super) fn tick(&mut self, now: Now, oldest: u64) {
        if now.mono_ns >= self.due_ns {
            self.oldest = std::mem::replace(&mut self.next_oldest, oldest);
            self.due_ns = now.after_ms(GC_DELAY_MS);
        }
    }

    /// Returns the oldest generation to retain.
    pub(super) const fn oldest(&self) -> u64 {
        self.oldest
    }
}
