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
use meridian_proto::admin::v1::erasures_server::SERVICE_NAME as ERASURES;
use meridian_proto::admin::v1::nodes_server::SERVICE_NAME as NODES;
use meridian_proto::admin::v1::usage_server::SERVICE_NAME as USAGE;
use meridian_proto::admin::v1::users_server::SERVICE_NAME as USERS;
use prost::Message;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic_types::StatusExt as _;
use tower::Service;

use super::RemoteInfo;
use crate::api_error::ApiError;

/// Maximum size of a request that is recorded in the audit log. These requests contain only names,
/// or a keyspace's replication policy, which has a few numbers and zones.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Time limit for receiving the body of an audited request.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Size of the gRPC frame header before each message: a compression flag and the length.
const FRAME_HEADER_BYTES: usize = 5;

/// An `admin.v1` request that can describe its target, such as a keyspace or user, for the audit
/// log.
trait AuditTarget: Message + Default {
    fn target(self) -> String;

    /// Describes the permissions or roles that the request gives or takes.
    fn change(&self) -> Option<String> {
        None
    }
}

macro_rules! audit_targets {
    ($($request:ident: $binding:ident => $target:expr $(, $change:expr)?;)*) => {
        $(impl AuditTarget for pb::$request {
            fn target(self) -> String {
                let $binding = self;
                $target
            }

            $(fn change(&self) -> Option<String> {
                let $binding = self;
                Some($change)
            })?
        })*
    };
}

audit_targets! {
    KeyspaceCreateRequest: request => request.name, format_settings(&request.settings)?;
    KeyspaceAlterRequest: request => request.name, format_settings(&request.settings)?;
    KeyspaceDeleteRequest: request => request.name;
    KeyspaceUnlockRequest: request => request.name;
    EraseRequest: request => request.keyspace, format!("prefix {}", request.prefix.escape_ascii());
    UpgradeFinishRequest: _request => "the cluster".to_owned();
    NodeAddRequest: request => request.name;
    NodeMoveRequest: request => request.name;
    NodeDrainRequest: request => request.name;
    NodeRemoveRequest: request => request.name;
    ZoneAddRequest: request => request.name;
    ZoneRemoveRequest: request => request.name;
    ZoneRetireRequest: request => request.name;
    RecoverRequest: request => format!("lost {} plan {:?}", [request.lost_zones, request.lost_nodes].concat().join(" "), request.accepted_plan);
    NodeRestRequest: _request => "this node".to_owned();
    NodeHoldRequest: request => request.name;
    DeadAfterRequest: request => format!("{} ms", request.ms);
    NodeRebuildRequest: _request => "this node".to_owned();
    RestoreBeginRequest: request => request.name, format_settings(&request.settings)?;
    RestoreEndRequest: request => format!("keyspace {}", request.keyspace);
    RoleCreateRequest: request => format!("role {}", request.role);
    RoleDeleteRequest: request => format!("role {}", request.role);
    RoleGrantRequest: request => format!("role {}", request.role), format_grant(request.grant.as_ref()?);
    RoleRevokeRequest: request => format!("role {}", request.role), format_grant(request.grant.as_ref()?);
    UserCreateRequest: request => format!("user {}", request.user), format_roles(&request.roles, &[]);
    UserRolesRequest: request => format!("user {}", request.user), format_roles(&request.add, &request.remove);
    UserPasswordRequest: request => format!("user {}", request.user);
    UserRevokeRequest: request => format!("user {}", request.user);
    UserDeleteRequest: request => format!("user {}", request.user);
    UserExportRequest: _request => "all users and roles".to_owned();
    UserImportRequest: request => format!("user {}", request.user.unwrap_or_default().name);
    MaxSizeRequest: request => format!("{} {} bytes", request.keyspace, request.max_bytes);
    LeadersRequest: request => format!("{} {}", request.keyspace, request.layout);
    HistoryRequest: request => format!("{} {} ms", request.keyspace, request.history_ms);
    StrictZonesRequest: request => format!("{} {}", request.keyspace, request.is_strict);
    RateLimitRequest: request => format!("user {} {} per second", request.user, request.per_second);
    FaultBlockRequest: request => format_zone_pair(&request.from, &request.to);
    FaultHealRequest: request => format_zone_pair(&request.from, &request.to);
    FaultDelayRequest: request => format_zone_pair(&request.from, &request.to);
    FaultBandwidthRequest: request => format_zone_pair(&request.from, &request.to);
    ZoneBandwidthRequest: request => format_zone_pair(&request.zone, &request.other_zone);
    ZoneRegionRequest: request => format!("zones {}", request.zones.join(" "));
    FaultLossRequest: request => format_zone_pair(&request.from, &request.to);
}

