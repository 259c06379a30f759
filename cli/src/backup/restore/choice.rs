//! Which versions of a backup are restored, and what becomes of their ends and of where they were written.
//!
//! Invariant: where the newest version counts, it is the same one as before. If that has expired, it comes back as a deletion: else
//! readers would find what had lost to it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_backup::newest;
use meridian_client::proto::admin::v1::{BackupEntry, BackupVersion, Policy};

/// What becomes of versions that expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::backup) enum Ends {
    /// What has expired is left out.
    Heeded,
    /// What has expired is restored without an end.
    Lifted,
    /// What expires within so many milliseconds, too.
    LiftedWithin(u64),
}

/// What readers are shown of versions that were written without knowledge of one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shows {
    Siblings,
    Newest,
    /// The newest, once the keyspace has its name: nodes of an earlier release can't be told before. What has lost would be shown until
    /// then, and is left out.
    NewestLater,
}

impl Shows {
    /// By what was asked for, and what was made.
    pub(super) fn of(asked: &Policy, made: &Policy) -> Self {
        match (&*asked.conflicts, &*made.conflicts) {
            ("newest", "newest") => Self::Newest,
            ("newest", _) => Self::NewestLater,
            (_, _) => Self::Siblings,
        }
    }
}

/// What was left out or changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::backup) struct Changed {
    /// Versions that are left out, as they have expired.
    pub(in crate::backup) expired: u64,
    /// Versions that had lost to newer ones.
    pub(in crate::backup) lost: u64,
    /// Versions of zones that the cluster does not have, by zone.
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

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Choice {
    pub(super) now_ms: u64,
    pub(super) ends: Ends,
    pub(super) shows: Shows,
    /// Those of the cluster.
    pub(super) zones: Vec<String>,
    /// Where versions of other zones count as written.
    pub(super) zone: String,
}

impl Choice {
    /// The versions of a key that are restored. None where all are deleted.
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

    /// What readers are to find of versions that are restored.
    pub(super) fn shown(&self, versions: &[BackupVersion]) -> Vec<BackupVersion> {
        match self.shows {
            Shows::Siblings => versions.to_vec(),
            Shows::Newest | Shows::NewestLater => newest(versions.to_vec()),
        }
    }

    /// A version as it is by now. `counts`: readers are shown this one alone.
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

    /// Where a version counts as written: as a rule, where it was.
    fn origin(&self, zone: String, changed: &mut Changed) -> String {
        if zone.is_empty() || self.zones.contains(&zone) {
            return zone;
        }
        *changed.strangers.entry(zone).or_default() += 1;
        self.zone.clone()
    }
}

/// The oldest first, and no two of one moment: there the cluster that made the backup went by its own names of zones.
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

/// Versions that say the same until the same time are one to readers: the one that was written last.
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

    /// Versions by value, zone and end; an empty value is a deleted one.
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

    /// Versions by value, time of writing and end.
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

    /// What is restored and what of it is shown, where the newest version counts.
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
