//! Describes what a salvage has lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use meridian_causal::parent_key;
use meridian_core::Error;
use meridian_core::ids::KeyspaceId;
use meridian_core::salvage::SalvagedShard;
use meridian_core::store::keys::{CatalogKey, RecordKind, VersionKey};
use meridian_storage::{Read, SalvageLoss, StorageError};

pub(super) struct SalvageReport {
    summary: Vec<String>,
    /// The keyspace and the key of each discarded change that was still readable.
    discarded_keys: BTreeSet<(String, Vec<u8>)>,
}

impl SalvageReport {
    pub(super) fn new(
        store: &dyn Read,
        cause: &StorageError,
        loss: &SalvageLoss,
        shards: &[SalvagedShard],
    ) -> Result<Self, Error> {
        let names = keyspace_names(store)?;
        let name_of = |id: KeyspaceId| {
            names
                .get(&id)
                .cloned()
                .unwrap_or_else(|| format!("#{}", id.0))
        };
        let mut discarded_keys = BTreeSet::new();
        let changed = loss.log.discarded_keys.iter();
        for key in changed.filter(|key| key.first() == Some(&RecordKind::Version.number())) {
            let keyspace = name_of(VersionKey::shard_prefix(key)?.keyspace);
            discarded_keys.insert((keyspace, parent_key(VersionKey::user_key(key)?).to_vec()));
        }

        let mut summary = vec![format!("the store could not be opened: {cause}")];
        if loss.log.is_rolled_back {
            summary.extend(last_kept_ms(shards).into_iter().map(
                |(id, (time_ms, is_only_voter))| {
                    let time = humantime::format_rfc3339_millis(
                        UNIX_EPOCH + Duration::from_millis(time_ms),
                    );
                    let fate = if is_only_voter {
                        "are lost unless another zone has them"
                    } else {
                        "return from the other replicas"
                    };
                    format!(
                        "keyspace {} is kept through {time}; later writes {fate}",
                        name_of(id)
                    )
                },
            ));
            summary.push(format!(
                "the discarded writes changed at least {} keys; those in the damaged part itself cannot be listed",
                discarded_keys.len()
            ));
        } else {
            summary.push("no applied write is lost".to_owned());
        }
        if loss.log.has_stream_gaps {
            summary.push(
                "logs were incomplete: replicas are refilled, and watches may have to start again"
                    .to_owned(),
            );
        }
        if !loss.value_files.is_empty() {
            summary.push(format!(
                "the value files {:?} are missing; `kv scrub` lists the keys whose values they held",
                loss.value_files
            ));
        }
        Ok(Self {
            summary,
            discarded_keys,
        })
    }

    pub(super) fn summary(&self) -> &[String] {
        &self.summary
    }

    /// Returns the summary, an empty line, and a line for each discarded key.
    pub(super) fn to_text(&self) -> String {
        let keys = self
            .discarded_keys
            .iter()
            .map(|(keyspace, key)| format!("{keyspace}\t{}", key.escape_ascii()));
        let lines = self
            .summary
            .iter()
            .cloned()
            .chain([String::new()])
            .chain(keys);
        lines.map(|line| line + "\n").collect()
    }
}

fn keyspace_names(store: &dyn Read) -> Result<BTreeMap<KeyspaceId, String>, Error> {
    let key = CatalogKey::encode();
    let Some(record) = store.get(&key)? else {
        return Ok(BTreeMap::new());
    };
    let (_, catalog) = CatalogKey::decode_record(&key, &record)?;
    Ok(catalog
        .keyspaces
        .values()
        .map(|keyspace| (keyspace.id, keyspace.name.clone()))
        .collect())
}

/// Returns the time of each keyspace's last kept command, and whether any of its groups has no other voter.
fn last_kept_ms(shards: &[SalvagedShard]) -> BTreeMap<KeyspaceId, (u64, bool)> {
    let mut keyspaces: BTreeMap<KeyspaceId, (u64, bool)> = BTreeMap::new();
    for shard in shards {
        let (time_ms, is_only_voter) = keyspaces.entry(shard.group.keyspace).or_default();
        *time_ms = shard.kept_through.wall_ms().max(*time_ms);
        *is_only_voter |= shard.is_only_voter;
    }
    keyspaces
}