fn format_settings(settings: &std::collections::BTreeMap<String, String>) -> Option<String> {
    let pairs: Vec<String> = settings
        .iter()
        .map(|(name, text)| format!("{name}={text}"))
        .collect();
    (!pairs.is_empty()).then(|| pairs.join(" "))
}

fn format_grant(grant: &pb::Grant) -> String {
    let (rights, scope) = (grant.rights.join(","), grant.on.clone().unwrap_or_default());
    match (scope.all, &scope.prefix[..]) {
        (true, _) => format!("{rights} on everything"),
        (false, []) => format!("{rights} on keyspace {}", scope.keyspace),
        (false, prefix) => format!(
            "{rights} on keyspace {}, prefix {}",
            scope.keyspace,
            prefix.escape_ascii()
        ),
    }
}

fn format_roles(added: &[String], removed: &[String]) -> String {
    let added = added.iter().map(|role| format!("+{role}"));
    let removed = removed.iter().map(|role| format!("-{role}"));
    added.chain(removed).collect::<Vec<_>>().join(" ")
}

fn format_zone_pair(from: &str, to: &str) -> String {
    if from.is_empty() && to.is_empty() {
        "all zones".to_owned()
    } else {
        format!("{from} {to}")
    }
}

/// An RPC method whose calls are written to the audit log, normally because they change the
/// cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct AuditedMethod {
    service: &'static str,
    method: &'static str,
    decode_target: fn(Bytes) -> String,
    decode_change: fn(Bytes) -> Option<String>,
}

const fn admin_method<T: AuditTarget>(method: &'static str) -> AuditedMethod {
    audited_method::<T>(ADMIN, method)
}

const fn audited_method<T: AuditTarget>(
    service: &'static str,
    method: &'static str,
) -> AuditedMethod {
    AuditedMethod {
        service,
        method,
        decode_change: |message| T::decode(message).ok()?.change(),
        decode_target: |message| {
            T::decode(message).map_or_else(|_malformed| String::new(), T::target)
        },
    }
}

const AUDITED_METHODS: [AuditedMethod; 44] = [
    audited_method::<pb::EraseRequest>(ERASURES, "Erase"),
    audited_method::<pb::MaxSizeRequest>(USAGE, "SetMaxSize"),
    audited_method::<pb::LeadersRequest>(USAGE, "SetLeaders"),
    audited_method::<pb::HistoryRequest>(USAGE, "SetHistory"),
    audited_method::<pb::StrictZonesRequest>(USAGE, "SetStrictZones"),
    audited_method::<pb::RateLimitRequest>(USAGE, "SetRateLimit"),
    admin_method::<pb::KeyspaceCreateRequest>("KeyspaceCreate"),
    admin_method::<pb::KeyspaceAlterRequest>("KeyspaceAlter"),
    admin_method::<pb::KeyspaceDeleteRequest>("KeyspaceDelete"),
    admin_method::<pb::KeyspaceUnlockRequest>("KeyspaceUnlock"),
    admin_method::<pb::UpgradeFinishRequest>("UpgradeFinish"),
    admin_method::<pb::FaultBlockRequest>("FaultBlock"),
    admin_method::<pb::FaultHealRequest>("FaultHeal"),
    admin_method::<pb::FaultDelayRequest>("FaultDelay"),
    admin_method::<pb::FaultLossRequest>("FaultLoss"),
    admin_method::<pb::FaultBandwidthRequest>("FaultBandwidth"),
    audited_method::<pb::NodeAddRequest>(NODES, "Add"),
    audited_method::<pb::NodeMoveRequest>(NODES, "Move"),
    audited_method::<pb::NodeDrainRequest>(NODES, "Drain"),
    audited_method::<pb::NodeHoldRequest>(NODES, "Hold"),
    audited_method::<pb::DeadAfterRequest>(NODES, "SetDeadAfter"),
    audited_method::<pb::NodeRebuildRequest>(NODES, "Rebuild"),
    audited_method::<pb::NodeRemoveRequest>(NODES, "Remove"),
    audited_method::<pb::ZoneAddRequest>(NODES, "AddZone"),
    audited_method::<pb::ZoneAddRequest>(NODES, "AddWitness"),
    audited_method::<pb::ZoneRegionRequest>(NODES, "SetRegion"),
    audited_method::<pb::ZoneBandwidthRequest>(NODES, "SetBandwidthCap"),
    audited_method::<pb::ZoneRemoveRequest>(NODES, "RemoveZone"),
    audited_method::<pb::ZoneRetireRequest>(NODES, "RetireZone"),
    audited_method::<pb::RecoverRequest>(NODES, "Recover"),
    audited_method::<pb::NodeRestRequest>(NODES, "Rest"),
    audited_method::<pb::RestoreBeginRequest>(BACKUPS, "RestoreBegin"),
    audited_method::<pb::RestoreEndRequest>(BACKUPS, "RestoreEnd"),
    audited_method::<pb::RoleCreateRequest>(USERS, "RoleCreate"),
    audited_method::<pb::RoleDeleteRequest>(USERS, "RoleDelete"),
    audited_method::<pb::RoleGrantRequest>(USERS, "RoleGrant"),
    audited_method::<pb::RoleRevokeRequest>(USERS, "RoleRevoke"),
    audited_method::<pb::UserCreateRequest>(USERS, "UserCreate"),
    audited_method::<pb::UserRolesRequest>(USERS, "UserRoles"),
    audited_method::<pb::UserPasswordRequest>(USERS, "UserPassword"),
    audited_method::<pb::UserRevokeRequest>(USERS, "UserRevoke"),
    audited_method::<pb::UserDeleteRequest>(USERS, "UserDelete"),
    // An export changes nothing, but is audited because password hashes leave the cluster.
    audited_method::<pb::UserExportRequest>(USERS, "Export"),
    audited_method::<pb::UserImportRequest>(USERS, "Import"),
];

