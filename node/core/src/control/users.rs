//! Applies each request that changes users or roles.

use std::collections::BTreeSet;

use crate::api::users::{RoleRights, UsersAsk, Where};
use crate::catalog::Catalog;
use crate::catalog::level::Level;
use crate::catalog::users::{Grants, On, Right, User, Users, built_in};
use crate::error::Error;
use crate::limits::{GRANTS_MAX, NAME_BYTES_MAX, USERS_BYTES_MAX, USERS_MAX};

type Changed = Result<(), Error>;

fn refused(message: String) -> Error {
    Error::InvalidArgument { message }
}

impl Catalog {
    /// Returns the users and roles that would result from `request`, without applying it, or the
    /// error with which it would be rejected.
    pub fn users_after(&self, users: &Users, ask: UsersAsk) -> Result<Users, Error> {
        let mut after = users.clone();
        change(&mut after, self, ask)?;
        Ok(after)
    }
}

/// Applies `request` to `users`. If the request is rejected, `users` is unchanged.
pub(super) fn change(users: &mut Users, catalog: &Catalog, ask: UsersAsk) -> Changed {
    let mut after = users.clone();
    match ask {
        UsersAsk::RoleCreate { role } => role_create(&mut after, role)?,
        UsersAsk::RoleDelete { role } => role_delete(&mut after, &role)?,
        UsersAsk::Grant(asked) => grant(&mut after, catalog, asked)?,
        UsersAsk::Revoke(asked) => revoke(&mut after, catalog, asked)?,
        UsersAsk::UserCreate { user, roles } => user_create(&mut after, user, roles)?,
        UsersAsk::UserRoles { user, add, remove } => {
            known_roles(&after, add.iter().chain(&remove))?;
            let user = user_of(&mut after, &user)?;
            user.roles.retain(|role| !remove.contains(role));
            user.roles.extend(add);
        }
        UsersAsk::Password { user, hash } => user_of(&mut after, &user)?.password = hash,
        UsersAsk::EndCertificates { user, life } => {
            let user = user_of(&mut after, &user)?;
            user.life = user.life.max(life.saturating_add(1));
        }
        UsersAsk::UserDelete { user } => {
            // A client with a certificate can authenticate without a user record, so deleting a
            // name that was never created must also block that name.
            if catalog.level >= Level::AGREED_TIME && !after.users.contains_key(&user) {
                check_name(&user)?;
                after.users.insert(user.clone(), User::default());
            }
            let user = user_of(&mut after, &user)?;
            *user = User {
                life: user.life,
                deleted: true,
                ..User::default()
            };
        }
    }
    check_size(&after)?;
    *users = after;
    Ok(())
}

fn check_size(users: &Users) -> Changed {
    let named = users.users.values().filter(|user| !user.deleted).count();
    if named > USERS_MAX {
        return Err(refused(format!(
            "the cluster has reached its limit of {USERS_MAX} users; delete an unused one first"
        )));
    }
    let bytes = postcard::to_stdvec(users).map_or(usize::MAX, |bytes| bytes.len());
    if bytes > USERS_BYTES_MAX {
        let message = format!(
            "users and roles would take {bytes} bytes in total, which exceeds the limit of {USERS_BYTES_MAX} bytes"
        );
        return Err(refused(message));
    }
    Ok(())
}

/// Validates a user or role name by the same rules as names in certificates.
fn check_name(name: &str) -> Changed {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(plain) {
        return Ok(());
    }
    Err(refused(format!(
        "invalid user or role name {name:?}: use 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
    )))
}

fn role_create(users: &mut Users, role: String) -> Changed {
    check_name(&role)?;
    if built_in(&role).is_none() {
        users.roles.entry(role).or_default();
    }
    Ok(())
}

fn role_delete(users: &mut Users, role: &str) -> Changed {
    own_role(users, role)?;
    users.roles.remove(role);
    for user in users.users.values_mut() {
        user.roles.remove(role);
    }
    Ok(())
}

/// Returns the grants of a user-defined role. Fails if the role is built in or does not exist.
fn own_role<'a>(users: &'a mut Users, role: &str) -> Result<&'a mut Grants, Error> {
    if built_in(role).is_some() {
        let message = format!(
            "role {role} is built in and cannot be changed; create a new role instead: kv role create ROLE"
        );
        return Err(refused(message));
    }
    let known = users.roles.get_mut(role);
    known.ok_or_else(|| {
        refused(format!(
            "role {role:?} does not exist; to list the roles: kv role list"
        ))
    })
}

fn known_roles<'a>(users: &Users, roles: impl IntoIterator<Item = &'a String>) -> Changed {
    let mut unknown = roles
        .into_iter()
        .filter(|role| users.grants_of(role).is_none());
    match unknown.next() {
        Some(role) => Err(refused(format!(
            "role {role:?} does not exist; to list the roles: kv role list"
        ))),
        None => Ok(()),
    }
}

