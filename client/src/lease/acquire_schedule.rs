//! Decides when a call that acquires a lease sends its attempts, and when it gives up.
//!
//! A node does not respond while a request waits in the lease's queue, so a client cannot tell it from a
//! node that hangs. A waiter therefore sends its next attempt, to another node, while the previous one is
//! still open. The leader puts the new attempt in the place of the old, so the waiter keeps its turn.

use std::time::{Duration, Instant};

use crate::reason;
use crate::retries::failed_attempts::FailedAttempts;
use crate::retries::retry::{attempt_timeout, backoff, bounded_timeout};
use crate::values::error::Error;

/// Maximum timeout of one attempt, after which its node counts as not responding.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// Minimum timeout of one attempt. It exceeds the margin by which a leader rejects a queued request
/// before its deadline.
const ATTEMPT_MIN: Duration = Duration::from_millis(250);

/// The attempts that a waiter starts within the timeout of one. With three, it keeps its place even if
/// the second goes to a node that hangs.
const OVERLAP: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// The number of earlier attempts.
    pub(super) number: u32,
    pub(super) is_waiting: bool,
    pub(super) timeout: Duration,
    sent_at: Instant,
}

/// The attempts of one call. Until it has given up, one is always in flight or scheduled.
pub(super) struct AcquireSchedule {
    /// The end of the wait for another holder.
    wait_deadline: Instant,
    /// The end of the retries after other failures.
    deadline: Instant,
    /// The time between a waiter's attempts.
    interval: Duration,
    next_at: Option<Instant>,
    started: u32,
    in_flight: u32,
    failures: FailedAttempts,
    /// An error that no retry can change. It is returned once the open attempts have failed too.
    rejection: Option<Error>,
}

impl AcquireSchedule {
    pub(super) fn new(now: Instant, wait: Duration, timeout: Duration) -> Self {
        let wait = bounded_timeout(wait);
        let total = wait.max(timeout);
        Self {
            wait_deadline: now + wait,
            deadline: now + total,
            interval: (total.min(ATTEMPT_MAX) / OVERLAP).max(ATTEMPT_MIN),
            next_at: Some(now),
            started: 0,
            in_flight: 0,
            failures: FailedAttempts::default(),
            rejection: None,
        }
    }

    pub(super) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns when the next attempt is due, or `None` if that depends on an open attempt.
    pub(super) const fn next_at(&self) -> Option<Instant> {
        self.next_at
    }

    /// Returns the attempt to send now.
    pub(super) fn start(&mut self, now: Instant) -> Attempt {
        let is_waiting = now < self.wait_deadline;
        let timeout = if is_waiting {
            self.wait_deadline.saturating_duration_since(now)
        } else {
            attempt_timeout(self.deadline.saturating_duration_since(now))
        };
        let attempt = Attempt {
            number: self.started,
            is_waiting,
            timeout: timeout.clamp(ATTEMPT_MIN, ATTEMPT_MAX),
            sent_at: now,
        };

        self.started = self.started.saturating_add(1);
        self.in_flight += 1;
        self.next_at =
            Some(now + self.interval).filter(|at| *at + ATTEMPT_MIN < self.wait_deadline);
        attempt
    }

