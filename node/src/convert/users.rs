//! Wire conversions for users, roles and grants.

use std::collections::BTreeSet;

use meridian_core::api::users::{RoleRights, UsersAsk, Where};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::{BUILT_IN, Grants, On, Right, User, Users};
use meridian_proto::admin::v1 as pb;
use meridian_tls::{Identity, Role};

use super::Failure;
use crate::access::{Bearer, Caller, Held, People, What};

fn invalid(message: &str) -> Failure {
    Failure::invalid("INVALID_ARGUMENT", message)
}

fn right(word: &str) -> Result<Right, Failure> {
    let known = Right::of_word(word);
    known.ok_or_else(|| {
        invalid(&format!(
            "unknown permission {word:?}: use read, write, admin or metrics"
        ))
    })
}

/// Converts the scope of a grant. An omitted scope is an error and does not mean the entire
/// cluster, so that cluster-wide access cannot be granted by mistake.
fn place(on: Option<pb::Scope>) -> Result<Where, Failure> {
    let pb::Scope {
        all,
        keyspace,
        prefix,
    } = on.unwrap_or_default();
    match (all, keyspace.is_empty()) {
        (true, true) if prefix.is_empty() => Ok(Where::Everything),
        (true, _) => Err(invalid(
            "invalid scope: `all` cannot be combined with `keyspace` or `prefix`",
        )),
        (false, true) => Err(invalid("missing scope: specify `keyspace` or `all`")),
        (false, false) if prefix.is_empty() => Ok(Where::Keyspace(keyspace)),
        (false, false) => Ok(Where::Prefix(keyspace, prefix)),
    }
}

/// Converts the permissions that a request grants to `role` or revokes from it.
pub(crate) fn rights_from_wire(
    role: String,
    grant: Option<pb::Grant>,
) -> Result<RoleRights, Failure> {
    let pb::Grant { rights, on } = grant.unwrap_or_default();
    let rights: BTreeSet<Right> = rights
        .iter()
        .map(|word| right(word))
        .collect::<Result<_, _>>()?;
    if rights.is_empty() {
        return Err(invalid(
            "specify at least one permission: read, write, admin or metrics",
        ));
    }
    let on = place(on)?;
    Ok(RoleRights { role, rights, on })
}

/// Returns the user that `request` changes, or `None` if it changes a role.
pub(crate) fn user_of(ask: &UsersAsk) -> Option<&str> {
    match ask {
        UsersAsk::UserCreate { user, .. }
        | UsersAsk::UserRoles { user, .. }
        | UsersAsk::Password { user, .. }
        | UsersAsk::EndCertificates { user, .. }
        | UsersAsk::UserDelete { user } => Some(user),
        UsersAsk::RoleCreate { .. }
        | UsersAsk::RoleDelete { .. }
        | UsersAsk::Grant(_)
        | UsersAsk::Revoke(_) => None,
    }
}

fn on_to_wire(on: &On, catalog: &Catalog) -> pb::Scope {
    let name = |lineage| {
        let mut open = catalog.open_keyspaces();
        let found = open.find(|keyspace| keyspace.lineage == lineage);
        found.map_or_else(String::new, |keyspace| keyspace.name.clone())
    };
    pb::Scope {
        all: *on == On::Everything,
        keyspace: on.lineage().map_or_else(String::new, name),
        prefix: match on {
            On::Prefix(_, prefix) => prefix.clone(),
            On::Everything | On::Keyspace(_) => bytes::Bytes::new(),
        },
    }
}

fn grant_to_wire((on, rights): (&On, &BTreeSet<Right>), catalog: &Catalog) -> pb::Grant {
    pb::Grant {
        rights: rights.iter().map(Right::to_string).collect(),
        on: Some(on_to_wire(on, catalog)),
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
        life: user.life,
        has_password: user.password.is_some(),
        deleted: user.deleted,
    }
}

/// Builds the response that lists all users and all roles, including the built-in roles.
pub(crate) fn list(users: &Users, catalog: &Catalog) -> pb::UserListResponse {
    let built_in = BUILT_IN.iter().filter_map(|(name, _)| {
        let grants = users.grants_of(name)?;
        Some(role_to_wire((name, &grants), true, catalog))
    });
    let made = users.roles.iter();
    let made = made.map(|(name, grants)| role_to_wire((name, grants), false, catalog));
    pb::UserListResponse {
        users: users.users.iter().map(user_to_wire).collect(),
        roles: built_in.chain(made).collect(),
        revision: users.revision,
    }
}

