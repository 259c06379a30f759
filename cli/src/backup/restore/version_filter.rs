//! Selects which versions of each key in a backup are restored, and adjusts their expiry times and
//! origin zones (the zones in which they were written).
//!
//! Invariant: under last-writer-wins, the winning version is the same as before the backup. If the
//! winner has expired, it is restored as a tombstone, because reads would otherwise return an older
//! version that lost to it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_backup::lww_winners;
use meridian_client::proto::admin::v1::{BackupEntry, BackupVersion, Policy};

/// How a restore treats versions that have an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TtlPolicy {
    /// Expired versions are skipped.
    SkipExpired,
    /// Expired versions are restored without a TTL.
    KeepExpired,
    /// Versions that have expired, or will expire within this many milliseconds, are restored
    /// without a TTL.
    KeepExpiringWithin(u64),
}

impl TtlPolicy {
    pub(super) const fn of(keep_expired: bool) -> Self {
        if keep_expired {
            Self::KeepExpired
        } else {
            Self::SkipExpired
        }
    }
}

/// Which of a key's concurrent versions the restored keyspace returns to readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConflictMode {
    Siblings,
    Newest,
}

impl ConflictMode {
    pub(super) fn of(policy: &Policy) -> Self {
        if policy.conflicts == "newest" {
            Self::Newest
        } else {
            Self::Siblings
        }
    }
}

/// Counts of the versions in a backup that a restore skipped or changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::backup) struct FilterStats {
    /// Versions that were skipped because they have expired.
    pub(in crate::backup) expired: u64,

    /// Versions written in zones that the cluster does not have, by zone.
    pub(in crate::backup) unknown_zones: BTreeMap<String, u64>,
}

impl FilterStats {
    pub(super) fn add(&mut self, other: Self) {
        self.expired += other.expired;

        for (zone, versions) in other.unknown_zones {
            *self.unknown_zones.entry(zone).or_default() += versions;
        }
    }
}

/// Decides which versions of each key are restored, and with which expiry time and origin zone.
#[derive(Clone, Debug)]
pub(super) struct VersionFilter {
    pub(super) now_ms: u64,
    pub(super) ttl_policy: TtlPolicy,
    pub(super) conflicts: ConflictMode,
    /// The zones of the cluster that is being restored into.
    pub(super) zones: Vec<String>,
    /// The zone to record as a version's origin if the zone that wrote it does not exist in the
    /// cluster that is being restored into.
    pub(super) fallback_zone: String,
}

impl VersionFilter {
    /// Returns the versions of a key to restore. The result is empty if only tombstones remain.
    pub(super) fn apply(&self, entry: BackupEntry, stats: &mut FilterStats) -> Vec<BackupVersion> {
        let mut versions = entry.versions;
        if self.conflicts != ConflictMode::Siblings {
            sort_and_break_ties(&mut versions);
        }
        let last = versions.len();
        let numbered = (1..).zip(versions);
        let kept = numbered.filter_map(|(number, version)| {
            let is_winner = self.conflicts != ConflictMode::Siblings && number == last;
            let mut version = self.apply_ttl(version, is_winner, stats)?;
            version.zone = self.origin_zone(version.zone, stats);
            for field in version
                .fields
                .iter_mut()
                .filter_map(|field| field.version.as_mut())
            {
                field.zone =
                    self.origin_zone(std::mem::take(&mut field.zone), &mut FilterStats::default());
            }
            Some(version)
        });
        let kept = deduplicate(kept);
        if kept.iter().all(|version| version.deleted) {
            return Vec::new();
        }
        kept
    }

    /// Returns whether a read finds the key once `versions`, a result of `apply`, are restored.
    pub(super) fn has_visible(&self, versions: &[BackupVersion]) -> bool {
        match versions {
            [only] => !only.deleted,
            _ => !self.visible(versions).is_empty(),
        }
    }

    /// Returns the versions that a read should return once `versions` are restored.
    pub(super) fn visible(&self, versions: &[BackupVersion]) -> Vec<BackupVersion> {
        match self.conflicts {
            ConflictMode::Siblings => versions.to_vec(),
            ConflictMode::Newest => lww_winners(versions.to_vec()),
        }
    }

