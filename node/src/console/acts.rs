//! Operator actions on nodes and keyspaces. Each action makes the same single RPC as the
//! corresponding `kv` command.

use std::time::{Duration, Instant};

use meridian_proto::admin::v1 as pb;
use serde_json::{Value, json};
use tonic::{Code, Response, Status};

use super::text::word;
use super::visitor::Visitor;

/// How long an action is retried while the cluster is temporarily unable to perform it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

const PAUSE: Duration = Duration::from_millis(100);

/// Calls `send` again while it fails with `Unavailable` or `ResourceExhausted` and `deadline` has
/// not passed, as `kv` does. Retrying is safe because the actions are idempotent.
pub(super) async fn until_done<T, F>(until: Instant, ask: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    loop {
        match ask().await {
            Err(status)
                if matches!(status.code(), Code::Unavailable | Code::ResourceExhausted)
                    && Instant::now() < until =>
            {
                tokio::time::sleep(PAUSE).await;
            }
            answer => return answer.map(Response::into_inner),
        }
    }
}

pub(super) async fn node(visitor: &Visitor<'_>, asked: &Value) -> Result<Value, Status> {
    let undo = match word(asked, "do").as_str() {
        "drain" => false,
        "resume" => true,
        "rest" => {
            until_done(Instant::now() + TIMEOUT, || {
                let mut nodes = visitor.nodes();
                async move { nodes.rest(pb::NodeRestRequest {}).await }
            })
            .await?;
            return Ok(json!({}));
        }
        other => {
            let message = format!(
                "unknown node action {other:?}: expected `drain`, `resume` or `rest` (transfer leadership to \
                other nodes)"
            );
            return Err(Status::invalid_argument(message));
        }
    };
    let request = pb::NodeDrainRequest {
        name: word(asked, "node"),
        undo,
    };
    until_done(Instant::now() + TIMEOUT, || {
        let (mut nodes, request) = (visitor.nodes(), request.clone());
        async move { nodes.drain(request).await }
    })
    .await?;
    Ok(json!({}))
}

pub(super) async fn keyspace(visitor: &Visitor<'_>, asked: &Value) -> Result<Value, Status> {
    let policy = pb::Policy {
        mode: word(asked, "mode"),
        home: word(asked, "home"),
        conflicts: word(asked, "shows"),
        ..pb::Policy::default()
    };
    let request = pb::KeyspaceAlterRequest {
        name: word(asked, "name"),
        policy: Some(policy),
        ..pb::KeyspaceAlterRequest::default()
    };
    until_done(Instant::now() + TIMEOUT, || {
        let (mut admin, request) = (visitor.admin(), request.clone());
        async move { admin.keyspace_alter(request).await }
    })
    .await?;
    Ok(json!({}))
}
