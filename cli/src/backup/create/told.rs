//! Prints the result of a backup, as text or JSON.

use std::time::Duration;

use meridian_backup::{Counts, Id, Keyspace, Manifest, Object, Shard, paths};
use serde_json::{Value, json};

use crate::app::App;
use crate::exit::Failure;
use crate::{human, json as shapes};

/// Prints the report of a finished backup.
pub(super) fn tell(
    app: &mut App<'_>,
    manifest: &Manifest,
    place: &str,
    time: Duration,
) -> Result<(), Failure> {
    let rows: Vec<Row<'_>> = manifest
        .keyspaces
        .iter()
        .map(|keyspace| Row::of(manifest.id, keyspace))
        .collect();
    let bytes = rows.iter().map(|row| row.bytes).sum();
    if app.out.json {
        app.out.object(&json!({
            "id": manifest.id.to_string(),
            "keyspaces": rows.iter().map(Row::to_json).collect::<Vec<_>>(),
            "missing": manifest.missing_names(),
            "bytes": bytes,
            "seconds": time.as_secs_f64(),
        }))?;
        return Ok(());
    }
    let cells: Vec<_> = rows.iter().map(Row::cells).collect();
    let head = ["keyspace", "source zone", "type", "keys", "size"];
    app.out.line(&human::table(head, &cells))?;
    let (stored, time) = (human::bytes(bytes), human::age(time));
    let id = manifest.id;
    let missing = manifest.missing_names().join(", ");
    app.out.line(&if missing.is_empty() {
        format!("backup {id} completed: wrote {stored} to {place} in {time}")
    } else {
        format!("backup {id} is partial (missing keyspaces: {missing}): wrote {stored} to {place} in {time}")
    })?;
    Ok(())
}

/// The report for one keyspace.
struct Row<'a> {
    keyspace: &'a Keyspace,
    /// The number of non-empty shards that build on an earlier backup. `full` counts the other
    /// non-empty shards.
    grown: usize,
    full: usize,
    counts: Counts,
    bytes: u64,
}

impl<'a> Row<'a> {
    fn of(id: Id, keyspace: &'a Keyspace) -> Self {
        let folder = paths::folder(id);
        let is_own = |object: &&Object| object.path.starts_with(&folder);
        let layers = keyspace.shards.iter().flat_map(|shard| &shard.layers);
        let own = layers.filter(|layer| layer.objects.iter().any(|object| is_own(&object)));
        let own = own.map(|layer| layer.counts);
        let held = keyspace
            .shards
            .iter()
            .filter(|shard| !shard.layers.is_empty());
        let (full, grown): (Vec<&Shard>, Vec<&Shard>) =
            held.partition(|shard| shard.objects().all(|object| is_own(&object)));
        let objects = keyspace.objects().filter(is_own);
        Self {
            keyspace,
            grown: grown.len(),
            full: full.len(),
            counts: own.fold(Counts::default(), Counts::and),
            bytes: objects.map(|object| object.bytes).sum(),
        }
    }

    fn cells(&self) -> [String; 5] {
        let copied = match (self.full, self.grown) {
            (_, 0) => "full".to_owned(),
            (0, _) => "incremental".to_owned(),
            (full, _) => format!(
                "incremental ({} full)",
                human::counted(full, "shard", "shards")
            ),
        };
        [
            self.keyspace.name.clone(),
            self.keyspace.zone.clone(),
            copied,
            (self.counts.keys + self.counts.gone).to_string(),
            human::bytes(self.bytes),
        ]
    }

    fn to_json(&self) -> Value {
        json!({
            "keyspace": self.keyspace.name,
            "zone": self.keyspace.zone,
            "zones_not_heard": self.keyspace.zones_not_heard,
            "cut_at": shapes::time(self.keyspace.cut_time_ms),
            "shards": self.keyspace.shards.len(),
            "shards_in_full": self.full,
            "keys": self.counts.keys,
            "gone": self.counts.gone,
            "leased": self.counts.leased,
            "bytes": self.bytes,
        })
    }
}
