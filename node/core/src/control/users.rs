//! Applies each request that changes users or roles.

use std::collections::BTreeSet;

use crate::api::users::{GrantScopeByName, RoleGrant, UsersRequest};
use crate::catalog::Catalog;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::users::{GrantScope, Grants, Permission, User, Users, built_in_grants};
use crate::error::Error;
use crate::limits::{GRANTS_MAX, USER_NAME_BYTES_MAX, USERS_BYTES_MAX, USERS_MAX};

type UserChangeResult = Result<(), Error>;

fn invalid_argument(message: String) -> Error {
    Error::InvalidArgument { message }
}

impl Catalog {
    pub(super) const fn require_grants(&mut self, required: bool) {
        self.grants_required = required;
        self.denies_unknown_names &= required;
    }

    /// Returns the users and roles that would result from `request`, without applying it, or the
    /// error with which it would be rejected.
    pub fn users_after(&self, users: &Users, request: UsersRequest) -> Result<Users, Error> {
        let mut after = users.clone();
        apply_request(&mut after, self, request)?;
        Ok(after)
    }

    /// Returns whether `request` makes the cluster deny certificates whose name is not a user. A cluster that had
    /// users before that rule existed stays open, because its applications may rely on that.
    pub fn starts_denying_unknown_names(&self, users: &Users, request: &UsersRequest) -> bool {
        matches!(
            request,
            UsersRequest::UserCreate { .. } | UsersRequest::DenyUnknownNames
        ) && self.level >= FeatureLevel::SAFE_DEFAULTS
            && users.users.values().all(|user| user.deleted)
    }
}

/// Applies `request` to `users`. If the request is rejected, `users` is unchanged.
pub(super) fn apply_request(
    users: &mut Users,
    catalog: &Catalog,
    request: UsersRequest,
) -> UserChangeResult {
    let mut after = users.clone();
    match request {
        UsersRequest::RoleCreate { role } => create_role(&mut after, role)?,
        UsersRequest::RoleDelete { role } => delete_role(&mut after, &role)?,
        UsersRequest::Grant(role_grant) => grant(&mut after, catalog, role_grant)?,
        UsersRequest::Revoke(role_grant) => revoke(&mut after, catalog, role_grant)?,
        UsersRequest::UserCreate { user, roles } => create_user(&mut after, user, roles)?,
        UsersRequest::UserRoles { user, add, remove } => {
            check_roles_exist(&after, add.iter().chain(&remove))?;
            let user = user_mut(&mut after, &user)?;
            user.roles.retain(|role| !remove.contains(role));
            user.roles.extend(add);
        }
        UsersRequest::Password { user, hash } => user_mut(&mut after, &user)?.password = hash,
        UsersRequest::RevokeCertificates {
            user,
            revocation_number: life,
        } => {
            let user = user_mut(&mut after, &user)?;
            user.revocation_number = user.revocation_number.max(life.saturating_add(1));
        }
        UsersRequest::DenyUnknownNames => {}
        UsersRequest::UserDelete { user } => {
            // A client with a certificate can authenticate without a user record, so deleting a
            // name that was never created must also block that name.
            if catalog.level >= FeatureLevel::AGREED_TIME && !after.users.contains_key(&user) {
                check_name(&user)?;
                after.users.insert(user.clone(), User::default());
            }
            let user = user_mut(&mut after, &user)?;
            *user = User {
                revocation_number: user.revocation_number,
                deleted: true,
                ..User::default()
            };
        }
    }
    check_size(&after)?;
    *users = after;
    Ok(())
}

fn check_size(users: &Users) -> UserChangeResult {
    let active = users.users.values().filter(|user| !user.deleted).count();
    if active > USERS_MAX {
        return Err(invalid_argument(format!(
            "the cluster has reached its limit of {USERS_MAX} users; delete an unused one first"
        )));
    }
    let bytes = postcard::to_stdvec(users).map_or(usize::MAX, |bytes| bytes.len());
    if bytes > USERS_BYTES_MAX {
        let message = format!(
            "users and roles would take {bytes} bytes in total, which exceeds the limit of {USERS_BYTES_MAX} bytes"
        );
        return Err(invalid_argument(message));
    }
    Ok(())
}

/// Validates a user or role name by the same rules as names in certificates.
fn check_name(name: &str) -> UserChangeResult {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(invalid_argument(format!(
        "invalid user or role name {name:?}: use 1 to {USER_NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
    )))
}

fn create_role(users: &mut Users, role: String) -> UserChangeResult {
    check_name(&role)?;
    if built_in_grants(&role).is_none() {
        users.roles.entry(role).or_default();
    }
    Ok(())
}

