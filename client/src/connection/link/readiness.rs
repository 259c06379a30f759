//! Detects a node that responds slowly and reports that it is unready, for example because of a slow
//! disk. No request to such a node fails, so it never becomes suspect.
//!
//! Latency alone is no evidence, because a write may wait for distant zones on any node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::connection::password_auth::AuthenticatedChannel;

/// The latency from which a response causes a health check. A disk is slow from this fsync time.
pub(super) const SLOW_RESPONSE: Duration = Duration::from_millis(50);
/// The minimum interval between two health checks of one node, and the timeout of each.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The result of a node's latest health check.
#[derive(Default)]
pub(super) struct Readiness {
    is_unready: AtomicBool,
    is_checking: AtomicBool,
}

impl Readiness {
    pub(super) fn is_unready(&self) -> bool {
        self.is_unready.load(Ordering::Relaxed)
    }

    /// Repeats `reports_unready` in the background until it returns false, or this value is dropped.
    /// Does nothing if the node has just been checked.
    pub(super) fn check<F>(self: &Arc<Self>, reports_unready: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = bool> + Send,
    {
        if self.is_checking.swap(true, Ordering::Relaxed) {
            return;
        }

        let weak = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(this) = weak.upgrade() {
                let response = tokio::time::timeout(CHECK_INTERVAL, reports_unready());
                let is_unready = response.await.unwrap_or(true);
                this.is_unready.store(is_unready, Ordering::Relaxed);

                tokio::time::sleep(CHECK_INTERVAL).await;
                if !is_unready {
                    this.is_checking.store(false, Ordering::Relaxed);
                    return;
                }
            }
        });
    }
}

/// Returns whether the node reports that it cannot serve reads. An error is no such report: a proxy
/// may not offer the health service, and a node that is down becomes suspect instead.
pub(super) async fn reports_unready(channel: AuthenticatedChannel) -> bool {
    let service = "reads".to_owned();
    let mut health = HealthClient::new(channel);
    let response = health.check(HealthCheckRequest { service }).await;
    response.is_ok_and(|response| response.get_ref().status() == ServingStatus::NotServing)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::time::sleep;

    use super::*;

    /// Checks a node that is unready for its first `unready` checks. Returns the number of checks.
    fn check(readiness: &Arc<Readiness>, unready: usize) -> impl Fn() -> usize + use<> {
        let checks = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&checks);
        readiness
            .check(move || std::future::ready(counter.fetch_add(1, Ordering::Relaxed) < unready));
        move || checks.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn unready_node_is_checked_until_it_recovers() {
        let readiness = Arc::default();
        let checks = check(&readiness, 3);
        sleep(CHECK_INTERVAL).await;
        assert!(readiness.is_unready());

        sleep(10 * CHECK_INTERVAL).await;
        assert_eq!((readiness.is_unready(), checks()), (false, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn ready_node_is_checked_at_most_once_per_interval() {
        let readiness = Arc::default();
        for expected in [1, 0, 1] {
            let checks = check(&readiness, 0);
            sleep(CHECK_INTERVAL * 3 / 4).await;
            assert_eq!((readiness.is_unready(), checks()), (false, expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_whose_check_hangs_is_unready() {
        let readiness = Arc::<Readiness>::default();
        readiness.check(std::future::pending);
        sleep(2 * CHECK_INTERVAL).await;
        assert!(readiness.is_unready());
    }

    #[tokio::test(start_paused = true)]
    async fn checks_end_with_the_link() {
        let readiness = Arc::default();
        let checks = check(&readiness, usize::MAX);
        sleep(CHECK_INTERVAL / 2).await;
        drop(readiness);
        sleep(10 * CHECK_INTERVAL).await;
        assert_eq!(checks(), 1);
    }
}
