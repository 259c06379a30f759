//! Waits for the user's rate limit, in calls that make several requests.
//!
//! Such a call would otherwise fail halfway, and its repetition would fail at the same point. A single request returns
//! `RATE_LIMITED` instead, so that the application can shed its load. A timeout that the application has set includes the wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::reason;
use crate::retries::retry::delay_after_rejection;
use crate::values::error::Error;

/// How long one request waits for its turn, unless the application has set a timeout. At one request per second, this admits the largest batch.
pub(crate) const RATE_LIMIT_WAIT_MAX: Duration = Duration::from_mins(20);

/// How the requests of one call wait.
#[derive(Clone, Debug)]
pub(crate) enum RateLimitWait {
    /// The wait does not count toward their timeouts. The value is its total so far, in milliseconds.
    Uncounted(Arc<AtomicU64>),
    /// Each request waits within its timeout, and not beyond the deadline of the call, if it has one.
    Counted(Option<Instant>),
}

impl RateLimitWait {
    /// Returns the time by which the wait has extended the call's timeout.
    pub(crate) fn total(&self) -> Duration {
        match self {
            Self::Uncounted(total_ms) => Duration::from_millis(total_ms.load(Ordering::Relaxed)),
            Self::Counted(_) => Duration::ZERO,
        }
    }
}

/// Sleeps for as long as `error` advises, if the user's limit has rejected a request that was first sent at `started`, and
/// it has then waited for less than `wait_max`. Returns whether the request should be sent again.
pub(crate) async fn await_turn(error: &Error, started: Instant, wait_max: Duration) -> bool {
    let Some(delay) = delay_after(error, started.elapsed(), wait_max) else {
        return false;
    };
    tokio::time::sleep(delay).await;
    true
}

fn delay_after(error: &Error, waited: Duration, wait_max: Duration) -> Option<Duration> {
    // The same reason without a user means that replication lags, which can last for hours.
    let is_user_limit =
        error.reason() == reason::RATE_LIMITED && error.metadata().contains_key("user");
    let delay = delay_after_rejection(error.retry_after().filter(|_| is_user_limit)?, waited);
    (waited + delay < wait_max).then_some(delay)
}

#[cfg(test)]
mod tests {
    use meridian_proto::kv::v1 as wire;

    use super::*;

    fn rate_limited(metadata_key: &str) -> Error {
        Error::from(wire::Error {
            reason: reason::RATE_LIMITED.to_owned(),
            retry_after_ms: 300,
            metadata: [(metadata_key.to_owned(), "ada".to_owned())].into(),
            ..wire::Error::default()
        })
    }

    #[test]
    fn request_waits_for_as_long_as_the_node_advises() {
        let delay = delay_after(&rate_limited("user"), Duration::ZERO, RATE_LIMIT_WAIT_MAX);
        assert_eq!(delay, Some(Duration::from_millis(300)));
    }

    #[test]
    fn request_waits_neither_for_replication_nor_forever() {
        assert_eq!(
            delay_after(&rate_limited("zone"), Duration::ZERO, RATE_LIMIT_WAIT_MAX),
            None
        );
        assert_eq!(
            delay_after(
                &rate_limited("user"),
                RATE_LIMIT_WAIT_MAX,
                RATE_LIMIT_WAIT_MAX
            ),
            None
        );
        assert_eq!(
            delay_after(
                &rate_limited("user"),
                Duration::ZERO,
                Duration::from_millis(200)
            ),
            None
        );
    }
}
