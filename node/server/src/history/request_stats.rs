//! Counts the client requests of the current sampling interval: their latencies, failures and retries.
//!
//! Failed requests are part of the latency percentiles. One that fails because its shard is unavailable
//! counts as taking until its deadline, even if it was rejected at once. Latency would otherwise improve
//! during an outage.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use meridian_causal::OpId;
use meridian_core::Error;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_proto::peer::v1::Traffic;

use super::pending_failures::{PendingFailure, PendingFailures, RETRY_WINDOW};
use super::traffic;
use crate::usage::RequestKind;

/// How an attempt of a client request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    Served,
    /// The client is sent to another node or shard, which is a normal part of routing.
    Redirected,
    /// The request itself was not acceptable, for example because its condition did not hold.
    Rejected(&'static str),
    /// The cluster could not serve the request.
    Unavailable {
        reason: &'static str,
        is_retryable: bool,
    },
}

impl AttemptOutcome {
    pub(crate) fn of_error(error: &Error) -> Self {
        let (reason, is_retryable) = (error.reason(), error.is_retryable());
        let is_outage = matches!(
            error,
            Error::ZonesShort { .. }
                | Error::LevelNotReached { .. }
                | Error::TransactionLevelNotReached { .. }
                | Error::DiskFull
                | Error::Corruption { .. }
                | Error::Poisoned
        );
        if matches!(error, Error::NotLeader { .. } | Error::KeyspaceMoving) {
            Self::Redirected
        } else if is_retryable || is_outage {
            Self::Unavailable {
                reason,
                is_retryable,
            }
        } else {
            Self::Rejected(reason)
        }
    }
}

/// One completed attempt of a client request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt<'a> {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) shard: ShardId,
    pub(crate) kind: RequestKind,
    pub(crate) key: &'a [u8],
    pub(crate) op_id: Option<OpId>,
    pub(crate) started: Instant,
    pub(crate) latency: Duration,
    /// The time that was left until the attempt's deadline. Needed only if it failed.
    pub(crate) time_left: Duration,
    pub(crate) outcome: AttemptOutcome,
}

impl Attempt<'_> {
    /// Returns a hash that all attempts of one request share.
    fn request_id(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        match self.op_id {
            Some(op_id) => op_id.id.hash(&mut hasher),
            None => (self.keyspace.0, self.shard.0, self.kind, self.key).hash(&mut hasher),
        }
        hasher.finish()
    }

    /// Returns whether the request is a write, or `None` if the charts do not show its kind.
    const fn is_write(&self) -> Option<bool> {
        match self.kind {
            RequestKind::Get | RequestKind::Scan => Some(false),
            RequestKind::Put
            | RequestKind::Delete
            | RequestKind::Add
            | RequestKind::Expire
            | RequestKind::Fields
            | RequestKind::Transact => Some(true),
            RequestKind::Validate
            | RequestKind::View
            | RequestKind::Lease
            | RequestKind::Digest
            | RequestKind::Invalidation
            | RequestKind::Watch
            | RequestKind::Probe
            | RequestKind::Admin => None,
        }
    }
}

/// The request statistics of the current sampling interval.
#[derive(Debug, Default)]
pub(super) struct RequestStats {
    by_keyspace: BTreeMap<KeyspaceId, Traffic>,
    failures: PendingFailures,
}

impl RequestStats {
    pub(super) fn record(&mut self, attempt: &Attempt<'_>) {
        let Some(is_write) = attempt.is_write() else {
            return;
        };
        let earlier = self.failures.take(|| attempt.request_id());
        let started = earlier.map_or(attempt.started, |earlier| earlier.started);
        let ended = attempt.started + attempt.latency;
        let latency = ended
            .saturating_duration_since(started)
            .max(attempt.latency);
        let current = self.by_keyspace.entry(attempt.keyspace).or_default();
        current.retries += u64::from(earlier.is_some());
        let failure = |reason, latency| PendingFailure {
            keyspace: attempt.keyspace,
            is_write,
            reason,
            started,
            latency,
            // Other reads of the key look like retries, and must not postpone the failure forever.
            due: if is_write { ended } else { started } + RETRY_WINDOW,
        };
        let failed = match attempt.outcome {
            AttemptOutcome::Served => {
                let served = if is_write {
                    &mut current.writes
                } else {
                    &mut current.reads
                };
                traffic::observe(served.get_or_insert_default(), latency);
                None
            }
            AttemptOutcome::Redirected => {
                current.retries += 1;
                None
            }
            AttemptOutcome::Rejected(reason) => Some(failure(reason, latency)),
            AttemptOutcome::Unavailable {
                reason,
                is_retryable,
            } => {
                let failure = failure(reason, latency + attempt.time_left);
                if is_retryable {
                    self.failures.defer(attempt.request_id(), failure)
                } else {
                    Some(failure)
                }
            }
        };
        if let Some(failure) = failed {
            self.record_failure(&failure);
        }
    }

