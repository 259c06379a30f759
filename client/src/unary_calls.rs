//! Unary gRPC calls that are safe to repeat. They are sent round-robin to the nodes of the client's
//! zone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};

use crate::client::SharedClientState;
use crate::error::Error;
use crate::failed_attempts::FailedAttempts;
use crate::link::{request_with_size_limit, status_to_error};
use crate::password_auth::AuthenticatedChannel;
use crate::retry::{attempt_timeout, backoff, delay_after_rejection};
use crate::routes::RoutingScope;

/// The node, channel and timeout for one attempt of a unary gRPC call, passed to the closure that
/// makes the call.
pub(crate) struct UnaryAttempt {
    pub(crate) node: String,
    pub(crate) channel: AuthenticatedChannel,
    pub(crate) timeout: Duration,
}

impl UnaryAttempt {
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = request_with_size_limit(message);
        request.set_timeout(self.timeout);
        request
    }
}

/// Selects the node for an attempt: the node called `name`, or else round-robin by `rotation`.
/// Nodes that failed recently come last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeChoice<'a> {
    pub(crate) name: &'a str,
    pub(crate) rotation: usize,
}

/// Makes a unary gRPC call once, without retries, to the node of the client's zone that `choice`
/// selects.
pub(crate) async fn call_once<T, F>(
    inner: &Arc<SharedClientState>,
    choice: NodeChoice<'_>,
    timeout: Duration,
    call: impl FnOnce(UnaryAttempt) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let routes = inner.routes();
    let mut candidates = routes.candidates("", None, &RoutingScope::Local, choice.rotation);
    candidates.sort_by_key(|node| (node.link.is_suspect(), node.name != choice.name));
    let no_node_error = || Error::no_node_in(&routes.local_zone);
    let node = candidates.first().ok_or_else(no_node_error)?;
    let attempt = UnaryAttempt {
        node: node.name.clone(),
        channel: node.link.channel(),
        timeout,
    };
    let response = call(attempt).await;
    let response = response.map_err(|status| {
        let error = status_to_error(&node.addr, &status);
        if error.has_no_response() {
            node.link.mark_suspect();
        }
        error.without_effect().retryable_if_broken()
    });
    response.map(Response::into_inner)
}

/// Retries a unary gRPC call at the nodes of the client's zone until it succeeds, fails with an
/// error that must not be retried, or reaches the deadline. The node called `name` is tried first.
pub(crate) async fn call_with_retries<T, F>(
    inner: &Arc<SharedClientState>,
    mut name: &str,
    call: impl Fn(UnaryAttempt) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let deadline = Instant::now() + inner.timeout;
    let remaining = || deadline.saturating_duration_since(Instant::now());
    let (mut rotation, mut attempts) = (inner.next_rotation(), 0);
    let mut failures = FailedAttempts::default();
    loop {
        let error = match call_once(
            inner,
            NodeChoice { name, rotation },
            attempt_timeout(remaining()),
            &call,
        )
        .await
        {
            Ok(response) => {
                inner.budget.record_success();
                return Ok(response);
            }
            Err(error) => error,
        };
        (name, rotation, attempts) = ("", rotation.wrapping_add(1), attempts + 1);
        let wait = match error.retry_after() {
            Some(retry_after) => {
                delay_after_rejection(retry_after, inner.timeout.saturating_sub(remaining()))
            }
            None => backoff(attempts, rand::random()),
        };
        // `RATE_LIMITED` is final, because any other node would only forward the request to the
        // node that has no capacity for it.
        let is_final = !error.is_retryable() || error.reason() == crate::reason::RATE_LIMITED;
        if is_final || wait >= remaining() || !inner.budget.try_retry() {
            return Err(failures.finish(error));
        }
        failures.record(&error);
        inner.refresh_soon();
        tokio::time::sleep(wait).await;
    }
}
