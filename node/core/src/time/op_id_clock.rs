//! The clock that provides the timestamp (*stamp*) in each new op id.
//!
//! A shard that has discarded old op ids rejects every op id with a stamp below a bound, its
//! *floor*. A new op id must therefore be stamped above the floors of all shards, regardless of the
//! wall clocks.
//!
//! A node issues the time on which a majority of clocks agree or, if that is later, the largest
//! stamp that it has seen plus the time since. It has seen the stamps that its own shards have
//! applied, and those that other nodes have seen, which they send with their clock reports
//! (`time::cluster_clock`). A floor is raised only to stamps that were applied at least
//! [`OP_ID_RETENTION_MS_MIN`] ago, and by then every node has seen them.
//!
//! A stamp is not a reliable time. See `docs/internals/clocks.md`.

use crate::time::{MS, Now};

/// The minimum time for which a shard keeps an op id, regardless of how many it has. It suffices
/// for all nodes and clients to learn of the op id's timestamp: nodes exchange their largest
/// timestamps once per second, and notify their clients immediately.
pub const OP_ID_RETENTION_MS_MIN: u64 = 10_000;

/// If the timestamps for new op ids jump forward by more than this, clients are notified
/// immediately.
const JUMP_MS: u64 = 1_000;

/// The largest op id timestamp to which the clock advances. A larger one would leave no range for
/// later timestamps.
const STAMP_MS_MAX: u64 = 1 << 62;

/// The clock that timestamps op ids: the largest such timestamp that a node has seen, advanced by
/// the monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpIdClock {
    /// The offset to add to the monotonic time in milliseconds.
    pub offset_ms: u64,
}

/// The current time, together with the timestamp that new op ids get at that time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpIdClockReading {
    pub(crate) now: Now,
    /// The timestamp that new op ids currently get.
    pub(crate) stamp_ms: u64,
    /// Whether a majority of nodes has agreed on the wall clock.
    pub(crate) is_certain: bool,
}

impl OpIdClock {
    /// Returns the timestamp for a new op id. The wall time in `now` must be the one on which the
    /// cluster's clocks agree.
    pub fn issue_ms(self, now: Now) -> u64 {
        now.wall_ms.max(self.seen_ms(now))
    }

    /// Returns the largest op id timestamp that this node has seen, plus the time since. This is
    /// the value that it reports to other nodes.
    pub const fn seen_ms(self, now: Now) -> u64 {
        self.offset_ms.saturating_add(now.mono_ns / MS)
    }

    /// Returns the clock advanced to a newly seen op id timestamp, or `None` if that timestamp does
    /// not change the clock.
    pub fn advanced_to(self, now: Now, stamp_ms: u64) -> Option<Self> {
        let is_newer = stamp_ms > self.seen_ms(now) && stamp_ms <= STAMP_MS_MAX;
        is_newer.then(|| Self {
            offset_ms: stamp_ms.saturating_sub(now.mono_ns / MS),
        })
    }

    /// Returns whether this clock issues timestamps that are more than `JUMP_MS` ahead of those of
    /// the clock `before`.
    pub fn has_jumped(self, now: Now, before: Self) -> bool {
        self.issue_ms(now) > before.issue_ms(now).saturating_add(JUMP_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(mono_ms: u64, wall_ms: u64) -> Now {
        Now {
            mono_ns: mono_ms * MS,
            wall_ms,
        }
    }

    #[test]
    fn stamps_follow_the_wall_clock_until_a_larger_stamp_is_seen() {
        let clock = OpIdClock::default();
        assert_eq!(clock.issue_ms(at(5, 1_000)), 1_000);
        let clock = clock.advanced_to(at(5, 1_000), 9_000).unwrap();
        assert_eq!(clock.issue_ms(at(5, 1_000)), 9_000);
        assert_eq!(clock.issue_ms(at(7, 1_002)), 9_002);
        assert_eq!(clock.issue_ms(at(7, 20_000)), 20_000);
    }

    #[test]
    fn stamps_stay_above_seen_stamps_when_the_wall_clock_is_set_back() {
        let clock = OpIdClock::default()
            .advanced_to(at(5, 1_000), 1_000)
            .unwrap();
        assert_eq!(clock.issue_ms(at(6, 0)), 1_001);
        assert_eq!(clock.advanced_to(at(6, 0), 1_001), None);
    }

    #[test]
    fn stamp_above_the_maximum_is_ignored() {
        assert_eq!(
            OpIdClock::default().advanced_to(at(5, 1_000), u64::MAX),
            None
        );
    }

    #[test]
    fn only_an_advance_above_the_threshold_counts_as_a_jump() {
        let (now, before) = (at(5, 1_000), OpIdClock::default());
        let after = |stamp_ms| before.advanced_to(now, stamp_ms).unwrap();
        assert!(!after(2_000).has_jumped(now, before));
        assert!(after(2_001).has_jumped(now, before));
    }
}