fn delete_role(users: &mut Users, role: &str) -> UserChangeResult {
    custom_role_mut(users, role)?;
    users.roles.remove(role);
    for user in users.users.values_mut() {
        user.roles.remove(role);
    }
    Ok(())
}

/// Returns the grants of a user-defined role. Fails if the role is built in or does not exist.
fn custom_role_mut<'a>(users: &'a mut Users, role: &str) -> Result<&'a mut Grants, Error> {
    if built_in_grants(role).is_some() {
        let message = format!(
            "role {role} is built in and cannot be changed; create a new role instead: kv role create ROLE"
        );
        return Err(invalid_argument(message));
    }
    let grants = users.roles.get_mut(role);
    grants.ok_or_else(|| {
        invalid_argument(format!(
            "role {role:?} does not exist; to list the roles: kv role list"
        ))
    })
}

fn check_roles_exist<'a>(
    users: &Users,
    roles: impl IntoIterator<Item = &'a String>,
) -> UserChangeResult {
    let mut unknown = roles
        .into_iter()
        .filter(|role| users.grants_of(role).is_none());
    match unknown.next() {
        Some(role) => Err(invalid_argument(format!(
            "role {role:?} does not exist; to list the roles: kv role list"
        ))),
        None => Ok(()),
    }
}

fn resolve_scope(catalog: &Catalog, scope: GrantScopeByName) -> Result<GrantScope, Error> {
    let lineage = |name: &str| {
        let keyspace = catalog.keyspace_named(name);
        keyspace
            .map(|keyspace| keyspace.lineage)
            .ok_or(Error::KeyspaceNotFound)
    };
    Ok(match scope {
        GrantScopeByName::Everything => GrantScope::Everything,
        GrantScopeByName::Keyspace(name) => GrantScope::Keyspace(lineage(&name)?),
        // The empty prefix matches every key.
        GrantScopeByName::Prefix(name, prefix) if prefix.is_empty() => {
            GrantScope::Keyspace(lineage(&name)?)
        }
        GrantScopeByName::Prefix(name, prefix) => GrantScope::Prefix(lineage(&name)?, prefix),
    })
}

/// Rejects permissions that cannot be granted on as few keys as `scope` covers: `metrics` needs the
/// whole cluster, and `admin` at least a whole keyspace.
fn check_permissions(scope: &GrantScope, permissions: &BTreeSet<Permission>) -> UserChangeResult {
    let (disallowed, required_scope) = match scope {
        GrantScope::Everything => return Ok(()),
        GrantScope::Keyspace(_) => (&[Permission::Metrics][..], "the whole cluster (--all)"),
        GrantScope::Prefix(..) => (
            &[Permission::Admin, Permission::Metrics][..],
            "a whole keyspace or the whole cluster, not on a prefix",
        ),
    };
    match disallowed
        .iter()
        .find(|permission| permissions.contains(permission))
    {
        Some(permission) => Err(invalid_argument(format!(
            "the {permission} permission can only be granted on {required_scope}"
        ))),
        None => Ok(()),
    }
}

fn grant(users: &mut Users, catalog: &Catalog, request: RoleGrant) -> UserChangeResult {
    let RoleGrant {
        role,
        permissions,
        scope,
    } = request;
    let scope = resolve_scope(catalog, scope)?;
    check_permissions(&scope, &permissions)?;
    let grants = custom_role_mut(users, &role)?;
    if permissions.is_empty() {
        return Err(invalid_argument(
            "specify at least one permission: read, write, admin or metrics".to_owned(),
        ));
    }
    if !grants.contains_key(&scope) && grants.len() >= GRANTS_MAX {
        let message = format!(
            "role {role} has reached the limit of {GRANTS_MAX} grants; create another role for further grants"
        );
        return Err(invalid_argument(message));
    }
    grants.entry(scope).or_default().extend(permissions);
    Ok(())
}

/// Revokes the permissions from every grant of the role that lies within the requested cluster,
/// keyspace or key prefix. If a broader grant also gives one of them, the request is rejected with
/// an error that names that grant.
fn revoke(users: &mut Users, catalog: &Catalog, request: RoleGrant) -> UserChangeResult {
    let RoleGrant {
        role,
        permissions,
        scope,
    } = request;
    let scope = resolve_scope(catalog, scope)?;
    let grants = custom_role_mut(users, &role)?;
    let broader = grants.iter().find(|(other, granted)| {
        **other != scope && other.contains(&scope) && !granted.is_disjoint(&permissions)
    });
    if let Some((broader, _)) = broader {
        let description = describe_scope(catalog, broader);
        let message = format!(
            "role {role} has this permission through a broader grant on {description}; revoke that grant instead"
        );
        return Err(invalid_argument(message));
    }
    for (_, granted) in grants.iter_mut().filter(|(other, _)| scope.contains(other)) {
        granted.retain(|permission| !permissions.contains(permission));
    }
    grants.retain(|_, granted| !granted.is_empty());
    Ok(())
}

