//! Checks that a backup contains exactly one complete cut of its keyspace, and that every zone
//! returns the same data after a restore.
//!
//! * *One cut.* Each shard of the backup contains, key by key, the state of its Raft group at the
//!   log index at which the snapshot was taken. The shard also records that index, because the next
//!   backup continues from it.
//! * *Restore.* Every zone returns the contents of the backup and nothing else: for each key, its
//!   versions with their content, zone and write time. Under last-writer-wins, each zone returns
//!   the newest version, as the source keyspace did.
//!
//! The first check skips the keys that transactions write. For those, `serializability` treats the
//! backup as a transaction that reads all of them. The second check skips versions with a TTL,
//! which may expire before it runs.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{SiblingSet, ZoneId};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::ids::ShardId;

use super::cut_history::CutHistory;
use crate::backup::restore::{VisibleVersion, visible_versions};
use crate::backup::{CompletedBackup, ShardBackup};
use crate::key_prefixes::{TTL_COUNTER_PREFIX, TTL_PREFIX, leased_prefix};
use crate::violation::{CheckerResult, Violation};

/// Checks that a backup contains the state that each shard had when the backup's snapshot was
/// taken. `era` is the number of forced promotions before its keyspace.
pub(super) fn check_cut(
    cuts: &CutHistory,
    now: u64,
    backup: &CompletedBackup,
    era: usize,
) -> CheckerResult {
    for (shard, part) in &backup.shards {
        if let Some(mismatch) = shard_mismatch(cuts, backup, *shard, part, &leased_prefix(era)) {
            let message = format!(
                "a backup does not match its source (snapshot {} of keyspace {}, shard {}): {mismatch}",
                backup.view, backup.keyspace.0, shard.0
            );
            return Err(Violation::new("backups", now, message));
        }
    }
    Ok(())
}

fn shard_mismatch(
    cuts: &CutHistory,
    backup: &CompletedBackup,
    shard: ShardId,
    part: &ShardBackup,
    leased_prefix: &str,
) -> Option<String> {
    let recorded = part.position.index;
    cuts.mismatch_at_view(backup.keyspace, shard, backup.view, |source| {
        if source.index == recorded {
            source.without_leased(leased_prefix).page_mismatch(&Bytes::new(), &part.keys, false)
        } else {
            let pinned = source.index;
            Some(format!(
                "the backup records log index {recorded}, but the source snapshot was taken at log index {pinned}"
            ))
        }
    })
}

/// Checks that a zone returns the contents of the restored backup. The backup and the zone's data
/// are each filtered by the conflict policy of their own keyspace.
pub fn check_restored(
    now: u64,
    backup: &CompletedBackup,
    source_policy: ConflictPolicy,
    zone: ZoneId,
    restored: &[(Bytes, SiblingSet)],
    restored_policy: ConflictPolicy,
) -> CheckerResult {
    let saved = backup.shards.values().flat_map(|part| &part.keys);
    let saved = visible_contents(saved, source_policy);
    let restored = visible_contents(restored, restored_policy);
    let mut keys = saved.keys().chain(restored.keys());
    let Some(differing) = keys.find(|key| saved.get(*key) != restored.get(*key)) else {
        return Ok(());
    };
    let message = format!(
        "after the restore, zone {zone} returns key {differing:?} as {:?}, but the backup contains {:?}",
        restored.get(differing),
        saved.get(differing)
    );
    Err(Violation::new("backups", now, message))
}

