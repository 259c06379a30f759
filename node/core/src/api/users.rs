//! Operator requests that change users and roles.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::users::Permission;

/// The scope of a grant as a request specifies it, with the keyspace given by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantScopeByName {
    /// The cluster and all keyspaces.
    Everything,
    /// One keyspace.
    Keyspace(String),
    /// The keys of one keyspace that start with a prefix.
    Prefix(String, Bytes),
}

/// Permissions to grant to a role or to revoke from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleGrant {
    /// The role's name.
    pub role: String,
    /// The permissions.
    pub permissions: BTreeSet<Permission>,
    /// The scope to which the permissions apply.
    pub scope: GrantScopeByName,
}

/// A change to users or roles. A caller that gets no response may safely retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsersRequest {
    /// Creates a role without permissions.
    RoleCreate {
        /// The role's name.
        role: String,
    },
    /// Deletes a role and removes it from all users.
    RoleDelete {
        /// The role's name.
        role: String,
    },
    /// Grants permissions to a role.
    Grant(RoleGrant),
    /// Revokes permissions from a role in the given scope and in every scope that it contains.
    Revoke(RoleGrant),
    /// Creates a user with the given roles.
    UserCreate {
        /// The user's name.
        user: String,
        /// The names of the user's roles.
        roles: BTreeSet<String>,
    },
    /// Changes the roles of a user.
    UserRoles {
        /// The user's name.
        user: String,
        /// The roles to add.
        add: BTreeSet<String>,
        /// The roles to remove.
        remove: BTreeSet<String>,
    },
    /// Sets or removes the password of a user.
    Password {
        /// The user's name.
        user: String,
        /// The password hash as a PHC string, or `None` to remove the password.
        hash: Option<String>,
    },
    /// Revokes a user's certificates that carry the given revocation number or a lower one.
    RevokeCertificates {
        /// The user's name.
        user: String,
        /// The revocation number that becomes invalid. It is explicit so that a retried request
        /// does not increase the number a second time.
        revocation_number: u32,
    },
    /// Deletes a user.
    UserDelete {
        /// The user's name.
        user: String,
    },
    /// Makes a cluster that has no user deny unknown names, as if it had one.
    DenyUnknownNames,
}