    /// Applies the TTL policy to `version` as of `now_ms`. Returns `None` if the version is
    /// skipped.
    ///
    /// `is_winner` indicates that this is the newest version under last-writer-wins, and thus the
    /// only one that reads return.
    fn apply_ttl(
        &self,
        mut version: BackupVersion,
        is_winner: bool,
        stats: &mut FilterStats,
    ) -> Option<BackupVersion> {
        let expiry_ms = version.expires_at_ms;
        let has_expired = expiry_ms > 0 && expiry_ms <= self.now_ms;
        stats.expired += u64::from(has_expired && self.ttl_policy == TtlPolicy::SkipExpired);
        match self.ttl_policy {
            TtlPolicy::SkipExpired if has_expired && is_winner => {
                (version.value, version.deleted) = (Bytes::new(), true);
                version.expires_at_ms = 0;
                version.fields.clear();
                version.large_map = false;
                version.collection = false;
            }
            TtlPolicy::SkipExpired if has_expired => return None,
            TtlPolicy::KeepExpiringWithin(ms) if expiry_ms <= self.now_ms + ms => {
                version.expires_at_ms = 0;
            }
            TtlPolicy::KeepExpired if has_expired => version.expires_at_ms = 0,
            TtlPolicy::SkipExpired | TtlPolicy::KeepExpired | TtlPolicy::KeepExpiringWithin(_) => {}
        }
        Some(version)
    }

    /// Returns the origin zone to restore a version with. This is its original `zone`, unless the
    /// cluster does not have that zone.
    fn origin_zone(&self, zone: String, stats: &mut FilterStats) -> String {
        if zone.is_empty() || self.zones.contains(&zone) {
            return zone;
        }
        *stats.unknown_zones.entry(zone).or_default() += 1;
        self.fallback_zone.clone()
    }
}

/// Sorts `versions` oldest first, and gives each a distinct timestamp, so that last-writer-wins
/// picks the same version after the restore.
///
/// The cluster that was backed up broke timestamp ties by its own zone names, so the winner of a
/// tie could otherwise change.
fn sort_and_break_ties(versions: &mut [BackupVersion]) {
    let timestamp = |version: &BackupVersion| (version.written_at_ms, version.written_at_order);
    versions.sort_by_key(timestamp);
    let mut last = None;
    for version in versions {
        if let Some((ms, order)) = last.filter(|last| *last >= timestamp(version)) {
            (version.written_at_ms, version.written_at_order) = (ms, order + 1);
        }
        last = Some(timestamp(version));
    }
}

