//! Wire conversions for users, roles and grants.

use std::collections::BTreeSet;

use meridian_core::api::users::{GrantScopeByName, RoleGrant, UsersRequest};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::{BUILT_IN_ROLES, GrantScope, Grants, Permission, User, Users};
use meridian_proto::admin::v1 as pb;
use meridian_tls::{Identity, Role};

use crate::access::{Caller, Principal, ProtectedResource, RolePermissions, UserDirectory};
use crate::api_error::ApiError;

fn invalid(message: &str) -> ApiError {
    ApiError::invalid("INVALID_ARGUMENT", message)
}

fn permission_from_wire(name: &str) -> Result<Permission, ApiError> {
    let parsed = Permission::from_name(name);
    parsed.ok_or_else(|| {
        invalid(&format!(
            "unknown permission {name:?}: use read, write, admin or metrics"
        ))
    })
}

/// Converts the scope of a permission grant: the entire cluster, a keyspace or a key prefix. An
/// omitted scope is an error, so that cluster-wide access cannot be granted by mistake.
fn scope_from_wire(scope: Option<pb::Scope>) -> Result<GrantScopeByName, ApiError> {
    let pb::Scope {
        all,
        keyspace,
        prefix,
    } = scope.unwrap_or_default();
    match (all, keyspace.is_empty()) {
        (true, true) if prefix.is_empty() => Ok(GrantScopeByName::Everything),
        (true, _) => Err(invalid(
            "invalid scope: `all` cannot be combined with `keyspace` or `prefix`",
        )),
        (false, true) => Err(invalid("missing scope: specify `keyspace` or `all`")),
        (false, false) if prefix.is_empty() => Ok(GrantScopeByName::Keyspace(keyspace)),
        (false, false) => Ok(GrantScopeByName::Prefix(keyspace, prefix)),
    }
}

/// Converts the permissions that a request grants to `role` or revokes from it.
pub(crate) fn grant_from_wire(
    role: String,
    grant: Option<pb::Grant>,
) -> Result<RoleGrant, ApiError> {
    let pb::Grant {
        rights: permissions,
        on: scope,
    } = grant.unwrap_or_default();
    let permissions: BTreeSet<Permission> = permissions
        .iter()
        .map(|name| permission_from_wire(name))
        .collect::<Result<_, _>>()?;
    if permissions.is_empty() {
        return Err(invalid(
            "specify at least one permission: read, write, admin or metrics",
        ));
    }
    let scope = scope_from_wire(scope)?;
    Ok(RoleGrant {
        role,
        permissions,
        scope,
    })
}

/// Returns the user that `request` changes, if it changes one.
pub(crate) fn target_user(request: &UsersRequest) -> Option<&str> {
    match request {
        UsersRequest::UserCreate { user, .. }
        | UsersRequest::UserRoles { user, .. }
        | UsersRequest::Password { user, .. }
        | UsersRequest::RevokeCertificates { user, .. }
        | UsersRequest::UserDelete { user } => Some(user),
        UsersRequest::RoleCreate { .. }
        | UsersRequest::RoleDelete { .. }
        | UsersRequest::Grant(_)
        | UsersRequest::Revoke(_)
        | UsersRequest::DenyUnknownNames => None,
    }
}

fn scope_to_wire(scope: &GrantScope, catalog: &Catalog) -> pb::Scope {
    let name = |lineage| {
        let mut open = catalog.open_keyspaces();
        let found = open.find(|keyspace| keyspace.lineage == lineage);
        found.map_or_else(String::new, |keyspace| keyspace.name.clone())
    };
    pb::Scope {
        all: *scope == GrantScope::Everything,
        keyspace: scope.lineage().map_or_else(String::new, name),
        prefix: match scope {
            GrantScope::Prefix(_, prefix) => prefix.clone(),
            GrantScope::Everything | GrantScope::Keyspace(_) => bytes::Bytes::new(),
        },
    }
}

fn grant_to_wire(
    (scope, permissions): (&GrantScope, &BTreeSet<Permission>),
    catalog: &Catalog,
) -> pb::Grant {
    pb::Grant {
        rights: permissions.iter().map(Permission::to_string).collect(),
        on: Some(scope_to_wire(scope, catalog)),
    }
}

fn role_to_wire((name, grants): (&str, &Grants), built_in: bool, catalog: &Catalog) -> pb::Role {
    let grants = grants.iter();
    pb::Role {
        name: name.to_owned(),
        grants: grants.map(|grant| grant_to_wire(grant, catalog)).collect(),
        built_in,
    }
}

fn user_to_wire((name, user): (&String, &User)) -> pb::User {
    pb::User {
        name: name.clone(),
        roles: user.roles.iter().cloned().collect(),
        life: user.revocation_number,
        has_password: user.password.is_some(),
        deleted: user.deleted,
    }
}

/// Builds the response that lists all users and all roles, including the built-in roles.
pub(crate) fn list(users: &Users, catalog: &Catalog) -> pb::UserListResponse {
    let built_in = BUILT_IN_ROLES.iter().filter_map(|(name, _)| {
        let grants = users.grants_of(name)?;
        Some(role_to_wire((name, &grants), true, catalog))
    });
    let custom = users.roles.iter();
    let custom = custom.map(|(name, grants)| role_to_wire((name, grants), false, catalog));
    pb::UserListResponse {
        users: users.users.iter().map(user_to_wire).collect(),
        roles: built_in.chain(custom).collect(),
        revision: users.revision,
    }
}

