//! The inventory of a backup destination, and the rules that decide which backups and objects (data
//! files) `kv backup prune` may delete.
//!
//! A prune can run concurrently with an incremental backup that builds on an outdated backup B:
//!
//! ```text
//! backup                                 prune
//!   writes running.json, listing B         deletes the outdated manifests, including B's
//!   checks that B still exists             reads every running.json; restores B's manifest if listed
//!   ...                                    deletes the objects that no manifest lists
//! ```
//!
//! In every interleaving, either the backup detects that B was deleted, or the prune detects that B
//! is still needed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{BackupId, Manifest};

/// An incomplete backup is considered abandoned after this long without activity.
pub const ABANDONED_AFTER_MS: u64 = 7 * 86_400_000;

/// The content of `running.json`, which marks a backup as in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningMarker {
    /// The earlier backups that this incremental backup builds on. Its manifest will list their
    /// data files.
    pub builds_on: BTreeSet<BackupId>,
    /// A random nonce that lets the writer distinguish its own marker from one written by another
    /// process.
    #[serde(default)]
    pub drawn: String,
}

/// Everything that a backup destination contains: manifests, markers of backups in progress, and
/// objects (data files).
#[derive(Clone, Debug, Default)]
pub struct BackupInventory {
    /// The manifests of the complete backups.
    pub manifests: BTreeMap<BackupId, Manifest>,
    /// The contents of each `running.json`, which marks a backup as in progress. A backup that has
    /// just completed may not have removed its marker yet.
    pub running: BTreeMap<BackupId, RunningMarker>,
    /// The paths of all data files, grouped by the backup that wrote them.
    pub objects: BTreeMap<BackupId, Vec<String>>,
    /// The time of each backup's most recent write, according to the destination's clock.
    pub written_ms: BTreeMap<BackupId, u64>,
}

impl BackupInventory {
    /// Returns the inventory with only the manifests of `backups`, to which a retention rule can be
    /// applied without regard to the others.
    #[must_use]
    pub fn restricted_to(&self, backups: &BTreeSet<BackupId>) -> Self {
        let mut restricted = self.clone();
        restricted.manifests.retain(|id, _| backups.contains(id));
        restricted
    }

    /// Returns the backups that may be deleted.
    ///
    /// These backups are retained: the newest `keep` of each keyspace, the newest `keep` that
    /// contain all keyspaces, and those that a running backup builds on. Backups are ordered by the
    /// time that the cluster reported, not by id.
    pub fn outdated_backups(&self, keep: usize, now_ms: u64) -> BTreeSet<BackupId> {
        let mut retained = self.active_bases(now_ms);
        let keyspaces = self.manifests.values().flat_map(|item| &item.keyspaces);
        let names: BTreeSet<&str> = keyspaces.map(|item| item.name.as_str()).collect();
        for name in names {
            let cut_ms = |item: &Manifest| item.keyspace(name).map(|found| found.cut_time_ms);
            retained.extend(self.newest(keep, cut_ms));
            // A backup that was read without a quorum must not displace the last exact one.
            let exact_ms = |item: &Manifest| {
                item.keyspace(name)
                    .filter(|found| !found.stale)
                    .map(|found| found.cut_time_ms)
            };
            retained.extend(self.newest(keep, exact_ms));
        }
        // Partial backups must not displace the last backup that can restore the entire cluster.
        retained.extend(self.newest(keep, |item| item.all.then(|| item.taken_ms())));
        let all = self.manifests.keys().copied();
        all.filter(|id| !retained.contains(id)).collect()
    }

