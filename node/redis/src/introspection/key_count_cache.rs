//! Caches the number of keys in a database, for `INFO`.
//!
//! Libraries send `INFO` on every new connection, and monitoring tools send it every second.
//! Concurrent requests therefore share one count and wait for it only briefly. If counting is slow,
//! the last result is reused for a while.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The maximum time that `INFO` waits while a database's keys are being counted.
const REFRESH_WAIT: Duration = Duration::from_millis(250);

/// If counting a database's keys takes at most this long, the result is not reused, so every `INFO`
/// starts a new count.
const FAST_COUNT: Duration = Duration::from_millis(20);

/// If counting a database's keys takes longer than `FAST_COUNT`, the next count is delayed by this
/// multiple of the excess time.
const COOLDOWN_FACTOR: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    pub(crate) keys: u64,
    /// The number of keys with a TTL, or `None` at a mirror, which cannot count them.
    pub(crate) expiring: Option<u64>,
}

#[derive(Debug, Default)]
struct CacheState {
    counts: Option<KeyCounts>,
    is_counting: bool,
    next_refresh: Option<Instant>,
}

/// The cached key counts of one database.
#[derive(Debug, Default)]
pub(crate) struct KeyCountCache(watch::Sender<CacheState>);

impl KeyCountCache {
    /// Returns the latest counts, and starts `count` to refresh them if a refresh is due.
    ///
    /// Returns `None` until the first count has finished, and after a count has failed.
    pub(super) async fn get_or_refresh(
        self: &Arc<Self>,
        count: impl Future<Output = Option<KeyCounts>> + Send + 'static,
    ) -> Option<KeyCounts> {
        let should_refresh = self.0.send_if_modified(|state| {
            let is_due = state
                .next_refresh
                .is_none_or(|until| until <= Instant::now());
            is_due && !std::mem::replace(&mut state.is_counting, true)
        });
        if should_refresh {
            tokio::spawn(Arc::clone(self).refresh(count));
        }
        let mut state = self.0.subscribe();
        drop(timeout(REFRESH_WAIT, state.wait_for(|state| !state.is_counting)).await);
        state.borrow().counts
    }

    async fn refresh(self: Arc<Self>, count: impl Future<Output = Option<KeyCounts>>) {
        let started = Instant::now();
        let counts = count.await;
        let cooldown =
            started.elapsed().saturating_sub(FAST_COUNT) * counts.map_or(1, |_| COOLDOWN_FACTOR);
        self.0.send_replace(CacheState {
            counts,
            is_counting: false,
            next_refresh: Some(Instant::now() + cooldown),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_count_does_not_block_requests_and_is_cached() {
        let cache = Arc::<KeyCountCache>::default();
        let query = async |keys, duration| {
            let count = async move {
                tokio::time::sleep(duration).await;
                Some(KeyCounts {
                    keys,
                    expiring: None,
                })
            };
            cache.get_or_refresh(count).await.map(|counts| counts.keys)
        };
        assert_eq!(query(1, Duration::ZERO).await, Some(1));
        assert_eq!(query(2, REFRESH_WAIT + FAST_COUNT).await, Some(1));
        assert_eq!(query(3, Duration::ZERO).await, Some(2));
        assert_eq!(query(4, Duration::ZERO).await, Some(2));
        tokio::time::advance(REFRESH_WAIT * (COOLDOWN_FACTOR + 1)).await;
        assert_eq!(query(5, Duration::ZERO).await, Some(5));
    }
}
