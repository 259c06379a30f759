//! The backup manifest, which describes a backup's contents and lists the objects (data files) that
//! store them.
//!
//! Invariant: later releases can read every manifest. Changing the meaning of a field, or adding a
//! field that cannot be omitted, requires a new format version.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::admin::v1::LogPlace;
use serde::{Deserialize, Serialize};

use crate::{BackupId, ContentDigest, EntryCounts, ReadError, Settings};

/// The format version written for manifests, data files and the backup destination itself.
pub const FORMAT: u32 = 1;

/// The format version of a manifest whose backup contains maps. Earlier releases reject it;
/// otherwise they would restore each map as its JSON text.
pub const FORMAT_WITH_MAPS: u32 = 2;

/// The format version of a manifest whose backup has a map in several entries, or another collection.
const FORMAT_WITH_LARGE_MAPS: u32 = 3;

/// The format version of a manifest that has a keyspace with hash tags. Earlier releases would restore its
/// keys into the wrong shards.
const FORMAT_WITH_HASH_TAGS: u32 = 4;

/// The format version of a manifest that has a keyspace with strict zones. Earlier releases would restore it without
/// them, and to any zone.
const FORMAT_WITH_STRICT_ZONES: u32 = 5;

/// The name of the setting that keeps a keyspace's data in its zones.
pub const STRICT_ZONES: &str = "strict-zones";

/// The format version of a destination whose manifests and data files are encrypted.
pub const FORMAT_ENCRYPTED_DESTINATION: u32 = 2;

/// The time within which a snapshot is assumed to have been taken, if its manifest does not say.
const CUT_DURATION_MS_ASSUMED: u64 = 60_000;

/// Maximum number of layers (a full copy and the incremental changes on top of it) in the backup of
/// a shard. Beyond it, the stored layers are merged, because reading a shard keeps one data file per
/// layer open.
pub const LAYERS_MAX: usize = 32;

/// The description of one complete backup, stored as `manifest.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// The backup's id.
    pub id: BackupId,
    /// The name of the cluster that was backed up.
    pub cluster: String,
    /// The id of that cluster. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Whether that cluster had users, including deleted ones. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_users: Option<bool>,
    /// The [`key_fingerprint`] of each key for which the manifest and all of its objects are
    /// encrypted. Empty if they are not encrypted, and in the manifests of earlier releases.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub encryption_keys: BTreeSet<String>,
    /// The release of `kv` that made the backup.
    pub release: String,
    /// Whether the backup contains every keyspace that the cluster had. Always `false` if `missing`
    /// is not empty, because earlier releases check only this field.
    pub all: bool,
    /// The keyspaces in the backup, sorted by name.
    pub keyspaces: Vec<KeyspaceManifest>,
    /// The keyspaces that were requested but could not be backed up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<MissingKeyspace>,
}

/// A keyspace that was requested but could not be backed up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingKeyspace {
    /// The keyspace's name.
    pub name: String,
    /// A human-readable description of the failure.
    pub why: String,
}

/// The backup of one keyspace at one point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceManifest {
    /// The keyspace's name.
    pub name: String,
    /// The keyspace's replication settings.
    pub settings: Settings,
    /// The text of its other settings, by name. Earlier releases did not record them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named_settings: BTreeMap<String, String>,
    /// Whether the keyspace assigns keys to shards by their hash tags.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hash_tags: bool,
    /// The highest epoch of the keyspace's fencing tokens.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub token_epoch: u32,
    /// The time of the snapshot that was backed up, in Unix milliseconds. It is read before the
    /// snapshot is taken.
    pub cut_time_ms: u64,
    /// A time after the snapshot was taken. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut_end_ms: Option<u64>,
    /// Whether the keyspace was read without a quorum. It may then lack acknowledged writes, and its
    /// shards may reflect different moments.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// The zone from which the keyspace was read.
    pub zone: String,
    /// Zones whose latest writes may be missing from the backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones_not_heard: Vec<String>,
    /// The shards, indexed by shard number.
    pub shards: Vec<ShardManifest>,
}

/// The backup of one shard, as a stack of layers: a full copy, followed by the changes that
/// incremental backups added. Later layers override earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardManifest {
    /// The shard's Raft log position in the snapshot that was backed up. The next incremental
    /// backup copies the changes since this position.
    pub place: LogPosition,
    /// The checksum of all keys and values in the shard. Present only if the entire shard was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<ContentDigest>,
    /// The full copy of the shard and the incremental changes on top of it, oldest first.
    pub layers: Vec<BackupLayer>,
}

/// A position in a shard's Raft log: the id of the log, and an index in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The log's id, as a hexadecimal string because many programs parse JSON numbers as floats.
    log: String,
    index: u64,
}

/// One layer of a shard's backup: either a full copy or incremental changes, with one entry per
/// key, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLayer {
    /// Counts of the keys and versions in the layer.
    pub counts: EntryCounts,
    /// The data files that store the layer's entries, in key order.
    pub objects: Vec<ObjectRef>,
}

