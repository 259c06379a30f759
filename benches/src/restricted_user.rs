//! Creates a user with only the permissions that the load needs.
//!
//! The user's role has the maximum number of grants, so the benchmark measures the worst-case cost
//! of authorization.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

/// The maximum number of grants of one role.
const GRANTS_PER_ROLE: usize = 64;

/// How long to wait for a newly started cluster to enable user accounts, which it does by raising
/// its cluster-wide feature level.
const FEATURE_LEVEL_TIMEOUT: Duration = Duration::from_secs(20);

/// The benchmark user's name, which is also its password. That is safe because only the benchmark
/// can reach the cluster.
pub(crate) const USER: &str = "bench";

/// Sends an admin request, trying one node after another.
macro_rules! admin_request {
    ($admin:ident, $call:ident, $request:expr) => {{
        let request = $request;
        let response = $admin.any_node(|node: NodeAdmin| {
            let request = request.clone();
            async move { node.$call(request).await }
        });
        response.await
    }};
}

/// Creates the benchmark user with its role, grants and password.
pub(crate) async fn create_user(admin: &Admin) -> Result<(), Error> {
    let role = || USER.to_owned();
    let deadline = Instant::now() + FEATURE_LEVEL_TIMEOUT;
    while let Err(error) =
        admin_request!(admin, role_create, wire::RoleCreateRequest { role: role() })
    {
        if Instant::now() > deadline {
            return Err(error);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // The load's keys match only the last grant, which is checked after all the others.
    let unused_prefixes = (1..GRANTS_PER_ROLE).map(|number| format!("a{number}"));
    for prefix in unused_prefixes.chain(["key-".to_owned()]) {
        let scope = wire::Scope {
            keyspace: "default".to_owned(),
            prefix: prefix.into(),
            ..wire::Scope::default()
        };
        let grant = wire::Grant {
            rights: vec!["read".to_owned(), "write".to_owned()],
            on: Some(scope),
        };
        let grant = Some(grant);
        admin_request!(
            admin,
            role_grant,
            wire::RoleGrantRequest {
                role: role(),
                grant
            }
        )?;
    }
    let create = wire::UserCreateRequest {
        user: USER.to_owned(),
        roles: vec![role()],
    };
    admin_request!(admin, user_create, create)?;
    let password = wire::UserPasswordRequest {
        user: USER.to_owned(),
        password: USER.to_owned(),
        allow_anonymous: true,
    };
    admin_request!(admin, user_password, password)?;
    Ok(())
}
