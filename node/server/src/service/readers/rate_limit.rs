//! Limits the load that all parallel reads together put on a node: the number of concurrent pages,
//! and the bytes per second.
//!
//! A page is charged after it has been read, and its cost delays the following pages. No credit
//! accumulates while the limiter is idle.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout};

use crate::api_error::ApiError;
use crate::limits::PART_PAGES_MAX;

/// The concurrency and rate limits that all parallel reads on a node share.
#[derive(Debug)]
pub(super) struct ParallelReadLimiter {
    bytes_per_s: u64,
    pages: Semaphore,
    /// The earliest time at which the next page may be read, given the cost of all previous pages.
    next_allowed: Mutex<Instant>,
}

/// A permit from the rate limiter to read one page of a parallel scan.
pub(super) struct PagePermit<'a> {
    limiter: &'a ParallelReadLimiter,
    started: Instant,
    _page: SemaphorePermit<'a>,
}

impl ParallelReadLimiter {
    pub(super) fn new(bytes_per_s: u64) -> Self {
        assert!(bytes_per_s > 0, "parts_bytes_per_s must be positive");
        Self {
            bytes_per_s,
            pages: Semaphore::new(PART_PAGES_MAX),
            next_allowed: Mutex::new(Instant::now()),
        }
    }

    /// Waits at most `wait` for a permit to read one page. Waiters are served in FIFO order.
    pub(super) async fn acquire(&self, wait: Duration) -> Result<PagePermit<'_>, ApiError> {
        let waited = timeout(wait, async {
            let page = self.pages.acquire().await.ok()?;
            let next_allowed = *self.lock_next_allowed();
            if next_allowed > Instant::now() {
                sleep_until(next_allowed).await;
            }
            Some(page)
        });
        let page = waited.await.ok().flatten();
        Ok(PagePermit {
            _page: page.ok_or_else(|| ApiError::readers_throttled(self.bytes_per_s))?,
            limiter: self,
            started: Instant::now(),
        })
    }

    fn lock_next_allowed(&self) -> MutexGuard<'_, Instant> {
        self.next_allowed.lock()
    }
}

impl PagePermit<'_> {
    pub(super) fn charge(self, bytes: usize) {
        let cost = Duration::from_secs_f64(bytes as f64 / self.limiter.bytes_per_s as f64);
        let mut next_allowed = self.limiter.lock_next_allowed();
        *next_allowed = self.started.max(*next_allowed) + cost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[tokio::test(start_paused = true)]
    async fn readers_share_one_rate_limit_and_idle_time_gives_no_credit() {
        let limiter = ParallelReadLimiter::new(1000);
        tokio::time::advance(MINUTE).await;
        let started = Instant::now();
        let read = async |_| limiter.acquire(MINUTE).await.unwrap().charge(1000);
        futures::future::join_all((0..20).map(read)).await;
        drop(limiter.acquire(MINUTE).await.unwrap());
        assert_eq!(started.elapsed().as_secs(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn reader_that_would_wait_too_long_is_rate_limited() {
        let limiter = ParallelReadLimiter::new(1);
        limiter.acquire(MINUTE).await.unwrap().charge(100);
        let error = limiter.acquire(MINUTE).await.err().unwrap();
        assert_eq!(error.reason(), "RATE_LIMITED");
        assert!(limiter.acquire(MINUTE).await.is_ok());
    }
}
