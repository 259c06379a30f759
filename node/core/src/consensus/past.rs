//! Tracks how far a replica had applied its log a fixed time ago, to decide which op ids may be
//! evicted. It uses the replica's monotonic clock, because the timestamps in the log come from the
//! wall clocks of leaders.
//!
//! The timeline is volatile. After a restart no entry counts as old, so no op id is evicted by age
//! for the length of the window.
//!
//! Memory is bounded by one sample per sixteenth of the window, plus a few more.

use std::collections::VecDeque;

use crate::time::{MS, Now};

/// Number of samples per window.
const NOTES: u64 = 16;

/// Samples of a replica's applied index over a sliding time window.
#[derive(Debug)]
pub(crate) struct Past {
    age_ns: u64,
    /// Pairs of a monotonic time and the applied index at that time, oldest first.
    notes: VecDeque<(u64, u64)>,
}

impl Past {
    /// Creates a timeline that covers the last `window_ms` milliseconds.
    pub(crate) const fn of_ms(age_ms: u64) -> Self {
        Self {
            age_ns: age_ms.saturating_mul(MS),
            notes: VecDeque::new(),
        }
    }

    /// Records the applied index if the next sample is due.
    pub(crate) fn note(&mut self, now: Now, applied: u64) {
        let last = self.notes.back();
        if last.is_some_and(|(at, _)| now.mono_ns < at.saturating_add(self.age_ns / NOTES)) {
            return;
        }
        self.notes.push_back((now.mono_ns, applied));
        while self.notes.get(1).is_some_and(|note| self.is_old(now, note)) {
            self.notes.pop_front();
        }
    }

    /// Returns the highest log index that is known to have been applied at least one window ago, or
    /// 0 if there is none.
    pub(crate) fn through(&self, now: Now) -> u64 {
        let old = self.notes.iter().take_while(|note| self.is_old(now, note));
        old.last().map_or(0, |(_, applied)| *applied)
    }

    fn is_old(&self, now: Now, (at, _): &(u64, u64)) -> bool {
        at.saturating_add(self.age_ns) <= now.mono_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(mono_ms: u64) -> Now {
        Now {
            mono_ns: mono_ms * MS,
            wall_ms: 0,
        }
    }

    #[test]
    fn what_was_applied_so_long_ago_is_known_to_a_sixteenth() {
        let mut past = Past::of_ms(1_600);
        for ms in 0..10_000 {
            past.note(at(ms), ms);
            let through = past.through(at(ms));
            let expected = ms.saturating_sub(1_700)..=ms.saturating_sub(1_600);
            assert!(expected.contains(&through), "{through} at {ms}");
            assert!(past.notes.len() <= 18);
        }
    }

    #[test]
    fn nothing_is_old_after_the_start_and_everything_after_a_long_pause() {
        let mut past = Past::of_ms(1_600);
        past.note(at(5), 7);
        assert_eq!(past.through(at(1_604)), 0);
        assert_eq!(past.through(at(1_000_000)), 7);
    }
}
