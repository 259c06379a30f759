//! Retries a request on one node of a zone after another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_client::{Effect, Error, reason};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Delay before a failed request is retried on the next node.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The failover state of one zone. Nodes are identified by their index.
#[derive(Default)]
pub(super) struct Failover {
    /// The node that last served the requests for each preferred node. Without it, every page of a
    /// shard would wait for a frozen node's timeout.
    last_served_by: Mutex<BTreeMap<usize, usize>>,
}

impl Failover {
    /// Runs `call` with the index of one node after another, until it succeeds, fails with a final
    /// error, or `timeout` has passed.
    pub(super) async fn run<T, F>(
        &self,
        timeout: Duration,
        preferred: usize,
        node_count: impl Fn() -> usize,
        call: impl Fn(usize) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + timeout;
        let preferred = preferred % node_count().max(1);
        let mut index = *self
            .last_served_by
            .lock()
            .get(&preferred)
            .unwrap_or(&preferred);
        let mut first_unknown = None;
        let mut without_keyspace = BTreeSet::new();

        loop {
            let count = node_count().max(1);
            index %= count;
            let error = match call(index).await {
                Ok(response) => {
                    self.last_served_by.lock().insert(preferred, index);
                    return Ok(response);
                }
                Err(error) => error,
            };

            let may_pass = match error.reason() {
                // A node that is partitioned or has a stalled disk does not learn of new keyspaces.
                // Half of the nodes include a member of every majority.
                reason::KEYSPACE_NOT_FOUND => {
                    without_keyspace.insert(index);
                    without_keyspace.len() < count.div_ceil(2)
                }
                // A restore creates its keyspace on all nodes. With --ack all, the replicas on a node that
                // is restarting then have to move before the keyspace accepts writes.
                reason::ZONES_SHORT => true,
                _ => error.is_retryable(),
            };
            if !may_pass || Instant::now() >= deadline {
                return Err(match &first_unknown {
                    Some(earlier) => error.after_unknown_attempt(earlier),
                    None => error,
                });
            }

            if error.effect() != Effect::None {
                first_unknown.get_or_insert(error);
            }
            index += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use meridian_client::proto::kv::v1 as kv;

    use super::*;

    const OK: &str = "ok";
    const MISSING: &str = reason::KEYSPACE_NOT_FOUND;
    const DOWN: &str = reason::UNREACHABLE;

    /// Sends one request to nodes with fixed `responses`, and checks its outcome and the nodes asked.
    async fn check(
        failover: &Failover,
        preferred: usize,
        responses: &[&str],
        (outcome, nodes): (&str, &[usize]),
    ) {
        let asked = RefCell::new(Vec::new());
        let call = |index: usize| {
            asked.borrow_mut().push(index);
            std::future::ready(match responses[index] {
                OK => Ok(()),
                reason => Err(Error::from(kv::Error {
                    reason: reason.to_owned(),
                    effect: kv::Effect::None.into(),
                    retryable: reason == DOWN,
                    ..kv::Error::default()
                })),
            })
        };

        let request = failover.run(4 * RETRY_DELAY, preferred, || responses.len(), call);
        let error = request.await.err();
        assert_eq!(error.as_ref().map_or(OK, Error::reason), outcome);
        assert_eq!(*asked.borrow(), nodes);
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_has_not_learned_of_a_keyspace_is_skipped() {
        check(&Failover::default(), 1, &[OK, MISSING, OK], (OK, &[1, 2])).await;
    }

    #[tokio::test(start_paused = true)]
    async fn keyspace_is_missing_once_half_of_the_nodes_report_it() {
        let failover = Failover::default();
        check(&failover, 0, &[MISSING], (MISSING, &[0])).await;
        check(
            &failover,
            0,
            &[MISSING, DOWN, MISSING],
            (MISSING, &[0, 1, 2]),
        )
        .await;
        check(
            &failover,
            0,
            &[MISSING, DOWN, DOWN],
            (DOWN, &[0, 1, 2, 0, 1]),
        )
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn later_requests_avoid_a_failed_node_until_its_replacement_fails() {
        let failover = Failover::default();
        check(&failover, 1, &[OK, DOWN, OK], (OK, &[1, 2])).await;
        check(&failover, 4, &[OK, DOWN, OK], (OK, &[2])).await;
        check(&failover, 0, &[OK, DOWN, OK], (OK, &[0])).await;
        check(&failover, 1, &[DOWN, OK, DOWN], (OK, &[2, 0, 1])).await;
    }

    #[tokio::test(start_paused = true)]
    async fn invalid_request_is_not_retried() {
        let invalid = "INVALID_ARGUMENT";
        check(&Failover::default(), 0, &[invalid, OK, OK], (invalid, &[0])).await;
    }
}
