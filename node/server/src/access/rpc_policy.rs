//! The access policy for each RPC method, which is checked before the request message is decoded.
//!
//! A caller whose name is not a registered user is authorized by the kind of its certificate: node,
//! user or operator. A registered user is authorized by the permissions granted to its roles.

use meridian_core::catalog::users::Permission;
use meridian_proto::admin::v1::admin_server::SERVICE_NAME as ADMIN;
use meridian_proto::admin::v1::backups_server::SERVICE_NAME as BACKUPS;
use meridian_proto::admin::v1::diagnostics_server::SERVICE_NAME as DIAGNOSTICS;
use meridian_proto::admin::v1::erasures_server::SERVICE_NAME as ERASURES;
use meridian_proto::admin::v1::nodes_server::SERVICE_NAME as NODES;
use meridian_proto::admin::v1::usage_server::SERVICE_NAME as USAGE;
use meridian_proto::admin::v1::users_server::SERVICE_NAME as USERS;
use meridian_proto::kv::v1::kv_server::SERVICE_NAME as KV;
use meridian_proto::kv::v1::readers_server::SERVICE_NAME as READERS;
use meridian_proto::peer::v1::peer_server::SERVICE_NAME as PEER;
use meridian_tls::Role;

use super::Principal;
use super::authorize::{Permissions, ProtectedResource};
use super::caller::Caller;
use crate::api_error::ApiError;

const HEALTH: &str = "grpc.health.v1.Health";

const REFLECTION: &str = "grpc.reflection.";

/// The `admin.v1` methods that every client needs, to get the location and status of nodes and
/// keyspaces.
const CLIENT_METHODS: [&str; 5] = [
    "Topology",
    "Status",
    "KeyspaceShow",
    "KeyspaceList",
    "ConsoleOpen",
];

/// The `admin.v1` methods that operate on one keyspace. The permission on that keyspace is checked
/// when the message is decoded.
const KEYSPACE_METHODS: [&str; 10] = [
    "KeyspaceAlter",
    "KeyspaceDelete",
    "KeyspaceUnlock",
    "Mirror",
    "Returned",
    "Lag",
    "Digest",
    "Changed",
    "BackupBegin",
    "BackupDone",
];

/// The reports of the `Usage` service, which limits their contents to what the caller may see.
const REPORT_METHODS: [&str; 3] = ["Sizes", "Top", "SlowLog"];

const WHOAMI: &str = "Whoami";

/// The method of the `Usage` service that reads a keyspace, and is authorized like a scan.
const LEASES: &str = "Leases";

/// The kind of certificate that an RPC method requires from a caller who is not a registered user,
/// and is therefore authorized by its certificate alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequiredCert {
    Nothing,
    Node,
    /// A user certificate or an operator certificate.
    User,
    Operator,
}

/// The access that an RPC method requires from a registered user, whose permissions come from
/// roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequiredAccess {
    /// The caller must be authenticated, but needs no permission.
    Identity,
    /// The caller needs at least one permission of any kind. The keyspaces and keys that the
    /// request accesses are checked later, when it is decoded.
    AnyPermission,
    /// The admin permission on the entire cluster.
    Admin,
    /// A node certificate. No role can grant this access.
    Node,
}

/// How an RPC method is handled while the node has not joined its cluster, and so knows neither the
/// users nor the cluster's policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BeforeJoining {
    /// The method concerns only this node, and is authorized by the node's own configuration.
    Served,
    /// The service authorizes each message, and its error explains why the node has not joined.
    RejectedByService,
    Rejected,
}

impl BeforeJoining {
    fn for_path(path: &str) -> Self {
        match split_path(path) {
            (ADMIN, "Status") | (NODES, "Scrub") | (DIAGNOSTICS | PEER, _) => Self::Served,
            (ADMIN, method) if method.starts_with("Fault") => Self::Served,
            (service, _) if service.starts_with(REFLECTION) => Self::Served,
            (KV | READERS, _) | (ADMIN, "Topology") => Self::RejectedByService,
            _ => Self::Rejected,
        }
    }
}

