//! The rounds of erasures that run on this node. A round can outlast any deadline, so its coordinator polls it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_proto::peer::v1::EraseRoundResponse;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::limits::{ERASURE_UNREACHABLE_TIMEOUT, ERASURES_MAX};

/// The time for which a poll waits for the end of a round.
pub(super) const POLL_WAIT: Duration = Duration::from_secs(1);

/// The channel on which a round publishes its response.
pub(super) type RoundStatus = watch::Sender<EraseRoundResponse>;

#[derive(Clone, Debug)]
struct RunningRound {
    status: watch::Receiver<EraseRoundResponse>,
    polled: Arc<Notify>,
}

/// The rounds by their ids. One is cancelled if its coordinator stops polling, and forgotten once its result is
/// delivered. If that response is lost, the next poll repeats the round.
#[derive(Debug, Default)]
pub(super) struct RunningRounds(Arc<Mutex<BTreeMap<u64, RunningRound>>>);

impl RunningRounds {
    /// Starts the round `id` with `run` unless it is known, and waits briefly for its end.
    pub(super) async fn poll<F>(
        &self,
        id: u64,
        run: impl FnOnce(RoundStatus) -> F,
    ) -> EraseRoundResponse
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Some(mut round) = self.find_or_start(id, run) else {
            return EraseRoundResponse {
                has_ended: true,
                error: format!("{ERASURES_MAX} other erasures are running"),
                ..EraseRoundResponse::default()
            };
        };
        round.polled.notify_one();

        // A timeout is no error, because `has_ended` reports a round that still runs.
        drop(timeout(POLL_WAIT, round.status.wait_for(|status| status.has_ended)).await);
        let response = round.status.borrow().clone();
        if response.has_ended {
            self.0.lock().remove(&id);
        }
        response
    }

    fn find_or_start<F>(&self, id: u64, run: impl FnOnce(RoundStatus) -> F) -> Option<RunningRound>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut rounds = self.0.lock();
        if rounds.contains_key(&id) || rounds.len() >= ERASURES_MAX {
            return rounds.get(&id).cloned();
        }

        let (sender, status) = watch::channel(EraseRoundResponse::default());
        let (polled, all) = (Arc::<Notify>::default(), Arc::clone(&self.0));
        let round = RunningRound {
            status,
            polled: Arc::clone(&polled),
        };
        let work = run(sender.clone());

        tokio::spawn(async move {
            let abandoned = async {
                while timeout(ERASURE_UNREACHABLE_TIMEOUT, polled.notified())
                    .await
                    .is_ok()
                {}
            };
            let delivered = async {
                work.await;
                sender.closed().await;
            };
            tokio::select! {
                () = abandoned => drop(all.lock().remove(&id)),
                () = delivered => {}
            }
        });
        rounds.insert(id, round.clone());
        Some(round)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    async fn end_at_once(status: RoundStatus) {
        status.send_modify(|status| status.has_ended = true);
    }

    #[tokio::test(start_paused = true)]
    async fn round_is_started_once_and_runs_while_it_is_polled() {
        let rounds = RunningRounds::default();
        let slow = |status| async {
            tokio::time::sleep(ERASURE_UNREACHABLE_TIMEOUT * 3).await;
            end_at_once(status).await;
        };

        let mut polls = 1;
        while !rounds.poll(7, slow).await.has_ended {
            polls += 1;
            assert!(polls < 40);
        }
        assert!(polls > 20 && rounds.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_beyond_the_limit_fail_until_others_are_abandoned() {
        let rounds = RunningRounds::default();
        let running = (0..ERASURES_MAX as u64).map(|id| rounds.poll(id, |_| pending()));
        futures::future::join_all(running).await;
        assert!(
            rounds
                .poll(99, end_at_once)
                .await
                .error
                .contains("other erasures")
        );

        tokio::time::sleep(ERASURE_UNREACHABLE_TIMEOUT).await;
        let response = rounds.poll(99, end_at_once).await;
        assert!(response.has_ended && response.error.is_empty());
    }
}
