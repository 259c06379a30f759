//! Prints the result of a backup, as text or JSON.

use std::time::Duration;

use meridian_backup::{
    BackupId, EntryCounts, KeyspaceManifest, Manifest, ObjectRef, ShardManifest, paths,
};
use serde_json::{Value, json};

use crate::app::App;
use crate::exit::Failure;
use crate::{human_format, json};

/// Prints the report of a finished backup.
pub(super) fn print(
    app: &mut App<'_>,
    manifest: &Manifest,
    location: &str,
    elapsed: Duration,
) -> Result<(), Failure> {
    let rows: Vec<KeyspaceReport<'_>> = manifest
        .keyspaces
        .iter()
        .map(|keyspace| KeyspaceReport::new(manifest.id, keyspace))
        .collect();
    let bytes = rows.iter().map(|row| row.bytes).sum();
    if app.out.json {
        app.out.object(&json!({
            "id": manifest.id.to_string(),
            "keyspaces": rows.iter().map(KeyspaceReport::to_json).collect::<Vec<_>>(),
            "missing": manifest.missing_names(),
            "bytes": bytes,
            "seconds": elapsed.as_secs_f64(),
        }))?;
        return Ok(());
    }
    let cells: Vec<_> = rows.iter().map(KeyspaceReport::cells).collect();
    let header = ["keyspace", "source zone", "type", "keys", "size"];
    app.out.line(&human_format::table(header, &cells))?;
    let (stored, elapsed) = (human_format::bytes(bytes), human_format::age(elapsed));
    let id = manifest.id;
    let missing = manifest.missing_names().join(", ");
    app.out.line(&if missing.is_empty() {
        format!("backup {id} completed: wrote {stored} to {location} in {elapsed}")
    } else {
        format!("backup {id} is partial (missing keyspaces: {missing}): wrote {stored} to {location} in {elapsed}")
    })?;
    Ok(())
}

/// A summary of one keyspace's backup, as printed by `kv backup create`.
struct KeyspaceReport<'a> {
    keyspace: &'a KeyspaceManifest,
    /// The number of non-empty shards that build on an earlier backup. `full` counts the other
    /// non-empty shards.
    incremental: usize,
    full: usize,
    counts: EntryCounts,
    bytes: u64,
}

impl<'a> KeyspaceReport<'a> {
    fn new(id: BackupId, keyspace: &'a KeyspaceManifest) -> Self {
        let dir = paths::backup_dir(id);
        let is_own = |object: &&ObjectRef| object.path.starts_with(&dir);
        let layers = keyspace.shards.iter().flat_map(|shard| &shard.layers);
        let own = layers.filter(|layer| layer.objects.iter().any(|object| is_own(&object)));
        let own = own.map(|layer| layer.counts);
        let non_empty = keyspace
            .shards
            .iter()
            .filter(|shard| !shard.layers.is_empty());
        let (full, incremental): (Vec<&ShardManifest>, Vec<&ShardManifest>) =
            non_empty.partition(|shard| shard.objects().all(|object| is_own(&object)));
        let objects = keyspace.objects().filter(is_own);
        Self {
            keyspace,
            incremental: incremental.len(),
            full: full.len(),
            counts: own.fold(EntryCounts::default(), EntryCounts::combine),
            bytes: objects.map(|object| object.bytes).sum(),
        }
    }

    fn cells(&self) -> [String; 5] {
        let kind = match (self.full, self.incremental) {
            _ if self.keyspace.stale => "full, possibly stale".to_owned(),
            (_, 0) => "full".to_owned(),
            (0, _) => "incremental".to_owned(),
            (full, _) => format!(
                "incremental ({} full)",
                human_format::pluralize(full, "shard", "shards")
            ),
        };
        [
            self.keyspace.name.clone(),
            self.keyspace.zone.clone(),
            kind,
            (self.counts.keys + self.counts.gone).to_string(),
            human_format::bytes(self.bytes),
        ]
    }

    fn to_json(&self) -> Value {
        json!({
            "keyspace": self.keyspace.name,
            "zone": self.keyspace.zone,
            "zones_not_heard": self.keyspace.zones_not_heard,
            "stale": self.keyspace.stale,
            "cut_at": json::time(self.keyspace.cut_time_ms),
            "shards": self.keyspace.shards.len(),
            "shards_in_full": self.full,
            "keys": self.counts.keys,
            "gone": self.counts.gone,
            "leased": self.counts.leased,
            "bytes": self.bytes,
        })
    }
}