    fn record_failure(&mut self, failure: &PendingFailure) {
        let current = self.by_keyspace.entry(failure.keyspace).or_default();
        traffic::record_errors(current, failure.reason, 1);
        let failed = if failure.is_write {
            &mut current.failed_writes
        } else {
            &mut current.failed_reads
        };
        traffic::observe(failed.get_or_insert_default(), failure.latency);
    }

    /// Returns each keyspace's statistics since the previous call, and resets them.
    pub(super) fn take(&mut self, now: Instant) -> BTreeMap<KeyspaceId, Traffic> {
        for failure in self.failures.take_due(now) {
            self.record_failure(&failure);
        }
        std::mem::take(&mut self.by_keyspace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HISTORY_FAILURES_MAX;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns an attempt that ends immediately, two seconds before its deadline.
    fn put(id: u128, started: Instant, error: Option<Error>) -> Attempt<'static> {
        Attempt {
            keyspace: KeyspaceId::DEFAULT,
            shard: ShardId(0),
            kind: RequestKind::Put,
            key: b"k",
            op_id: Some(OpId { stamp_ms: 1, id }),
            started,
            latency: Duration::ZERO,
            time_left: 2 * SECOND,
            outcome: error.map_or(AttemptOutcome::Served, |error| {
                AttemptOutcome::of_error(&error)
            }),
        }
    }

    /// Returns the number of errors, the number of retries and the write p99 in whole seconds.
    fn summary(attempts: &[Attempt<'_>], now: Instant) -> (u64, u64, Option<u64>) {
        let mut stats = RequestStats::default();
        for attempt in attempts {
            stats.record(attempt);
        }
        let total = traffic::sum(stats.take(now).values());
        let writes = traffic::merged(total.writes.as_ref(), total.failed_writes.as_ref());
        let p99 = traffic::percentile(&writes, 0.99);
        let errors = total.errors.iter().map(|errors| errors.count).sum();
        (
            errors,
            total.retries,
            p99.map(|ms| Duration::from_secs_f64(ms / 1000.0).as_secs()),
        )
    }

    #[test]
    fn request_that_succeeds_on_a_retry_is_no_error_and_includes_the_wait() {
        let start = Instant::now();
        let attempts = [
            put(1, start, Some(Error::NoQuorum)),
            put(1, start + SECOND, None),
        ];
        assert_eq!(summary(&attempts, start + 20 * SECOND), (0, 1, Some(1)));
    }

    #[test]
    fn request_whose_attempts_all_fail_is_one_error_and_raises_the_percentile() {
        let start = Instant::now();
        let attempts = [
            put(1, start, Some(Error::NoQuorum)),
            put(1, start + SECOND, Some(Error::NoQuorum)),
            put(2, start, None),
        ];
        assert_eq!(summary(&attempts, start + 2 * SECOND), (0, 1, Some(0)));
        assert_eq!(summary(&attempts, start + 20 * SECOND), (1, 1, Some(3)));
    }

    #[test]
    fn redirect_is_a_retry_and_a_rejected_request_keeps_its_latency() {
        let start = Instant::now();
        let attempts = [
            put(1, start, Some(Error::KeyspaceMoving)),
            put(2, start, Some(Error::LeaseLost)),
        ];
        assert_eq!(summary(&attempts, start), (1, 1, Some(0)));
    }

    #[test]
    fn failures_beyond_the_limit_count_immediately() {
        let start = Instant::now();
        let ids = (0..HISTORY_FAILURES_MAX + 3).map(|id| u128::try_from(id).unwrap());
        let attempts: Vec<_> = ids
            .map(|id| put(id, start, Some(Error::NoQuorum)))
            .collect();
        assert_eq!(summary(&attempts, start).0, 3);
    }
}
