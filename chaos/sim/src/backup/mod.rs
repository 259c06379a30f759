//! In-memory backups of the simulated keyspace. A backup stores the contents of each shard, built
//! by applying the changes that the shard reports to the shard's previous backup.
//!
//! `client` chooses the requests that make a backup, `restore` chooses those that restore it, and
//! `checkers::backups` checks the results.
//!
//! Invariant: all shards of a completed backup were read from the same view.

pub mod client;
pub mod restore;

use std::collections::BTreeMap;
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_core::api::backup::{ChangedKey, LogPosition};
use meridian_core::catalog::shard_of;
use meridian_core::ids::{KeyspaceId, ShardId};

/// The backed-up contents of one shard.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardBackup {
    /// The shard's Raft log position in the snapshot that the backup read.
    pub position: LogPosition,
    /// The keys that have a live version, sorted.
    pub keys: Vec<(Bytes, SiblingSet)>,
}

/// A backup in which every shard has been read completely.
#[derive(Clone, Debug, PartialEq)]
pub struct CompletedBackup {
    /// The keyspace that was backed up.
    pub keyspace: KeyspaceId,
    /// The id of the view that the backup was read from.
    pub view: u64,
    /// The zero-based index of the zone that served the backup.
    pub zone: usize,
    /// The times at which the client requested the snapshot to back up, and at which it learned
    /// that the snapshot was open.
    pub opened_ns: (u64, u64),
    /// The contents of each shard.
    pub shards: BTreeMap<ShardId, Arc<ShardBackup>>,
}

/// Statistics about the backups of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupCounts {
    /// Number of backups that completed.
    pub completed: u64,
    /// Number of times that a shard was read in full.
    pub full_reads: u64,
    /// Number of times that only the changes of a shard were read.
    pub incremental_reads: u64,
    /// Number of views that became unreadable while a backup was reading them.
    pub views_lost: u64,
    /// Number of backups that were restored.
    pub restored: u64,
}

impl ShardBackup {
    /// Builds the contents of a shard at `position` by applying `changes` to the earlier contents
    /// in `base`.
    ///
    /// `changes` lists the deleted keys first, followed by the changed keys.
    fn from_changes(base: Option<&Self>, position: LogPosition, changes: Vec<ChangedKey>) -> Self {
        let base = base.map(|shard| shard.keys.as_slice()).unwrap_or_default();
        let mut keys: BTreeMap<Bytes, SiblingSet> = base.iter().cloned().collect();
        for ChangedKey { key, set, .. } in changes {
            if set.has_live() {
                keys.insert(key, set);
            } else {
                keys.remove(&key);
            }
        }
        Self {
            position,
            keys: keys.into_iter().collect(),
        }
    }
}

impl CompletedBackup {
    /// Returns the backed-up versions of `key`, or an empty set if the backup does not contain the
    /// key.
    pub fn get(&self, key: &Bytes) -> SiblingSet {
        let shard_count = self.shards.len().saturating_as::<u16>();
        let shard = self.shards.get(&shard_of(key, shard_count));
        let found = shard.and_then(|shard| {
            let index = shard
                .keys
                .binary_search_by(|(stored, _)| stored.cmp(key))
                .ok()?;
            shard.keys.get(index)
        });
        found.map(|(_, set)| set.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::{CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector};

    fn changed_key(key: &'static str, value: Option<&'static str>) -> ChangedKey {
        let mut set = SiblingSet::new();
        if let Some(value) = value {
            let sibling = Sibling {
                dot: Dot::new(Incarnation::from_raw(7), 1),
                content: Content::Value(Bytes::from_static(value.as_bytes())),
                written_at: Hlc(1),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        ChangedKey {
            key: Bytes::from_static(key.as_bytes()),
            set,
            leased: 0,
        }
    }

    fn from_changes(base: Option<&ShardBackup>, changes: Vec<ChangedKey>) -> ShardBackup {
        let position = LogPosition {
            log: Incarnation::from_raw(7),
            index: 1,
        };
        ShardBackup::from_changes(base, position, changes)
    }

    #[test]
    fn deleted_key_is_removed_unless_it_was_written_again() {
        let first = from_changes(
            None,
            vec![changed_key("a", Some("1")), changed_key("b", Some("1"))],
        );
        let changes = vec![
            changed_key("a", None),
            changed_key("b", None),
            changed_key("b", Some("2")),
        ];
        let second = from_changes(Some(&first), changes);
        assert_eq!(
            second,
            from_changes(None, vec![changed_key("b", Some("2"))])
        );
    }

    #[test]
    fn get_finds_a_key_in_its_shard() {
        let shard = Arc::new(from_changes(None, vec![changed_key("a", Some("1"))]));
        let backup = CompletedBackup {
            keyspace: KeyspaceId::DEFAULT,
            view: 1,
            zone: 0,
            opened_ns: (0, 0),
            shards: BTreeMap::from([(ShardId(0), shard)]),
        };
        assert!(backup.get(&Bytes::from_static(b"a")).has_live());
        assert!(backup.get(&Bytes::from_static(b"b")).is_empty());
    }
}
