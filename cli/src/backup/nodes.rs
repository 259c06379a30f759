//! The nodes of one zone, asked one after the other.

use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Admin, Error, NodeAdmin, reason};

/// How long nodes that do not answer are asked again: a leader that has died has a successor long before.
const PATIENCE: Duration = Duration::from_secs(30);

/// The same, where others can do without them.
const ANSWER_PATIENCE: Duration = Duration::from_secs(8);

/// Between two tries.
const PAUSE: Duration = Duration::from_millis(100);

/// Of google.rpc.Code.
const UNAVAILABLE: i32 = 14;
const INTERNAL: i32 = 13;

/// See the module.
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

    /// Whether any of them answers within some seconds.
    async fn answer(&self) -> bool {
        let call = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
        let asked = self.ask_for(ANSWER_PATIENCE, 0, call);
        let answer = tokio::time::timeout(2 * ANSWER_PATIENCE, asked).await;
        answer.is_ok_and(|answer| answer.is_ok())
    }

    /// Asks until a node answers, or says what waiting does not change. Only for calls that may be made twice. `turn` spreads callers over
    /// the nodes.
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

/// Those of these zones of which no node answers.
pub(super) async fn silent(admin: &Admin, zones: &[String]) -> Vec<String> {
    let asked = zones.iter().map(|zone| {
        let nodes = Nodes::of(admin, zone);
        async move { (!nodes.answer().await).then_some(nodes.zone) }
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// What is told of a keyspace that is in such zones alone.
pub(super) fn silence(zone: &str) -> Error {
    error(
        UNAVAILABLE,
        reason::UNREACHABLE,
        format!("the keyspace is assigned to zone {zone}, but no node in that zone is reachable"),
    )
}

/// What is told of a zone without nodes.
fn nobody(zone: &str) -> Error {
    error(
        UNAVAILABLE,
        reason::UNREACHABLE,
        format!("zone {zone} has no nodes"),
    )
}

/// A node has answered what the contract does not allow.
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
