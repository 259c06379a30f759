//! Unary gRPC calls that are safe to repeat. They are sent round-robin to the nodes of the client's
//! zone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};

use crate::client::Inner;
use crate::error::Error;
use crate::failures::Failures;
use crate::link::{explain, taking_large_answers};
use crate::login::Channel;
use crate::retry::{attempt_time, backoff, wait_after_refusal};
use crate::routes::Reach;

/// The node, channel and timeout of one attempt, passed to the closure that makes the call.
pub(crate) struct Attempt {
    pub(crate) node: String,
    pub(crate) channel: Channel,
    pub(crate) time: Duration,
}

impl Attempt {
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = taking_large_answers(message);
        request.set_timeout(self.time);
        request
    }
}

/// Selects the node for an attempt: the node called `name`, or else round-robin by `rotation`.
/// Nodes that failed recently come last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Whom<'a> {
    pub(crate) name: &'a str,
    pub(crate) turn: usize,
}

/// Makes one attempt at one node.
pub(crate) async fn once<T, F>(
    inner: &Arc<Inner>,
    whom: Whom<'_>,
    time: Duration,
    call: impl FnOnce(Attempt) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let routes = inner.routes();
    let mut order = routes.order("", None, &Reach::Home, whom.turn);
    order.sort_by_key(|node| (node.link.is_shunned(), node.name != whom.name));
    let nobody = || Error::no_node_in(&routes.home);
    let node = order.first().ok_or_else(nobody)?;
    let attempt = Attempt {
        node: node.name.clone(),
        channel: node.link.channel(),
        time,
    };
    let answer = call(attempt).await;
    let answer = answer.map_err(|status| {
        explain(&node.addr, &status)
            .without_effect()
            .again_if_broken()
    });
    answer.map(Response::into_inner)
}

/// Retries until the call succeeds, fails with a final error, or reaches the deadline. The node
/// called `name` is tried first.
pub(crate) async fn until_answered<T, F>(
    inner: &Arc<Inner>,
    mut name: &str,
    call: impl Fn(Attempt) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let deadline = Instant::now() + inner.timeout;
    let left = || deadline.saturating_duration_since(Instant::now());
    let (mut turn, mut attempts) = (inner.next_turn(), 0);
    let mut failures = Failures::default();
    loop {
        let error = match once(inner, Whom { name, turn }, attempt_time(left()), &call).await {
            Ok(answer) => {
                inner.budget.succeeded();
                return Ok(answer);
            }
            Err(error) => error,
        };
        (name, turn, attempts) = ("", turn.wrapping_add(1), attempts + 1);
        let wait = match error.retry_after() {
            Some(asked_for) => wait_after_refusal(asked_for, inner.timeout.saturating_sub(left())),
            None => backoff(attempts, rand::random()),
        };
        // `RATE_LIMITED` is final, because any other node would only forward the request to the
        // node that has no capacity for it.
        let is_final = !error.is_retryable() || error.reason() == crate::reason::RATE_LIMITED;
        if is_final || wait >= left() || !inner.budget.try_retry() {
            return Err(failures.finish(error));
        }
        failures.record(&error);
        inner.refresh_soon();
        tokio::time::sleep(wait).await;
    }
}
