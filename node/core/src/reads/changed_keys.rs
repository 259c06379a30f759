//! Finds the keys whose changes a storage batch adds to the histories of its shards.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::parent_key;
use meridian_storage::{Batch, Op};

use crate::api::watch::WatchSelection;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, ShardId};
use crate::store::keys::{LocalChangeKey, OutboxKey, RecordKind, VersionKey};

/// The changes of one batch, by shard. They are taken from the history, because a write that loses a conflict changes no version.
#[derive(Debug, Default)]
pub struct ChangedKeys(BTreeMap<(KeyspaceId, ShardId), ShardChanges>);

/// The changes of one shard.
#[derive(Debug, Default)]
pub struct ShardChanges {
    /// Sorted.
    keys: Vec<Bytes>,
    /// The size of their records.
    pub bytes: usize,
}

impl ChangedKeys {
    /// Collects the changes in the keyspaces that are `wanted`.
    pub fn of(batch: &Batch, wanted: impl Fn(KeyspaceId) -> bool) -> Result<Self, Error> {
        let mut shards = BTreeMap::<_, ShardChanges>::new();
        for op in batch {
            let Op::Put { key: stored, value } = op else {
                continue;
            };
            let is = |kind: RecordKind| stored.first() == Some(&kind.number());
            if !is(RecordKind::Outbox) && !is(RecordKind::Change) {
                continue;
            }
            let place = VersionKey::shard_prefix(stored)?;
            if !wanted(place.keyspace) {
                continue;
            }

            let name = if is(RecordKind::Outbox) {
                OutboxKey::decode_record(stored, value)?.effect.key
            } else {
                LocalChangeKey::decode_record(stored, value)?.1.key
            };
            let changes = shards.entry((place.keyspace, place.shard)).or_default();
            changes.keys.push(Bytes::copy_from_slice(parent_key(&name)));
            changes.bytes += value.len();
        }

        for changes in shards.values_mut() {
            changes.keys.sort_unstable();
        }
        Ok(Self(shards))
    }

    /// Returns the changes of `group`, if the batch has their records.
    pub fn of_group(&self, group: GroupId) -> Option<&ShardChanges> {
        self.0.get(&(group.keyspace, group.shard))
    }
}

impl ShardChanges {
    /// Returns whether a key of `selection` has changed.
    pub fn affect(&self, selection: &WatchSelection) -> bool {
        let (WatchSelection::Key(first) | WatchSelection::Prefix(first)) = selection;
        let from_first = self.keys.get(self.keys.partition_point(|key| key < first));
        from_first.is_some_and(|key| selection.covers(key))
    }
}
