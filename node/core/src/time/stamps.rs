//! The clock that stamps new op ids.
//!
//! A shard that has discarded old op ids rejects every op id with a stamp below its floor. A new op
//! id must therefore be stamped above the floors of all shards, regardless of the wall clocks.
//!
//! A node issues the time of the agreed clock or, if that is later, the largest stamp that it has
//! seen plus the time since. It has seen the stamps that its own shards have applied, and those
//! that other nodes have seen, which they send with their clock reports (`time::cluster_clock`). A
//! floor is raised only to stamps that were applied at least [`OP_ID_RETENTION_MS_MIN`] ago, and by
//! then every node has seen them.
//!
//! A stamp is not a reliable time. See `docs/internals/leases.md`.

use crate::time::{MS, Now};

/// The minimum time for which a shard keeps an op id, regardless of how many it has. Nodes exchange
/// their largest stamps once per second, and notify their clients immediately.
pub const SETTLED_MS: u64 = 10_000;

/// If stamps jump forward by more than this, clients are notified immediately.
const JUMP_MS: u64 = 1_000;

/// The largest stamp that is adopted. A larger one would leave no range for later stamps.
const STAMP_MS_MAX: u64 = 1 << 62;

/// The largest stamp that a node has seen, advanced by the monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamps {
    /// The offset to add to the monotonic time in milliseconds.
    pub offset_ms: u64,
}

/// The current time, together with the stamp that new op ids get at that time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamped {
    pub(crate) now: Now,
    /// The stamp that new op ids currently get.
    pub(crate) stamp_ms: u64,
    /// Whether a majority of nodes has agreed on the wall clock.
    pub(crate) is_certain: bool,
}

impl Stamps {
    /// Returns the stamp for a new op id. The wall time in `now` must be that of the agreed clock.
    pub fn issue_ms(self, now: Now) -> u64 {
        now.wall_ms.max(self.seen_ms(now))
    }

    /// Returns the largest seen stamp plus the time since, which is the value that is reported to
    /// other nodes.
    pub const fn seen_ms(self, now: Now) -> u64 {
        self.offset_ms.saturating_add(now.mono_ns / MS)
    }

    /// Returns the clock advanced to a newly seen stamp, or `None` if the stamp does not change the
    /// clock.
    pub fn after(self, now: Now, stamp_ms: u64) -> Option<Self> {
        let news = stamp_ms > self.seen_ms(now) && stamp_ms <= STAMP_MS_MAX;
        news.then(|| Self {
            offset_ms: stamp_ms.saturating_sub(now.mono_ns / MS),
        })
    }

    /// Returns whether the issued stamps are more than `JUMP_MS` ahead of those of the clock
    /// `before`.
    pub fn jumps(self, now: Now, before: Self) -> bool {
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
    fn stamps_are_the_wall_clock_until_one_beyond_it_was_seen() {
        let stamps = Stamps::default();
        assert_eq!(stamps.issue_ms(at(5, 1_000)), 1_000);
        let stamps = stamps.after(at(5, 1_000), 9_000).unwrap();
        assert_eq!(stamps.issue_ms(at(5, 1_000)), 9_000);
        assert_eq!(stamps.issue_ms(at(7, 1_002)), 9_002);
        assert_eq!(stamps.issue_ms(at(7, 20_000)), 20_000);
    }

    #[test]
    fn a_wall_clock_that_is_set_back_takes_no_stamp_below_what_was_seen() {
        let stamps = Stamps::default().after(at(5, 1_000), 1_000).unwrap();
        assert_eq!(stamps.issue_ms(at(6, 0)), 1_001);
        assert_eq!(stamps.after(at(6, 0), 1_001), None);
    }

    #[test]
    fn a_stamp_from_which_nothing_could_go_on_is_not_followed() {
        assert_eq!(Stamps::default().after(at(5, 1_000), u64::MAX), None);
    }

    #[test]
    fn only_a_jump_is_worth_a_word() {
        let (now, before) = (at(5, 1_000), Stamps::default());
        let after = |stamp_ms| before.after(now, stamp_ms).unwrap();
        assert!(!after(2_000).jumps(now, before));
        assert!(after(2_001).jumps(now, before));
    }
}
