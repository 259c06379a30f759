//! Selects the versions of a backup to restore, and adjusts their expiry times and origin zones.
//!
//! Invariant: under last-writer-wins, the winning version is the same as before the backup. If the
//! winner has expired, it is restored as a tombstone, because reads would otherwise return an LWW
//! loser.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_backup::newest;
use meridian_client::proto::admin::v1::{BackupEntry, BackupVersion, Policy};

/// How a restore treats versions that have an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::backup) enum Ends {
    /// Expired versions are skipped.
    Heeded,
    /// Expired versions are restored without a TTL.
    Lifted,
    /// Versions that have expired, or will expire within this many milliseconds, are restored
    /// without a TTL.
    LiftedWithin(u64),
}

/// Which of a key's concurrent versions the restored keyspace returns to readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shows {
    Siblings,
    Newest,
    /// Last-writer-wins, but only after the keyspace is published, because nodes of an earlier
    /// release cannot enable it during a restore. LWW losers would be visible until then, so they
    /// are not restored.
    NewestLater,
}

impl Shows {
    /// Derives the mode from the policy that was `requested` and the one with which the cluster
    /// `created` the keyspace.
    pub(super) fn of(asked: &Policy, made: &Policy) -> Self {
        match (&*asked.conflicts, &*made.conflicts) {
            ("newest", "newest") => Self::Newest,
            ("newest", _) => Self::NewestLater,
            (_, _) => Self::Siblings,
        }
    }
}

/// Counts of the versions that the filter skipped or changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::backup) struct Changed {
    /// Versions that were skipped because they have expired.
    pub(in crate::backup) expired: u64,
    /// LWW losers that were skipped.
    pub(in crate::backup) lost: u64,
    /// Versions written in zones that the cluster does not have, by zone.
    pub(in crate::backup) strangers: BTreeMap<String, u64>,
}

impl Changed {
    pub(super) fn add(&mut self, other: Self) {
        self.expired += other.expired;
        self.lost += other.lost;
        for (zone, versions) in other.strangers {
            *self.strangers.entry(zone).or_default() += versions;
        }
    }
}

/// Decides which versions of each key are restored, and with which expiry time and origin zone.
#[derive(Clone, Debug)]
pub(super) struct Choice {
    pub(super) now_ms: u64,
    pub(super) ends: Ends,
    pub(super) shows: Shows,
    /// The zones of the cluster.
    pub(super) zones: Vec<String>,
    /// The origin zone that is assigned to versions from zones that the cluster does not have.
    pub(super) zone: String,
}

impl Choice {
    /// Returns the versions of a key to restore. The result is empty if only tombstones remain.
    pub(super) fn versions(&self, entry: BackupEntry, changed: &mut Changed) -> Vec<BackupVersion> {
        let mut versions = entry.versions;
        if self.shows != Shows::Siblings {
            order(&mut versions);
        }
        let last = versions.len();
        let numbered = (1..).zip(versions);
        let kept = numbered.filter_map(|(number, version)| {
            let counts = self.shows != Shows::Siblings && number == last;
            let mut version = self.in_time(version, counts, changed)?;
            version.zone = self.origin(version.zone, changed);
            for field in version
                .fields
                .iter_mut()
                .filter_map(|field| field.version.as_mut())
            {
                field.zone = self.origin(std::mem::take(&mut field.zone), &mut Changed::default());
            }
            Some(version)
        });
        let kept = distinct(kept);
        if kept.iter().all(|version| version.deleted) {
            return Vec::new();
        }
        if self.shows != Shows::NewestLater {
            return kept;
        }
        let live = |versions: &[BackupVersion]| versions.iter().filter(|one| !one.deleted).count();
        let before = live(&kept);
        let shown = newest(kept);
        changed.lost += u64::try_from(before - live(&shown)).unwrap_or(0);
        shown
    }

    /// Returns the versions that a read should return once `versions` are restored.
    pub(super) fn shown(&self, versions: &[BackupVersion]) -> Vec<BackupVersion> {
        match self.shows {
            Shows::Siblings => versions.to_vec(),
            Shows::Newest | Shows::NewestLater => newest(versions.to_vec()),
        }
    }

