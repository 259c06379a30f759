//! Decides when a restore polls for acknowledgments, and when it resends its window.
//!
//! A distant or busy shard acknowledges late although nothing is lost. Resending the window at a fixed
//! interval would then take the bandwidth and CPU time that it needs.

use std::time::Duration;

const TIMEOUT_MIN: Duration = Duration::from_millis(300);

/// A shard acknowledges nothing of its sorted stream while it builds a table, which can take over a second.
const SORTED_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Leaves a dozen attempts before the restore counts as stalled.
const TIMEOUT_MAX: Duration = Duration::from_secs(5);

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The time for which one shard may acknowledge nothing. It doubles with each resend.
pub(super) struct ResendTimer {
    timeout: Duration,
}

impl ResendTimer {
    pub(super) const fn new() -> Self {
        Self {
            timeout: TIMEOUT_MIN,
        }
    }

    pub(super) const fn for_sorted_stream() -> Self {
        Self {
            timeout: SORTED_TIMEOUT_MIN,
        }
    }

    /// Returns whether to resend, `silence` after the last acknowledgment or resend.
    pub(super) fn try_resend(&mut self, silence: Duration) -> bool {
        let is_due = silence >= self.timeout;
        if is_due {
            self.timeout = TIMEOUT_MAX.min(self.timeout * 2);
        }
        is_due
    }
}

/// Returns the pause before the next poll. It prolongs a wait by at most a quarter.
pub(super) fn poll_interval(waited: Duration) -> Duration {
    (waited / 4).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resends(silence: Duration) -> usize {
        let mut timer = ResendTimer::new();
        (0..100).filter(|_| timer.try_resend(silence)).count()
    }

    #[test]
    fn shard_that_acknowledges_once_per_second_gets_two_resends() {
        assert_eq!(resends(Duration::from_secs(1)), 2);
        assert_eq!(resends(Duration::ZERO), 0);
    }

    #[test]
    fn silent_shard_keeps_getting_resends() {
        assert_eq!(resends(TIMEOUT_MAX), 100);
    }
}