fn visible_contents<'k>(
    keys: impl IntoIterator<Item = &'k (Bytes, SiblingSet)>,
    policy: ConflictPolicy,
) -> BTreeMap<&'k Bytes, Vec<VisibleVersion>> {
    let keys = keys
        .into_iter()
        .filter(|(key, _)| !key.starts_with(TTL_PREFIX) && !key.starts_with(TTL_COUNTER_PREFIX));
    let shown = keys.map(|(key, set)| {
        let mut versions = visible_versions(&policy.without_losers(set));
        // Under last-writer-wins, tombstones of earlier deletes make no difference to a reader.
        versions.retain(|(content, ..)| !policy.is_lww() || content.is_live());
        (key, versions)
    });
    shown.filter(|(_, versions)| !versions.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use meridian_causal::{CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector};
    use meridian_core::api::backup::LogPosition;
    use meridian_core::api::inputs_outputs::Observation;
    use meridian_core::api::live_versions::LiveVersions;
    use meridian_core::ids::GroupId;

    /// Returns a sibling set with one write from each of `zones`.
    fn set(zones: &[u16]) -> SiblingSet {
        let mut set = SiblingSet::new();
        for zone in zones {
            let sibling = Sibling {
                dot: Dot::new(Incarnation::new(ZoneId(*zone), 7), 1),
                content: Content::Value(Bytes::from(format!("of {zone}"))),
                written_at: Hlc::new(5, 0),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        set
    }

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    /// Returns a history in which key `k` is written at log index 3, key `gone` is deleted at 4, a
    /// snapshot is taken at 5, and `k` is written again at 6.
    fn recorded_cuts() -> CutHistory {
        let mut cuts = CutHistory::default();
        let stored = [
            ("gone", 2, Some(set(&[1]))),
            ("k", 3, Some(set(&[1]))),
            ("gone", 4, None),
            ("k", 6, Some(set(&[2]))),
        ];
        for (name, index, siblings) in stored {
            cuts.observe(&Observation::Stored {
                group: GroupId::default(),
                index,
                key: key(name),
                live: siblings.and_then(|siblings| LiveVersions::new(name.as_bytes(), &siblings)),
            });
        }
        cuts.observe(&Observation::Pinned {
            view: 9,
            group: GroupId::default(),
            index: 5,
        });
        cuts
    }

    fn backup(index: u64, keys: Vec<(Bytes, SiblingSet)>) -> CompletedBackup {
        let log = Incarnation::from_raw(7);
        let place = LogPosition { log, index };
        CompletedBackup {
            keyspace: GroupId::default().keyspace,
            view: 9,
            zone: 0,
            opened_ns: (0, 0),
            shards: BTreeMap::from([(
                ShardId(0),
                Arc::new(ShardBackup {
                    position: place,
                    keys,
                }),
            )]),
        }
    }

    fn is_valid_backup(index: u64, keys: Vec<(Bytes, SiblingSet)>) -> bool {
        check_cut(&recorded_cuts(), 0, &backup(index, keys), 0).is_ok()
    }

    #[test]
    fn backup_must_match_the_state_at_its_cut() {
        let k = (key("k"), set(&[1]));
        assert!(is_valid_backup(5, vec![k.clone()]));
        assert!(!is_valid_backup(
            5,
            vec![(key("gone"), set(&[1])), k.clone()]
        ));
        assert!(!is_valid_backup(5, vec![(key("k"), set(&[2]))]));
        assert!(!is_valid_backup(5, Vec::new()));
        assert!(!is_valid_backup(4, vec![k]), "it did not stand there");
    }

    #[test]
    fn restored_sibling_that_is_missing_or_from_another_zone_is_detected() {
        let saved = backup(5, vec![(key("k"), set(&[1, 2]))]);
        let siblings = ConflictPolicy::Siblings;
        let passes = |restored: &[_]| {
            check_restored(0, &saved, siblings, ZoneId(1), restored, siblings).is_ok()
        };
        assert!(passes(&[(key("k"), set(&[1, 2]))]));
        assert!(!passes(&[(key("k"), set(&[1]))]));
        assert!(!passes(&[(key("k"), set(&[1, 3]))]));
        assert!(!passes(&[]));
        assert!(!passes(&[(key("k"), set(&[1, 2])), (key("l"), set(&[1]))]));
    }

    #[test]
    fn restored_keyspace_that_returns_an_lww_loser_is_detected() {
        let saved = backup(5, vec![(key("k"), set(&[1, 2]))]);
        let newest = ConflictPolicy::Newest { keep_ms: 0 };
        let shows = |restored: &[_], shows| {
            check_restored(0, &saved, newest, ZoneId(1), restored, shows).is_ok()
        };
        assert!(shows(&[(key("k"), set(&[1, 2]))], newest));
        assert!(shows(&[(key("k"), set(&[2]))], newest));
        assert!(!shows(
            &[(key("k"), set(&[1, 2]))],
            ConflictPolicy::Siblings
        ));
        assert!(!shows(&[(key("k"), set(&[1]))], newest));
    }
}
