//! The audit log of calls that change the cluster.
//!
//! Each such call, whether executed or rejected, logs one line with the caller, the method, the
//! target and the result.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::admin_server::SERVICE_NAME as ADMIN;
use meridian_proto::admin::v1::backups_server::SERVICE_NAME as BACKUPS;
use meridian_proto::admin::v1::nodes_server::SERVICE_NAME as NODES;
use meridian_proto::admin::v1::users_server::SERVICE_NAME as USERS;
use prost::Message;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic_types::StatusExt as _;
use tower::Service;

use crate::connections::Remote;
use crate::convert::Failure;

/// Maximum size of an audited request. These requests contain only names, or a policy with a few
/// numbers and zones.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Time limit for receiving the body of an audited request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Size of the gRPC frame header before each message: a compression flag and the length.
const HEAD_BYTES: usize = 5;

/// An `admin.v1` request that can describe its target, such as a keyspace or user, for the audit
/// log.
trait About: Message + Default {
    fn about(self) -> String;
}

macro_rules! about {
    ($($request:ident: $request_of:ident => $about:expr;)*) => {
        $(impl About for pb::$request {
            fn about(self) -> String {
                let $request_of = self;
                $about
            }
        })*
    };
}

about! {
    KeyspaceCreateRequest: request => request.name;
    KeyspaceAlterRequest: request => request.name;
    KeyspaceDeleteRequest: request => request.name;
    KeyspaceUnlockRequest: request => request.name;
    UpgradeFinishRequest: _request => "the cluster".to_owned();
    NodeAddRequest: request => request.name;
    NodeMoveRequest: request => request.name;
    NodeDrainRequest: request => request.name;
    NodeRemoveRequest: request => request.name;
    ZoneAddRequest: request => request.name;
    ZoneRemoveRequest: request => request.name;
    ZoneRetireRequest: request => request.name;
    NodeRestRequest: _request => "this node".to_owned();
    RestoreBeginRequest: request => request.name;
    RestoreEndRequest: request => format!("keyspace {}", request.keyspace);
    RoleCreateRequest: request => format!("role {}", request.role);
    RoleDeleteRequest: request => format!("role {}", request.role);
    RoleGrantRequest: request => format!("role {}", request.role);
    RoleRevokeRequest: request => format!("role {}", request.role);
    UserCreateRequest: request => format!("user {}", request.user);
    UserRolesRequest: request => format!("user {}", request.user);
    UserPasswordRequest: request => format!("user {}", request.user);
    UserRevokeRequest: request => format!("user {}", request.user);
    UserDeleteRequest: request => format!("user {}", request.user);
    UserExportRequest: _request => "all users and roles".to_owned();
    UserImportRequest: request => format!("user {}", request.user.unwrap_or_default().name);
    FaultBlockRequest: request => pair(&request.from, &request.to);
    FaultHealRequest: request => pair(&request.from, &request.to);
    FaultDelayRequest: request => pair(&request.from, &request.to);
    FaultLossRequest: request => pair(&request.from, &request.to);
}

fn pair(from: &str, to: &str) -> String {
    if from.is_empty() && to.is_empty() {
        "all zones".to_owned()
    } else {
        format!("{from} {to}")
    }
}

/// An RPC method whose calls are written to the audit log, normally because they change the
/// cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    service: &'static str,
    method: &'static str,
    about: fn(Bytes) -> String,
}

const fn change<T: About>(method: &'static str) -> Change {
    change_of::<T>(ADMIN, method)
}

const fn change_of<T: About>(service: &'static str, method: &'static str) -> Change {
    Change {
        service,
        method,
        about: |message| T::decode(message).map_or_else(|_damaged| String::new(), T::about),
    }
}

