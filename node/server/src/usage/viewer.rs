//! Decides which requests and keys the reader of a usage report may see.

use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::Permission;
use meridian_proto::admin::v1::ReportedKey;

use crate::access::{Permissions, Principal, ProtectedResource};
use crate::limits::REPORTED_KEY_BYTES_MAX;

/// Copies the beginning of a key, so that a report does not keep the request's buffer alive.
pub fn reported_key(key: &[u8]) -> ReportedKey {
    let name = key.get(..REPORTED_KEY_BYTES_MAX).unwrap_or(key);
    ReportedKey {
        name: Bytes::copy_from_slice(name),
        truncated: name.len() < key.len(),
    }
}

/// Erases the name of `key` if it must not reach the zone with the id `zone`, or if its keyspace is unknown.
pub fn redact_for_zone(
    catalog: &Catalog,
    zone: u32,
    keyspace: &str,
    key: &mut Option<ReportedKey>,
) {
    let zone = ZoneId(u16::try_from(zone).unwrap_or(u16::MAX));
    let keyspace = catalog.keyspace_named(keyspace);
    if key.is_some() && keyspace.is_none_or(|keyspace| catalog.excludes_zone(keyspace, zone)) {
        *key = Some(ReportedKey::default());
    }
}

/// The reader of a report.
pub struct Viewer {
    permissions: Arc<Permissions>,
    catalog: Arc<Catalog>,
    /// The user whose requests the reader may see, or `None` for all.
    pub only_user: Option<String>,
}

impl Viewer {
    /// Creates the viewer for a caller's current permissions.
    pub fn new(principal: &Principal, catalog: Arc<Catalog>) -> Self {
        let permissions = principal.permissions();
        let sees_all = permissions.is_cluster_admin()
            || permissions
                .find_grant(Permission::Metrics, ProtectedResource::Cluster)
                .is_some();
        let only_user =
            (!sees_all).then(|| principal.caller().name().unwrap_or_default().to_owned());
        Self {
            permissions,
            catalog,
            only_user,
        }
    }

    /// Erases the name of `key` unless the reader may read that key. Grants are on prefixes, so one that
    /// covers a truncated name also covers the key.
    pub fn redact(&self, keyspace: &str, key: &mut Option<ReportedKey>) {
        let Some(key) = key else {
            return;
        };
        let keyspace = self.catalog.keyspace_named(keyspace);
        let keyspace = keyspace.filter(|keyspace| self.permissions.check_route(keyspace).is_ok());
        let grant = keyspace.and_then(|keyspace| {
            self.permissions.find_grant(
                Permission::Read,
                ProtectedResource::Key(keyspace, &key.name),
            )
        });
        if grant.is_none() {
            *key = ReportedKey::default();
        }
    }
}
