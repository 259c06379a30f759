//! The access policy for each RPC method, which is checked before the request message is decoded.
//!
//! A caller whose name is not a registered user is authorized by the role in its certificate. A
//! registered user is authorized by the grants of its roles.

use meridian_core::catalog::users::Right;
use meridian_proto::admin::v1::admin_server::SERVICE_NAME as ADMIN;
use meridian_proto::admin::v1::backups_server::SERVICE_NAME as BACKUPS;
use meridian_proto::admin::v1::users_server::SERVICE_NAME as USERS;
use meridian_proto::kv::v1::kv_server::SERVICE_NAME as KV;
use meridian_proto::kv::v1::readers_server::SERVICE_NAME as READERS;
use meridian_proto::peer::v1::peer_server::SERVICE_NAME as PEER;
use meridian_tls::Role;

use super::Bearer;
use super::caller::Caller;
use super::rights::What;
use crate::convert::Failure;

const HEALTH: &str = "grpc.health.v1.Health";

const REFLECTION: &str = "grpc.reflection.";

/// The `admin.v1` methods that every client needs, to get the location and status of nodes and
/// keyspaces.
const FOR_USERS: [&str; 5] = [
    "Topology",
    "Status",
    "KeyspaceShow",
    "KeyspaceList",
    "ConsoleOpen",
];

/// The `admin.v1` methods that operate on one keyspace. The permission on that keyspace is checked
/// when the message is decoded.
const OF_KEYSPACES: [&str; 10] = [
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

const WHOAMI: &str = "Whoami";

/// The kind of certificate that a method requires from a caller who is authorized by certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    Node,
    /// A user certificate or an operator certificate.
    User,
    Operator,
}

/// The access that a method requires from a caller who is authorized by roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asks {
    /// An identity, without any permission.
    Name,
    /// At least one permission. The resources in the message are checked when it is decoded.
    Something,
    /// The admin permission on the entire cluster.
    Admin,
    /// A node certificate. No role can grant this access.
    Node,
}

fn parts(path: &str) -> (&str, &str) {
    let mut parts = path.trim_start_matches('/').split('/');
    (parts.next().unwrap_or(""), parts.next().unwrap_or(""))
}

impl Needs {
    fn of(path: &str) -> Self {
        match parts(path) {
            (HEALTH, _) => Self::Nothing,
            (PEER, _) => Self::Node,
            (KV | READERS, _) | (USERS, WHOAMI) => Self::User,
            (ADMIN, method) if FOR_USERS.contains(&method) => Self::User,
            (service, _) if service.starts_with(REFLECTION) => Self::User,
            _ => Self::Operator,
        }
    }