fn kept((name, user): (&String, &User)) -> pb::KeptUser {
    pb::KeptUser {
        name: name.clone(),
        roles: user.roles.iter().cloned().collect(),
        life: user.life,
        password_hash: user.password.clone().unwrap_or_default(),
        deleted: user.deleted,
    }
}

/// Builds an export of all users and custom roles, in the form that another cluster imports.
pub(crate) fn export(users: &Users, catalog: &Catalog) -> pb::UserExportResponse {
    let made = users.roles.iter();
    let made = made.map(|(name, grants)| role_to_wire((name, grants), false, catalog));
    pb::UserExportResponse {
        cluster: catalog.cluster.clone(),
        users: users.users.iter().map(kept).collect(),
        roles: made.collect(),
    }
}

/// Builds the response that describes the caller's identity, roles and permissions.
pub(crate) fn whoami(bearer: &Bearer, catalog: &Catalog) -> pb::WhoamiResponse {
    let (caller, rights) = (bearer.caller(), bearer.rights());
    let by = match caller {
        Caller::Known(_) => "certificate",
        Caller::LoggedIn(_) => "password",
        Caller::Anyone | Caller::PlainText | Caller::Stranger => "nothing",
    };
    let roles = bearer.user().map(|user| user.roles).unwrap_or_default();
    let held = rights.held();
    pb::WhoamiResponse {
        name: caller.name().unwrap_or_default().to_owned(),
        by: by.to_owned(),
        roles: roles.into_iter().collect(),
        grants: held
            .iter()
            .map(|held| grant_to_wire((&held.on, &held.rights), catalog))
            .collect(),
        refusal: rights.refusal().unwrap_or_default().to_owned(),
    }
}

/// Evaluates whether a given user has a permission on a resource, without recording a denial.
pub(crate) fn check(
    people: &People,
    catalog: &Catalog,
    asked: pb::CheckRequest,
) -> Result<pb::CheckResponse, Failure> {
    let right = right(&asked.right)?;
    let users = people.users.borrow().clone();
    let life = users.users.get(&asked.user).map_or(0, |user| user.life);
    let named = Identity::new(&catalog.cluster, Role::User, &asked.user);
    let named = named.ok_or_else(|| invalid(&format!("invalid user name {:?}", asked.user)))?;
    let somebody = Caller::Known(std::sync::Arc::new(named.of_life(life)));
    let rights = people.rights_of(&somebody, &users).without_note();
    let name = asked.on.as_ref().map_or("", |on| &on.keyspace);
    let keyspace = catalog.keyspace_named(name);
    let keyspace = || keyspace.ok_or_else(|| Failure::keyspace_not_found(name));
    let ends;
    let what = match place(asked.on.clone())? {
        Where::Everything => What::Everything,
        Where::Keyspace(_) if !asked.key.is_empty() => What::Key(keyspace()?, &asked.key),
        Where::Keyspace(_) => What::Keyspace(keyspace()?),
        Where::Prefix(_, prefix) => {
            ends = (meridian_storage::prefix_end(&prefix), prefix);
            What::Range(keyspace()?, (&ends.1, Some(&ends.0)))
        }
    };
    if let Some(Held { role, on, rights }) = rights.by(right, what) {
        return Ok(pb::CheckResponse {
            allowed: true,
            role: role.clone(),
            grant: Some(grant_to_wire((on, rights), catalog)),
            refusal: String::new(),
        });
    }
    let refusal = rights.judge(right, what).err();
    Ok(pb::CheckResponse {
        refusal: refusal.map_or_else(String::new, |why| why.to_status().message().to_owned()),
        ..pb::CheckResponse::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(rights: &[&str], on: Option<pb::Scope>) -> pb::Grant {
        let rights = rights.iter().map(|right| (*right).to_owned()).collect();
        pb::Grant { rights, on }
    }

    #[test]
    fn rights_on_nothing_in_particular_are_not_rights_on_everything() {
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
        let read = |grant| rights_from_wire("shop".to_owned(), grant);
        let unclear = [
            None,
            Some(grant(&["read"], None)),
            Some(grant(&["read"], Some(both))),
            Some(grant(&[], Some(all.clone()))),
            Some(grant(&["own"], Some(all.clone()))),
        ];
        for unclear in unclear {
            assert_eq!(read(unclear).unwrap_err().reason(), "INVALID_ARGUMENT");
        }
        let everything = read(Some(grant(&["read"], Some(all)))).unwrap();
        assert_eq!(everything.on, Where::Everything);
        let orders = read(Some(grant(&["read"], Some(orders)))).unwrap();
        assert_eq!(orders.on, Where::Keyspace("orders".to_owned()));
    }
}