fn resolved(catalog: &Catalog, on: Where) -> Result<On, Error> {
    let lineage = |name: &str| {
        let known = catalog.keyspace_named(name);
        known
            .map(|known| known.lineage)
            .ok_or(Error::KeyspaceNotFound)
    };
    Ok(match on {
        Where::Everything => On::Everything,
        Where::Keyspace(name) => On::Keyspace(lineage(&name)?),
        // The empty prefix matches every key.
        Where::Prefix(name, prefix) if prefix.is_empty() => On::Keyspace(lineage(&name)?),
        Where::Prefix(name, prefix) => On::Prefix(lineage(&name)?, prefix),
    })
}

/// Rejects permissions that make no sense in a scope this narrow: `metrics` needs the whole
/// cluster, and `admin` at least a whole keyspace.
fn check_rights(on: &On, rights: &BTreeSet<Right>) -> Changed {
    let (needs, of) = match on {
        On::Everything => return Ok(()),
        On::Keyspace(_) => (&[Right::Metrics][..], "the whole cluster (--all)"),
        On::Prefix(..) => (
            &[Right::Admin, Right::Metrics][..],
            "a whole keyspace or the whole cluster, not on a prefix",
        ),
    };
    match needs.iter().find(|right| rights.contains(right)) {
        Some(right) => Err(refused(format!(
            "the {right} permission can only be granted on {of}"
        ))),
        None => Ok(()),
    }
}

fn grant(users: &mut Users, catalog: &Catalog, asked: RoleRights) -> Changed {
    let RoleRights { role, rights, on } = asked;
    let on = resolved(catalog, on)?;
    check_rights(&on, &rights)?;
    let grants = own_role(users, &role)?;
    if rights.is_empty() {
        return Err(refused(
            "specify at least one permission: read, write, admin or metrics".to_owned(),
        ));
    }
    if !grants.contains_key(&on) && grants.len() >= GRANTS_MAX {
        let message = format!(
            "role {role} has reached the limit of {GRANTS_MAX} grants; create another role for further grants"
        );
        return Err(refused(message));
    }
    grants.entry(on).or_default().extend(rights);
    Ok(())
}

/// Revokes the permissions from every grant of the role within the given scope. If a broader grant
/// also gives one of them, the request is rejected with an error that names that grant.
fn revoke(users: &mut Users, catalog: &Catalog, asked: RoleRights) -> Changed {
    let RoleRights { role, rights, on } = asked;
    let on = resolved(catalog, on)?;
    let grants = own_role(users, &role)?;
    let wider = grants
        .iter()
        .find(|(other, given)| **other != on && other.has(&on) && !given.is_disjoint(&rights));
    if let Some((wider, _)) = wider {
        let what = said(catalog, wider);
        let message = format!(
            "role {role} has this permission through a broader grant on {what}; revoke that grant instead"
        );
        return Err(refused(message));
    }
    for (_, given) in grants.iter_mut().filter(|(other, _)| on.has(other)) {
        given.retain(|right| !rights.contains(right));
    }
    grants.retain(|_, given| !given.is_empty());
    Ok(())
}

fn said(catalog: &Catalog, on: &On) -> String {
    let name = |lineage| {
        let mut open = catalog.open_keyspaces();
        let found = open.find(|keyspace| keyspace.lineage == lineage);
        found.map_or_else(String::new, |keyspace| keyspace.name.clone())
    };
    match on {
        On::Everything => "everything".to_owned(),
        On::Keyspace(lineage) => format!("keyspace {}", name(*lineage)),
        On::Prefix(lineage, prefix) => {
            format!(
                "keyspace {}, prefix \"{}\"",
                name(*lineage),
                prefix.escape_ascii()
            )
        }
    }
}

/// Creates a user. Reusing the name of a deleted user starts a new life of that name, so the
/// previous user's credentials stay invalid.
fn user_create(users: &mut Users, name: String, roles: BTreeSet<String>) -> Changed {
    check_name(&name)?;
    known_roles(users, &roles)?;
    let known = users.users.get(&name);
    let life = match known {
        None => 0,
        Some(known) if known.deleted => known.life.saturating_add(1),
        // An identical request is a retry, and succeeds.
        Some(known) if known.roles == roles => return Ok(()),
        Some(_) => {
            return Err(refused(format!(
                "user {name} already exists with different roles; to change them: kv user roles {name} --add ROLE"
            )));
        }
    };
    let user = User {
        life,
        roles,
        ..User::default()
    };
    users.users.insert(name, user);
    Ok(())
}