fn describe_scope(catalog: &Catalog, scope: &GrantScope) -> String {
    let name = |lineage| {
        let mut open = catalog.open_keyspaces();
        let found = open.find(|keyspace| keyspace.lineage == lineage);
        found.map_or_else(String::new, |keyspace| keyspace.name.clone())
    };
    match scope {
        GrantScope::Everything => "everything".to_owned(),
        GrantScope::Keyspace(lineage) => format!("keyspace {}", name(*lineage)),
        GrantScope::Prefix(lineage, prefix) => {
            format!(
                "keyspace {}, prefix \"{}\"",
                name(*lineage),
                prefix.escape_ascii()
            )
        }
    }
}

/// Creates a user. Reusing the name of a deleted user increases the name's revocation number, so
/// the previous user's credentials stay invalid.
fn create_user(users: &mut Users, name: String, roles: BTreeSet<String>) -> UserChangeResult {
    check_name(&name)?;
    check_roles_exist(users, &roles)?;
    let existing = users.users.get(&name);
    let life = match existing {
        None => 0,
        Some(existing) if existing.deleted => existing.revocation_number.saturating_add(1),
        // An identical request is a retry, and succeeds.
        Some(existing) if existing.roles == roles => return Ok(()),
        Some(_) => {
            return Err(invalid_argument(format!(
                "user {name} already exists with different roles; to change them: kv user roles {name} --add ROLE"
            )));
        }
    };
    let user = User {
        revocation_number: life,
        roles,
        ..User::default()
    };
    users.users.insert(name, user);
    Ok(())
}

