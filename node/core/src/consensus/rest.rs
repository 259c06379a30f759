//! Groups that have nothing to do: ticks pass them by but for one a second, so that shards nobody uses cost next to nothing.
//!
//! Only what may come a second late is done at rest. Whatever is written in a group, or comes from another zone that is not as far, wakes
//! it; so does a new catalog.
//!
//! Invariant: a group rests only where it is its only replica. Others owe their leader, or their followers, a sign of life.

use super::Group;
use crate::time::Now;

/// From one look at a group at rest to the next.
const REST_MS: u64 = 900;

/// By how much that differs from group to group: else all would be looked at in one tick.
const SPREAD_MS: u64 = 200;

impl Group {
    /// Whether this tick passes it by.
    pub(crate) fn is_resting(&self, now: Now) -> bool {
        now.mono_ns < self.rests_until_ns
    }

    /// Something has happened.
    pub(crate) fn wake(&mut self) {
        self.rests_until_ns = 0;
    }

    /// Lets it rest, if it has nothing to do. The caller has checked that the components above it are idle.
    pub(crate) fn rest(&mut self, now: Now) {
        if self.is_idle() {
            let place = u64::from(self.id.shard.0).wrapping_mul(37);
            let place = place.wrapping_add(u64::from(self.id.keyspace.0));
            self.rests_until_ns = now.after_ms(REST_MS.saturating_add(place % SPREAD_MS));
        }
    }

    fn is_idle(&self) -> bool {
        let is_only = self.alone() && self.log().conf().learners.is_empty();
        let is_whole = self.established() && !self.disk_lost && !self.quarantined();
        let waits = self.has_work() || !self.locked.is_empty() || self.is_handing_over();
        let is_done = self.shard().is_some_and(|shard| shard.locks().is_empty());
        is_only && is_whole && !waits && is_done
    }
}