fn split_path(path: &str) -> (&str, &str) {
    let mut parts = path.trim_start_matches('/').split('/');
    (parts.next().unwrap_or(""), parts.next().unwrap_or(""))
}

impl RequiredCert {
    fn for_path(path: &str) -> Self {
        match split_path(path) {
            (HEALTH, _) => Self::Nothing,
            (PEER, _) => Self::Node,
            (KV | READERS, _) | (USERS, WHOAMI) | (USAGE, LEASES) => Self::User,
            (USAGE, method) if REPORT_METHODS.contains(&method) => Self::User,
            (ADMIN, method) if CLIENT_METHODS.contains(&method) => Self::User,
            (service, _) if service.starts_with(REFLECTION) => Self::User,
            _ => Self::Operator,
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Nothing => "no certificate",
            Self::Node => "a node certificate",
            Self::User => "a user certificate",
            Self::Operator => "an operator certificate",
        }
    }

    const fn is_met_by(self, role: Role) -> bool {
        match self {
            Self::Nothing => true,
            Self::Node => matches!(role, Role::Node),
            Self::User => matches!(role, Role::User | Role::Operator),
            Self::Operator => matches!(role, Role::Operator),
        }
    }
}

impl RequiredAccess {
    fn for_path(path: &str) -> Self {
        match split_path(path) {
            (USERS, WHOAMI) => Self::Identity,
            (PEER, _) => Self::Node,
            (KV | READERS | ERASURES, _) | (USAGE, LEASES) => Self::AnyPermission,
            (USAGE, method) if REPORT_METHODS.contains(&method) => Self::AnyPermission,
            (ADMIN | BACKUPS, method)
                if CLIENT_METHODS.contains(&method) || KEYSPACE_METHODS.contains(&method) =>
            {
                Self::AnyPermission
            }
            (service, _) if service.starts_with(REFLECTION) => Self::AnyPermission,
            _ => Self::Admin,
        }
    }
}

/// Checks that `principal` may call the RPC method `path` on the cluster named `cluster`.
pub(super) fn authorize_call(
    principal: &Principal,
    cluster: &str,
    path: &str,
) -> Result<(), ApiError> {
    let required = RequiredCert::for_path(path);
    match principal.caller() {
        Caller::PlainText => Err(ApiError::tls_required()),
        _ if required == RequiredCert::Nothing => Ok(()),
        // In a cluster without TLS, peer nodes are anonymous callers too.
        Caller::Anonymous if required == RequiredCert::Node => Ok(()),
        Caller::NoCertificate => Err(ApiError::certificate_required(required.description())),
        Caller::Certificate(identity) if identity.cluster() != cluster => {
            let cert_cluster = identity.cluster();
            let message = format!(
                "the certificate was issued for cluster {cert_cluster}, but this is cluster {cluster}"
            );
            Err(ApiError::permission_denied(message))
        }
        Caller::Certificate(identity) if identity.role() == Role::Node => {
            check_certificate(principal, required, path)
        }
        Caller::Anonymous | Caller::Certificate(_) | Caller::LoggedIn(_) => {
            let permissions = principal.permissions();
            if permissions.provisional.is_some() {
                match BeforeJoining::for_path(path) {
                    BeforeJoining::Served => {}
                    BeforeJoining::RejectedByService => return Ok(()),
                    BeforeJoining::Rejected => return Err(ApiError::access_rules_unknown()),
                }
            }

            let permissions = permissions.for_node_state();
            if permissions.from_certificate {
                return check_certificate(principal, required, path);
            }
            check_grants(permissions, path)
        }
    }
}

fn check_certificate(
    principal: &Principal,
    required: RequiredCert,
    path: &str,
) -> Result<(), ApiError> {
    let caller = principal.caller();
    if caller
        .identity()
        .is_some_and(|identity| required.is_met_by(identity.role()))
    {
        return Ok(());
    }
    let (method, needed) = (path.trim_start_matches('/'), required.description());
    let message = format!("{method} requires {needed}, but the caller is {caller}");
    Err(ApiError::permission_denied(message))
}