const CHANGES: [Change; 31] = [
    change::<pb::KeyspaceCreateRequest>("KeyspaceCreate"),
    change::<pb::KeyspaceAlterRequest>("KeyspaceAlter"),
    change::<pb::KeyspaceDeleteRequest>("KeyspaceDelete"),
    change::<pb::KeyspaceUnlockRequest>("KeyspaceUnlock"),
    change::<pb::UpgradeFinishRequest>("UpgradeFinish"),
    change::<pb::FaultBlockRequest>("FaultBlock"),
    change::<pb::FaultHealRequest>("FaultHeal"),
    change::<pb::FaultDelayRequest>("FaultDelay"),
    change::<pb::FaultLossRequest>("FaultLoss"),
    change_of::<pb::NodeAddRequest>(NODES, "Add"),
    change_of::<pb::NodeMoveRequest>(NODES, "Move"),
    change_of::<pb::NodeDrainRequest>(NODES, "Drain"),
    change_of::<pb::NodeRemoveRequest>(NODES, "Remove"),
    change_of::<pb::ZoneAddRequest>(NODES, "AddZone"),
    change_of::<pb::ZoneAddRequest>(NODES, "AddWitness"),
    change_of::<pb::ZoneRemoveRequest>(NODES, "RemoveZone"),
    change_of::<pb::ZoneRetireRequest>(NODES, "RetireZone"),
    change_of::<pb::NodeRestRequest>(NODES, "Rest"),
    change_of::<pb::RestoreBeginRequest>(BACKUPS, "RestoreBegin"),
    change_of::<pb::RestoreEndRequest>(BACKUPS, "RestoreEnd"),
    change_of::<pb::RoleCreateRequest>(USERS, "RoleCreate"),
    change_of::<pb::RoleDeleteRequest>(USERS, "RoleDelete"),
    change_of::<pb::RoleGrantRequest>(USERS, "RoleGrant"),
    change_of::<pb::RoleRevokeRequest>(USERS, "RoleRevoke"),
    change_of::<pb::UserCreateRequest>(USERS, "UserCreate"),
    change_of::<pb::UserRolesRequest>(USERS, "UserRoles"),
    change_of::<pb::UserPasswordRequest>(USERS, "UserPassword"),
    change_of::<pb::UserRevokeRequest>(USERS, "UserRevoke"),
    change_of::<pb::UserDeleteRequest>(USERS, "UserDelete"),
    // An export changes nothing, but is audited because password hashes leave the cluster.
    change_of::<pb::UserExportRequest>(USERS, "Export"),
    change_of::<pb::UserImportRequest>(USERS, "Import"),
];

impl Change {
    pub(super) fn of(path: &str) -> Option<Self> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        let mut changes = CHANGES.into_iter();
        changes.find(|change| (change.service, change.method) == (service, method))
    }
}

/// Executes an audited call, or rejects it if authorization failed, and writes its audit log line.
pub(super) async fn carry_out<S>(
    change: Change,
    judged: Result<(), Failure>,
    who: String,
    request: Request<Body>,
    mut services: S,
) -> Result<Response<Body>, S::Error>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    let (head, body) = request.into_parts();
    let remote = head.extensions.get::<Remote>().cloned();
    let message = match whole(body).await {
        Ok(message) => message,
        Err(status) => return Ok(status.into_http()),
    };
    let mut inner = message.clone();
    inner.advance(HEAD_BYTES.min(inner.len()));
    let about = (change.about)(inner);
    let response = match judged {
        Ok(()) => {
            let body = Body::new(Full::new(message));
            services.call(Request::from_parts(head, body)).await?
        }
        Err(failure) => failure.to_status().into_http(),
    };
    let result = result(&response);
    let from = remote.map(|remote| remote.address.to_string());
    let what = change.method;
    tracing::info!(target: "audit", %who, from, what, on = about, result);
    Ok(response)
}

async fn whole(body: Body) -> Result<Bytes, Status> {
    let collected = timeout(TIMEOUT, Limited::new(body, REQUEST_BYTES_MAX).collect()).await;
    match collected {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) => Err(Status::invalid_argument(error.to_string())),
        Err(_elapsed) => Err(Status::deadline_exceeded(
            "timed out while receiving the request body",
        )),
    }
}

/// Returns the error reason in `response`, or `ok` if it has none.
fn result(response: &Response<Body>) -> String {
    let Some(status) = Status::from_header_map(response.headers()) else {
        return "ok".to_owned();
    };
    let info = status.get_error_details().error_info().cloned();
    info.map_or_else(|| format!("{:?}", status.code()), |info| info.reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_says_what_it_is_about_and_reads_leave_no_line() {
        let change = Change::of("/admin.v1.Admin/KeyspaceDelete").unwrap();
        let request = pb::KeyspaceDeleteRequest {
            name: "orders".to_owned(),
        };
        assert_eq!((change.about)(request.encode_to_vec().into()), "orders");
        assert_eq!((change.about)(Bytes::from_static(&[0xff])), "");
        assert!(Change::of("/admin.v1.Admin/Status").is_none());
        assert!(Change::of("/kv.v1.Kv/Put").is_none());
    }
}
