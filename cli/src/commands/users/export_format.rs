//! The file format of `kv user export`, which copies users and roles to another cluster or restores
//! them after a disaster.
//!
//! Invariant: later releases can read the file. A change to the meaning of a field requires a new
//! format number.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use meridian_client::proto::admin::v1 as wire;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;

const FORMAT_VERSION: u32 = 1;

/// The contents of an export file: all users, and all roles that are not built in.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UsersFile {
    format: u32,
    cluster: String,
    pub(super) roles: Vec<ExportedRole>,
    pub(super) users: Vec<ExportedUser>,
}

/// A role and the permissions granted to it, as stored in a file of `kv user export`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportedRole {
    pub(super) name: String,
    grants: Vec<ExportedGrant>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ExportedGrant {
    rights: Vec<String>,
    /// The keyspace that the grant applies to, or `None` for the entire cluster.
    keyspace: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    prefix_base64: String,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportedUser {
    pub(super) name: String,
    pub(super) roles: Vec<String>,
    life: u32,
    deleted: bool,
    password_hash: Option<String>,
}

impl From<wire::UserExportResponse> for UsersFile {
    fn from(export: wire::UserExportResponse) -> Self {
        let roles = export.roles.into_iter().map(|role| ExportedRole {
            grants: role.grants.into_iter().map(ExportedGrant::from).collect(),
            name: role.name,
        });
        let users = export.users.into_iter().map(|user| ExportedUser {
            name: user.name,
            roles: user.roles,
            life: user.life,
            deleted: user.deleted,
            password_hash: Some(user.password_hash).filter(|hash| !hash.is_empty()),
        });
        Self {
            format: FORMAT_VERSION,
            cluster: export.cluster,
            roles: roles.collect(),
            users: users.collect(),
        }
    }
}

impl From<wire::Grant> for ExportedGrant {
    fn from(grant: wire::Grant) -> Self {
        let on = grant.on.unwrap_or_default();
        Self {
            rights: grant.rights,
            keyspace: Some(on.keyspace).filter(|_| !on.all),
            prefix_base64: BASE64.encode(&on.prefix),
        }
    }
}

impl From<&ExportedUser> for wire::KeptUser {
    fn from(user: &ExportedUser) -> Self {
        Self {
            name: user.name.clone(),
            roles: user.roles.clone(),
            life: user.life,
            password_hash: user.password_hash.clone().unwrap_or_default(),
            deleted: user.deleted,
        }
    }
}

impl ExportedUser {
    /// Returns whether this user can be imported over `existing`, the cluster's user of the same
    /// name. That is the case if `existing` is deleted, equals this user, or is a partial result of
    /// an interrupted import of this user.
    pub(super) fn can_replace(&self, existing: &Self) -> bool {
        if existing.deleted {
            return true;
        }
        let has_password = existing.password_hash.is_some();
        let is_same = !self.deleted && self.roles == existing.roles && existing.life <= self.life;
        is_same && (!has_password || existing.password_hash == self.password_hash)
    }
}

impl ExportedRole {
    /// Returns whether this role has every permission of `existing`, the cluster's role of the same
    /// name.
    pub(super) fn has_all_grants_of(&self, existing: &Self) -> bool {
        let mut grants = existing.grants.iter();
        grants.all(|grant| {
            let mut own = self.grants.iter();
            own.any(|own_grant| {
                (&own_grant.keyspace, &own_grant.prefix_base64)
                    == (&grant.keyspace, &grant.prefix_base64)
                    && grant
                        .rights
                        .iter()
                        .all(|right| own_grant.rights.contains(right))
            })
        })
    }

    /// Returns the role's grants as protobuf messages.
    pub(super) fn grants(&self) -> Result<Vec<wire::Grant>, Failure> {
        let grants = self.grants.iter().map(|grant| {
            let prefix = BASE64.decode(&grant.prefix_base64);
            let prefix = prefix.map_err(|error| {
                Failure::other(format!(
                    "role {} has an invalid prefix_base64 in the file: {error}",
                    self.name
                ))
            })?;
            Ok(wire::Grant {
                rights: grant.rights.clone(),
                on: Some(wire::Scope {
                    all: grant.keyspace.is_none(),
                    keyspace: grant.keyspace.clone().unwrap_or_default(),
                    prefix: prefix.into(),
                }),
            })
        });
        grants.collect()
    }

    /// Returns the keyspaces that the role's grants name.
    pub(super) fn keyspaces(&self) -> impl Iterator<Item = &str> {
        let grants = self.grants.iter();
        grants.filter_map(|grant| grant.keyspace.as_deref())
    }
}

impl UsersFile {
    pub(super) fn to_text(&self) -> Result<String, Failure> {
        let text = serde_json::to_string_pretty(self);
        let text = text.map_err(|error| Failure::other(error.to_string()))?;
        Ok(format!("{text}\n"))
    }

    /// Parses an export file. Checks the format number before any other field.
    pub(super) fn from_text(text: &str) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        struct FormatVersionHeader {
            format: u32,
        }
        let invalid = |error: serde_json::Error| {
            Failure::other(format!(
                "the input is not a valid file from kv user export: {error}"
            ))
        };
        let header: FormatVersionHeader = serde_json::from_str(text).map_err(invalid)?;
        if header.format != FORMAT_VERSION {
            let format = header.format;
            return Err(Failure::other(format!(
                "the user export has format version {format}, but this release supports only version {FORMAT_VERSION}: use a newer kv"
            )));
        }
        serde_json::from_str(text).map_err(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export() -> wire::UserExportResponse {
        let grant = wire::Grant {
            rights: vec!["read".to_owned()],
            on: Some(wire::Scope {
                keyspace: "orders".to_owned(),
                prefix: vec![0xff, 0].into(),
                ..wire::Scope::default()
            }),
        };
        wire::UserExportResponse {
            cluster: "demo".to_owned(),
            users: vec![wire::KeptUser {
                name: "app".to_owned(),
                roles: vec!["shop".to_owned()],
                life: 2,
                password_hash: "$argon2id$".to_owned(),
                deleted: false,
            }],
            roles: vec![wire::Role {
                name: "shop".to_owned(),
                grants: vec![grant],
                built_in: false,
            }],
        }
    }

    #[test]
    fn users_and_grants_round_trip_through_the_file() {
        let text = UsersFile::from(export()).to_text().unwrap();
        let read = UsersFile::from_text(&text).unwrap();
        let role = read.roles.first().unwrap();
        assert_eq!(role.grants().unwrap(), export().roles[0].grants);
        assert_eq!(role.keyspaces().collect::<Vec<_>>(), ["orders"]);
        let user = read.users.first().unwrap();
        assert_eq!(wire::KeptUser::from(user), export().users[0]);
    }

    #[test]
    fn different_user_with_the_same_name_cannot_be_replaced() {
        let user_with = |change: fn(&mut wire::KeptUser)| {
            let mut export = export();
            change(&mut export.users[0]);
            UsersFile::from(export).users.remove(0)
        };
        let app = user_with(|_| {});
        assert!(app.can_replace(&user_with(|_| {})));
        assert!(app.can_replace(&user_with(|existing| existing.password_hash.clear())));
        assert!(app.can_replace(&user_with(|existing| existing.deleted = true)));
        assert!(!app.can_replace(&user_with(|existing| existing.roles.clear())));
        assert!(!app.can_replace(&user_with(
            |existing| existing.password_hash = "other".to_owned()
        )));
        assert!(!app.can_replace(&user_with(|existing| existing.life = 3)));
    }

    #[test]
    fn invalid_file_or_newer_format_is_rejected() {
        let error = |text| format!("{:?}", UsersFile::from_text(text).unwrap_err());
        assert!(error("{}").contains("kv user export"));
        assert!(error(r#"{"format":2}"#).contains("newer kv"));
        assert!(error(r#"{"format":1,"roles":[]}"#).contains("kv user export"));
    }
}
