//! The retry policy of a watch. This module does no I/O, and takes the time as an argument.

use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind};
use crate::reason;
use crate::retry::ATTEMPTS_MAX;

/// Counts the failures since a watch last made progress, and decides whether the watch reconnects.
#[derive(Debug, Default)]
pub(super) struct Outage {
    failures: u32,
    /// The number of those failures whose error may be permanent.
    doubtful: u32,
    began: Option<Instant>,
}

/// Classifies an error by whether retrying can fix it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prospect {
    /// A transient error, caused for example by a restart, a broken connection or a leader change.
    Passes,
    /// An error that may be permanent, but may not occur at another node.
    Doubtful,
    /// A permanent error, or one that the caller must receive.
    Stays,
}

impl Outage {
    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    /// Records a failure and returns whether to retry. Transient errors are retried until `timeout`
    /// has elapsed. Possibly permanent errors are also limited to `ATTEMPTS_MAX` attempts.
    pub(super) fn outlasts(&mut self, error: &Error, now: Instant, patience: Duration) -> bool {
        self.failures = self.failures.saturating_add(1);
        let began = *self.began.get_or_insert(now);
        let is_patient = now.saturating_duration_since(began) < patience;
        match prospect(error) {
            Prospect::Passes => is_patient,
            Prospect::Doubtful => {
                self.doubtful = self.doubtful.saturating_add(1);
                is_patient && self.doubtful < ATTEMPTS_MAX
            }
            Prospect::Stays => false,
        }
    }
}

fn prospect(error: &Error) -> Prospect {
    match error.reason() {
        reason::WATCH_TOO_SLOW => Prospect::Stays,
        // `NO_REPLICA` is permanent if no node has all shards. A broken connection can be reported
        // under several different reasons.
        reason::NO_REPLICA | reason::TRANSPORT | reason::UNIMPLEMENTED => Prospect::Doubtful,
        // Another node may have an intact copy of the value.
        reason::CORRUPTION => Prospect::Doubtful,
        _ if error.may_pass() && error.kind() == ErrorKind::Unavailable => Prospect::Passes,
        _ if error.is_retryable() => Prospect::Doubtful,
        _ => Prospect::Stays,
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::kv::v1 as wire;

    use super::*;

    fn refusal(reason: &str, code: i32, retryable: bool) -> Error {
        Error::from(wire::Error {
            reason: reason.to_owned(),
            code,
            retryable,
            ..wire::Error::default()
        })
    }

    /// Returns how many failures, one per second, are retried, up to 1,000.
    fn outlasted(error: &Error, patience: Duration) -> usize {
        let (begin, mut outage) = (Instant::now(), Outage::default());
        let seconds = (0..1_000).map(Duration::from_secs);
        seconds
            .take_while(|passed| outage.outlasts(error, begin + *passed, patience))
            .count()
    }

    #[test]
    fn a_zone_that_does_not_answer_is_waited_for_however_long_it_takes() {
        for error in [
            Error::unreachable("connection refused"),
            Error::unanswered("the node fell silent"),
            refusal("DRAINING", 14, true),
        ] {
            assert_eq!(outlasted(&error, Duration::MAX), 1_000, "{error}");
            assert_eq!(outlasted(&error, Duration::from_mins(1)), 60, "{error}");
        }
    }

    #[test]
    fn what_may_last_for_ever_is_given_back_after_some_attempts() {
        for error in [
            refusal("NO_REPLICA", 14, true),
            refusal("OVERLOADED", 8, true),
            refusal("UNIMPLEMENTED", 12, false),
            refusal("CORRUPTION", 15, false),
            Error::unreachable("the certificate has expired").lasting(),
        ] {
            assert_eq!(outlasted(&error, Duration::MAX), 23, "{error}");
        }
    }

    #[test]
    fn what_waiting_does_not_mend_is_given_back_at_once() {
        for error in [
            refusal("COMPACTED", 11, false),
            refusal("WATCH_TOO_SLOW", 8, true),
            refusal("KEYSPACE_NOT_FOUND", 5, false),
        ] {
            assert_eq!(outlasted(&error, Duration::MAX), 0, "{error}");
        }
    }
}
