//! The users, roles and permissions that the control group has committed.
//!
//! They are stored in a separate record with its own revision, so changing a grant moves no shard,
//! and an alter rewrites no grants. The core only stores this data. The server uses it to authorize
//! requests.
//!
//! Invariants:
//! * a user name stays on record even after the user is deleted. Without this, a deleted user's
//!   certificate would get the same access as that of any unregistered user;
//! * a user's revocation number only increases;
//! * a grant belongs to a keyspace's lineage: it survives an alter and a failover, and is removed
//!   with the keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::KeyspaceId;

/// An operation that a grant allows within its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Right {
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

impl Right {
    /// All permissions.
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Admin, Self::Metrics];

    /// Returns the permission's name as users write it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Metrics => "metrics",
        }
    }

    /// Returns the permission with the given name, if there is one.
    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.word() == word)
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// The resources to which a grant applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum On {
    /// The cluster and all present and future keyspaces.
    Everything,
    /// The keyspaces of one lineage.
    Keyspace(KeyspaceId),
    /// The keys with a given prefix in the keyspaces of one lineage.
    Prefix(KeyspaceId, Bytes),
}

impl On {
    /// Returns whether this scope includes all of `other`.
    pub fn has(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => true,
            (Self::Keyspace(own), Self::Keyspace(other) | Self::Prefix(other, _)) => own == other,
            (Self::Prefix(own, prefix), Self::Prefix(other, longer)) => {
                own == other && longer.starts_with(prefix)
            }
            (Self::Keyspace(_) | Self::Prefix(..), _) => false,
        }
    }

    /// Returns the keyspace lineage, or `None` for `Everything`.
    pub const fn lineage(&self) -> Option<KeyspaceId> {
        match self {
            Self::Everything => None,
            Self::Keyspace(lineage) | Self::Prefix(lineage, _) => Some(*lineage),
        }
    }
}

/// The permissions of a role, by scope. No set of permissions is empty.
pub type Grants = BTreeMap<On, BTreeSet<Right>>;

/// The record of a current or deleted user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The number that a valid certificate of this user must carry (`--life` in `kv certs user`).
    /// Certificates with any other number grant no access.
    pub life: u32,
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
pub const BUILT_IN: [(&str, &[Right]); 4] = [
    ("reader", &[Right::Read]),
    ("writer", &[Right::Read, Right::Write]),
    ("operator", &Right::ALL),
    ("monitor", &[Right::Metrics]),
];

/// Returns the grants of a built-in role, or `None` if `role` is not built in.
pub fn built_in(role: &str) -> Option<Grants> {
    let (_, rights) = BUILT_IN.iter().find(|(name, _)| *name == role)?;
    Some([(On::Everything, rights.iter().copied().collect())].into())
}

impl Users {
    /// Returns the grants of a role, or `None` if the role does not exist.
    pub fn grants_of(&self, role: &str) -> Option<Grants> {
        built_in(role).or_else(|| self.roles.get(role).cloned())
    }

    /// Returns whether any current user has the `Admin` permission on the scope `Everything`.
    pub fn have_admin(&self) -> bool {
        let may = |role: &String| {
            let grants = self.grants_of(role).unwrap_or_default();
            let rights = grants.get(&On::Everything);
            rights.is_some_and(|rights| rights.contains(&Right::Admin))
        };
        let users = self.users.values().filter(|user| !user.deleted);
        users.flat_map(|user| &user.roles).any(may)
    }

    /// Removes the grants on keyspace lineages for which `exists` returns `false`. Returns whether
    /// any grant was removed.
    pub(crate) fn forget_lineages(&mut self, stands: impl Fn(KeyspaceId) -> bool) -> bool {
        let mut changed = false;
        for grants in self.roles.values_mut() {
            let before = grants.len();
            grants.retain(|on, _| on.lineage().is_none_or(&stands));
            changed |= grants.len() < before;
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: KeyspaceId = KeyspaceId(7);

    fn eu() -> On {
        On::Prefix(ORDERS, "eu/".into())
    }

    #[test]
    fn a_grant_has_what_lies_within_it_and_nothing_else() {
        let german = On::Prefix(ORDERS, "eu/de/".into());
        let wider = [On::Everything, On::Keyspace(ORDERS), eu(), german];
        for (place, own) in wider.iter().enumerate() {
            for (other_place, other) in wider.iter().enumerate() {
                assert_eq!(own.has(other), place <= other_place, "{own:?} {other:?}");
            }
        }
        assert!(!On::Keyspace(KeyspaceId(8)).has(&eu()));
        assert!(!On::Prefix(KeyspaceId(8), "".into()).has(&eu()));
        assert!(!On::Prefix(ORDERS, "".into()).has(&On::Keyspace(ORDERS)));
    }

    #[test]
    fn an_operator_who_is_deleted_is_none() {
        let named = |role: &str, deleted| Users {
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
        assert!(named("operator", false).have_admin());
        assert!(!named("operator", true).have_admin());
        assert!(!named("writer", false).have_admin());
        assert!(!named("nobody", false).have_admin());
    }
}