/// A reference to one data file of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    /// The path, relative to the backup destination.
    pub path: String,
    /// The file's length in bytes.
    pub bytes: u64,
    /// The BLAKE3 checksum of the file, in hexadecimal.
    pub blake3: String,
}

/// Returns the name under which a manifest records an encryption key. The public key itself would
/// let the holder of one key write backups for the others.
pub fn key_fingerprint(public_key: &str) -> String {
    blake3::hash(public_key.as_bytes()).to_hex().to_string()
}

impl From<&LogPlace> for LogPosition {
    fn from(position: &LogPlace) -> Self {
        Self {
            log: format!("{:016x}", position.log),
            index: position.index,
        }
    }
}

impl LogPosition {
    /// Converts the position to its protobuf form. Returns `None` if the log id is not valid
    /// hexadecimal.
    pub fn to_wire(&self) -> Option<LogPlace> {
        Some(LogPlace {
            log: u64::from_str_radix(&self.log, 16).ok()?,
            index: self.index,
        })
    }
}

impl ShardManifest {
    /// Returns the key and version counts, summed over the shard's full copy and all of its
    /// incremental changes.
    pub fn counts(&self) -> EntryCounts {
        let layers = self.layers.iter().map(|layer| layer.counts);
        layers.fold(EntryCounts::default(), EntryCounts::combine)
    }

    /// Returns the index of the first layer to merge with all later ones, if there is no room for
    /// `added` more layers. The full copy is included once the changes have outgrown it.
    pub fn first_layer_to_merge(&self, added: usize) -> Option<usize> {
        let bytes =
            |layer: &BackupLayer| layer.objects.iter().map(|object| object.bytes).sum::<u64>();
        let (full, changes) = self
            .layers
            .split_first()
            .filter(|_| self.layers.len() + added > LAYERS_MAX)?;
        Some(usize::from(
            changes.iter().map(bytes).sum::<u64>() < bytes(full),
        ))
    }

    /// Returns the data files of the shard's full copy and of all its incremental changes.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.layers.iter().flat_map(|layer| &layer.objects)
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl KeyspaceManifest {
    /// Returns whether the keyspace's data must stay in its zones.
    pub fn has_strict_zones(&self) -> bool {
        self.named_settings.contains_key(STRICT_ZONES)
    }

    /// Returns whether the backup has no write that began after `time_ms`.
    pub fn precedes(&self, time_ms: u64) -> bool {
        let assumed_ms = self.cut_time_ms.saturating_add(CUT_DURATION_MS_ASSUMED);
        self.cut_end_ms.unwrap_or(assumed_ms) <= time_ms
    }

    /// Returns the data files of all shards of the keyspace.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.shards.iter().flat_map(ShardManifest::objects)
    }
}

