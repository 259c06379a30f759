//! Sends admin requests to the nodes of one zone, failing over from one node to the next.

use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Admin, Error, NodeAdmin, reason};

/// How long a request is retried. A failed leader is replaced in much less time.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long a reachability probe is retried. This is shorter than `RETRY_TIMEOUT`, because the
/// command can continue without the zone.
const ANSWER_PATIENCE: Duration = Duration::from_secs(8);

/// Delay between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Status codes, as defined by `google.rpc.Code`.
const UNAVAILABLE: i32 = 14;
const INTERNAL: i32 = 13;

/// An admin client for the nodes of one zone, which retries a failed request on the next node.
#[derive(Clone)]
pub(super) struct Nodes {
    admin: Admin,
    zone: String,
}

impl Nodes {
    pub(super) fn of(admin: &Admin, zone: &str) -> Self {
        Self {
            admin: admin.clone(),
            zone: zone.to_owned(),
        }
    }

    pub(super) fn zone(&self) -> &str {
        &self.zone
    }

    /// Returns whether any node of the zone responds within a few seconds.
    async fn answer(&self) -> bool {
        let call = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
        let asked = self.ask_for(ANSWER_PATIENCE, 0, call);
        let answer = tokio::time::timeout(2 * ANSWER_PATIENCE, asked).await;
        answer.is_ok_and(|answer| answer.is_ok())
    }

    /// Runs `call` on one node after another, until it succeeds, fails with a non-retryable error,
    /// or `RETRY_TIMEOUT` has passed.
    ///
    /// The call must be idempotent. `node_index` selects the first node to try, so that callers can
    /// spread their requests over the nodes.
    pub(super) async fn ask<T, F>(
        &self,
        turn: usize,
        call: impl Fn(NodeAdmin) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.ask_for(PATIENCE, turn, call).await
    }

    async fn ask_for<T, F>(
        &self,
        patience: Duration,
        mut turn: usize,
        call: impl Fn(NodeAdmin) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let until = Instant::now() + patience;
        loop {
            let mut nodes = self.admin.nodes();
            nodes.retain(|node| node.zone == self.zone);
            let Some(at) = turn.checked_rem(nodes.len()) else {
                return Err(nobody(&self.zone));
            };
            let error = match call(nodes.swap_remove(at)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if !error.is_retryable() || Instant::now() >= until {
                return Err(error);
            }
            turn += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Returns the zones among `zones` in which no node responds.
pub(super) async fn silent(admin: &Admin, zones: &[String]) -> Vec<String> {
    let asked = zones.iter().map(|zone| {
        let nodes = Nodes::of(admin, zone);
        async move { (!nodes.answer().await).then_some(nodes.zone) }
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Returns the error for a keyspace that can be accessed only in `zone`, which is unreachable.
pub(super) fn silence(zone: &str) -> Error {
    error(
        UNAVAILABLE,
        reason::UNREACHABLE,
        format!("the keyspace is assigned to zone {zone}, but no node in that zone is reachable"),
    )
}

/// Returns the error for a zone that has no nodes.
fn nobody(zone: &str) -> Error {
    error(
        UNAVAILABLE,
        reason::UNREACHABLE,
        format!("zone {zone} has no nodes"),
    )
}

/// Returns the error for a response whose `field` violates the protocol.
pub(super) fn bad_answer(what: &str) -> Error {
    error(
        INTERNAL,
        reason::BAD_ANSWER,
        format!("a node returned an invalid {what}"),
    )
}

fn error(code: i32, reason: &str, message: String) -> Error {
    Error::from(kv::Error {
        code,
        reason: reason.to_owned(),
        message,
        effect: kv::Effect::None.into(),
        ..kv::Error::default()
    })
}
