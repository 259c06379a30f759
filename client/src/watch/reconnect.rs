//! The retry policy of a watch. This module does no I/O, and takes the time as an argument.

use std::time::{Duration, Instant};

use crate::reason;
use crate::retries::retry::ATTEMPTS_MAX;
use crate::values::error::{Error, ErrorKind};

/// Counts the failures since a watch last made progress, and decides whether the watch reconnects.
#[derive(Debug, Default)]
pub(super) struct ReconnectBudget {
    failures: u32,
    /// The number of failures since the watch last made progress whose error may be permanent.
    maybe_permanent_failures: u32,
    first_failure_at: Option<Instant>,
}

/// Classifies an error by whether retrying can fix it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryClass {
    /// A transient error, caused for example by a restart, a broken connection or a leader change.
    Transient,
    /// An error that may be permanent, but that is worth a limited number of retries because
    /// another node might not return it.
    MaybePermanent,
    /// A permanent error, or one that the caller must receive.
    Permanent,
}

impl ReconnectBudget {
    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    /// Records a failure and returns whether to retry. Transient errors are retried until `timeout`
    /// has elapsed. Possibly permanent errors are also limited to `ATTEMPTS_MAX` attempts.
    pub(super) fn try_retry(&mut self, error: &Error, now: Instant, timeout: Duration) -> bool {
        self.failures = self.failures.saturating_add(1);
        let first_failure_at = *self.first_failure_at.get_or_insert(now);
        let has_time_left = now.saturating_duration_since(first_failure_at) < timeout;
        match classify_error(error) {
            RetryClass::Transient => has_time_left,
            RetryClass::MaybePermanent => {
                self.maybe_permanent_failures = self.maybe_permanent_failures.saturating_add(1);
                has_time_left && self.maybe_permanent_failures < ATTEMPTS_MAX
            }
            RetryClass::Permanent => false,
        }
    }
}

/// Whether the node would return `error` again.
pub(super) fn is_permanent(error: &Error) -> bool {
    classify_error(error) == RetryClass::Permanent
}

fn classify_error(error: &Error) -> RetryClass {
    match error.reason() {
        reason::WATCH_TOO_SLOW => RetryClass::Permanent,
        // Another node may have the replica. A broken connection can be reported
        // under several different reasons.
        reason::NO_REPLICA | reason::TRANSPORT | reason::UNIMPLEMENTED => {
            RetryClass::MaybePermanent
        }
        // Another node may have an intact copy of the value.
        reason::CORRUPTION => RetryClass::MaybePermanent,
        _ if error.is_transient() && error.kind() == ErrorKind::Unavailable => {
            RetryClass::Transient
        }
        _ if error.is_retryable() => RetryClass::MaybePermanent,
        _ => RetryClass::Permanent,
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::kv::v1 as wire;

    use super::*;

    fn node_error(reason: &str, code: i32, retryable: bool) -> Error {
        Error::from(wire::Error {
            reason: reason.to_owned(),
            code,
            retryable,
            ..wire::Error::default()
        })
    }

    /// Simulates one failure with `error` per second, and returns how many of them are retried, up
    /// to 1,000.
    fn count_retries(error: &Error, timeout: Duration) -> usize {
        let (start, mut budget) = (Instant::now(), ReconnectBudget::default());
        let seconds = (0..1_000).map(Duration::from_secs);
        seconds
            .take_while(|elapsed| budget.try_retry(error, start + *elapsed, timeout))
            .count()
    }

    #[test]
    fn transient_errors_are_retried_until_the_timeout() {
        for error in [
            Error::unreachable("connection refused"),
            Error::outcome_unknown("the node fell silent"),
            node_error("DRAINING", 14, true),
        ] {
            assert_eq!(count_retries(&error, Duration::MAX), 1_000, "{error}");
            assert_eq!(count_retries(&error, Duration::from_mins(1)), 60, "{error}");
        }
    }

    #[test]
    fn possibly_permanent_errors_are_retried_a_limited_number_of_times() {
        for error in [
            node_error("NO_REPLICA", 14, true),
            node_error("OVERLOADED", 8, true),
            node_error("UNIMPLEMENTED", 12, false),
            node_error("CORRUPTION", 15, false),
            Error::unreachable("the certificate has expired").into_permanent(),
        ] {
            assert_eq!(count_retries(&error, Duration::MAX), 23, "{error}");
        }
    }

    #[test]
    fn permanent_errors_are_not_retried() {
        for error in [
            node_error("COMPACTED", 11, false),
            node_error("WATCH_TOO_SLOW", 8, true),
            node_error("KEYSPACE_NOT_FOUND", 5, false),
        ] {
            assert_eq!(count_retries(&error, Duration::MAX), 0, "{error}");
        }
    }
}