fn user_mut<'a>(users: &'a mut Users, name: &str) -> Result<&'a mut User, Error> {
    match users.users.get_mut(name) {
        Some(user) if !user.deleted => Ok(user),
        Some(_) => Err(invalid_argument(format!(
            "user {name:?} was deleted, and certificates with that name are rejected"
        ))),
        None => Err(invalid_argument(format!(
            "user {name:?} does not exist. To block any certificates that were issued with this name, record the user as deleted: kv \
             user delete {name}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Keyspace, Policy};
    use crate::ids::KeyspaceId;

    fn catalog() -> Catalog {
        let keyspace = |id, name| (id, Keyspace::new(id, name, 1, Policy::default()));
        Catalog {
            keyspaces: [
                keyspace(KeyspaceId(1), "default"),
                keyspace(KeyspaceId(2), "orders"),
            ]
            .into(),
            ..Catalog::default()
        }
    }

    fn roles(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn shop_permissions(permissions: &[Permission], scope: GrantScopeByName) -> RoleGrant {
        RoleGrant {
            role: "shop".to_owned(),
            permissions: permissions.iter().copied().collect(),
            scope,
        }
    }

    fn eu() -> GrantScopeByName {
        GrantScopeByName::Prefix("orders".to_owned(), "eu/".into())
    }

    fn orders() -> GrantScopeByName {
        GrantScopeByName::Keyspace("orders".to_owned())
    }

    fn users_with(requests: Vec<UsersRequest>) -> Users {
        let mut users = Users::default();
        let role = "shop".to_owned();
        for request in [UsersRequest::RoleCreate { role }]
            .into_iter()
            .chain(requests)
        {
            apply_request(&mut users, &catalog(), request).unwrap();
        }
        users
    }

    fn rejection_message(users: &Users, request: UsersRequest) -> String {
        let mut after = users.clone();
        let error = apply_request(&mut after, &catalog(), request).unwrap_err();
        assert_eq!(after, *users, "what is refused changes nothing");
        error.to_string()
    }

    fn create(user: &str, role_names: &[&str]) -> UsersRequest {
        UsersRequest::UserCreate {
            user: user.to_owned(),
            roles: roles(role_names),
        }
    }

    #[test]
    fn deleted_user_stays_recorded_and_recreating_it_invalidates_old_certificates() {
        let user = "alice".to_owned();
        let delete = UsersRequest::UserDelete { user: user.clone() };
        let mut users = users_with(vec![create("alice", &["reader"]), delete.clone()]);
        let alice = users.users.get(&user).unwrap();
        assert!(alice.deleted && alice.roles.is_empty());
        assert!(rejection_message(&users, delete).contains("was deleted"));
        apply_request(&mut users, &catalog(), create("alice", &[])).unwrap();
        assert_eq!(users.users.get(&user).unwrap().revocation_number, 1);
        apply_request(&mut users, &catalog(), create("alice", &[])).unwrap();
        assert_eq!(
            users.users.get(&user).unwrap().revocation_number,
            1,
            "asked again"
        );
        assert!(
            rejection_message(&users, create("alice", &["reader"])).contains("different roles")
        );
    }

    #[test]
    fn deleting_an_unknown_user_blocks_the_name_from_the_required_feature_level() {
        let delete = |user: &str| UsersRequest::UserDelete {
            user: user.to_owned(),
        };
        let users = users_with(vec![]);
        assert!(rejection_message(&users, delete("dora")).contains("does not exist"));
        let catalog = Catalog {
            level: FeatureLevel::AGREED_TIME,
            ..catalog()
        };
        let after = catalog.users_after(&users, delete("dora")).unwrap();
        assert!(after.users.get("dora").unwrap().deleted);
        assert!(catalog.users_after(&after, delete("dora")).is_err());
        assert!(catalog.users_after(&users, delete("do ra")).is_err());
        let again = catalog.users_after(&after, create("dora", &[])).unwrap();
        assert_eq!(
            again.users.get("dora").unwrap().revocation_number,
            1,
            "old certificates stay closed"
        );
    }

    #[test]
    fn revoke_removes_narrower_grants_and_reports_a_broader_one() {
        let both = [Permission::Read, Permission::Write];
        let users = users_with(vec![
            UsersRequest::Grant(shop_permissions(&both, eu())),
            UsersRequest::Revoke(shop_permissions(&[Permission::Write], orders())),
        ]);
        let remaining = users.roles.get("shop").unwrap();
        let eu_of_orders = GrantScope::Prefix(KeyspaceId(2), "eu/".into());
        assert_eq!(
            remaining,
            &[(eu_of_orders, [Permission::Read].into())].into()
        );
        let users = users_with(vec![UsersRequest::Grant(shop_permissions(&both, orders()))]);
        let message = rejection_message(
            &users,
            UsersRequest::Revoke(shop_permissions(&[Permission::Write], eu())),
        );
        assert!(message.contains("on keyspace orders"), "{message}");
        let revoked = users_with(vec![
            UsersRequest::Grant(shop_permissions(&both, orders())),
            UsersRequest::Revoke(shop_permissions(&both, GrantScopeByName::Everything)),
        ]);
        assert_eq!(revoked.roles.get("shop"), Some(&Grants::new()));
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let users = users_with(vec![]);
        let grant = |all: &[Permission], scope| {
            rejection_message(&users, UsersRequest::Grant(shop_permissions(all, scope)))
        };
        assert!(grant(&[Permission::Admin], eu()).contains("a whole keyspace"));
        assert!(grant(&[Permission::Metrics], orders()).contains("whole cluster"));
        assert!(grant(&[], orders()).contains("at least one permission"));
        assert!(
            grant(
                &[Permission::Read],
                GrantScopeByName::Keyspace("none".to_owned())
            )
            .contains("keyspace does not exist")
        );
        assert!(
            rejection_message(&users, create("alice", &["nobody"]))
                .contains("role \"nobody\" does not exist")
        );
        assert!(
            rejection_message(&users, create("al ice", &[])).contains("invalid user or role name")
        );
        let role = "reader".to_owned();
        assert!(
            rejection_message(&users, UsersRequest::RoleDelete { role }).contains("is built in")
        );
    }

    #[test]
    fn deleted_role_is_removed_from_its_users() {
        let role = "shop".to_owned();
        let users = users_with(vec![
            create("alice", &["shop", "reader"]),
            UsersRequest::RoleDelete { role: role.clone() },
            UsersRequest::RoleCreate { role },
        ]);
        assert_eq!(users.users.get("alice").unwrap().roles, roles(&["reader"]));
    }

    #[test]
    fn retried_certificate_revocation_applies_once() {
        let user = "alice".to_owned();
        let end = UsersRequest::RevokeCertificates {
            user,
            revocation_number: 0,
        };
        let users = users_with(vec![create("alice", &[]), end.clone(), end]);
        assert_eq!(users.users.get("alice").unwrap().revocation_number, 1);
    }
}
