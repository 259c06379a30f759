//! Limits the requests per second that this node accepts from each user, over all of the user's connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use az::SaturatingAs;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::time::{Instant, sleep};

use crate::access::Principal;
use crate::api_error::ApiError;
use crate::limits::{PROMPT_REJECTIONS_PER_S, RATE_LIMIT_BURST, REJECTION_DELAY_MAX};

/// The limits of all users who have one, by name.
#[derive(Debug, Default)]
pub struct RateLimits(RwLock<BTreeMap<String, Arc<RateLimit>>>);

impl RateLimits {
    /// Applies the rates in the catalog. An unchanged limit keeps its state.
    pub(crate) fn configure(&self, rates: &BTreeMap<String, u32>) {
        let mut limits = self.0.write();
        limits.retain(|user, limit| rates.get(user) == Some(&limit.per_second));
        for (user, per_second) in rates {
            limits
                .entry(user.clone())
                .or_insert_with(|| Arc::new(RateLimit::new(user, *per_second)));
        }
    }

    pub fn of(&self, principal: &Principal) -> Option<Arc<RateLimit>> {
        let user = principal.caller().name()?;
        self.0.read().get(user).cloned()
    }

    /// Returns the number of each user's requests that were rejected or delayed since the limit was set.
    pub(crate) fn limited_requests(&self) -> Vec<(String, u64)> {
        let limits = self.0.read();
        limits
            .values()
            .map(|limit| (limit.user.clone(), limit.limited.load(Ordering::Relaxed)))
            .collect()
    }
}

/// The limit of one user.
#[derive(Debug)]
pub struct RateLimit {
    user: String,
    per_second: u32,
    requests: Mutex<TokenBucket>,
    rejections: Mutex<TokenBucket>,
    limited: AtomicU64,
}

impl RateLimit {
    fn new(user: &str, per_second: u32) -> Self {
        Self {
            user: user.to_owned(),
            per_second,
            requests: Mutex::new(TokenBucket::new(per_second)),
            rejections: Mutex::new(TokenBucket::new(PROMPT_REJECTIONS_PER_S)),
            limited: AtomicU64::new(0),
        }
    }

    /// Returns the number of requests that would be accepted now.
    pub fn available(&self) -> usize {
        locked(&self.requests).available()
    }

    /// Accepts up to `wanted` requests, and returns their number.
    pub(crate) fn take(&self, wanted: usize) -> usize {
        let mut bucket = locked(&self.requests);
        let taken = wanted.min(bucket.available());
        bucket.take(taken);
        taken
    }

    /// Counts requests that are already accepted. Later ones are limited until these are paid for.
    pub fn overdraw(&self, requests: usize) {
        locked(&self.requests).take(requests);
    }

    /// Accepts one request when its turn comes, unless that takes more than half of `timeout`.
    pub async fn wait(&self, timeout: Duration) -> Result<(), ApiError> {
        let wait = locked(&self.requests).take_within(1, timeout / 2);
        let Some(wait) = wait else {
            return Err(self.reject(1, timeout).await);
        };

        if !wait.is_zero() {
            self.limited.fetch_add(1, Ordering::Relaxed);
            sleep(wait).await;
        }
        Ok(())
    }

    /// Returns the error for `requests` requests. If the user gets many, it first waits for up to half of `timeout`.
    pub(crate) async fn reject(&self, requests: usize, timeout: Duration) -> ApiError {
        self.limited
            .fetch_add(requests.saturating_as(), Ordering::Relaxed);
        let delay = locked(&self.rejections).take_within(requests, REJECTION_DELAY_MAX);
        let delay = delay.unwrap_or(REJECTION_DELAY_MAX).min(timeout / 2);
        if !delay.is_zero() {
            sleep(delay).await;
        }

        // The client gets whole milliseconds, and 0 would mean that there is no advice.
        let retry_after = locked(&self.requests).time_to_next() + Duration::from_millis(1);
        ApiError::user_rate_limited(&self.user, self.per_second, retry_after)
    }
}

fn locked(bucket: &Mutex<TokenBucket>) -> MutexGuard<'_, TokenBucket> {
    bucket.lock()
}

/// A token bucket that can go into debt. It stores only the time at which it is full again.
#[derive(Debug)]
struct TokenBucket {
    interval: Duration,
    full_at: Instant,
}

impl TokenBucket {
    fn new(per_second: u32) -> Self {
        Self {
            interval: Duration::from_secs(1) / per_second.max(1),
            full_at: Instant::now(),
        }
    }

    fn time_to_full(&self) -> Duration {
        self.full_at.saturating_duration_since(Instant::now())
    }

    fn time_to_next(&self) -> Duration {
        (self.time_to_full() + self.interval).saturating_sub(RATE_LIMIT_BURST)
    }

    fn available(&self) -> usize {
        let saved = RATE_LIMIT_BURST.saturating_sub(self.time_to_full());
        (saved.as_nanos() / self.interval.as_nanos().max(1)).saturating_as()
    }

    fn take(&mut self, tokens: usize) {
        self.full_at =
            self.full_at.max(Instant::now()) + self.interval * tokens.saturating_as::<u32>();
    }

    /// Takes `tokens` if the first is due within `wait_max`, and returns the time until then.
    fn take_within(&mut self, tokens: usize, wait_max: Duration) -> Option<Duration> {
        let wait = Some(self.time_to_next()).filter(|wait| *wait <= wait_max)?;
        self.take(tokens);
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn idle_user_saves_one_second_of_requests_and_a_retry_on_time_succeeds() {
        let limit = RateLimit::new("ada", 10);
        advance(Duration::from_mins(1)).await;
        assert_eq!((limit.take(25), limit.take(1)), (10, 0));

        limit.overdraw(20);
        let error = limit.reject(1, TIMEOUT).await.into_wire();
        assert_eq!(
            (&*error.reason, error.retry_after_ms),
            ("RATE_LIMITED", 2101)
        );
        advance(Duration::from_millis(2101)).await;
        assert_eq!(limit.take(5), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn rejections_of_a_flood_are_delayed_but_arrive_before_the_deadline() {
        let (limit, started) = (RateLimit::new("ada", 10), Instant::now());
        limit.reject(1000, TIMEOUT).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
        limit.reject(1, Duration::from_millis(200)).await;
        assert_eq!(started.elapsed(), Duration::from_millis(100));
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_its_turn_unless_that_takes_too_long() {
        let (limit, started) = (RateLimit::new("ada", 10), Instant::now());
        limit.overdraw(10);
        assert!(limit.wait(Duration::from_millis(100)).await.is_err());
        assert!(limit.wait(TIMEOUT).await.is_ok());
        assert_eq!(started.elapsed(), Duration::from_millis(100));
    }
}