fn user_of<'a>(users: &'a mut Users, name: &str) -> Result<&'a mut User, Error> {
    match users.users.get_mut(name) {
        Some(user) if !user.deleted => Ok(user),
        Some(_) => Err(refused(format!(
            "user {name:?} was deleted, and certificates with that name are rejected"
        ))),
        None => Err(refused(format!(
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

    fn rights(rights: &[Right], on: Where) -> RoleRights {
        RoleRights {
            role: "shop".to_owned(),
            rights: rights.iter().copied().collect(),
            on,
        }
    }

    fn eu() -> Where {
        Where::Prefix("orders".to_owned(), "eu/".into())
    }

    fn orders() -> Where {
        Where::Keyspace("orders".to_owned())
    }

    fn with(asks: Vec<UsersAsk>) -> Users {
        let mut users = Users::default();
        let role = "shop".to_owned();
        for ask in [UsersAsk::RoleCreate { role }].into_iter().chain(asks) {
            change(&mut users, &catalog(), ask).unwrap();
        }
        users
    }

    fn refusal(users: &Users, ask: UsersAsk) -> String {
        let mut after = users.clone();
        let error = change(&mut after, &catalog(), ask).unwrap_err();
        assert_eq!(after, *users, "what is refused changes nothing");
        error.to_string()
    }

    fn create(user: &str, of: &[&str]) -> UsersAsk {
        UsersAsk::UserCreate {
            user: user.to_owned(),
            roles: roles(of),
        }
    }

    #[test]
    fn a_name_that_was_deleted_stays_and_its_next_bearer_has_another_life() {
        let user = "alice".to_owned();
        let delete = UsersAsk::UserDelete { user: user.clone() };
        let mut users = with(vec![create("alice", &["reader"]), delete.clone()]);
        let alice = users.users.get(&user).unwrap();
        assert!(alice.deleted && alice.roles.is_empty());
        assert!(refusal(&users, delete).contains("was deleted"));
        change(&mut users, &catalog(), create("alice", &[])).unwrap();
        assert_eq!(users.users.get(&user).unwrap().life, 1);
        change(&mut users, &catalog(), create("alice", &[])).unwrap();
        assert_eq!(users.users.get(&user).unwrap().life, 1, "asked again");
        assert!(refusal(&users, create("alice", &["reader"])).contains("different roles"));
    }

    #[test]
    fn a_name_that_was_never_created_is_closed_once_all_nodes_know_how() {
        let delete = |user: &str| UsersAsk::UserDelete {
            user: user.to_owned(),
        };
        let users = with(vec![]);
        assert!(refusal(&users, delete("dora")).contains("does not exist"));
        let catalog = Catalog {
            level: Level::AGREED_TIME,
            ..catalog()
        };
        let after = catalog.users_after(&users, delete("dora")).unwrap();
        assert!(after.users.get("dora").unwrap().deleted);
        assert!(catalog.users_after(&after, delete("dora")).is_err());
        assert!(catalog.users_after(&users, delete("do ra")).is_err());
        let again = catalog.users_after(&after, create("dora", &[])).unwrap();
        assert_eq!(
            again.users.get("dora").unwrap().life,
            1,
            "old certificates stay closed"
        );
    }

    #[test]
    fn what_is_revoked_is_gone_within_what_was_named_or_the_wider_grant_is() {
        let both = [Right::Read, Right::Write];
        let users = with(vec![
            UsersAsk::Grant(rights(&both, eu())),
            UsersAsk::Revoke(rights(&[Right::Write], orders())),
        ]);
        let left = users.roles.get("shop").unwrap();
        let eu_of_orders = On::Prefix(KeyspaceId(2), "eu/".into());
        assert_eq!(left, &[(eu_of_orders, [Right::Read].into())].into());
        let users = with(vec![UsersAsk::Grant(rights(&both, orders()))]);
        let told = refusal(&users, UsersAsk::Revoke(rights(&[Right::Write], eu())));
        assert!(told.contains("on keyspace orders"), "{told}");
        let gone = with(vec![
            UsersAsk::Grant(rights(&both, orders())),
            UsersAsk::Revoke(rights(&both, Where::Everything)),
        ]);
        assert_eq!(gone.roles.get("shop"), Some(&Grants::new()));
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        let users = with(vec![]);
        let grant = |all: &[Right], on| refusal(&users, UsersAsk::Grant(rights(all, on)));
        assert!(grant(&[Right::Admin], eu()).contains("a whole keyspace"));
        assert!(grant(&[Right::Metrics], orders()).contains("whole cluster"));
        assert!(grant(&[], orders()).contains("at least one permission"));
        assert!(
            grant(&[Right::Read], Where::Keyspace("none".to_owned()))
                .contains("keyspace does not exist")
        );
        assert!(
            refusal(&users, create("alice", &["nobody"]))
                .contains("role \"nobody\" does not exist")
        );
        assert!(refusal(&users, create("al ice", &[])).contains("invalid user or role name"));
        let role = "reader".to_owned();
        assert!(refusal(&users, UsersAsk::RoleDelete { role }).contains("is built in"));
    }

    #[test]
    fn a_role_that_is_deleted_is_nobodys() {
        let role = "shop".to_owned();
        let users = with(vec![
            create("alice", &["shop", "reader"]),
            UsersAsk::RoleDelete { role: role.clone() },
            UsersAsk::RoleCreate { role },
        ]);
        assert_eq!(users.users.get("alice").unwrap().roles, roles(&["reader"]));
    }

    #[test]
    fn certificates_end_once_for_whoever_asks_twice() {
        let user = "alice".to_owned();
        let end = UsersAsk::EndCertificates { user, life: 0 };
        let users = with(vec![create("alice", &[]), end.clone(), end]);
        assert_eq!(users.users.get("alice").unwrap().life, 1);
    }
}
