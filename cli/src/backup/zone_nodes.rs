//! Sends admin requests to the nodes of one zone, failing over from one node to the next.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Admin, Error, NodeAdmin, reason};

use super::failover::Failover;

/// How long a request is retried. A failed leader is replaced in much less time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to retry the request that checks whether a zone is reachable. This is shorter than
/// `RETRY_TIMEOUT`, because the command can continue without that zone.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// The gRPC status code `UNAVAILABLE`, as defined by `google.rpc.Code`.
const UNAVAILABLE: i32 = 14;
const INTERNAL: i32 = 13;
const RESOURCE_EXHAUSTED: i32 = 8;

/// An admin client for the nodes of one zone, which retries a failed request on the next node.
#[derive(Clone)]
pub(super) struct ZoneNodes {
    admin: Admin,
    zone: String,
    failover: Arc<Failover>,
}

impl ZoneNodes {
    pub(super) fn new(admin: &Admin, zone: &str) -> Self {
        Self {
            admin: admin.clone(),
            zone: zone.to_owned(),
            failover: Arc::default(),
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
    /// The call must be idempotent. `node_index` selects the preferred node, so that callers can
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
        node_index: usize,
        call: impl Fn(NodeAdmin) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let call_node = |index: usize| {
            let response = self.nodes().nth(index).map(&call);
            async move { response.ok_or_else(|| no_nodes_error(&self.zone))?.await }
        };
        self.failover
            .run(timeout, node_index, || self.nodes().count(), call_node)
            .await
    }

    fn nodes(&self) -> impl Iterator<Item = NodeAdmin> {
        let nodes = self.admin.nodes().into_iter();
        nodes.filter(|node| node.zone == self.zone)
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
