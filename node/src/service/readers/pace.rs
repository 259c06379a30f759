//! Limits the load that all parallel reads together put on a node: the number of concurrent pages,
//! and the bytes per second.
//!
//! A page is charged after it has been read, and its cost delays the following pages. No credit
//! accumulates while the limiter is idle.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout};

use crate::convert::Failure;
use crate::limits::PART_PAGES_MAX;

/// The concurrency and rate limits that all parallel reads on a node share.
#[derive(Debug)]
pub(super) struct Pace {
    bytes_per_s: u64,
    pages: Semaphore,
    /// The earliest time at which the next page may be read, given the cost of all previous pages.
    paid: Mutex<Instant>,
}

/// A permit to read one page.
pub(super) struct Turn<'a> {
    pace: &'a Pace,
    began: Instant,
    _page: SemaphorePermit<'a>,
}

impl Pace {
    pub(super) fn new(bytes_per_s: u64) -> Self {
        assert!(bytes_per_s > 0, "parts_bytes_per_s must be positive");
        Self {
            bytes_per_s,
            pages: Semaphore::new(PART_PAGES_MAX),
            paid: Mutex::new(Instant::now()),
        }
    }

    /// Waits at most `wait` for a permit to read one page. Waiters are served in FIFO order.
    pub(super) async fn turn(&self, wait: Duration) -> Result<Turn<'_>, Failure> {
        let waited = timeout(wait, async {
            let page = self.pages.acquire().await.ok()?;
            let paid = *self.paid();
            if paid > Instant::now() {
                sleep_until(paid).await;
            }
            Some(page)
        });
        let page = waited.await.ok().flatten();
        Ok(Turn {
            _page: page.ok_or_else(|| Failure::readers_wait(self.bytes_per_s))?,
            pace: self,
            began: Instant::now(),
        })
    }

    fn paid(&self) -> MutexGuard<'_, Instant> {
        self.paid.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Turn<'_> {
    pub(super) fn took(self, bytes: usize) {
        let cost = Duration::from_secs_f64(bytes as f64 / self.pace.bytes_per_s as f64);
        let mut paid = self.pace.paid();
        *paid = self.began.max(*paid) + cost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[tokio::test(start_paused = true)]
    async fn many_readers_together_take_what_one_may_however_long_nobody_has_read() {
        let pace = Pace::new(1000);
        tokio::time::advance(MINUTE).await;
        let began = Instant::now();
        let read = async |_| pace.turn(MINUTE).await.unwrap().took(1000);
        futures::future::join_all((0..20).map(read)).await;
        drop(pace.turn(MINUTE).await.unwrap());
        assert_eq!(began.elapsed().as_secs(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn who_would_wait_too_long_is_told_to_ask_again() {
        let pace = Pace::new(1);
        pace.turn(MINUTE).await.unwrap().took(100);
        let refused = pace.turn(MINUTE).await.err().unwrap();
        assert_eq!(refused.reason(), "RATE_LIMITED");
        assert!(pace.turn(MINUTE).await.is_ok());
    }
}
