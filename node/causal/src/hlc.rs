//! A hybrid logical clock: wall time that never runs backwards, plus a logical counter that orders
//! events within a millisecond.
//!
//! The clock is used only for display and to choose the newest version. Nothing is acknowledged,
//! expired or garbage-collected based on this clock alone. It follows Kulkarni et al., "Logical
//! Physical Clocks" (2014), with a bound on how far a remote clock can advance it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A hybrid logical timestamp: 48 bits of wall-clock milliseconds and a 16-bit logical counter.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Hlc(pub u64);

impl Hlc {
    const LOGICAL_BITS: u32 = 16;
    const WALL_MS_MAX: u64 = (1 << (u64::BITS - Self::LOGICAL_BITS)) - 1;

    /// Creates a timestamp from its parts. `ms` is clamped to 48 bits.
    pub fn new(ms: u64, logical: u16) -> Self {
        Self((ms.min(Self::WALL_MS_MAX) << Self::LOGICAL_BITS) | u64::from(logical))
    }

    /// Returns the wall-clock part, in Unix milliseconds.
    pub const fn wall_ms(self) -> u64 {
        self.0 >> Self::LOGICAL_BITS
    }

    /// Returns the logical counter, which orders events within the millisecond.
    pub fn logical(self) -> u16 {
        let [.., high, low] = self.0.to_be_bytes();
        u16::from_be_bytes([high, low])
    }

    /// Returns the next timestamp, which is later than `self` and not earlier than `now_ms`. If the
    /// logical counter overflows, it carries into the next millisecond.
    pub fn tick(self, now_ms: u64) -> Self {
        Self(self.0.saturating_add(1)).max(Self::new(now_ms, 0))
    }

    /// Returns the next timestamp after receiving `other`, which is later than both `self` and
    /// `other`.
    ///
    /// `other` is ignored if it is more than `max_ahead_ms` ahead of `now_ms`. Otherwise one fast
    /// clock would drag every zone's clock forward.
    pub fn observe(self, other: Self, now_ms: u64, max_ahead_ms: u64) -> Self {
        let is_in_bounds = other.wall_ms() <= now_ms.saturating_add(max_ahead_ms);
        let base = if is_in_bounds { self.max(other) } else { self };
        base.tick(now_ms)
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.wall_ms(), self.logical())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn timestamp_advances_when_the_wall_clock_goes_back() {
        let timestamp = Hlc::new(1_000, 0);
        assert_eq!(timestamp.tick(400), Hlc::new(1_000, 1));
    }

    #[test]
    fn logical_overflow_carries_into_the_next_millisecond() {
        assert_eq!(Hlc::new(1_000, u16::MAX).tick(1_000), Hlc::new(1_001, 0));
    }

    #[test]
    fn clock_too_far_ahead_is_ignored() {
        let timestamp = Hlc::new(1_000, 0);
        let poisoned = Hlc::new(u64::MAX, u16::MAX);
        assert_eq!(timestamp.observe(poisoned, 1_000, 500), Hlc::new(1_000, 1));
        assert_eq!(
            timestamp.observe(Hlc::new(1_500, 3), 1_000, 500),
            Hlc::new(1_500, 4)
        );
        assert_eq!(
            timestamp.observe(Hlc::new(1_501, 0), 1_000, 500),
            Hlc::new(1_000, 1)
        );
    }

    proptest! {
        #[test]
        fn tick_advances_and_is_not_before_now(ms in 0..1u64 << 47, logical: u16, now in 0..1u64 << 47) {
            let before = Hlc::new(ms, logical);
            let after = before.tick(now);
            prop_assert!(after > before);
            prop_assert!(after.wall_ms() >= now);
            prop_assert_eq!(Hlc::new(after.wall_ms(), after.logical()), after);
        }

        #[test]
        fn remote_clock_advances_the_timestamp_at_most_by_the_bound(
            ms in 0..1u64 << 40, other: u64, now in 0..1u64 << 40, ahead in 0..1u64 << 20,
        ) {
            let before = Hlc::new(ms, 0);
            let after = before.observe(Hlc(other), now, ahead);
            prop_assert!(after > before);
            prop_assert!(after.wall_ms() <= ms.max(now + ahead) + 1);
        }
    }
}
