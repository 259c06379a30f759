//! Retry timing: exponential backoff with jitter, and a budget that limits retries to a fraction of
//! all requests.
//!
//! This module does no I/O. Randomness and elapsed time are arguments.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

const BACKOFF_FIRST: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Maximum number of attempts for an administrative call, and for reconnecting a watch after errors
/// that may be permanent.
pub(crate) const ATTEMPTS_MAX: u32 = 24;

/// Maximum time that a call waits, about 100 years. A longer one could overflow a deadline or gRPC's timeout header.
const TIMEOUT_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// Limits a timeout that the application has chosen, so that `Duration::MAX` means no timeout.
pub(crate) fn bounded_timeout(timeout: Duration) -> Duration {
    timeout.min(TIMEOUT_MAX)
}

/// Minimum timeout of one attempt, unless less time is left before the deadline.
const ATTEMPT_MIN: Duration = Duration::from_millis(250);

/// Returns the delay before a retry, after a node rejected a request and suggested the delay
/// `retry_after`.
///
/// The delay grows with `waited`, the time already spent on the operation, up to `ATTEMPT_MIN`.
/// During a long outage the client thus retries less often, but still notices the recovery quickly.
/// If the delay would pass the deadline, the caller does not retry.
pub(crate) fn delay_after_rejection(retry_after: Duration, waited: Duration) -> Duration {
    retry_after.max((waited / 8).min(ATTEMPT_MIN))
}

/// Returns the delay before retry number `retry`, counted from 1.
///
/// `jitter`, between 0 and 1, scales the delay to between 50% and 100% of the exponential backoff.
pub(crate) fn backoff(retry: u32, jitter: f64) -> Duration {
    let doublings = retry.saturating_sub(1).min(16);
    let full = BACKOFF_FIRST
        .saturating_mul(1_u32 << doublings)
        .min(BACKOFF_MAX);
    full.mul_f64(0.5 + 0.5 * jitter.clamp(0.0, 1.0))
}

/// Returns the timeout of one attempt: half of the remaining time, so that another node can be
/// tried if this one hangs.
pub(crate) fn attempt_timeout(remaining: Duration) -> Duration {
    (remaining / 2).max(ATTEMPT_MIN).min(remaining)
}

/// A token bucket that limits retries. A retry takes one token, and a success returns a fifth of a
/// token.
///
/// A failing cluster receives a burst of at most [`RetryBudget::CAPACITY`] retries, and then one
/// retry per five successes.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    token_fifths: AtomicI64,
}

impl RetryBudget {
    /// The number of retries that a full budget allows. It lets all operations in flight be retried
    /// a few times, as during a leader change.
    pub(crate) const CAPACITY: i64 = 8_192;

    pub(crate) const fn new() -> Self {
        Self {
            token_fifths: AtomicI64::new(Self::CAPACITY * 5),
        }
    }

    pub(crate) fn record_success(&self) {
        if self.token_fifths.load(Ordering::Relaxed) < Self::CAPACITY * 5 {
            self.token_fifths.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Deducts one retry from the budget. Returns false if the budget is exhausted, in which case
    /// the caller must not retry.
    pub(crate) fn try_retry(&self) -> bool {
        let before = self.token_fifths.fetch_sub(5, Ordering::Relaxed);
        if before < 5 {
            self.token_fifths.fetch_add(5, Ordering::Relaxed);
        }
        before >= 5
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_within_its_bounds() {
        assert_eq!(backoff(1, 0.0), Duration::from_millis(10));
        assert_eq!(backoff(1, 1.0), Duration::from_millis(20));
        assert_eq!(backoff(3, 1.0), Duration::from_millis(80));
        for retry in [0, 1, 7, 16, 17, u32::MAX] {
            for jitter in [0.0, 0.3, 1.0, 7.0, -1.0] {
                let wait = backoff(retry, jitter);
                assert!(wait >= BACKOFF_FIRST / 2 && wait <= BACKOFF_MAX, "{wait:?}");
            }
        }
    }

    #[test]
    fn delay_after_rejection_grows_with_time_waited_up_to_a_cap() {
        let wait = |waited_ms| {
            let waited = Duration::from_millis(waited_ms);
            delay_after_rejection(Duration::from_millis(50), waited).as_millis()
        };
        assert_eq!([0, 400, 1_600, 60_000].map(wait), [50, 50, 200, 250]);
        let long = Duration::from_secs(7);
        assert_eq!(delay_after_rejection(long, Duration::ZERO), long);
    }

    #[test]
    fn attempt_leaves_time_for_a_retry_and_never_exceeds_the_deadline() {
        assert_eq!(
            attempt_timeout(Duration::from_secs(4)),
            Duration::from_secs(2)
        );
        assert_eq!(
            attempt_timeout(Duration::from_millis(100)),
            Duration::from_millis(100)
        );
        assert_eq!(attempt_timeout(Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn budget_is_exhausted_by_retries_and_refilled_by_successes() {
        let budget = RetryBudget::new();
        assert!((0..RetryBudget::CAPACITY).all(|_| budget.try_retry()));
        assert!(!budget.try_retry());
        (0..5).for_each(|_| budget.record_success());
        assert!(budget.try_retry());
        assert!(!budget.try_retry());
    }
}