    /// Returns the backups that a restore to any time in the last `period_ms` needs: those of the
    /// period, and the newest ones before it.
    ///
    /// The period ends at the newest backup, so that nothing more expires if backups have stopped.
    pub fn backups_within(&self, period_ms: u64, now_ms: u64) -> BTreeSet<BackupId> {
        let newest_ms = self.manifests.values().map(Manifest::taken_ms).max();
        let start_ms = newest_ms.unwrap_or(0).min(now_ms).saturating_sub(period_ms);
        let is_earlier = |item: &Manifest| {
            item.keyspaces
                .iter()
                .all(|keyspace| keyspace.precedes(start_ms))
        };
        let (earlier, within): (BTreeMap<_, _>, BTreeMap<_, _>) = self
            .manifests
            .clone()
            .into_iter()
            .partition(|(_, item)| is_earlier(item));
        let outdated = Self {
            manifests: earlier.clone(),
            ..Self::default()
        }
        .outdated_backups(1, now_ms);
        within
            .into_keys()
            .chain(earlier.into_keys())
            .filter(|id| !outdated.contains(id))
            .collect()
    }

    /// Returns the `count` newest backups according to `time_ms`, ignoring those for which it
    /// returns `None`.
    fn newest(&self, count: usize, time_ms: impl Fn(&Manifest) -> Option<u64>) -> Vec<BackupId> {
        let timed = self.manifests.iter();
        let timed = timed.filter_map(|(id, manifest)| Some((time_ms(manifest)?, *id)));
        let mut timed: Vec<(u64, BackupId)> = timed.collect();
        timed.sort_unstable_by(|a, b| b.cmp(a));
        timed.into_iter().take(count).map(|(_, id)| id).collect()
    }

    /// Returns the paths of the objects (data files) that are no longer needed once the manifests
    /// of the backups in `deleted` are removed.
    ///
    /// Returns no paths if a running backup builds on a backup that has no remaining manifest,
    /// because the objects which that manifest listed are unknown.
    pub fn unneeded_objects(&self, deleted: &BTreeSet<BackupId>, now_ms: u64) -> Vec<&str> {
        let retained = self
            .manifests
            .iter()
            .filter(|(id, _)| !deleted.contains(id));
        let retained: BTreeMap<_, _> = retained.collect();
        let mut needed = self.active_bases(now_ms).into_iter();
        if needed.any(|id| !retained.contains_key(&id)) {
            return Vec::new();
        }
        let listed = retained.values().flat_map(|manifest| manifest.objects());
        let listed: BTreeSet<&str> = listed.map(|object| object.path.as_str()).collect();
        let is_prunable = |id: &BackupId| {
            deleted.contains(id)
                || self.manifests.contains_key(id)
                || self.is_abandoned(*id, now_ms)
        };
        let objects = self.objects.iter().filter(|(id, _)| is_prunable(id));
        let paths = objects.flat_map(|(_, paths)| paths).map(String::as_str);
        paths.filter(|path| !listed.contains(path)).collect()
    }

    /// Returns the incomplete backups that have been inactive for longer than `ABANDONED_AFTER_MS`.
    pub fn abandoned_backups(&self, now_ms: u64) -> BTreeSet<BackupId> {
        let started = self.objects.keys().chain(self.running.keys()).copied();
        let incomplete = started.filter(|id| !self.manifests.contains_key(id));
        incomplete
            .filter(|id| self.is_abandoned(*id, now_ms))
            .collect()
    }

    /// Returns the backups that running backups build on.
    pub fn active_bases(&self, now_ms: u64) -> BTreeSet<BackupId> {
        let running = self.running.iter();
        let active = running
            .filter(|(id, _)| !self.manifests.contains_key(id) && !self.is_abandoned(**id, now_ms));
        active
            .flat_map(|(_, running)| running.builds_on.iter().copied())
            .collect()
    }

    /// Returns whether backup `id` has been inactive for longer than `ABANDONED_AFTER_MS`.
    ///
    /// A backup that is marked as in progress stays active as long as it keeps writing, because the
    /// first backup over a slow link may take weeks.
    fn is_abandoned(&self, id: BackupId, now_ms: u64) -> bool {
        let written_ms = self.written_ms.get(&id).copied();
        let written_ms = written_ms.filter(|_| self.running.contains_key(&id));
        let active_ms = id.started_ms().max(written_ms.unwrap_or(0));
        active_ms.saturating_add(ABANDONED_AFTER_MS) < now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BackupLayer, KeyspaceManifest, ObjectRef, Settings, ShardManifest, paths};