impl AuditedMethod {
    pub(super) fn from_path(path: &str) -> Option<Self> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        let mut methods = AUDITED_METHODS.into_iter();
        methods.find(|audited| (audited.service, audited.method) == (service, method))
    }
}

/// Executes an audited call, or rejects it if authorization failed, and writes its audit log line.
pub(super) async fn execute_and_log<S>(
    audited: AuditedMethod,
    authorization: Result<(), ApiError>,
    who: String,
    request: Request<Body>,
    mut services: S,
) -> Result<Response<Body>, S::Error>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    let (head, body) = request.into_parts();
    let remote = head.extensions.get::<RemoteInfo>().cloned();
    let message = match read_body(body).await {
        Ok(message) => message,
        Err(status) => return Ok(status.into_http()),
    };
    let mut payload = message.clone();
    payload.advance(FRAME_HEADER_BYTES.min(payload.len()));
    let change = (audited.decode_change)(payload.clone());
    let subject = (audited.decode_target)(payload);
    let response = match authorization {
        Ok(()) => {
            let body = Body::new(Full::new(message));
            services.call(Request::from_parts(head, body)).await?
        }
        Err(error) => error.to_status().into_http(),
    };
    let result = result_label(&response);
    let from = remote.map(|remote| remote.address.to_string());
    let what = audited.method;
    tracing::info!(target: "audit", %who, from, what, on = subject, result, change);
    Ok(response)
}

async fn read_body(body: Body) -> Result<Bytes, Status> {
    let collected = timeout(
        BODY_TIMEOUT,
        Limited::new(body, REQUEST_BYTES_MAX).collect(),
    )
    .await;
    match collected {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) => Err(Status::invalid_argument(error.to_string())),
        Err(_elapsed) => Err(Status::deadline_exceeded(
            "timed out while receiving the request body",
        )),
    }
}

/// Returns the error reason in `response`, or `ok` if it has none.
fn result_label(response: &Response<Body>) -> String {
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
    fn grant_is_audited_with_its_permissions_and_scope() {
        let decode = AuditedMethod::from_path("/admin.v1.Users/RoleGrant")
            .unwrap()
            .decode_change;
        let on = pb::Scope {
            all: false,
            keyspace: "orders".into(),
            prefix: "eu\n".into(),
        };
        let grant = Some(pb::Grant {
            rights: vec!["read".into(), "write".into()],
            on: Some(on),
        });
        let request = pb::RoleGrantRequest {
            role: "shop".into(),
            grant,
        };

        assert_eq!(
            decode(request.encode_to_vec().into()).unwrap(),
            "read,write on keyspace orders, prefix eu\\n"
        );
        assert_eq!(decode(Bytes::from_static(&[0xff])), None);
    }

    #[test]
    fn admin_changes_are_audited_with_their_target_and_reads_are_not() {
        let change = AuditedMethod::from_path("/admin.v1.Admin/KeyspaceDelete").unwrap();
        let request = pb::KeyspaceDeleteRequest {
            name: "orders".to_owned(),
        };
        assert_eq!(
            (change.decode_target)(request.encode_to_vec().into()),
            "orders"
        );
        assert_eq!((change.decode_target)(Bytes::from_static(&[0xff])), "");
        assert!(AuditedMethod::from_path("/admin.v1.Admin/Status").is_none());
        assert!(AuditedMethod::from_path("/kv.v1.Kv/Put").is_none());
    }
}
