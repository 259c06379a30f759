//! Generates the timestamps that `TIME` returns. A node returns a different one for each call,
//! because clients' rate limiters use them as unique ids.

use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum amount by which timestamps may run ahead of the clock. If the clock is set back by
/// more, timestamps follow it instead of waiting for it to catch up.
const AHEAD_US_MAX: u64 = 100_000;

/// An allocator of distinct timestamps, which stores the next unused microsecond.
#[derive(Debug, Default)]
pub(crate) struct UniqueTimestamps(AtomicU64);

impl UniqueTimestamps {
    /// Reserves `count` consecutive microseconds at or shortly after `now_us`, and returns the
    /// first.
    pub(crate) fn reserve(&self, now_us: u64, count: u64) -> u64 {
        let first = |unused: u64| {
            if (now_us..=now_us + AHEAD_US_MAX).contains(&unused) {
                unused
            } else {
                now_us
            }
        };
        let advance = |unused| Some(first(unused) + count);
        let (Ok(unused) | Err(unused)) =
            self.0
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance);
        first(unused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_at_one_moment_do_not_overlap() {
        let times = UniqueTimestamps::default();
        let firsts =
            [(500, 3), (500, 1), (499, 1), (900, 1)].map(|(now, count)| times.reserve(now, count));
        assert_eq!(firsts, [500, 503, 504, 900]);
    }

    #[test]
    fn times_follow_a_clock_that_is_set_back() {
        let times = UniqueTimestamps::default();
        times.reserve(3_600_000_000, 1);
        assert_eq!(times.reserve(7, 1), 7);
    }
}
