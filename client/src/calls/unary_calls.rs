//! Unary gRPC calls that are safe to repeat. They are sent round-robin to the nodes of the client's
//! zone. A call that names a `sync` keyspace can fail over to other zones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};

use crate::calls::client::SharedClientState;
use crate::connection::link::{request_with_size_limit, status_to_error};
use crate::connection::password_auth::AuthenticatedChannel;
use crate::connection::verified_channel::HANDSHAKE_TIME_MAX;
use crate::retries::failed_attempts::FailedAttempts;
use crate::retries::rate_limit_wait::await_turn;
use crate::retries::retry::{attempt_timeout, backoff, delay_after_rejection};
use crate::routing::routes::RoutingScope;
use crate::routing::sync_failover::SyncFailover;
use crate::values::error::Error;

/// How long after an attempt's timeout the node's own, more specific error may still arrive.
const RESPONSE_GRACE: Duration = Duration::from_millis(250);

/// The node, channel and timeout for one attempt of a unary gRPC call, passed to the closure that
/// makes the call.
pub(crate) struct UnaryAttempt {
    pub(crate) node: String,
    pub(crate) channel: AuthenticatedChannel,
    /// The name to send for the keyspace of [`NodeChoice`].
    pub(crate) keyspace: String,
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
    pub(crate) target: CallTarget<'a>,
}

/// The keyspace of a call, and which of its zones may serve it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallTarget<'a> {
    /// Only the nearest zone that stores the keyspace.
    NearestZone(&'a str),
    /// Also its other zones, if its mode allows that.
    AnyZone(&'a str),
}

/// Makes a unary gRPC call once, without retries, to the node that `choice` selects.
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
    let (keyspace, scope) = match choice.target {
        CallTarget::NearestZone(keyspace) => (keyspace, RoutingScope::Local),
        CallTarget::AnyZone(keyspace) => (keyspace, inner.sync_scope()),
    };
    inner.check_route(&routes, keyspace)?;
    let mut candidates = routes.candidates(keyspace, None, &scope, choice.rotation);
    candidates.sort_by_key(|node| (node.link.is_suspect(), node.name != choice.name));
    let no_node_error = || Error::no_node_in(routes.zone_for(keyspace));
    let node = candidates.first().ok_or_else(no_node_error)?;

    let failover = SyncFailover::at(node, &routes, keyspace, &scope);
    let is_failover = failover.is_some();
    let attempt = UnaryAttempt {
        keyspace: failover.map_or_else(|| keyspace.to_owned(), |failover| failover.keyspace),
        node: node.name.clone(),
        channel: node.link.channel(),
        timeout,
    };

    // The transport's own timeout starts only once the node's name is resolved and it is connected.
    // Extra time for connecting to a frozen node would leave none for the next one.
    let has_alternative = candidates
        .get(1)
        .is_some_and(|next| !next.link.is_suspect());
    let grace = if has_alternative {
        RESPONSE_GRACE
    } else {
        HANDSHAKE_TIME_MAX
    };
    let started = Instant::now();
    let response = tokio::time::timeout(timeout + grace, call(attempt)).await;
    let Ok(response) = response else {
        node.link.mark_suspect();
        return Err(Error::unreachable(format!(
            "request to {} timed out",
            node.addr
        )));
    };
    node.link.record_latency(started.elapsed());

    let response = response.map_err(|status| {
        let error = status_to_error(&node.addr, &status);
        if error.has_no_response() {
            node.link.mark_suspect();
        }
        let error = if is_failover {
            SyncFailover::explain(error, node)
        } else {
            error
        };
        error.without_effect().retryable_if_broken()
    });
    response.map(Response::into_inner)
}

/// Retries a unary gRPC call until it succeeds, fails with an error that must not be retried, or
/// reaches the deadline. It waits for the user's rate limit. `name` and `target` are those of the first [`NodeChoice`].
pub(crate) async fn call_with_retries<T, F>(
    inner: &Arc<SharedClientState>,
    mut name: &str,
    target: CallTarget<'_>,
    call: impl Fn(UnaryAttempt) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let started = Instant::now();
    let mut deadline = started + inner.timeout;
    let (mut rotation, mut attempts) = (inner.next_rotation(), 0);
    let mut failures = FailedAttempts::default();
    loop {
        let remaining = move || deadline.saturating_duration_since(Instant::now());
        let error = match call_once(
            inner,
            NodeChoice {
                name,
                rotation,
                target,
            },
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
        if await_turn(&error, started, inner.rate_limit_wait_max()).await {
            if !inner.is_timeout_explicit {
                deadline = Instant::now() + inner.timeout;
            }
            continue;
        }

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
