//! Cache invalidation: a loop that long-polls a node of the client's zone for changed keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_proto::kv::v1 as wire;
use tokio::sync::watch;
use wire::readers_client::ReadersClient;

use super::own::Memory;
use crate::client::Client;
use crate::error::Error;
use crate::options::millis;
use crate::retry::{attempt_time, backoff};
use crate::unary::{self, Attempt, Whom};

/// A poll waits for at most `max_age / WAIT_DIVISOR`, which leaves the rest of `max_age` for the
/// round trip.
const WAIT_DIVISOR: u32 = 3;
const WAIT_MIN: Duration = Duration::from_millis(5);
/// Maximum wait of one poll. An unresponsive node is abandoned after the wait plus the timeout of
/// one attempt.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The result of the last poll, or `None` until the first poll has finished.
pub(super) type Told = Option<Result<(), Error>>;

/// Polls for changed keys and evicts them from the cache. Runs until its task is aborted.
pub(super) async fn follow(
    client: Client,
    memory: Arc<Memory>,
    max_age: Duration,
    tell: watch::Sender<Told>,
) {
    let (inner, wait) = (
        client.inner(),
        (max_age / WAIT_DIVISOR).clamp(WAIT_MIN, WAIT_MAX),
    );
    let mut asked = wire::TouchedRequest {
        keyspace: client.keyspace_name().to_owned(),
        prefix: memory.prefix.clone(),
        wait_ms: u32::try_from(millis(wait)).unwrap_or(u32::MAX),
        forward: inner.forward,
        ..wire::TouchedRequest::default()
    };
    let (mut turn, mut failures) = (inner.next_turn(), 0_u32);
    loop {
        let (sent, time) = (Instant::now(), wait + attempt_time(inner.timeout));
        let call = |attempt| ask(attempt, asked.clone());
        match unary::once(inner, Whom { name: "", turn }, time, call).await {
            Ok(touched) => {
                let waited = Duration::from_millis(touched.waited_ms.into());
                let keys = (!touched.everything).then_some(touched.keys.as_slice());
                memory
                    .held()
                    .told(keys, (sent + waited).min(Instant::now()));
                (asked.revision, failures) = (touched.revision, 0);
                tell.send_replace(Some(Ok(())));
            }
            Err(error) => {
                memory.held().doubt();
                tracing::debug!(%error, "the client cache could not fetch the list of changed keys; reads bypass the cache \
                    until a retry succeeds");
                tell.send_replace(Some(Err(error)));
                (turn, failures) = (turn.wrapping_add(1), failures.saturating_add(1));
                inner.refresh_soon();
                tokio::time::sleep(backoff(failures, rand::random())).await;
            }
        }
    }
}

async fn ask(
    attempt: Attempt,
    asked: wire::TouchedRequest,
) -> Result<tonic::Response<wire::TouchedResponse>, tonic::Status> {
    let request = attempt.request(asked);
    ReadersClient::new(attempt.channel).touched(request).await
}