    /// Applies the TTL policy to `version` as of `now_ms`. Returns `None` if the version is
    /// skipped.
    ///
    /// `is_winner` indicates that this is the LWW winner, the only version that reads return.
    fn in_time(
        &self,
        mut version: BackupVersion,
        counts: bool,
        changed: &mut Changed,
    ) -> Option<BackupVersion> {
        let ends = version.expires_at_ms;
        let has_expired = ends > 0 && ends <= self.now_ms;
        changed.expired += u64::from(has_expired && self.ends == Ends::Heeded);
        match self.ends {
            Ends::Heeded if has_expired && counts => {
                (version.value, version.deleted) = (Bytes::new(), true);
                version.expires_at_ms = 0;
                version.fields.clear();
            }
            Ends::Heeded if has_expired => return None,
            Ends::LiftedWithin(ms) if ends <= self.now_ms + ms => version.expires_at_ms = 0,
            Ends::Lifted if has_expired => version.expires_at_ms = 0,
            Ends::Heeded | Ends::Lifted | Ends::LiftedWithin(_) => {}
        }
        Some(version)
    }

    /// Returns the origin zone to restore a version with. This is its original `zone`, unless the
    /// cluster does not have that zone.
    fn origin(&self, zone: String, changed: &mut Changed) -> String {
        if zone.is_empty() || self.zones.contains(&zone) {
            return zone;
        }
        *changed.strangers.entry(zone).or_default() += 1;
        self.zone.clone()
    }
}

/// Sorts `versions` oldest first, and gives each a distinct timestamp.
///
/// The source cluster broke ties by its own zone names, so the winner of a tie could otherwise
/// change.
fn order(versions: &mut [BackupVersion]) {
    let written = |version: &BackupVersion| (version.written_at_ms, version.written_at_order);
    versions.sort_by_key(written);
    let mut last = None;
    for version in versions {
        if let Some((ms, order)) = last.filter(|last| *last >= written(version)) {
            (version.written_at_ms, version.written_at_order) = (ms, order + 1);
        }
        last = Some(written(version));
    }
}

