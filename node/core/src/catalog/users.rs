//! The users, roles and permissions in the cluster's metadata.
//!
//! They are stored in a separate record with its own revision, so changing a grant moves no shard,
//! and altering a keyspace rewrites no grants. The core only stores this data. The server uses it
//! to authorize requests.
//!
//! Invariants:
//! * a user name stays on record even after the user is deleted. Without this, a deleted user's
//!   certificate would get the same access as that of any unregistered user;
//! * a user's revocation number only increases;
//! * a grant refers to a keyspace by its lineage (its original id): it survives an alter and a
//!   failover, and is removed with the keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::KeyspaceId;

/// An operation that a grant allows within its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Permission {
    /// Allows reading keys and any information about them.
    Read,
    /// Allows writing keys.
    Write,
    /// Allows changing how keyspaces are replicated. With the scope `Everything`, it also allows
    /// changing the cluster.
    Admin,
    /// Allows reading the metrics of nodes.
    Metrics,
}

impl Permission {
    /// All permissions.
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Admin, Self::Metrics];

    /// Returns the permission's name as users write it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Metrics => "metrics",
        }
    }

    /// Returns the permission with the given name, if there is one.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|permission| permission.name() == name)
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The resources to which a grant applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum GrantScope {
    /// The cluster and all present and future keyspaces.
    Everything,
    /// One keyspace, identified by its lineage: the id that it keeps across alters and failovers.
    Keyspace(KeyspaceId),
    /// The keys with a given prefix in one keyspace, which is identified by the id that it keeps
    /// across alters and failovers.
    Prefix(KeyspaceId, Bytes),
}

impl GrantScope {
    /// Returns whether this scope includes all of `other`.
    pub fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => true,
            (Self::Keyspace(lineage), Self::Keyspace(other) | Self::Prefix(other, _)) => {
                lineage == other
            }
            (Self::Prefix(lineage, prefix), Self::Prefix(other, longer)) => {
                lineage == other && longer.starts_with(prefix)
            }
            (Self::Keyspace(_) | Self::Prefix(..), _) => false,
        }
    }

    /// Returns the lineage of the keyspace to which the grant applies, or `None` for `Everything`.
    pub const fn lineage(&self) -> Option<KeyspaceId> {
        match self {
            Self::Everything => None,
            Self::Keyspace(lineage) | Self::Prefix(lineage, _) => Some(*lineage),
        }
    }
}

/// The permissions of a role, by scope. No set of permissions is empty.
pub type Grants = BTreeMap<GrantScope, BTreeSet<Permission>>;

/// The record of a current or deleted user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The number that a valid certificate of this user must carry (`--life` in `kv certs user`).
    /// Certificates with any other number grant no access.
    pub revocation_number: u32,
    /// Whether the user is deleted, so that the name is currently unused.
    pub deleted: bool,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
    /// The hash of the user's password, as a PHC string.
    pub password: Option<String>,
}

/// All users and custom roles of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    /// Increases with each change. 0 if no user or role was ever created.
    pub revision: u64,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
    /// The roles that operators have created, by name.
    pub roles: BTreeMap<String, Grants>,
}

/// The built-in roles, each with its permissions on the scope `Everything`. They always exist and
/// cannot be changed.
pub const BUILT_IN_ROLES: [(&str, &[Permission]); 4] = [
    ("reader", &[Permission::Read]),
    ("writer", &[Permission::Read, Permission::Write]),
    ("operator", &Permission::ALL),
    ("monitor", &[Permission::Metrics]),
];

/// Returns the grants of a built-in role, or `None` if `role` is not built in.
pub fn built_in_grants(role: &str) -> Option<Grants> {
    let (_, permissions) = BUILT_IN_ROLES.iter().find(|(name, _)| *name == role)?;
    Some(
        [(
            GrantScope::Everything,
            permissions.iter().copied().collect(),
        )]
        .into(),
    )
}

impl Users {
    /// Returns the grants of a role, or `None` if the role does not exist.
    pub fn grants_of(&self, role: &str) -> Option<Grants> {
        built_in_grants(role).or_else(|| self.roles.get(role).cloned())
    }

    /// Returns whether any current user has the `Admin` permission on the scope `Everything`.
    pub fn has_admin(&self) -> bool {
        let is_admin = |role: &String| {
            let grants = self.grants_of(role).unwrap_or_default();
            let permissions = grants.get(&GrantScope::Everything);
            permissions.is_some_and(|permissions| permissions.contains(&Permission::Admin))
        };
        let users = self.users.values().filter(|user| !user.deleted);
        users.flat_map(|user| &user.roles).any(is_admin)
    }

    /// Removes the grants on keyspaces for whose lineage `exists` returns `false`. Returns whether
    /// any grant was removed.
    pub(crate) fn prune_grants(&mut self, exists: impl Fn(KeyspaceId) -> bool) -> bool {
        let mut changed = false;
        for grants in self.roles.values_mut() {
            let before = grants.len();
            grants.retain(|scope, _| scope.lineage().is_none_or(&exists));
            changed |= grants.len() < before;
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: KeyspaceId = KeyspaceId(7);

    fn eu() -> GrantScope {
        GrantScope::Prefix(ORDERS, "eu/".into())
    }

    #[test]
    fn scope_contains_only_itself_and_narrower_scopes() {
        let german = GrantScope::Prefix(ORDERS, "eu/de/".into());
        let widest_first = [
            GrantScope::Everything,
            GrantScope::Keyspace(ORDERS),
            eu(),
            german,
        ];
        for (index, scope) in widest_first.iter().enumerate() {
            for (other_index, other) in widest_first.iter().enumerate() {
                assert_eq!(
                    scope.contains(other),
                    index <= other_index,
                    "{scope:?} {other:?}"
                );
            }
        }
        assert!(!GrantScope::Keyspace(KeyspaceId(8)).contains(&eu()));
        assert!(!GrantScope::Prefix(KeyspaceId(8), "".into()).contains(&eu()));
        assert!(!GrantScope::Prefix(ORDERS, "".into()).contains(&GrantScope::Keyspace(ORDERS)));
    }

    #[test]
    fn only_an_undeleted_operator_counts_as_admin() {
        let with_user = |role: &str, deleted| Users {
            users: [(
                "alice".to_owned(),
                User {
                    roles: [role.to_owned()].into(),
                    deleted,
                    ..User::default()
                },
            )]
            .into(),
            ..Users::default()
        };
        assert!(with_user("operator", false).has_admin());
        assert!(!with_user("operator", true).has_admin());
        assert!(!with_user("writer", false).has_admin());
        assert!(!with_user("nobody", false).has_admin());
    }
}
