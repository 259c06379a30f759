//! Sends admin requests to the nodes of one zone, failing over from one node to the next.

use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Admin, Effect, Error, NodeAdmin, reason};

/// How long a request is retried. A failed leader is replaced in much less time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to retry the request that checks whether a zone is reachable. This is shorter than
/// `RETRY_TIMEOUT`, because the command can continue without that zone.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// Delay before a failed request is retried on the zone's next node.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The gRPC status code `UNAVAILABLE`, as defined by `google.rpc.Code`.
const UNAVAILABLE: i32 = 14;
const INTERNAL: i32 = 13;
const RESOURCE_EXHAUSTED: i32 = 8;

/// An admin client for the nodes of one zone, which retries a failed request on the next node.
#[derive(Clone)]
pub(super) struct ZoneNodes {
    admin: Admin,
    zone: String,
}

impl ZoneNodes {
    pub(super) fn new(admin: &Admin, zone: &str) -> Self {
        Self {
            admin: admin.clone(),
            zone: zone.to_owned(),
        }
    }

    pub(super) fn zone(&self) -> &str {
        &self.zone
    }

    /// Returns whether any node of the zone responds within a few seconds.
    async fn is_reachable(&self) -> bool {
        let call = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
        let probe = self.call_with_timeout(PROBE_TIMEOUT, 0, call);
        let response = tokio::time::timeout(2 * PROBE_TIMEOUT, probe).await;
        response.is_ok_and(|response| response.is_ok())
    }

    /// Runs `call` on one node after another, until it succeeds, fails with a non-retryable error,
    /// or `RETRY_TIMEOUT` has passed.
    ///
    /// The call must be idempotent. `node_index` selects the first node to try, so that callers can
    /// spread their requests over the nodes.
    pub(super) async fn call_any<T, F>(
        &self,
        node_index: usize,
        call: impl Fn(NodeAdmin) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.call_with_timeout(RETRY_TIMEOUT, node_index, call)
            .await
    }

    async fn call_with_timeout<T, F>(
        &self,
        timeout: Duration,
        mut node_index: usize,
        call: impl Fn(NodeAdmin) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + timeout;
        let mut first_unknown = None;
        loop {
            let mut nodes = self.admin.nodes();
            nodes.retain(|node| node.zone == self.zone);
            let Some(index) = node_index.checked_rem(nodes.len()) else {
                return Err(no_nodes_error(&self.zone));
            };
            let error = match call(nodes.swap_remove(index)).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // A restore creates its keyspace on all nodes. With --ack all, the replicas on a node that
            // is restarting then have to move before the keyspace accepts writes.
            let may_pass =
                error.is_retryable() || error.reason() == meridian_client::reason::ZONES_SHORT;
            if !may_pass || Instant::now() >= deadline {
                return Err(match &first_unknown {
                    Some(earlier) => error.after_unknown_attempt(earlier),
                    None => error,
                });
            }
            if error.effect() != Effect::None {
                first_unknown.get_or_insert(error);
            }
            node_index += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the reason for which the last attempt of a call failed, whatever became of earlier ones.
pub(super) fn last_reason(error: &Error) -> &str {
    let last = error.metadata().get("last_reason");
    last.map_or(error.reason(), String::as_str)
}

/// Returns the zones among `zones` in which no node responds.
pub(super) async fn unreachable_zones(admin: &Admin, zones: &[String]) -> Vec<String> {
    let probes = zones.iter().map(|zone| {
        let nodes = ZoneNodes::new(admin, zone);
        async move { (!nodes.is_reachable().await).then_some(nodes.zone) }
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// Returns the error for a keyspace that can be accessed only in `zone`, which is unreachable.
pub(super) fn unreachable_error(zone: &str) -> Error {
    new_error(
        UNAVAILABLE,
        reason::UNREACHABLE,
        format!("the keyspace is assigned to zone {zone}, but no node in that zone is reachable"),
    )
}

/// Returns the error for a zone that has no nodes.
fn no_nodes_error(zone: &str) -> Error {
    new_error(
        UNAVAILABLE,
        reason::UNREACHABLE,
        format!("zone {zone} has no nodes"),
    )
}

/// Returns the error for a response whose `field` violates the protocol.
pub(super) fn invalid_response(field: &str) -> Error {
    new_error(
        INTERNAL,
        reason::BAD_ANSWER,
        format!("a node returned an invalid {field}"),
    )
}

/// Returns the error for a shortage of disk space that `message` describes.
pub(super) fn disk_full_error(message: String) -> Error {
    new_error(RESOURCE_EXHAUSTED, reason::DISK_FULL, message)
}

fn new_error(code: i32, reason: &str, message: String) -> Error {
    Error::from(kv::Error {
        code,
        reason: reason.to_owned(),
        message,
        effect: kv::Effect::None.into(),
        ..kv::Error::default()
    })
}
