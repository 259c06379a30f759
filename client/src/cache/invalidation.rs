//! Cache invalidation: a loop that long-polls a node of the client's zone for changed keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_proto::kv::v1 as wire;
use tokio::sync::watch;
use wire::readers_client::ReadersClient;

use crate::cache_state::registry::CacheState;
use crate::calls::client::Client;
use crate::calls::unary_calls::{self, CallTarget, NodeChoice, UnaryAttempt};
use crate::retries::retry::{attempt_timeout, backoff};
use crate::values::error::Error;
use crate::values::options::millis;

/// Divides the cache's staleness bound, `max_age`, to give the time that a long poll for changed
/// keys may wait at the node. The rest of `max_age` is left for the round trip.
const WAIT_DIVISOR: u32 = 3;
const WAIT_MIN: Duration = Duration::from_millis(5);
/// Maximum time that a long poll for changed keys waits at the node. An unresponsive node is
/// abandoned after this wait plus the timeout of one attempt.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The result of the cache's latest poll for changed keys, or `None` until the first poll has
/// finished.
pub(super) type LastPoll = Option<Result<(), Error>>;

/// Polls for changed keys and evicts them from the cache. Runs until its task is aborted.
pub(super) async fn poll_invalidations(
    client: Client,
    state: Arc<CacheState>,
    max_age: Duration,
    poll_sender: watch::Sender<LastPoll>,
) {
    let (inner, wait) = (
        client.inner(),
        (max_age / WAIT_DIVISOR).clamp(WAIT_MIN, WAIT_MAX),
    );
    let mut request = wire::TouchedRequest {
        keyspace: client.keyspace_name().to_owned(),
        prefix: state.prefix.clone(),
        wait_ms: millis(wait).saturating_as::<u32>(),
        forward: inner.forward,
        ..wire::TouchedRequest::default()
    };
    let (mut rotation, mut failures) = (inner.next_rotation(), 0_u32);
    loop {
        let (sent_at, timeout) = (Instant::now(), wait + attempt_timeout(inner.timeout));
        let call = |attempt| send_poll(attempt, request.clone());
        let choice = NodeChoice {
            name: "",
            rotation,
            target: CallTarget::NearestZone(client.keyspace_name()),
        };
        match unary_calls::call_once(inner, choice, timeout, call).await {
            Ok(response) => {
                let waited = Duration::from_millis(response.waited_ms.into());
                let keys = (!response.everything).then_some(response.keys.as_slice());
                state
                    .lock_store()
                    .invalidate(keys, (sent_at + waited).min(Instant::now()));
                (request.revision, failures) = (response.revision, 0);
                poll_sender.send_replace(Some(Ok(())));
            }
            Err(error) => {
                state.lock_store().suspend_hits();
                tracing::debug!(%error, "the client cache could not fetch the list of changed keys; reads bypass the cache \
                    until a retry succeeds");
                poll_sender.send_replace(Some(Err(error)));
                (rotation, failures) = (rotation.wrapping_add(1), failures.saturating_add(1));
                inner.refresh_soon();
                tokio::time::sleep(backoff(failures, rand::random())).await;
            }
        }
    }
}

async fn send_poll(
    attempt: UnaryAttempt,
    message: wire::TouchedRequest,
) -> Result<tonic::Response<wire::TouchedResponse>, tonic::Status> {
    let request = attempt.request(message);
    ReadersClient::new(attempt.channel).touched(request).await
}
