//! Tracks how far a replica had applied its log a fixed time (the *window*) ago, to decide which op
//! ids may be evicted. It uses the replica's monotonic clock, because the timestamps in the log
//! come from the wall clocks of leaders.
//!
//! The history is volatile. After a restart no entry counts as old, so no op id is evicted by age
//! for the length of the window.
//!
//! Memory is bounded by one sample per sixteenth of the window, plus a few more.

use std::collections::VecDeque;

use crate::time::{MS, Now};

/// Number of times that the applied index is sampled within the time window that the history
/// covers.
const SAMPLES_PER_WINDOW: u64 = 16;

/// Samples of a replica's applied index over a sliding time window.
#[derive(Debug)]
pub(crate) struct AppliedIndexHistory {
    window_ns: u64,
    /// Pairs of a monotonic time and the applied index at that time, oldest first.
    samples: VecDeque<(u64, u64)>,
}

impl AppliedIndexHistory {
    /// Creates a history that covers the last `window_ms` milliseconds.
    pub(crate) const fn with_window_ms(window_ms: u64) -> Self {
        Self {
            window_ns: window_ms.saturating_mul(MS),
            samples: VecDeque::new(),
        }
    }

    /// Records the applied index if the next sample is due.
    pub(crate) fn record(&mut self, now: Now, applied: u64) {
        let last = self.samples.back();
        if last.is_some_and(|(at, _)| {
            now.mono_ns < at.saturating_add(self.window_ns / SAMPLES_PER_WINDOW)
        }) {
            return;
        }
        self.samples.push_back((now.mono_ns, applied));
        while self
            .samples
            .get(1)
            .is_some_and(|sample| self.is_before_window(now, sample))
        {
            self.samples.pop_front();
        }
    }

    /// Returns the highest log index that is known to have been applied at least one window ago, or
    /// 0 if there is none.
    pub(crate) fn index_before_window(&self, now: Now) -> u64 {
        self.index_before(now, self.window_ns / MS)
    }

    /// Like [`Self::index_before_window`], for an age of at most the window.
    pub(crate) fn index_before(&self, now: Now, age_ms: u64) -> u64 {
        let is_old = |(at, _): &&(u64, u64)| at.saturating_add(age_ms * MS) <= now.mono_ns;
        let old = self.samples.iter().take_while(is_old);
        old.last().map_or(0, |(_, applied)| *applied)
    }

    fn is_before_window(&self, now: Now, (at, _): &(u64, u64)) -> bool {
        at.saturating_add(self.window_ns) <= now.mono_ns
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
    fn earlier_applied_index_is_accurate_to_a_sixteenth_of_the_window() {
        let mut timeline = AppliedIndexHistory::with_window_ms(1_600);
        for ms in 0..10_000 {
            timeline.record(at(ms), ms);
            let through = timeline.index_before_window(at(ms));
            let expected = ms.saturating_sub(1_700)..=ms.saturating_sub(1_600);
            assert!(expected.contains(&through), "{through} at {ms}");
            assert!(timeline.samples.len() <= 18);
        }
    }

    #[test]
    fn no_entry_is_old_after_startup_and_all_are_after_a_long_pause() {
        let mut timeline = AppliedIndexHistory::with_window_ms(1_600);
        timeline.record(at(5), 7);
        assert_eq!(timeline.index_before_window(at(1_604)), 0);
        assert_eq!(timeline.index_before_window(at(1_000_000)), 7);
    }
}
