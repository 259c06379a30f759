//! The stamps of new op ids. A shard that has forgotten op ids refuses all that are stamped below a floor; so a new one has to be
//! stamped above every floor, whatever wall clocks say.
//!
//! Nodes issue the agreed wall clock's reading, or, where op ids were stamped beyond that, the largest stamp that was ever seen and
//! the time since. What a node's own shards have applied counts as seen, and so does what other nodes have seen: it is told
//! with their clocks (`clocks`). A floor rises to what was applied [`SETTLED_MS`] ago at the earliest, and by then everybody knows.
//!
//! What it is not: a time. Read `docs/internals/leases.md`.

use crate::time::{MS, Now};

/// How long an op id is remembered at least, however many there are: nodes tell one another what they have seen once a second, and
/// their clients at once.
pub const SETTLED_MS: u64 = 10_000;

/// Clients are told at once of stamps that have jumped by more.
const JUMP_MS: u64 = 1_000;

/// Largest stamp that counts: beyond it nothing could be stamped any more.
const STAMP_MS_MAX: u64 = 1 << 62;

/// The largest stamp seen, running on by the monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamps {
    /// What to add to monotonic milliseconds.
    pub offset_ms: u64,
}

/// The time as op ids are stamped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamped {
    pub(crate) now: Now,
    /// What they are stamped with now.
    pub(crate) stamp_ms: u64,
    /// Most nodes have agreed on the wall clock.
    pub(crate) is_certain: bool,
}

impl Stamps {
    /// What is issued now. `now` has the agreed wall clock.
    pub fn issue_ms(self, now: Now) -> u64 {
        now.wall_ms.max(self.seen_ms(now))
    }

    /// What is told to other nodes.
    pub const fn seen_ms(self, now: Now) -> u64 {
        self.offset_ms.saturating_add(now.mono_ns / MS)
    }

    /// After a stamp was seen, if that changes anything.
    pub fn after(self, now: Now, stamp_ms: u64) -> Option<Self> {
        let news = stamp_ms > self.seen_ms(now) && stamp_ms <= STAMP_MS_MAX;
        news.then(|| Self {
            offset_ms: stamp_ms.saturating_sub(now.mono_ns / MS),
        })
    }

    /// Whether what is issued has jumped from `before`.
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