    const DAY_MS: u64 = 86_400_000;

    fn day(number: u64) -> BackupId {
        BackupId::from_ms(number * DAY_MS)
    }

    fn object(made_on: u64, keyspace: &str) -> String {
        paths::layer(day(made_on), keyspace, 0, 0) + "0"
    }

    /// Builds the manifest of a backup taken on day `at` that lists one data file from the backup
    /// of each of `days`.
    fn manifest(at: u64, keyspace: &str, days: &[u64]) -> (BackupId, Manifest) {
        let objects = days.iter().map(|made_on| ObjectRef {
            path: object(*made_on, keyspace),
            bytes: 1,
            blake3: String::new(),
        });
        let layers = vec![BackupLayer {
            objects: objects.collect(),
            ..BackupLayer::default()
        }];
        let keyspace = KeyspaceManifest {
            name: keyspace.to_owned(),
            settings: Settings::default(),
            cut_time_ms: day(at).started_ms(),
            zone: String::new(),
            cut_end_ms: None,
            stale: false,
            named_settings: std::collections::BTreeMap::new(),
            hash_tags: false,
            token_epoch: 0,
            zones_not_heard: Vec::new(),
            shards: vec![ShardManifest {
                layers,
                ..ShardManifest::default()
            }],
        };
        let manifest = Manifest::new(day(at), String::new(), true, vec![keyspace]);
        (day(at), manifest)
    }

    /// Builds an inventory with a full backup on day 1, incremental backups on days 2 and 3, and
    /// another full backup on day 4.
    fn inventory() -> BackupInventory {
        let manifests = [
            manifest(1, "orders", &[1]),
            manifest(2, "orders", &[1, 2]),
            manifest(3, "orders", &[1, 2, 3]),
            manifest(4, "orders", &[4]),
        ];
        BackupInventory {
            manifests: manifests.into(),
            running: BTreeMap::new(),
            objects: (1..=4)
                .map(|at| (day(at), vec![object(at, "orders")]))
                .collect(),
            written_ms: BTreeMap::new(),
        }
    }

    #[test]
    fn period_keeps_its_backups_and_the_one_before_it_even_if_backups_have_stopped() {
        for now_ms in [4 * DAY_MS, 90 * DAY_MS] {
            assert_eq!(
                inventory().backups_within(3 * DAY_MS / 2, now_ms),
                [day(2), day(3), day(4)].into()
            );
        }
    }

    #[test]
    fn stale_backup_does_not_displace_the_last_exact_one() {
        let mut contents = inventory();
        contents.manifests.get_mut(&day(4)).unwrap().keyspaces[0].stale = true;
        assert_eq!(
            contents.outdated_backups(1, 5 * DAY_MS),
            [day(1), day(2)].into()
        );
    }

    /// A write at 15 is in a snapshot that was taken between 10 and 20. Selecting by the start time
    /// (the bug `select-by-start-time`) would restore it for the time 12.
    #[test]
    fn backup_precedes_a_time_only_once_its_snapshot_has_been_taken() {
        let mut keyspace = manifest(0, "orders", &[]).1.keyspaces.remove(0);
        (keyspace.cut_time_ms, keyspace.cut_end_ms) = (10, Some(20));
        assert_eq!(
            [9, 12, 20].map(|time_ms| keyspace.precedes(time_ms)),
            [false, false, true]
        );
        keyspace.cut_end_ms = None;
        assert_eq!(
            [20, 60_010].map(|time_ms| keyspace.precedes(time_ms)),
            [false, true]
        );
    }

    #[test]
    fn objects_are_deleted_with_the_last_backup_that_lists_them() {
        let contents = inventory();
        let now_ms = 5 * DAY_MS;
        let deleted = contents.outdated_backups(2, now_ms);
        assert_eq!(deleted, [day(1), day(2)].into());
        assert!(contents.unneeded_objects(&deleted, now_ms).is_empty());
        let deleted = contents.outdated_backups(1, now_ms);
        let unneeded = contents.unneeded_objects(&deleted, now_ms);
        assert_eq!(unneeded, [1, 2, 3].map(|at| object(at, "orders")));
    }