fn check_grants(permissions: &Permissions, path: &str) -> Result<(), ApiError> {
    match RequiredAccess::for_path(path) {
        RequiredAccess::Identity => Ok(()),
        RequiredAccess::AnyPermission => permissions.require_any(),
        RequiredAccess::Admin => permissions
            .authorize(Permission::Admin, ProtectedResource::Cluster)
            .map(drop),
        RequiredAccess::Node => {
            let message = format!("only nodes may call {}", path.trim_start_matches('/'));
            Err(ApiError::permission_denied(message))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_core::catalog::users::Users;
    use meridian_tls::Identity;

    use super::*;
    use crate::access::principal::tests::{directory_with, user_with_roles, users_with};

    const PUT: &str = "/kv.v1.Kv/Put";

    fn reason_with(users: Users, caller: &Caller, path: &str) -> &'static str {
        let principal = Principal::new(caller.clone(), &directory_with(users, false));
        authorize_call(&principal, "demo", path).map_or_else(|error| error.reason(), |()| "")
    }

    fn reason(caller: &Caller, path: &str) -> &'static str {
        reason_with(Users::default(), caller, path)
    }

    fn certificate(cluster: &str, role: Role) -> Caller {
        Caller::Certificate(Arc::new(Identity::new(cluster, role, "x").unwrap()))
    }

    #[test]
    fn certificate_of_another_cluster_allows_only_health_checks() {
        for role in [Role::Node, Role::User, Role::Operator] {
            assert_eq!(reason(&certificate("prod", role), PUT), "PERMISSION_DENIED");
            assert_eq!(
                reason(&certificate("prod", role), "/grpc.health.v1.Health/Check"),
                ""
            );
        }
        assert_eq!(reason(&certificate("demo", Role::User), PUT), "");
    }

    #[test]
    fn plain_text_has_full_access_if_allowed_and_none_if_tls_is_required() {
        for path in [PUT, "/grpc.health.v1.Health/Check", "/peer.v1.Peer/Link"] {
            assert_eq!(reason(&Caller::Anonymous, path), "");
            assert_eq!(reason(&Caller::PlainText, path), "TLS_REQUIRED");
        }
    }

    #[test]
    fn node_that_has_not_joined_reports_its_state_but_accepts_no_change() {
        let directory = crate::access::UserDirectory {
            rules:
                tokio::sync::watch::channel(crate::cluster::access_rules::AccessRules::default()).1,
            ..directory_with(Users::default(), true)
        };
        let operator = Principal::new(certificate("demo", Role::Operator), &directory);
        let reason = |path| authorize_call(&operator, "demo", path).map_err(|error| error.reason());

        assert_eq!(reason("/admin.v1.Admin/Status"), Ok(()));
        assert_eq!(reason("/peer.v1.Peer/Link"), Err("PERMISSION_DENIED"));
        for path in ["/admin.v1.Admin/KeyspaceDelete", "/admin.v1.Users/Export"] {
            assert_eq!(reason(path), Err("NOT_ADMITTED"));
        }
    }

    #[test]
    fn unlisted_method_requires_an_operator() {
        let writer = || users_with("x", user_with_roles(&["writer"]));
        let operator = || users_with("x", user_with_roles(&["operator"]));
        for path in ["/admin.v1.Admin/New", "/new.v1.New/Call", "/", ""] {
            let user = certificate("demo", Role::User);
            assert_eq!(reason(&user, path), "PERMISSION_DENIED");
            assert_eq!(reason(&certificate("demo", Role::Operator), path), "");
            assert_eq!(reason_with(writer(), &user, path), "PERMISSION_DENIED");
            assert_eq!(reason_with(operator(), &user, path), "");
        }
    }

    #[test]
    fn user_without_a_role_may_call_only_whoami() {
        let no_roles = || users_with("x", user_with_roles(&[]));
        let user = certificate("demo", Role::Operator);
        assert_eq!(reason_with(no_roles(), &user, "/admin.v1.Users/Whoami"), "");
        for path in [PUT, "/admin.v1.Admin/Topology", "/admin.v1.Users/List"] {
            assert_eq!(reason_with(no_roles(), &user, path), "PERMISSION_DENIED");
        }
        assert_eq!(
            reason_with(no_roles(), &user, "/peer.v1.Peer/Link"),
            "PERMISSION_DENIED"
        );
    }
}
