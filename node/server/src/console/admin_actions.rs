//! Operator actions on nodes and keyspaces. Each action makes the same single RPC as the
//! corresponding `kv` command.

use std::time::{Duration, Instant};

use meridian_proto::admin::v1 as pb;
use serde_json::{Value, json};
use tonic::{Code, Response, Status};

use super::encoding::string_field;
use super::user::ConsoleUser;

/// How long an action is retried while the cluster is temporarily unable to perform it.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Calls `send` again while it fails with `Unavailable` or `ResourceExhausted` and `deadline` has
/// not passed, as `kv` does. Retrying is safe because the actions are idempotent.
pub(super) async fn with_retries<T, F>(deadline: Instant, send: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    loop {
        match send().await {
            Err(status)
                if matches!(status.code(), Code::Unavailable | Code::ResourceExhausted)
                    && Instant::now() < deadline =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return result.map(Response::into_inner),
        }
    }
}

pub(super) async fn node_action(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let undo = match string_field(params, "do").as_str() {
        "drain" => false,
        "resume" => true,
        "rest" => {
            with_retries(Instant::now() + RETRY_TIMEOUT, || {
                let mut nodes = user.nodes();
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
        name: string_field(params, "node"),
        undo,
    };
    with_retries(Instant::now() + RETRY_TIMEOUT, || {
        let (mut nodes, request) = (user.nodes(), request.clone());
        async move { nodes.drain(request).await }
    })
    .await?;
    Ok(json!({}))
}

pub(super) async fn alter_keyspace(
    user: &ConsoleUser<'_>,
    params: &Value,
) -> Result<Value, Status> {
    let policy = pb::Policy {
        mode: string_field(params, "mode"),
        home: string_field(params, "home"),
        conflicts: string_field(params, "shows"),
        ..pb::Policy::default()
    };
    let request = pb::KeyspaceAlterRequest {
        name: string_field(params, "name"),
        policy: Some(policy),
        ..pb::KeyspaceAlterRequest::default()
    };
    with_retries(Instant::now() + RETRY_TIMEOUT, || {
        let (mut admin, request) = (user.admin(), request.clone());
        async move { admin.keyspace_alter(request).await }
    })
    .await?;
    Ok(json!({}))
}
