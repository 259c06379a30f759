//! The retry loop of interactive transactions.

use std::time::{Duration, Instant};

use super::interactive::Txn;
use super::options::TxnOptions;
use super::outcome::Committed;
use crate::calls::client::Client;
use crate::reason;
use crate::retries::retry::bounded_timeout;
use crate::values::error::{Effect, Error};
use crate::values::tokens_and_op_ids::OpId;

const BACKOFF_FIRST: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

impl Client {
    /// Starts a transaction that the caller must commit. Unlike [`Client::txn`], it is not retried
    /// after a conflict.
    pub fn begin(&self, options: &TxnOptions) -> Txn {
        let deadline = Instant::now() + bounded_timeout(options.duration_max);
        Txn::new(self.waiting_within(options, deadline), *options, deadline)
    }

    /// Returns the client for a transaction that ends at `deadline`.
    fn waiting_within(&self, options: &TxnOptions, deadline: Instant) -> Self {
        if options.has_explicit_duration() {
            self.waiting_for_rate_limit_until(deadline)
        } else {
            self.waiting_for_rate_limit()
        }
    }

    /// Runs `body` in an optimistic transaction and commits it.
    ///
    /// If data that the body read has changed, the body runs again, so it should have no side
    /// effects. The body is an `async |txn| { … }` closure, which may borrow local variables, or a
    /// closure that returns a future. Each run gets its own clone of the captured variables.
    ///
    /// If the body returns an error, the transaction ends without effect. Return [`Error::abort`]
    /// to abort on purpose. An error with an unknown outcome is returned without running the body
    /// again, because that could apply the writes twice.
    pub fn txn<F, Fut, T>(
        &self,
        options: &TxnOptions,
        body: F,
    ) -> impl Future<Output = Result<Committed<T>, Error>> + use<'_, F, Fut, T>
    where
        F: FnOnce(Txn) -> Fut + Clone,
        Fut: Future<Output = Result<T, Error>>,
    {
        run(self, *options, None, body)
    }

    /// Like [`Client::txn`], but retries the transaction whose [`Error::op_id`] is `op_id`, so that it takes effect once.
    ///
    /// If it has already taken effect, this fails with `ALREADY_APPLIED`, normally without running `body`.
    pub fn txn_with_op_id<F, Fut, T>(
        &self,
        options: &TxnOptions,
        op_id: Option<OpId>,
        body: F,
    ) -> impl Future<Output = Result<Committed<T>, Error>> + use<'_, F, Fut, T>
    where
        F: FnOnce(Txn) -> Fut + Clone,
        Fut: Future<Output = Result<T, Error>>,
    {
        run(self, *options, op_id, body)
    }
}

/// Runs attempts until one commits, one fails with an error other than a conflict, or the limits
/// are reached.
async fn run<F, Fut, T>(
    client: &Client,
    options: TxnOptions,
    op_id: Option<OpId>,
    body: F,
) -> Result<Committed<T>, Error>
where
    F: FnOnce(Txn) -> Fut + Clone,
    Fut: Future<Output = Result<T, Error>>,
{
    let deadline = Instant::now() + bounded_timeout(options.duration_max);
    let client = client.waiting_within(&options, deadline);
    let (mut attempts, mut lost) = (1, None);
    loop {
        let txn = Txn::new(client.clone(), options, deadline);
        if let Some(lost) = lost.replace(txn.clone()) {
            txn.continue_from(&lost);
        }
        if let Some(op_id) = op_id {
            txn.set_op_id(op_id);
            Box::pin(txn.check_op_id()).await?;
        }
        let conflict = match attempt(txn, body.clone()).await {
            Ok(committed) => {
                return Ok(Committed {
                    attempts,
                    ..committed
                });
            }
            Err(error) if is_conflict(&error) => error,
            Err(error) => return Err(error),
        };
        let deadline = deadline + client.rate_limit_waited();
        attempts = wait_before_restart(conflict, attempts, &options, deadline).await?;
    }
}

/// Waits before the next attempt and returns its number. Returns the conflict error if the limits
/// allow no further attempt.
pub(super) async fn wait_before_restart(
    conflict: Error,
    attempts: u32,
    options: &TxnOptions,
    deadline: Instant,
) -> Result<u32, Error> {
    let wait = conflict_backoff(attempts, rand::random());
    let in_time = Instant::now() + wait < deadline;
    if attempts >= options.attempts_max || !in_time {
        return Err(conflict.with_metadata("attempts", attempts.to_string()));
    }
    tokio::time::sleep(wait).await;
    Ok(attempts.saturating_add(1))
}

async fn attempt<F, Fut, T>(txn: Txn, body: F) -> Result<Committed<T>, Error>
where
    F: FnOnce(Txn) -> Fut,
    Fut: Future<Output = Result<T, Error>>,
{
    let value = match body(txn.clone()).await {
        Ok(value) => value,
        Err(error) => return Err(Box::pin(txn.explain(error)).await),
    };
    let committed = txn.commit().await?;
    Ok(Committed {
        value,
        outcome: committed.outcome,
        attempts: 1,
    })
}

/// Returns whether the error is a `CONFLICT` that is known to have had no effect, so that the
/// transaction can be restarted safely.
pub(super) fn is_conflict(error: &Error) -> bool {
    error.reason() == reason::CONFLICT && error.effect() == Effect::None
}

/// Returns an exponential backoff with full jitter, so that conflicting transactions are unlikely
/// to collide again.
fn conflict_backoff(attempts: u32, jitter: f64) -> Duration {
    let doublings = attempts.saturating_sub(1).min(16);
    let full = BACKOFF_FIRST
        .saturating_mul(1_u32 << doublings)
        .min(BACKOFF_MAX);
    full.mul_f64(jitter.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_cap_and_can_be_zero() {
        assert_eq!(conflict_backoff(1, 1.0), Duration::from_millis(5));
        assert_eq!(conflict_backoff(3, 1.0), Duration::from_millis(20));
        assert_eq!(conflict_backoff(3, 0.0), Duration::ZERO);
        for attempts in [0, 16, 17, u32::MAX] {
            assert!(conflict_backoff(attempts, 2.0) <= BACKOFF_MAX);
        }
    }

    #[test]
    fn only_conflict_without_effect_restarts_the_transaction() {
        let conflict = Error::conflict("met another");
        assert!(is_conflict(&conflict));
        let earlier = Error::outcome_unknown("timeout");
        assert!(!is_conflict(&conflict.after_unknown_attempt(&earlier)));
        assert!(!is_conflict(&Error::abort("not wanted")));
    }
}