fn exported_user((name, user): (&String, &User)) -> pb::KeptUser {
    pb::KeptUser {
        name: name.clone(),
        roles: user.roles.iter().cloned().collect(),
        life: user.revocation_number,
        password_hash: user.password.clone().unwrap_or_default(),
        deleted: user.deleted,
    }
}

/// Builds an export of all users and custom roles, in the form that another cluster imports.
pub(crate) fn export(users: &Users, catalog: &Catalog) -> pb::UserExportResponse {
    let custom = users.roles.iter();
    let custom = custom.map(|(name, grants)| role_to_wire((name, grants), false, catalog));
    pb::UserExportResponse {
        cluster: catalog.cluster.clone(),
        users: users.users.iter().map(exported_user).collect(),
        roles: custom.collect(),
    }
}

/// Builds the response that describes the caller's identity, roles and permissions.
pub(crate) fn whoami(principal: &Principal, catalog: &Catalog) -> pb::WhoamiResponse {
    let (caller, permissions) = (principal.caller(), principal.permissions());
    let method = match caller {
        Caller::Certificate(_) => "certificate",
        Caller::LoggedIn(_) => "password",
        Caller::Anonymous | Caller::PlainText | Caller::NoCertificate => "nothing",
    };
    let roles = principal.user().map(|user| user.roles).unwrap_or_default();
    let grants = permissions.grants();
    pb::WhoamiResponse {
        name: caller.name().unwrap_or_default().to_owned(),
        by: method.to_owned(),
        roles: roles.into_iter().collect(),
        grants: grants
            .iter()
            .map(|grants| grant_to_wire((&grants.scope, &grants.permissions), catalog))
            .collect(),
        refusal: permissions.denial_reason().unwrap_or_default().to_owned(),
    }
}

/// Evaluates whether a given user has a permission on a resource. This is only a query, so a
/// negative answer is not recorded as a denied request.
pub(crate) fn check_access(
    directory: &UserDirectory,
    catalog: &Catalog,
    request: pb::CheckRequest,
) -> Result<pb::CheckResponse, ApiError> {
    let permission = permission_from_wire(&request.right)?;
    let users = directory.users();
    let life = users
        .users
        .get(&request.user)
        .map_or(0, |user| user.revocation_number);
    let identity = Identity::new(&catalog.cluster, Role::User, &request.user);
    let identity =
        identity.ok_or_else(|| invalid(&format!("invalid user name {:?}", request.user)))?;
    let caller = Caller::Certificate(std::sync::Arc::new(identity.with_revocation_number(life)));
    let permissions = directory.permissions_for(&caller, &users).without_audit();
    let name = request.on.as_ref().map_or("", |scope| &scope.keyspace);
    let keyspace = catalog.keyspace_named(name);
    let keyspace = || keyspace.ok_or_else(|| ApiError::keyspace_not_found(name));
    let bounds;
    let resource = match scope_from_wire(request.on.clone())? {
        GrantScopeByName::Everything => ProtectedResource::Cluster,
        GrantScopeByName::Keyspace(_) if !request.key.is_empty() => {
            ProtectedResource::Key(keyspace()?, &request.key)
        }
        GrantScopeByName::Keyspace(_) => ProtectedResource::Keyspace(keyspace()?),
        GrantScopeByName::Prefix(_, prefix) => {
            bounds = (meridian_storage::prefix_end(&prefix), prefix);
            ProtectedResource::Range(keyspace()?, (&bounds.1, Some(&bounds.0)))
        }
    };
    if let Some(RolePermissions {
        role,
        scope,
        permissions,
    }) = permissions.find_grant(permission, resource)
    {
        return Ok(pb::CheckResponse {
            allowed: true,
            role: role.clone(),
            grant: Some(grant_to_wire((scope, permissions), catalog)),
            refusal: String::new(),
        });
    }
    let denial = permissions.authorize(permission, resource).err();
    Ok(pb::CheckResponse {
        refusal: denial.map_or_else(String::new, |error| error.to_status().message().to_owned()),
        ..pb::CheckResponse::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(permissions: &[&str], scope: Option<pb::Scope>) -> pb::Grant {
        let permissions = permissions
            .iter()
            .map(|permission| (*permission).to_owned())
            .collect();
        pb::Grant {
            rights: permissions,
            on: scope,
        }
    }

    #[test]
    fn ambiguous_grant_is_rejected_instead_of_applying_to_the_cluster() {
        let orders = pb::Scope {
            keyspace: "orders".to_owned(),
            ..pb::Scope::default()
        };
        let all = pb::Scope {
            all: true,
            ..pb::Scope::default()
        };
        let both = pb::Scope {
            all: true,
            ..orders.clone()
        };
        let convert = |grant| grant_from_wire("shop".to_owned(), grant);
        let invalid_grant = [
            None,
            Some(grant(&["read"], None)),
            Some(grant(&["read"], Some(both))),
            Some(grant(&[], Some(all.clone()))),
            Some(grant(&["own"], Some(all.clone()))),
        ];
        for invalid_grant in invalid_grant {
            assert_eq!(
                convert(invalid_grant).unwrap_err().reason(),
                "INVALID_ARGUMENT"
            );
        }
        let everything = convert(Some(grant(&["read"], Some(all)))).unwrap();
        assert_eq!(everything.scope, GrantScopeByName::Everything);
        let orders = convert(Some(grant(&["read"], Some(orders)))).unwrap();
        assert_eq!(
            orders.scope,
            GrantScopeByName::Keyspace("orders".to_owned())
        );
    }
}
