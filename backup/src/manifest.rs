//! The manifest: what a backup holds, and where.
//!
//! Invariant: later releases read it. What changes the meaning of a field, or cannot be left out, takes the next format number.

use meridian_proto::admin::v1::LogPlace;
use serde::{Deserialize, Serialize};

use crate::{Counts, Damage, Digest, Id, Settings};

/// The format that is written: that of manifests, objects and of the place of backups as a whole.
pub const FORMAT: u32 = 1;

/// That of a manifest whose backup has maps. Earlier releases refuse it: they would restore their texts.
pub const FORMAT_WITH_MAPS: u32 = 2;

/// Layers of one shard: as many objects are open at a time while it is read. Past it the shard is copied in full again.
pub const LAYERS_MAX: usize = 32;

/// One backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// Its name.
    pub id: Id,
    /// The cluster that it is of.
    pub cluster: String,
    /// The release of `kv` that has made it.
    pub release: String,
    /// It has every keyspace that the cluster had. Never where one is missing: earlier releases go by this alone.
    pub all: bool,
    /// By name.
    pub keyspaces: Vec<Keyspace>,
    /// Keyspaces that were to be in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// A keyspace that a backup was to have, and does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    /// Its name.
    pub name: String,
    /// What was in the way, in words.
    pub why: String,
}

/// A keyspace at one point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyspace {
    /// Its name.
    pub name: String,
    /// How it was replicated.
    pub settings: Settings,
    /// When the cut was taken, in milliseconds since 1970.
    pub cut_time_ms: u64,
    /// Where it was read.
    pub zone: String,
    /// Zones whose latest writes may be lacking.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones_not_heard: Vec<String>,
    /// By their numbers.
    pub shards: Vec<Shard>,
}

/// A shard, as layers that lie one on the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// Where it stood in its log.
    pub place: Place,
    /// Of all that it held, where somebody has read all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// The oldest first.
    pub layers: Vec<Layer>,
}

/// A place in the log of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// Which log, in hexadecimal: programs read JSON's numbers as floats.
    log: String,
    index: u64,
}

/// Entries of one shard, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// What it holds.
    pub counts: Counts,
    /// In the order of their keys.
    pub objects: Vec<Object>,
}

/// A file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// From the place of backups.
    pub path: String,
    /// Its length.
    pub bytes: u64,
    /// Blake3 of its bytes, in hexadecimal.
    pub blake3: String,
}

impl From<&LogPlace> for Place {
    fn from(place: &LogPlace) -> Self {
        Self {
            log: format!("{:016x}", place.log),
            index: place.index,
        }
    }
}

impl Place {
    /// As nodes take it; `None` where it is none.
    pub fn to_wire(&self) -> Option<LogPlace> {
        Some(LogPlace {
            log: u64::from_str_radix(&self.log, 16).ok()?,
            index: self.index,
        })
    }
}

impl Shard {
    /// What all of its layers hold.
    pub fn counts(&self) -> Counts {
        let layers = self.layers.iter().map(|layer| layer.counts);
        layers.fold(Counts::default(), Counts::and)
    }

    /// The files that it needs.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.layers.iter().flat_map(|layer| &layer.objects)
    }
}

impl Keyspace {
    /// The files that it needs.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.shards.iter().flat_map(Shard::objects)
    }
}

impl Manifest {
    /// The manifest of a backup that this release has made.
    pub fn new(id: Id, cluster: String, all: bool, keyspaces: Vec<Keyspace>) -> Self {
        let shards = keyspaces.iter().flat_map(|keyspace| &keyspace.shards);
        let has_maps = shards
            .flat_map(|shard| &shard.layers)
            .any(|layer| layer.counts.maps > 0);
        Self {
            format: if has_maps { FORMAT_WITH_MAPS } else { FORMAT },
            id,
            cluster,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            all,
            keyspaces,
            missing: Vec::new(),
        }
    }

    /// The same, without these keyspaces.
    #[must_use]
    pub fn lacking(self, missing: Vec<Missing>) -> Self {
        Self {
            all: self.all && missing.is_empty(),
            missing,
            ..self
        }
    }

    /// When it was taken, by the clock that the cluster agrees on: that of the machine which named it may be wrong. In milliseconds since
    /// 1970.
    pub fn taken_ms(&self) -> u64 {
        let cuts = self.keyspaces.iter().map(|keyspace| keyspace.cut_time_ms);
        cuts.max().unwrap_or_else(|| self.id.begun_ms())
    }

    /// Names of the keyspaces that it was to have, and does not.
    pub fn missing_names(&self) -> Vec<&str> {
        self.missing.iter().map(|one| one.name.as_str()).collect()
    }

    /// As it is stored.
    pub fn to_bytes(&self) -> Vec<u8> {
        // Names, numbers and lists of them: nothing that JSON could refuse.
        serde_json::to_vec(self).unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// Reads it. The format is looked at before all else.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Damage> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let senseless = |error: serde_json::Error| Damage::Senseless(error.to_string());
        let head: Head = serde_json::from_slice(bytes).map_err(senseless)?;
        if ![FORMAT, FORMAT_WITH_MAPS].contains(&head.format) {
            return Err(Damage::Format(head.format));
        }
        serde_json::from_slice(bytes).map_err(senseless)
    }

    /// The keyspace of that name.
    pub fn keyspace(&self, name: &str) -> Option<&Keyspace> {
        self.keyspaces.iter().find(|keyspace| keyspace.name == name)
    }

    /// The files that it needs.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.keyspaces.iter().flat_map(Keyspace::objects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_comes_back_from_its_bytes() {
        let place = LogPlace {
            log: u64::MAX,
            index: 7,
        };
        let shard = Shard {
            place: Place::from(&place),
            ..Shard::default()
        };
        assert_eq!(shard.place.to_wire(), Some(place));
        let keyspace = Keyspace {
            name: "orders".to_owned(),
            settings: Settings::default(),
            cut_time_ms: 5,
            zone: "a".to_owned(),
            zones_not_heard: vec!["b".to_owned()],
            shards: vec![shard],
        };
        let manifest = Manifest::new(Id::at(1_000), "demo".to_owned(), true, vec![keyspace]);
        assert_eq!(Manifest::from_bytes(&manifest.to_bytes()), Ok(manifest));
    }

    #[test]
    fn a_backup_that_lacks_a_keyspace_is_none_of_all_for_earlier_releases_either() {
        let whole = Manifest::new(Id::at(1_000), "demo".to_owned(), true, Vec::new());
        assert!(whole.clone().lacking(Vec::new()).all);
        let missing = Missing {
            name: "prices".to_owned(),
            why: "zone b does not answer".to_owned(),
        };
        let read = Manifest::from_bytes(&whole.lacking(vec![missing]).to_bytes()).unwrap();
        assert!(!read.all);
        assert_eq!(read.missing_names(), ["prices"]);
    }

    #[test]
    fn a_format_that_is_not_known_is_refused_by_its_number_whatever_else_stands_there() {
        let later = br#"{"format":3,"shape":"unheard of"}"#;
        assert_eq!(Manifest::from_bytes(later), Err(Damage::Format(3)));
        let half = br#"{"format":1,"id":"2026"#;
        let read = Manifest::from_bytes(half);
        assert!(matches!(read, Err(Damage::Senseless(_))), "{read:?}");
    }
}
