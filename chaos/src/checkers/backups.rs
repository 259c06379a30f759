//! Checks that a backup contains exactly one complete cut, and that every zone returns the same
//! data after a restore.
//!
//! * *One cut.* Each shard of the backup contains, key by key, the state of its group at the log
//!   index at which the backup's view was pinned. The shard also records that index, because the
//!   next backup continues from it.
//! * *Restore.* Every zone returns the contents of the backup and nothing else: for each key, its
//!   versions with their content, zone and write time. Under last-writer-wins, each zone returns
//!   the newest version, as the source keyspace did.
//!
//! The first check skips transactional keys. For those, `serializability` treats the backup as a
//! transaction that reads all of them. The second check skips versions with a TTL, which may expire
//! before it runs.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{SiblingSet, ZoneId};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::ids::ShardId;

use super::cuts::Cuts;
use crate::sim::backup::restore::{Shown, shown};
use crate::sim::backup::{Part, Whole};
use crate::sim::keys::{COUNTED_FOR_A_TIME, EXPIRING};
use crate::sim::violation::{Checked, Violation};

/// Checks that a backup contains the state of every group at the time of the backup's view.
pub(super) fn check_cut(cuts: &Cuts, now: u64, whole: &Whole) -> Checked {
    for (shard, part) in &whole.parts {
        if let Some(wrong) = wrong_part(cuts, whole, *shard, part) {
            let message = format!(
                "a backup does not match its source (snapshot {} of keyspace {}, shard {}): {wrong}",
                whole.view, whole.keyspace.0, shard.0
            );
            return Err(Violation::new("backups", now, message));
        }
    }
    Ok(())
}

fn wrong_part(cuts: &Cuts, whole: &Whole, shard: ShardId, part: &Part) -> Option<String> {
    let told = part.place.index;
    cuts.at_no_pin(whole.keyspace, shard, whole.view, |past| {
        if past.index == told {
            past.holds_page(&Bytes::new(), &part.keys, false)
        } else {
            let taken = past.index;
            Some(format!(
                "the backup records log index {told}, but the source snapshot was taken at log index {taken}"
            ))
        }
    })
}

/// Checks that a zone returns the contents of the restored backup. The backup and the zone's data
/// are each filtered by the conflict policy of their own keyspace.
pub fn check_restored(
    now: u64,
    whole: &Whole,
    showed: Conflicts,
    zone: ZoneId,
    held: &[(Bytes, SiblingSet)],
    shows: Conflicts,
) -> Checked {
    let saved = whole.parts.values().flat_map(|part| &part.keys);
    let saved = contents(saved, showed);
    let held = contents(held, shows);
    let mut keys = saved.keys().chain(held.keys());
    let Some(odd) = keys.find(|key| saved.get(*key) != held.get(*key)) else {
        return Ok(());
    };
    let message = format!(
        "after the restore, zone {zone} returns key {odd:?} as {:?}, but the backup contains {:?}",
        held.get(odd),
        saved.get(odd)
    );
    Err(Violation::new("backups", now, message))
}

fn contents<'k>(
    keys: impl IntoIterator<Item = &'k (Bytes, SiblingSet)>,
    shows: Conflicts,
) -> BTreeMap<&'k Bytes, Vec<Shown>> {
    let keys = keys
        .into_iter()
        .filter(|(key, _)| !key.starts_with(EXPIRING) && !key.starts_with(COUNTED_FOR_A_TIME));
    let shown = keys.map(|(key, set)| {
        let mut versions = shown(&shows.shown(set));
        // Under last-writer-wins, tombstones of earlier deletes make no difference to a reader.
        versions.retain(|(content, ..)| !shows.shows_newest() || content.is_live());
        (key, versions)
    });
    shown.filter(|(_, versions)| !versions.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use meridian_causal::{CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector};
    use meridian_core::api::backup::LogPlace;
    use meridian_core::api::output::Observation;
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
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        set
    }

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    /// Returns a history in which `k` is written at index 3, `gone` is deleted at 4, the view is
    /// pinned at 5, and `k` is written again at 6.
    fn seen() -> Cuts {
        let mut cuts = Cuts::default();
        let stored = [
            ("gone", 2, Some(set(&[1]))),
            ("k", 3, Some(set(&[1]))),
            ("gone", 4, None),
            ("k", 6, Some(set(&[2]))),
        ];
        for (name, index, held) in stored {
            cuts.observe(&Observation::Stored {
                group: GroupId::default(),
                index,
                key: key(name),
                live: held.and_then(|held| held.digest(name.as_bytes())),
            });
        }
        cuts.observe(&Observation::Pinned {
            view: 9,
            group: GroupId::default(),
            index: 5,
        });
        cuts
    }

    fn backup(index: u64, keys: Vec<(Bytes, SiblingSet)>) -> Whole {
        let log = Incarnation::from_raw(7);
        let place = LogPlace { log, index };
        Whole {
            keyspace: GroupId::default().keyspace,
            view: 9,
            zone: 0,
            opened_ns: (0, 0),
            parts: BTreeMap::from([(ShardId(0), Arc::new(Part { place, keys }))]),
        }
    }

    fn judge(index: u64, keys: Vec<(Bytes, SiblingSet)>) -> bool {
        check_cut(&seen(), 0, &backup(index, keys)).is_ok()
    }

    #[test]
    fn what_was_there_at_the_cut_is_right_and_what_was_deleted_or_written_later_is_not() {
        let k = (key("k"), set(&[1]));
        assert!(judge(5, vec![k.clone()]));
        assert!(!judge(5, vec![(key("gone"), set(&[1])), k.clone()]));
        assert!(!judge(5, vec![(key("k"), set(&[2]))]));
        assert!(!judge(5, Vec::new()));
        assert!(!judge(4, vec![k]), "it did not stand there");
    }

    #[test]
    fn a_restored_sibling_that_is_missing_or_of_another_zone_is_found() {
        let whole = backup(5, vec![(key("k"), set(&[1, 2]))]);
        let siblings = Conflicts::Siblings;
        let shows =
            |held: &[_]| check_restored(0, &whole, siblings, ZoneId(1), held, siblings).is_ok();
        assert!(shows(&[(key("k"), set(&[1, 2]))]));
        assert!(!shows(&[(key("k"), set(&[1]))]));
        assert!(!shows(&[(key("k"), set(&[1, 3]))]));
        assert!(!shows(&[]));
        assert!(!shows(&[(key("k"), set(&[1, 2])), (key("l"), set(&[1]))]));
    }

    #[test]
    fn a_restored_keyspace_that_shows_what_had_lost_is_found() {
        let whole = backup(5, vec![(key("k"), set(&[1, 2]))]);
        let newest = Conflicts::Newest { keep_ms: 0 };
        let shows =
            |held: &[_], shows| check_restored(0, &whole, newest, ZoneId(1), held, shows).is_ok();
        assert!(shows(&[(key("k"), set(&[1, 2]))], newest));
        assert!(shows(&[(key("k"), set(&[2]))], newest));
        assert!(!shows(&[(key("k"), set(&[1, 2]))], Conflicts::Siblings));
        assert!(!shows(&[(key("k"), set(&[1]))], newest));
    }
}