/// Removes duplicates among versions with the same content and expiry time, keeping the one that
/// was written last. Readers see such versions as one.
fn deduplicate(versions: impl Iterator<Item = BackupVersion>) -> Vec<BackupVersion> {
    let content = |version: &BackupVersion| {
        let value = Bytes::clone(&version.value);
        (
            value,
            version.deleted,
            version.expires_at_ms,
            (version.fields.len(), version.large_map),
        )
    };
    let mut distinct: Vec<BackupVersion> = Vec::new();
    for version in versions {
        match distinct
            .iter_mut()
            .find(|existing| content(existing) == content(&version))
        {
            Some(existing) if existing.written_at_ms <= version.written_at_ms => {
                *existing = version;
            }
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

    fn new_filter(ttl_policy: TtlPolicy) -> VersionFilter {
        VersionFilter {
            now_ms: NOW_MS,
            ttl_policy,
            conflicts: ConflictMode::Siblings,
            zones: vec!["a".to_owned(), "b".to_owned()],
            fallback_zone: "a".to_owned(),
        }
    }

    /// Builds an entry from `(value, zone, expiry time)` tuples. An empty value represents a
    /// tombstone.
    fn entry(versions: &[(&'static str, &str, u64)]) -> BackupEntry {
        let versions = versions
            .iter()
            .map(|(value, zone, expiry_ms)| BackupVersion {
                value: (*value).into(),
                deleted: value.is_empty(),
                zone: (*zone).to_owned(),
                expires_at_ms: *expiry_ms,
                ..BackupVersion::default()
            });
        BackupEntry {
            versions: versions.collect(),
            ..BackupEntry::default()
        }
    }

    fn apply_filter(
        filter: &VersionFilter,
        versions: &[(&'static str, &str, u64)],
    ) -> (Vec<String>, FilterStats) {
        let mut stats = FilterStats::default();
        let kept = filter.apply(entry(versions), &mut stats);
        let lines = kept.into_iter().map(|version| {
            let value = String::from_utf8_lossy(&version.value).into_owned();
            format!("{value} {} {}", version.zone, version.expires_at_ms)
        });
        (lines.collect(), stats)
    }

    #[test]
    fn expired_versions_are_skipped_or_lose_their_ttl() {
        let versions = [("old", "a", 900), ("new", "b", 5_000)];
        let (kept, stats) = apply_filter(&new_filter(TtlPolicy::SkipExpired), &versions);
        assert_eq!((kept, stats.expired), (vec!["new b 5000".to_owned()], 1));
        let (kept, stats) = apply_filter(&new_filter(TtlPolicy::KeepExpired), &versions);
        assert_eq!(kept, ["old a 0", "new b 5000"]);
        assert_eq!(stats.expired, 0, "nothing is left out");
        let (kept, _) = apply_filter(&new_filter(TtlPolicy::KeepExpiringWithin(5_000)), &versions);
        assert_eq!(kept, ["old a 0", "new b 0"]);
    }

    /// Builds an entry from `(value, write time, expiry time)` tuples.
    fn entry_with_times(versions: &[(&'static str, u64, u64)]) -> BackupEntry {
        let mut entry = entry(
            &versions
                .iter()
                .map(|(value, _, expiry_ms)| (*value, "a", *expiry_ms))
                .collect::<Vec<_>>(),
        );
        for (version, (_, at, _)) in entry.versions.iter_mut().zip(versions) {
            version.written_at_ms = *at;
        }
        entry
    }

    /// Returns the values that are restored under last-writer-wins, and those of them that reads
    /// return. A tombstone appears as a dash.
    fn restored_and_visible(
        ttl_policy: TtlPolicy,
        conflicts: ConflictMode,
        versions: &[(&'static str, u64, u64)],
    ) -> [String; 2] {
        let filter = VersionFilter {
            conflicts,
            ..new_filter(ttl_policy)
        };
        let kept = filter.apply(entry_with_times(versions), &mut FilterStats::default());
        let visible = filter.visible(&kept);
        [kept, visible].map(|versions| {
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
    fn expired_lww_winner_does_not_expose_older_versions() {
        let versions = [("new", 7, 900), ("old", 5, 0)];
        assert_eq!(
            restored_and_visible(TtlPolicy::SkipExpired, ConflictMode::Newest, &versions),
            ["old -", ""]
        );
        assert_eq!(
            restored_and_visible(TtlPolicy::KeepExpired, ConflictMode::Newest, &versions),
            ["old new", "new"]
        );
        assert_eq!(
            restored_and_visible(
                TtlPolicy::SkipExpired,
                ConflictMode::Newest,
                &[("new", 7, 0), ("old", 5, 900)]
            ),
            ["new", "new"]
        );
        assert_eq!(
            restored_and_visible(
                TtlPolicy::SkipExpired,
                ConflictMode::Newest,
                &[("", 7, 0), ("old", 5, 0)]
            ),
            ["old -", ""]
        );
        assert_eq!(
            restored_and_visible(
                TtlPolicy::SkipExpired,
                ConflictMode::Newest,
                &[("new", 7, 900), ("", 5, 0)]
            ),
            ["", ""]
        );
    }

    #[test]
    fn timestamp_ties_keep_their_winner_regardless_of_zone_names() {
        let versions = [("a", 5, 0), ("b", 5, 0), ("c", 5, 0)];
        let filter = VersionFilter {
            conflicts: ConflictMode::Newest,
            ..new_filter(TtlPolicy::SkipExpired)
        };
        let kept = filter.apply(entry_with_times(&versions), &mut FilterStats::default());
        let orders = kept.iter().map(|version| version.written_at_order);
        assert_eq!(orders.collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn versions_that_are_equal_without_their_ttls_are_deduplicated() {
        let versions = [("v", "a", 900), ("v", "b", 950), ("", "a", 0), ("", "b", 0)];
        assert_eq!(
            apply_filter(&new_filter(TtlPolicy::KeepExpired), &versions).0,
            ["v b 0", " b 0"]
        );
    }

    #[test]
    fn tombstone_is_restored_only_together_with_a_live_sibling() {
        let both = [("", "a", 0), ("v", "b", 0)];
        let filter = new_filter(TtlPolicy::SkipExpired);
        assert_eq!(apply_filter(&filter, &both).0, [" a 0", "v b 0"]);
        let expired = [("", "a", 0), ("v", "b", 900)];
        assert!(apply_filter(&filter, &expired).0.is_empty());
    }

    #[test]
    fn versions_from_an_unknown_zone_are_assigned_to_the_target_zone() {
        let versions = [("v", "gone", 0), ("w", "", 0)];
        let (kept, stats) = apply_filter(&new_filter(TtlPolicy::SkipExpired), &versions);
        assert_eq!(kept, ["v a 0", "w  0"]);
        assert_eq!(stats.unknown_zones, [("gone".to_owned(), 1)].into());
    }
}
