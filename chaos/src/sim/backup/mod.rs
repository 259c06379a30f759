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

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_core::api::backup::{ChangedKey, LogPlace};
use meridian_core::catalog::shard_of;
use meridian_core::ids::{KeyspaceId, ShardId};

/// The backed-up contents of one shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Part {
    /// The shard's log position in the view that was read.
    pub place: LogPlace,
    /// The keys that have a live version, sorted.
    pub keys: Vec<(Bytes, SiblingSet)>,
}

/// A backup in which every shard has been read completely.
#[derive(Clone, Debug, PartialEq)]
pub struct Whole {
    /// The keyspace that was backed up.
    pub keyspace: KeyspaceId,
    /// The id of the view that the backup was read from.
    pub view: u64,
    /// The zero-based index of the zone that served the backup.
    pub zone: usize,
    /// The times at which the view was requested and at which the client received it.
    pub opened_ns: (u64, u64),
    /// The contents of each shard.
    pub parts: BTreeMap<ShardId, Arc<Part>>,
}

/// Statistics about the backups of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupCounts {
    /// Number of backups that completed.
    pub whole: u64,
    /// Number of times that a shard was read in full.
    pub full: u64,
    /// Number of times that only the changes of a shard were read.
    pub increments: u64,
    /// Number of views that were lost while a backup was reading them.
    pub views_lost: u64,
    /// Number of backups that were restored.
    pub restored: u64,
}

impl Part {
    /// Builds the contents of a shard at `position` by applying `changes` to the earlier contents
    /// in `base`.
    ///
    /// `changes` lists the deleted keys first, followed by the changed keys.
    fn built(before: Option<&Self>, place: LogPlace, told: Vec<ChangedKey>) -> Self {
        let before = before.map(|part| part.keys.as_slice()).unwrap_or_default();
        let mut keys: BTreeMap<Bytes, SiblingSet> = before.iter().cloned().collect();
        for ChangedKey { key, set, .. } in told {
            if set.has_live() {
                keys.insert(key, set);
            } else {
                keys.remove(&key);
            }
        }
        Self {
            place,
            keys: keys.into_iter().collect(),
        }
    }
}

impl Whole {
    /// Returns the backed-up versions of `key`, or an empty set if the backup does not contain the
    /// key.
    pub fn get(&self, key: &Bytes) -> SiblingSet {
        let shards = u16::try_from(self.parts.len()).unwrap_or(u16::MAX);
        let part = self.parts.get(&shard_of(key, shards));
        let found = part.and_then(|part| {
            let place = part.keys.binary_search_by(|(one, _)| one.cmp(key)).ok()?;
            part.keys.get(place)
        });
        found.map(|(_, set)| set.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::{CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector};

    fn told(key: &'static str, value: Option<&'static str>) -> ChangedKey {
        let mut set = SiblingSet::new();
        if let Some(value) = value {
            let sibling = Sibling {
                dot: Dot::new(Incarnation::from_raw(7), 1),
                content: Content::Value(Bytes::from_static(value.as_bytes())),
                written_at: Hlc(1),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        ChangedKey {
            key: Bytes::from_static(key.as_bytes()),
            set,
            leased: 0,
        }
    }

    fn built(before: Option<&Part>, told: Vec<ChangedKey>) -> Part {
        let place = LogPlace {
            log: Incarnation::from_raw(7),
            index: 1,
        };
        Part::built(before, place, told)
    }

    #[test]
    fn a_key_that_has_gone_is_not_there_and_one_that_was_written_again_is() {
        let first = built(None, vec![told("a", Some("1")), told("b", Some("1"))]);
        let gone = vec![told("a", None), told("b", None), told("b", Some("2"))];
        let then = built(Some(&first), gone);
        assert_eq!(then, built(None, vec![told("b", Some("2"))]));
    }

    #[test]
    fn a_key_is_found_in_its_shard() {
        let part = Arc::new(built(None, vec![told("a", Some("1"))]));
        let whole = Whole {
            keyspace: KeyspaceId::DEFAULT,
            view: 1,
            zone: 0,
            opened_ns: (0, 0),
            parts: BTreeMap::from([(ShardId(0), part)]),
        };
        assert!(whole.get(&Bytes::from_static(b"a")).has_live());
        assert!(whole.get(&Bytes::from_static(b"b")).is_empty());
    }
}