    const fn words(self) -> &'static str {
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

impl Asks {
    fn of(path: &str) -> Self {
        match parts(path) {
            (USERS, WHOAMI) => Self::Name,
            (PEER, _) => Self::Node,
            (KV | READERS, _) => Self::Something,
            (ADMIN | BACKUPS, method)
                if FOR_USERS.contains(&method) || OF_KEYSPACES.contains(&method) =>
            {
                Self::Something
            }
            (service, _) if service.starts_with(REFLECTION) => Self::Something,
            _ => Self::Admin,
        }
    }
}

/// Checks that `principal` may call the RPC method `path` on the cluster named `cluster`.
pub(super) fn judge(bearer: &Bearer, cluster: &str, path: &str) -> Result<(), Failure> {
    let needs = Needs::of(path);
    match bearer.caller() {
        Caller::PlainText => Err(Failure::tls_required()),
        _ if needs == Needs::Nothing => Ok(()),
        // In a cluster without TLS, peer nodes are anonymous callers too.
        Caller::Anyone if needs == Needs::Node => Ok(()),
        Caller::Stranger => Err(Failure::certificate_required(needs.words())),
        Caller::Known(identity) if identity.cluster() != cluster => {
            let of = identity.cluster();
            let message = format!(
                "the certificate was issued for cluster {of}, but this is cluster {cluster}"
            );
            Err(Failure::permission_denied(message))
        }
        Caller::Known(identity) if identity.role() == Role::Node => certified(bearer, needs, path),
        Caller::Anyone | Caller::Known(_) | Caller::LoggedIn(_) => {
            if bearer.rights().by_certificate {
                return certified(bearer, needs, path);
            }
            granted(bearer, path)
        }
    }
}

fn certified(bearer: &Bearer, needs: Needs, path: &str) -> Result<(), Failure> {
    let caller = bearer.caller();
    if caller
        .identity()
        .is_some_and(|identity| needs.is_met_by(identity.role()))
    {
        return Ok(());
    }
    let (method, needed) = (path.trim_start_matches('/'), needs.words());
    let message = format!("{method} requires {needed}, but the caller is {caller}");
    Err(Failure::permission_denied(message))
}

fn granted(bearer: &Bearer, path: &str) -> Result<(), Failure> {
    match Asks::of(path) {
        Asks::Name => Ok(()),
        Asks::Something => bearer.rights().any(),
        Asks::Admin => {
            let rights = bearer.rights();
            rights.judge(Right::Admin, What::Everything).map(drop)
        }
        Asks::Node => {
            let message = format!("only nodes may call {}", path.trim_start_matches('/'));
            Err(Failure::permission_denied(message))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_core::catalog::users::Users;
    use meridian_tls::Identity;

    use super::*;
    use crate::access::bearer::tests::{having, named, people};

    const PUT: &str = "/kv.v1.Kv/Put";

    fn reason_with(users: Users, caller: &Caller, path: &str) -> &'static str {
        let bearer = Bearer::new(caller.clone(), &people(users, false));
        judge(&bearer, "demo", path).map_or_else(|failure| failure.reason(), |()| "")
    }

    fn reason(caller: &Caller, path: &str) -> &'static str {
        reason_with(Users::default(), caller, path)
    }

    fn known(cluster: &str, role: Role) -> Caller {
        Caller::Known(Arc::new(Identity::new(cluster, role, "x").unwrap()))
    }

    #[test]
    fn a_certificate_of_another_cluster_opens_nothing_but_health() {
        for role in [Role::Node, Role::User, Role::Operator] {
            assert_eq!(reason(&known("prod", role), PUT), "PERMISSION_DENIED");
            assert_eq!(
                reason(&known("prod", role), "/grpc.health.v1.Health/Check"),
                ""
            );
        }
        assert_eq!(reason(&known("demo", Role::User), PUT), "");
    }

    #[test]
    fn plain_text_may_do_all_where_it_is_taken_and_nothing_where_it_is_not() {
        for path in [PUT, "/grpc.health.v1.Health/Check", "/peer.v1.Peer/Link"] {
            assert_eq!(reason(&Caller::Anyone, path), "");
            assert_eq!(reason(&Caller::PlainText, path), "TLS_REQUIRED");
        }
    }

    #[test]
    fn a_call_that_nobody_has_thought_of_is_an_operators() {
        let writer = || named("x", having(&["writer"]));
        let operator = || named("x", having(&["operator"]));
        for path in ["/admin.v1.Admin/New", "/new.v1.New/Call", "/", ""] {
            let user = known("demo", Role::User);
            assert_eq!(reason(&user, path), "PERMISSION_DENIED");
            assert_eq!(reason(&known("demo", Role::Operator), path), "");
            assert_eq!(reason_with(writer(), &user, path), "PERMISSION_DENIED");
            assert_eq!(reason_with(operator(), &user, path), "");
        }
    }

    #[test]
    fn who_was_created_without_a_role_may_learn_who_they_are_and_nothing_else() {
        let nobody = || named("x", having(&[]));
        let user = known("demo", Role::Operator);
        assert_eq!(reason_with(nobody(), &user, "/admin.v1.Users/Whoami"), "");
        for path in [PUT, "/admin.v1.Admin/Topology", "/admin.v1.Users/List"] {
            assert_eq!(reason_with(nobody(), &user, path), "PERMISSION_DENIED");
        }
        assert_eq!(
            reason_with(nobody(), &user, "/peer.v1.Peer/Link"),
            "PERMISSION_DENIED"
        );
    }
}
