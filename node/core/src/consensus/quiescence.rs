//! Lets idle groups skip all but about one tick per second, so that unused shards cost almost
//! nothing.
//!
//! A quiescent group only performs work that may be a second late. It is woken by any write in the
//! group, by a message from another zone whose progress differs, and by a new catalog.
//!
//! Invariant: a group is quiescent only if it has a single replica. Otherwise its leader and
//! followers must exchange heartbeats.

use super::Group;
use crate::time::Now;

/// Minimum time between two ticks of a quiescent group, which is an idle group that skips most
/// ticks.
const QUIESCENCE_MS: u64 = 900;

/// Range of a per-group offset that is added to `QUIESCENCE_MS`, so that not all groups are visited
/// in the same tick.
const JITTER_MS: u64 = 200;

impl Group {
    /// Whether this group is quiescent at `now`: it is idle, and skips the periodic tick.
    pub(crate) fn is_quiescent(&self, now: Now) -> bool {
        now.mono_ns < self.quiescent_until_ns
    }

    /// Stops this idle group from skipping ticks, so that the next tick visits it.
    pub(crate) fn wake(&mut self) {
        self.quiescent_until_ns = 0;
    }

    /// Makes the group skip ticks for about a second if it has nothing to do. The caller must have
    /// checked that the components that use the group, such as leases and replication, are idle
    /// too.
    pub(crate) fn quiesce_if_idle(&mut self, now: Now) {
        if self.is_idle() {
            let hash = u64::from(self.id.shard.0).wrapping_mul(37);
            let hash = hash.wrapping_add(u64::from(self.id.keyspace.0));
            self.quiescent_until_ns = now.after_ms(QUIESCENCE_MS.saturating_add(hash % JITTER_MS));
        }
    }

    fn is_idle(&self) -> bool {
        let is_only_member = self.is_only_voter() && self.log().conf().learners.is_empty();
        let is_healthy = self.has_committed_in_term() && !self.disk_lost && !self.is_quarantined();
        let is_busy =
            self.has_work() || !self.blocked_writes.is_empty() || self.is_transferring_leadership();
        let has_no_locks = self.shard().is_some_and(|shard| shard.locks().is_empty());
        is_only_member && is_healthy && !is_busy && has_no_locks
    }
}
