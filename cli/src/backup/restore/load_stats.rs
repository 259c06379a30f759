//! The counts and digests of the data that is loaded into a keyspace.

use meridian_backup::{ContentDigest, EntryStats};
use meridian_client::proto::admin::v1::{BackupEntry, BackupVersion};

use super::version_filter::{FilterStats, VersionFilter};

/// The result of a load. Its own two digests are computed only with `LoadOptions::has_digests`.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadStats {
    /// The counts and the digest of the entries as stored in the backup.
    pub(in crate::backup) source: EntryStats,
    /// The digest of the versions that were written to the cluster.
    pub(in crate::backup) digest: ContentDigest,
    /// The number of keys that are visible to readers.
    pub(crate) keys: u64,
    /// The digest of the versions that reads return.
    pub(in crate::backup) visible_digest: ContentDigest,
    pub(in crate::backup) filtered: FilterStats,
}

impl LoadStats {
    /// Reduces `entry` to the versions that are restored, and counts them.
    pub(super) fn filter_entry(
        &mut self,
        filter: &VersionFilter,
        entry: BackupEntry,
    ) -> BackupEntry {
        let (key, continues) = (entry.key.clone(), entry.continues);
        let versions = if continues {
            // The map's first entry has counted it, if it has expired.
            filter.apply(entry, &mut FilterStats::default())
        } else {
            filter.apply(entry, &mut self.filtered)
        };

        self.keys += u64::from(!continues && filter.has_visible(&versions));
        BackupEntry {
            key,
            versions,
            continues,
            leased: 0,
        }
    }

    /// Adds a filtered entry to the digests.
    pub(super) fn add_digests(&mut self, filter: &VersionFilter, entry: &BackupEntry) {
        let (key, versions) = (&entry.key, &entry.versions);
        if entry.continues {
            self.digest = self
                .digest
                .combine(ContentDigest::for_fields(key, versions));
        } else if !versions.is_empty() {
            self.digest = self.digest.combine(ContentDigest::for_key(key, versions));
            let visible = visible_digest(key, &filter.visible(versions));
            self.visible_digest = self.visible_digest.combine(visible);
        }
    }

    pub(super) fn combine(mut self, other: Self) -> Self {
        self.source = self.source.combine(other.source);
        self.keys += other.keys;
        self.digest = self.digest.combine(other.digest);
        self.visible_digest = self.visible_digest.combine(other.visible_digest);
        self.filtered.add(other.filtered);
        self
    }
}

/// Returns the digest of the versions that a read of `key` returns, for checking a restored
/// keyspace against its backup. Expiry times are excluded, because that check does not get them
/// from its reads.
pub(in crate::backup) fn visible_digest(key: &[u8], versions: &[BackupVersion]) -> ContentDigest {
    if versions.is_empty() {
        return ContentDigest::default();
    }
    let without_ttl = versions.iter().map(|version| BackupVersion {
        expires_at_ms: 0,
        ..version.clone()
    });
    ContentDigest::for_key(key, &without_ttl.collect::<Vec<_>>())
}
