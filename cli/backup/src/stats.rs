//! Counts of backed-up keys and versions, and the checksum (digest) that is used to compare a
//! keyspace's snapshot, its backup and the restored data.

use std::fmt;

use az::SaturatingAs;
use meridian_causal::content_digest;
use meridian_proto::admin::v1::{BackupEntry, BackupVersion};
use serde::{Deserialize, Serialize};

/// The sum of the content hashes of a set of keys. It depends neither on the order of the keys nor
/// on who wrote them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ContentDigest(u128);

impl ContentDigest {
    /// Parses the wire form of a digest. Returns `None` unless `bytes` is 16 bytes long.
    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    /// Returns the combined digest of two key ranges.
    #[must_use]
    pub const fn combine(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    /// Computes the digest of the fields in an entry that continues a large map. Only the first version of
    /// each field counts, which is the visible one.
    pub fn for_fields(key: &[u8], versions: &[BackupVersion]) -> Self {
        let mut names = std::collections::BTreeSet::new();
        let fields = versions
            .iter()
            .flat_map(|version| &version.fields)
            .filter(|field| names.insert(&field.name));
        let digests = fields.filter_map(|field| {
            Some(meridian_causal::field_digest(
                key,
                &field.name,
                &field.version.as_ref()?.value,
            ))
        });
        Self(digests.fold(0, u128::wrapping_add))
    }

    /// Computes the digest of one key.
    pub fn for_key(key: &[u8], versions: &[BackupVersion]) -> Self {
        let contents = versions.iter().map(|version| {
            if version.deleted {
                (None, 0)
            } else {
                (Some(version.value.as_ref()), version.expires_at_ms)
            }
        });
        Self(content_digest(key, contents.collect()))
    }
}

impl fmt::Display for ContentDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl From<ContentDigest> for String {
    fn from(digest: ContentDigest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for ContentDigest {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u128::from_str_radix(&text, 16).map(Self)
    }
}

/// Counts of the keys and versions in a backup, or in a part of one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryCounts {
    /// Keys with at least one version.
    pub keys: u64,
    /// Deleted keys. An incremental backup records these to override their entries in earlier
    /// backups.
    #[serde(default)]
    pub gone: u64,
    /// Keys with several versions.
    pub conflicts: u64,
    /// Versions with an expiry time.
    pub expiring: u64,
    /// Versions that are attached to a lease. They are omitted from the backup.
    pub leased: u64,
    /// Keys with a version that is a map.
    #[serde(default)]
    pub maps: u64,
    /// Keys that need feature level 11: sets, sorted sets, lists, and maps whose fields are in entries of their own.
    #[serde(default)]
    pub large_maps: u64,
}

impl EntryCounts {
    /// Returns the field-wise sum of both counts.
    #[must_use]
    pub const fn combine(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            gone: self.gone + other.gone,
            conflicts: self.conflicts + other.conflicts,
            expiring: self.expiring + other.expiring,
            leased: self.leased + other.leased,
            maps: self.maps + other.maps,
            large_maps: self.large_maps + other.large_maps,
        }
    }
}

/// Accumulates the counts and the content checksum of a stream of backup entries (keys with their
/// versions).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryStats {
    /// The numbers of keys and versions added so far.
    pub counts: EntryCounts,
    /// The checksum of the keys and values added so far.
    pub digest: ContentDigest,
}

impl EntryStats {
    /// Returns the statistics of the entries of `self` and `other` together.
    #[must_use]
    pub const fn combine(self, other: Self) -> Self {
        Self {
            counts: self.counts.combine(other.counts),
            digest: self.digest.combine(other.digest),
        }
    }

    /// Adds the key and versions of `entry` to the counts and the checksum.
    pub fn add(&mut self, entry: &BackupEntry) {
        let versions = &entry.versions;
        if entry.continues {
            self.digest = self
                .digest
                .combine(ContentDigest::for_fields(&entry.key, versions));
            return;
        }
        self.counts.large_maps += u64::from(
            versions
                .iter()
                .any(|version| version.large_map || version.collection),
        );
        self.counts.leased += u64::from(entry.leased);
        if versions.is_empty() {
            self.counts.gone += u64::from(entry.leased == 0);
            return;
        }
        let expiring = versions.iter().filter(|version| version.expires_at_ms > 0);
        self.counts.expiring += expiring.count().saturating_as::<u64>();
        self.counts.keys += 1;
        self.counts.maps += u64::from(versions.iter().any(|version| !version.fields.is_empty()));
        self.counts.conflicts += u64::from(versions.len() > 1);
        self.digest = self
            .digest
            .combine(ContentDigest::for_key(&entry.key, versions));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(value: &'static str, expires_at_ms: u64) -> BackupVersion {
        BackupVersion {
            value: value.into(),
            expires_at_ms,
            ..BackupVersion::default()
        }
    }

    fn entry(key: &'static str, versions: Vec<BackupVersion>, leased: u32) -> BackupEntry {
        BackupEntry {
            continues: false,
            key: key.into(),
            versions,
            leased,
        }
    }

    #[test]
    fn stats_count_entries_and_do_not_depend_on_their_order() {
        let entries = [
            entry("a", vec![version("1", 0), version("2", 9)], 0),
            entry("b", vec![version("1", 0)], 2),
            entry("c", Vec::new(), 1),
            entry("d", Vec::new(), 0),
        ];
        let (mut forward, mut backward) = (EntryStats::default(), EntryStats::default());
        for (a, b) in entries.iter().zip(entries.iter().rev()) {
            forward.add(a);
            backward.add(b);
        }
        assert_eq!(forward, backward);
        let counts = EntryCounts {
            maps: 0,
            large_maps: 0,
            keys: 2,
            gone: 1,
            conflicts: 1,
            expiring: 1,
            leased: 3,
        };
        assert_eq!(forward.counts, counts);
    }

    #[test]
    fn digest_round_trips_and_invalid_input_is_rejected() {
        let digest = ContentDigest::for_key(b"k", &[version("v", 0)]);
        assert_eq!(ContentDigest::try_from(digest.to_string()), Ok(digest));
        assert_eq!(
            ContentDigest::from_wire(&digest.0.to_be_bytes()),
            Some(digest)
        );
        assert!(ContentDigest::try_from("x".to_owned()).is_err());
        assert_eq!(ContentDigest::from_wire(b"short"), None);
    }
}