/// Removes duplicates among versions with the same content and expiry time, keeping the one that
/// was written last. Readers see such versions as one.
fn distinct(versions: impl Iterator<Item = BackupVersion>) -> Vec<BackupVersion> {
    let says = |version: &BackupVersion| {
        let value = Bytes::clone(&version.value);
        (
            value,
            version.deleted,
            version.expires_at_ms,
            version.fields.len(),
        )
    };
    let mut distinct: Vec<BackupVersion> = Vec::new();
    for version in versions {
        match distinct.iter_mut().find(|one| says(one) == says(&version)) {
            Some(one) if one.written_at_ms <= version.written_at_ms => *one = version,
            Some(_) => {}
            None => distinct.push(version),
        }
    }
    distinct
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_000;

    fn choice(ends: Ends) -> Choice {
        Choice {
            now_ms: NOW_MS,
            ends,
            shows: Shows::Siblings,
            zones: vec!["a".to_owned(), "b".to_owned()],
            zone: "a".to_owned(),
        }
    }

    /// Builds an entry from `(value, zone, expiry time)` tuples. An empty value represents a
    /// tombstone.
    fn entry(versions: &[(&'static str, &str, u64)]) -> BackupEntry {
        let versions = versions.iter().map(|(value, zone, ends)| BackupVersion {
            value: (*value).into(),
            deleted: value.is_empty(),
            zone: (*zone).to_owned(),
            expires_at_ms: *ends,
            ..BackupVersion::default()
        });
        BackupEntry {
            versions: versions.collect(),
            ..BackupEntry::default()
        }
    }

    fn restored(choice: &Choice, versions: &[(&'static str, &str, u64)]) -> (Vec<String>, Changed) {
        let mut changed = Changed::default();
        let kept = choice.versions(entry(versions), &mut changed);
        let shown = kept.into_iter().map(|version| {
            let value = String::from_utf8_lossy(&version.value).into_owned();
            format!("{value} {} {}", version.zone, version.expires_at_ms)
        });
        (shown.collect(), changed)
    }

    #[test]
    fn what_has_expired_is_left_out_or_loses_its_end() {
        let versions = [("old", "a", 900), ("new", "b", 5_000)];
        let (kept, changed) = restored(&choice(Ends::Heeded), &versions);
        assert_eq!((kept, changed.expired), (vec!["new b 5000".to_owned()], 1));
        let (kept, changed) = restored(&choice(Ends::Lifted), &versions);
        assert_eq!(kept, ["old a 0", "new b 5000"]);
        assert_eq!(changed.expired, 0, "nothing is left out");
        let (kept, _) = restored(&choice(Ends::LiftedWithin(5_000)), &versions);
        assert_eq!(kept, ["old a 0", "new b 0"]);
    }

    /// Builds an entry from `(value, write time, expiry time)` tuples.
    fn written(versions: &[(&'static str, u64, u64)]) -> BackupEntry {
        let mut entry = entry(
            &versions
                .iter()
                .map(|(value, _, ends)| (*value, "a", *ends))
                .collect::<Vec<_>>(),
        );
        for (version, (_, at, _)) in entry.versions.iter_mut().zip(versions) {
            version.written_at_ms = *at;
        }
        entry
    }

    /// Returns the values that are restored under last-writer-wins, and those of them that reads
    /// return. A tombstone appears as a dash.
    fn newest_of(ends: Ends, shows: Shows, versions: &[(&'static str, u64, u64)]) -> [String; 2] {
        let choice = Choice {
            shows,
            ..choice(ends)
        };
        let kept = choice.versions(written(versions), &mut Changed::default());
        let shown = choice.shown(&kept);
        [kept, shown].map(|versions| {
            let values = versions.iter().map(|version| {
                let value = String::from_utf8_lossy(&version.value).into_owned();
                if version.deleted {
                    "-".to_owned()
                } else {
                    value
                }
            });
            values.collect::<Vec<_>>().join(" ")
        })
    }

    #[test]
    fn where_the_newest_counts_its_end_shows_nothing_older() {
        let versions = [("new", 7, 900), ("old", 5, 0)];
        assert_eq!(
            newest_of(Ends::Heeded, Shows::Newest, &versions),
            ["old -", ""]
        );
        assert_eq!(
            newest_of(Ends::Lifted, Shows::Newest, &versions),
            ["old new", "new"]
        );
        assert_eq!(
            newest_of(
                Ends::Heeded,
                Shows::Newest,
                &[("new", 7, 0), ("old", 5, 900)]
            ),
            ["new", "new"]
        );
        assert_eq!(
            newest_of(Ends::Heeded, Shows::Newest, &[("", 7, 0), ("old", 5, 0)]),
            ["old -", ""]
        );
        assert_eq!(
            newest_of(Ends::Heeded, Shows::Newest, &[("new", 7, 900), ("", 5, 0)]),
            ["", ""]
        );
    }

    #[test]
    fn of_versions_of_one_moment_the_same_one_counts_whatever_zones_are_called() {
        let versions = [("a", 5, 0), ("b", 5, 0), ("c", 5, 0)];
        let choice = Choice {
            shows: Shows::Newest,
            ..choice(Ends::Heeded)
        };
        let kept = choice.versions(written(&versions), &mut Changed::default());
        let orders = kept.iter().map(|version| version.written_at_order);
        assert_eq!(orders.collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn what_has_lost_is_left_out_where_it_would_be_shown() {
        assert_eq!(
            newest_of(
                Ends::Heeded,
                Shows::NewestLater,
                &[("new", 7, 0), ("old", 5, 0)]
            ),
            ["new", "new"]
        );
        assert_eq!(
            newest_of(
                Ends::Heeded,
                Shows::NewestLater,
                &[("", 7, 0), ("old", 5, 0)]
            ),
            ["", ""]
        );
    }

    #[test]
    fn versions_that_say_the_same_once_their_ends_are_lifted_are_one() {
        let versions = [("v", "a", 900), ("v", "b", 950), ("", "a", 0), ("", "b", 0)];
        assert_eq!(
            restored(&choice(Ends::Lifted), &versions).0,
            ["v b 0", " b 0"]
        );
    }

    #[test]
    fn a_deleted_version_comes_back_beside_a_live_one_and_never_alone() {
        let both = [("", "a", 0), ("v", "b", 0)];
        let choice = choice(Ends::Heeded);
        assert_eq!(restored(&choice, &both).0, [" a 0", "v b 0"]);
        let expired = [("", "a", 0), ("v", "b", 900)];
        assert!(restored(&choice, &expired).0.is_empty());
    }

    #[test]
    fn versions_of_a_zone_that_is_not_there_count_as_written_where_they_are_restored() {
        let versions = [("v", "gone", 0), ("w", "", 0)];
        let (kept, changed) = restored(&choice(Ends::Heeded), &versions);
        assert_eq!(kept, ["v a 0", "w  0"]);
        assert_eq!(changed.strangers, [("gone".to_owned(), 1)].into());
    }
}
