//! Determines the storage ranges that a node purges from its files, for a prefix or for a whole keyspace.

use meridian_causal::{SUBKEY_PREFIX, ZoneId};
use meridian_storage::{KeyRange, Read};

use super::key_records::VersionKind;
use super::survey::first_key;
use crate::catalog::{Catalog, Keyspace};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::store::keys::{RecordKind, ShardPrefix, keyspace_range};

/// Returns whether the nodes of `zone` may have records of a keyspace: replicas, mirrors or a retained copy.
pub fn is_stored_in(catalog: &Catalog, id: KeyspaceId, zone: ZoneId) -> bool {
    let has_zone = |keyspace: &Keyspace| {
        let policy = &keyspace.policy;
        !keyspace.groups.is_empty()
            && (policy.zones.contains(&zone) || policy.witness == Some(zone))
    };
    catalog.keyspaces.get(&id).is_some_and(has_zone)
        || catalog.copies.retained.contains_key(&(id, zone))
}

/// Returns the ranges of all records of a keyspace.
pub fn keyspace_ranges(id: KeyspaceId) -> Vec<KeyRange> {
    RecordKind::ALL.map(|kind| keyspace_range(kind, id)).into()
}

/// Returns whether the store has any record of a keyspace.
pub fn has_records(read: &dyn Read, id: KeyspaceId) -> Result<bool, Error> {
    for range in keyspace_ranges(id) {
        if first_key(read, &range)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the ranges in which records of `prefix` can have been. They leave out the versions of other plain keys,
/// which are most of a large keyspace.
pub fn prefix_ranges(keyspace: &Keyspace, prefix: &[u8]) -> Vec<KeyRange> {
    let is_sorted_by_name =
        |kind: &RecordKind| matches!(kind, RecordKind::Version | RecordKind::MirrorVersion);
    let kinds = RecordKind::ALL
        .into_iter()
        .filter(|kind| !is_sorted_by_name(kind));
    let mut ranges: Vec<KeyRange> = kinds
        .map(|kind| keyspace_range(kind, keyspace.id))
        .collect();

    for shard in (0..keyspace.shards).map(ShardId) {
        let keyspace = keyspace.id;
        for kind in [VersionKind::Replica, VersionKind::Mirror] {
            let range = |start| kind.range(ShardPrefix { keyspace, shard }, start);
            ranges.extend([prefix, SUBKEY_PREFIX].map(range));
        }
    }
    ranges
}
