//! Caches the number of keys in a database, for `INFO`.
//!
//! Libraries send `INFO` on every new connection, and monitoring tools send it every second.
//! Concurrent requests therefore share one count and wait for it only briefly. If counting is slow,
//! the last result is reused for a while.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The maximum time that `INFO` waits for a count in progress.
const WAIT: Duration = Duration::from_millis(250);

/// A count that finishes within this time has no cooldown, so every request starts a new one.
const QUICK: Duration = Duration::from_millis(20);

/// After a slower count, the next one is delayed by this multiple of the time in excess of
/// `FAST_COUNT`.
const REST: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Figures {
    pub(super) keys: u64,
    /// The number of keys with a TTL, or `None` at a mirror, which cannot count them.
    pub(super) ending: Option<u64>,
}

#[derive(Debug, Default)]
struct Known {
    figures: Option<Figures>,
    is_counting: bool,
    rests_until: Option<Instant>,
}

/// The cached key counts of one database.
#[derive(Debug, Default)]
pub(super) struct Census(watch::Sender<Known>);

impl Census {
    /// Returns the latest counts, and starts `count` to refresh them if a refresh is due.
    ///
    /// Returns `None` until the first count has finished, and after a count has failed.
    pub(super) async fn figures(
        self: &Arc<Self>,
        count: impl Future<Output = Option<Figures>> + Send + 'static,
    ) -> Option<Figures> {
        let begins = self.0.send_if_modified(|known| {
            let is_due = known
                .rests_until
                .is_none_or(|until| until <= Instant::now());
            is_due && !std::mem::replace(&mut known.is_counting, true)
        });
        if begins {
            tokio::spawn(Arc::clone(self).take(count));
        }
        let mut known = self.0.subscribe();
        drop(timeout(WAIT, known.wait_for(|known| !known.is_counting)).await);
        known.borrow().figures
    }

    async fn take(self: Arc<Self>, count: impl Future<Output = Option<Figures>>) {
        let begun = Instant::now();
        let figures = count.await;
        let rest = begun.elapsed().saturating_sub(QUICK) * figures.map_or(1, |_| REST);
        self.0.send_replace(Known {
            figures,
            is_counting: false,
            rests_until: Some(Instant::now() + rest),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_count_holds_nobody_up_and_stands_for_a_while() {
        let census = Arc::<Census>::default();
        let told = async |keys, takes| {
            let count = async move {
                tokio::time::sleep(takes).await;
                Some(Figures { keys, ending: None })
            };
            census.figures(count).await.map(|figures| figures.keys)
        };
        assert_eq!(told(1, Duration::ZERO).await, Some(1));
        assert_eq!(told(2, WAIT + QUICK).await, Some(1));
        assert_eq!(told(3, Duration::ZERO).await, Some(2));
        assert_eq!(told(4, Duration::ZERO).await, Some(2));
        tokio::time::advance(WAIT * (REST + 1)).await;
        assert_eq!(told(5, Duration::ZERO).await, Some(5));
    }
}