    #[test]
    fn newest_backups_of_each_keyspace_are_retained() {
        let mut contents = inventory();
        let (_, other) = manifest(1, "users", &[]);
        let first = contents.manifests.get_mut(&day(1)).unwrap();
        first.keyspaces.extend(other.keyspaces);
        assert_eq!(
            contents.outdated_backups(1, 5 * DAY_MS),
            [day(2), day(3)].into()
        );
    }

    /// Checks that a wrong clock does not affect which backup counts as the newest. The backup of
    /// day 4 is made on a machine whose clock is three days ahead, so its id sorts after that of
    /// the backup of day 5.
    #[test]
    fn backups_are_ordered_by_cluster_time_not_by_id() {
        let mut contents = inventory();
        let (_, ahead) = manifest(4, "orders", &[4]);
        contents.manifests.remove(&day(4));
        contents.manifests.insert(day(7), ahead);
        contents.manifests.extend([manifest(5, "orders", &[4, 5])]);
        let outdated = contents.outdated_backups(1, 5 * DAY_MS);
        assert_eq!(outdated, [day(1), day(2), day(3), day(7)].into());
    }

    #[test]
    fn partial_backups_do_not_displace_the_last_backup_of_all_keyspaces() {
        let missing = |name: &str| crate::MissingKeyspace {
            name: name.to_owned(),
            why: String::new(),
        };
        let (complete_id, mut complete) = manifest(1, "orders", &[1]);
        complete
            .keyspaces
            .extend(manifest(1, "users", &[1]).1.keyspaces);
        let (orders_id, orders) = manifest(2, "orders", &[2]);
        let (users_id, users) = manifest(3, "users", &[3]);
        let contents = BackupInventory {
            manifests: [
                (complete_id, complete),
                (orders_id, orders.with_missing(vec![missing("users")])),
                (users_id, users.with_missing(vec![missing("orders")])),
            ]
            .into(),
            ..BackupInventory::default()
        };
        assert!(contents.outdated_backups(1, 5 * DAY_MS).is_empty());
    }

    #[test]
    fn backup_that_keeps_writing_is_never_abandoned() {
        let mut contents = inventory();
        contents.running.insert(day(5), RunningMarker::default());
        contents.written_ms.insert(day(5), 19 * DAY_MS);
        assert!(contents.abandoned_backups(20 * DAY_MS).is_empty());
        assert_eq!(contents.abandoned_backups(27 * DAY_MS), [day(5)].into());
    }

    #[test]
    fn base_is_retained_until_the_running_backup_is_abandoned() {
        let mut contents = inventory();
        let builds_on = [day(2)].into();
        let running = RunningMarker {
            builds_on,
            ..RunningMarker::default()
        };
        contents.running.insert(day(5), running);
        let now_ms = 5 * DAY_MS;
        assert_eq!(
            contents.outdated_backups(1, now_ms),
            [day(1), day(3)].into()
        );
        // The base's manifest was deleted before the prune detected that it is still needed.
        assert!(
            contents
                .unneeded_objects(&[day(2)].into(), now_ms)
                .is_empty()
        );
        let later_ms = 13 * DAY_MS;
        assert!(contents.outdated_backups(1, later_ms).contains(&day(2)));
        assert_eq!(contents.abandoned_backups(later_ms), [day(5)].into());
    }

    #[test]
    fn incomplete_backup_keeps_its_objects_until_it_is_abandoned() {
        let mut contents = inventory();
        contents
            .objects
            .insert(day(5), vec![object(5, "orders"), object(5, "users")]);
        let none = BTreeSet::new();
        assert!(contents.unneeded_objects(&none, 6 * DAY_MS).is_empty());
        assert_eq!(contents.unneeded_objects(&none, 13 * DAY_MS).len(), 2);
    }
}