impl Manifest {
    /// Creates the manifest of a backup made by this release.
    pub fn new(id: BackupId, cluster: String, all: bool, keyspaces: Vec<KeyspaceManifest>) -> Self {
        let shards = keyspaces.iter().flat_map(|keyspace| &keyspace.shards);
        let layers = shards.flat_map(|shard| &shard.layers);
        let formats = layers.map(|layer| match (layer.counts.large_maps, layer.counts.maps) {
            (1.., _) => FORMAT_WITH_LARGE_MAPS,
            (0, 1..) => FORMAT_WITH_MAPS,
            (0, 0) => FORMAT,
        });
        let has_hash_tags = keyspaces.iter().any(|keyspace| keyspace.hash_tags);
        let formats = formats.chain(has_hash_tags.then_some(FORMAT_WITH_HASH_TAGS));
        let is_strict = keyspaces.iter().any(KeyspaceManifest::has_strict_zones);
        let formats = formats.chain(is_strict.then_some(FORMAT_WITH_STRICT_ZONES));
        Self {
            format: formats.max().unwrap_or(FORMAT),
            id,
            cluster,
            cluster_id: None,
            has_users: None,
            encryption_keys: BTreeSet::new(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            all,
            keyspaces,
            missing: Vec::new(),
        }
    }

    /// Returns the manifest with `missing` recorded as the keyspaces that could not be backed up.
    #[must_use]
    pub fn with_missing(self, missing: Vec<MissingKeyspace>) -> Self {
        Self {
            all: self.all && missing.is_empty(),
            missing,
            ..self
        }
    }

    /// Returns the time at which the backup was taken, in Unix milliseconds.
    ///
    /// This is the time that the cluster reported, not the time in the backup's id, because the
    /// clock of the machine that chose the id may be wrong.
    pub fn taken_ms(&self) -> u64 {
        let cuts = self.keyspaces.iter().map(|keyspace| keyspace.cut_time_ms);
        cuts.max().unwrap_or_else(|| self.id.started_ms())
    }

    /// Returns the names of the keyspaces that were requested but could not be backed up.
    pub fn missing_names(&self) -> Vec<&str> {
        self.missing
            .iter()
            .map(|keyspace| keyspace.name.as_str())
            .collect()
    }

    /// Serializes the manifest to its stored form, JSON.
    pub fn to_bytes(&self) -> Vec<u8> {
        // A manifest contains only strings, numbers and lists, so serialization cannot fail.
        serde_json::to_vec(self).unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// Parses a stored manifest. The format version is checked before any other field.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ReadError> {
        #[derive(Deserialize)]
        struct FormatHeader {
            format: u32,
        }
        let malformed = |error: serde_json::Error| ReadError::Malformed(error.to_string());
        let header: FormatHeader = serde_json::from_slice(bytes).map_err(malformed)?;
        if !(FORMAT..=FORMAT_WITH_STRICT_ZONES).contains(&header.format) {
            return Err(ReadError::UnsupportedFormat(header.format));
        }
        serde_json::from_slice(bytes).map_err(malformed)
    }

    /// Returns the keyspace called `name`, or all keyspaces if there is no name.
    pub fn selected<'a>(
        &'a self,
        name: Option<&'a str>,
    ) -> impl Iterator<Item = &'a KeyspaceManifest> {
        self.keyspaces
            .iter()
            .filter(move |keyspace| name.is_none_or(|name| keyspace.name == name))
    }

    /// Returns the keyspace called `name`, if the backup contains it.
    pub fn keyspace(&self, name: &str) -> Option<&KeyspaceManifest> {
        self.keyspaces.iter().find(|keyspace| keyspace.name == name)
    }

    /// Returns the ids of the shard logs that were read. A shard that was read without a quorum has
    /// none.
    pub(crate) fn log_ids(&self) -> impl Iterator<Item = &str> {
        let shards = self.keyspaces.iter().flat_map(|keyspace| &keyspace.shards);
        let logs = shards.map(|shard| shard.place.log.as_str());
        logs.filter(|log| !log.is_empty())
    }

    /// Returns all data files that the backup needs, including those written by earlier backups.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.keyspaces.iter().flat_map(KeyspaceManifest::objects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_round_trips() {
        let position = LogPlace {
            log: u64::MAX,
            index: 7,
        };
        let shard = ShardManifest {
            place: LogPosition::from(&position),
            ..ShardManifest::default()
        };
        assert_eq!(shard.place.to_wire(), Some(position));
        let keyspace = KeyspaceManifest {
            name: "orders".to_owned(),
            settings: Settings::default(),
            cut_time_ms: 5,
            zone: "a".to_owned(),
            cut_end_ms: None,
            stale: false,
            named_settings: std::collections::BTreeMap::new(),
            hash_tags: false,
            token_epoch: 0,
            zones_not_heard: vec!["b".to_owned()],
            shards: vec![shard],
        };
        let manifest = Manifest::new(
            BackupId::from_ms(1_000),
            "demo".to_owned(),
            true,
            vec![keyspace],
        );
        assert_eq!(Manifest::from_bytes(&manifest.to_bytes()), Ok(manifest));
    }

    #[test]
    fn only_a_manifest_with_hash_tags_has_the_format_that_earlier_releases_reject() {
        let read = |hash_tags: bool| {
            let keyspace = KeyspaceManifest {
                name: "orders".to_owned(),
                settings: Settings::default(),
                cut_time_ms: 5,
                zone: "a".to_owned(),
                cut_end_ms: None,
                stale: false,
                named_settings: std::collections::BTreeMap::new(),
                hash_tags,
                token_epoch: 0,
                zones_not_heard: Vec::new(),
                shards: Vec::new(),
            };
            let id = BackupId::from_ms(1_000);
            let written = Manifest::new(id, "demo".to_owned(), true, vec![keyspace]);
            let read = Manifest::from_bytes(&written.to_bytes()).unwrap();
            (read.format, read.keyspaces[0].hash_tags)
        };

        assert_eq!(read(true), (FORMAT_WITH_HASH_TAGS, true));
        assert_eq!(read(false), (FORMAT, false));
    }

    #[test]
    fn missing_keyspace_clears_the_all_flag_for_earlier_releases() {
        let complete = Manifest::new(
            BackupId::from_ms(1_000),
            "demo".to_owned(),
            true,
            Vec::new(),
        );
        assert!(complete.clone().with_missing(Vec::new()).all);
        let missing = MissingKeyspace {
            name: "prices".to_owned(),
            why: "zone b does not answer".to_owned(),
        };
        let read = Manifest::from_bytes(&complete.with_missing(vec![missing]).to_bytes()).unwrap();
        assert!(!read.all);
        assert_eq!(read.missing_names(), ["prices"]);
    }

    #[test]
    fn unknown_format_version_is_rejected_regardless_of_other_fields() {
        let later = br#"{"format":6,"shape":"unheard of"}"#;
        assert_eq!(
            Manifest::from_bytes(later),
            Err(ReadError::UnsupportedFormat(6))
        );
        let truncated = br#"{"format":1,"id":"2026"#;
        let read = Manifest::from_bytes(truncated);
        assert!(matches!(read, Err(ReadError::Malformed(_))), "{read:?}");
    }
}