    /// Schedules a retry if one is needed. Returns the call's error if it gives up.
    pub(super) fn record_failure(
        &mut self,
        now: Instant,
        attempt: Attempt,
        error: Error,
        jitter: f64,
    ) -> Result<(), Error> {
        self.in_flight -= 1;
        let is_held = error.reason() == reason::LEASE_HELD;
        let is_latest = attempt.number.saturating_add(1) == self.started;
        if is_held && is_latest {
            // Another client holds the lease, so no earlier attempt of this call can be holding it.
            self.failures = FailedAttempts::default();
        }
        self.failures.record(&error);

        let has_time_left = now + ATTEMPT_MIN < attempt.sent_at + attempt.timeout;
        let is_replaced = is_held && !is_latest && has_time_left;
        let retry_deadline = if is_held {
            self.wait_deadline
        } else {
            self.deadline
        };
        if !is_held && !error.is_retryable() {
            self.rejection = Some(error.clone());
            self.next_at = None;
        } else if self.rejection.is_none() && !is_replaced && now < retry_deadline {
            let retry_at = now + backoff(self.started.min(4), jitter);
            self.next_at = Some(self.next_at.map_or(retry_at, |at| at.min(retry_at)));
        }

        let is_settled = self.in_flight == 0 || (is_held && is_latest);
        if self.next_at.is_none() && is_settled {
            let last = self.rejection.take().unwrap_or(error);
            return Err(std::mem::take(&mut self.failures).finish(last));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::error::{Effect, ErrorKind};

    const TIMEOUT: Duration = Duration::from_secs(5);
    const MARGIN: Duration = Duration::from_millis(100);

    fn held() -> Error {
        Error::new(ErrorKind::ConditionNotMet, reason::LEASE_HELD, "held")
    }

    struct Run {
        error: Error,
        elapsed: Duration,
        attempts: u32,
        /// The times, from the start, at which the waiter dropped out of the queue.
        lost_place: Vec<Duration>,
    }

    /// Waits for a lease that stays held. `hangs` selects the attempts that never reach the leader.
    fn wait_in_vain(wait: Duration, hangs: impl Fn(u32) -> bool) -> Run {
        let start = Instant::now();
        let mut schedule = AcquireSchedule::new(start, wait, TIMEOUT);
        let mut open: Vec<(Instant, Attempt)> = Vec::new();
        let mut lost_place = Vec::new();
        loop {
            open.sort_by_key(|(ends_at, _)| *ends_at);
            let due = schedule.next_at();
            if let Some(now) = due.filter(|due| open.first().is_none_or(|(at, _)| due < at)) {
                let attempt = schedule.start(now);
                let mut ends_at = now + attempt.timeout;
                if !hangs(attempt.number) {
                    let queued = open.iter_mut().filter(|(_, open)| !hangs(open.number));
                    queued.for_each(|(ends_at, _)| *ends_at = now);
                    ends_at = if attempt.is_waiting {
                        ends_at.checked_sub(MARGIN).unwrap()
                    } else {
                        now
                    };
                }
                open.push((ends_at, attempt));
                continue;
            }

            let (now, attempt) = open.remove(0);
            let error = if hangs(attempt.number) {
                Error::outcome_unknown("timed out")
            } else {
                held()
            };
            if !hangs(attempt.number) && open.iter().all(|(_, open)| hangs(open.number)) {
                lost_place.push(now - start);
            }
            if let Err(error) = schedule.record_failure(now, attempt, error, 0.5) {
                return Run {
                    error,
                    elapsed: now - start,
                    attempts: schedule.started,
                    lost_place,
                };
            }
        }
    }

    #[test]
    fn waiter_keeps_its_place_until_its_wait_ends_even_if_one_node_hangs() {
        for wait in [1, 5, 6, 60].map(Duration::from_secs) {
            for hanging in [None, Some(0), Some(1), Some(2)] {
                let run = wait_in_vain(wait, |number| Some(number % 3) == hanging);

                let case = format!("{wait:?}, {hanging:?}: {:?}", run.lost_place);
                assert!(
                    run.lost_place.iter().all(|at| *at + MARGIN >= wait),
                    "{case}"
                );
                assert!(run.elapsed >= wait, "{case}");
                assert!(run.elapsed <= wait.max(TIMEOUT) + 2 * ATTEMPT_MIN, "{case}");
                assert!(u64::from(run.attempts) <= wait.as_secs() + 5, "{case}");
            }
        }
    }

    #[test]
    fn wait_for_a_held_lease_fails_without_effect() {
        for wait in [0, 1, 5, 60].map(Duration::from_secs) {
            for hanging in [None, Some(0), Some(2)] {
                let error = wait_in_vain(wait, |number| Some(number) == hanging).error;
                assert_eq!(
                    (error.reason(), error.effect()),
                    (reason::LEASE_HELD, Effect::None),
                    "{wait:?}, {hanging:?}"
                );
            }
        }
    }

    #[test]
    fn outcome_is_unknown_if_every_node_hangs() {
        for wait in [0, 5, 60].map(Duration::from_secs) {
            let run = wait_in_vain(wait, |_| true);
            assert_eq!(run.error.effect(), Effect::Unknown);
            assert!(run.elapsed <= wait.max(TIMEOUT) + 2 * ATTEMPT_MIN);
        }
    }

    #[test]
    fn final_rejection_is_returned_once_the_open_attempt_has_failed() {
        let now = Instant::now();
        let mut schedule = AcquireSchedule::new(now, Duration::from_mins(1), TIMEOUT);
        let [first, second] = [schedule.start(now), schedule.start(now)];
        let denied = Error::new(ErrorKind::InvalidArgument, reason::INVALID_ARGUMENT, "no");

        schedule.record_failure(now, second, denied, 0.5).unwrap();
        assert_eq!(schedule.next_at(), None);
        let error = schedule
            .record_failure(now + TIMEOUT, first, held(), 0.5)
            .unwrap_err();
        assert_eq!(
            (error.reason(), error.effect()),
            (reason::INVALID_ARGUMENT, Effect::None)
        );
    }
}
