//! The `kv backup list`, `show` and `verify` commands, which inspect the backups in a destination.

use std::collections::BTreeMap;

use meridian_backup::{Keyspace, Manifest, Missing, Object, paths};
use serde_json::json;

use super::dest::Dest;
use super::shelf;
use crate::app::App;
use crate::args::{BackupShowArgs, DestArgs};
use crate::exit::{Done, Failure, Outcome};
use crate::{human, json as shapes};

pub(crate) async fn list(app: &mut App<'_>, args: DestArgs) -> Outcome {
    let dest = Dest::to_read(&args.place).await?;
    let listed = dest.list().await?;
    let (mut rows, mut unread) = (Vec::new(), Vec::new());
    for (id, manifest) in shelf::newest_first(&dest, &listed).await.into_iter().rev() {
        let manifest = match manifest {
            Ok(manifest) => manifest,
            Err(failure) => {
                unread.push((id, failure));
                continue;
            }
        };
        if app.out.json {
            app.out.object(&summary(&manifest))?;
        } else {
            rows.push(row(&manifest));
        }
    }
    if !rows.is_empty() {
        let head = ["backup", "keyspaces", "cluster", "size", "restore size"];
        app.out.line(&human::table(head, &rows))?;
    }
    for path in listed.keys() {
        if let Some(paths::Part::Running(id)) = paths::part(path)
            && !listed.contains_key(&paths::manifest(id))
        {
            app.out.hint(&format!(
                "backup {id} is unfinished: it is still running or was interrupted"
            ));
        }
    }
    for (id, failure) in &unread {
        let why = human::reason(failure);
        app.out.note(&format!("backup {id} cannot be read: {why}"));
    }
    if unread.is_empty() {
        Ok(Done::AsAsked)
    } else {
        Err(Failure::some_failed())
    }
}

fn row(manifest: &Manifest) -> [String; 5] {
    let names = manifest.keyspaces.iter().map(|one| one.name.as_str());
    let mut names = names.collect::<Vec<_>>().join(", ");
    if !manifest.missing.is_empty() {
        names = format!("{names} (missing: {})", manifest.missing_names().join(", "));
    }
    [
        manifest.id.to_string(),
        names,
        manifest.cluster.clone(),
        human::bytes(own(manifest)),
        human::bytes(length(manifest.objects())),
    ]
}

fn summary(manifest: &Manifest) -> serde_json::Value {
    json!({
        "id": manifest.id.to_string(),
        "cluster": manifest.cluster,
        "all": manifest.all,
        "keyspaces": manifest.keyspaces.iter().map(|one| one.name.as_str()).collect::<Vec<_>>(),
        "missing": manifest.missing_names(),
        "taken_at": shapes::time(manifest.taken_ms()),
        "bytes": own(manifest),
        "needs_bytes": length(manifest.objects()),
    })
}

/// Returns the number of bytes that this backup wrote, excluding the objects of earlier backups.
fn own(manifest: &Manifest) -> u64 {
    let folder = paths::folder(manifest.id);
    length(
        manifest
            .objects()
            .filter(|object| object.path.starts_with(&folder)),
    )
}

fn length<'a>(objects: impl Iterator<Item = &'a Object>) -> u64 {
    // Each object belongs to exactly one layer of one shard.
    let by_path: BTreeMap<&str, u64> = objects.map(|one| (one.path.as_str(), one.bytes)).collect();
    by_path.values().sum()
}

pub(crate) async fn show(app: &mut App<'_>, args: BackupShowArgs) -> Outcome {
    let dest = Dest::to_read(&args.dest.place).await?;
    let manifest = shelf::find(&dest, args.at.at, |_| true).await?;
    let manifest = manifest.ok_or_else(|| shelf::empty(&dest))?;
    if app.out.json {
        for keyspace in &manifest.keyspaces {
            app.out.object(&details(&manifest, keyspace))?;
        }
        return Ok(Done::AsAsked);
    }
    let (id, cluster, release) = (manifest.id, &manifest.cluster, &manifest.release);
    app.out.line(&format!(
        "backup {id} of cluster {cluster}, created by kv {release}"
    ))?;
    let rows = manifest.keyspaces.iter().map(|keyspace| {
        let layers = keyspace.shards.iter().map(|shard| shard.layers.len());
        [
            keyspace.name.clone(),
            shapes::time(keyspace.cut_time_ms),
            keyspace.zone.clone(),
            policy(keyspace).mode,
            keyspace.shards.len().to_string(),
            layers.max().unwrap_or(0).to_string(),
            human::bytes(length(keyspace.objects())),
        ]
    });
    let head = [
        "keyspace",
        "snapshot time",
        "source zone",
        "mode",
        "shards",
        "layers",
        "restore size",
    ];
    app.out
        .line(&human::table(head, &rows.collect::<Vec<_>>()))?;
    for keyspace in manifest
        .keyspaces
        .iter()
        .filter(|one| !one.zones_not_heard.is_empty())
    {
        let zones = keyspace.zones_not_heard.join(", ");
        let name = &keyspace.name;
        app.out
            .line(&format!("the backup of keyspace {name} may be missing the latest writes from these zones: {zones}"))?;
    }
    for Missing { name, why } in &manifest.missing {
        app.out
            .line(&format!("keyspace {name} could not be backed up: {why}"))?;
    }
    Ok(Done::AsAsked)
}

fn policy(keyspace: &Keyspace) -> meridian_client::proto::admin::v1::Policy {
    keyspace.settings.clone().into()
}

fn details(manifest: &Manifest, keyspace: &Keyspace) -> serde_json::Value {
    let policy = policy(keyspace);
    json!({
        "id": manifest.id.to_string(),
        "cluster": manifest.cluster,
        "release": manifest.release,
        "keyspace": keyspace.name,
        "missing": manifest.missing_names(),
        "cut_at": shapes::time(keyspace.cut_time_ms),
        "zone": keyspace.zone,
        "zones_not_heard": keyspace.zones_not_heard,
        "mode": policy.mode,
        "zones": policy.zones,
        "shards": keyspace.shards.len(),
        "needs_bytes": length(keyspace.objects()),
    })
}

/// Runs `kv backup verify`, which reads and verifies every object that a backup needs.
pub(crate) async fn verify(app: &mut App<'_>, args: BackupShowArgs) -> Outcome {
    let dest = Dest::to_read(&args.dest.place).await?;
    let manifest = shelf::find(&dest, args.at.at, |_| true).await?;
    let manifest = manifest.ok_or_else(|| shelf::empty(&dest))?;
    let bar = super::progress_bar(app.out);
    let mut rows = Vec::new();
    for keyspace in &manifest.keyspaces {
        bar.set_message(keyspace.name.clone());
        let counts = super::reading::verify(&dest, keyspace, &bar).await?;
        if app.out.json {
            app.out.object(&json!({
                "id": manifest.id.to_string(),
                "keyspace": keyspace.name,
                "keys": counts.keys,
                "conflicts": counts.conflicts,
                "expiring": counts.expiring,
                "leased": counts.leased,
            }))?;
        }
        let counts = [
            counts.keys,
            counts.conflicts,
            counts.expiring,
            counts.leased,
        ];
        let [keys, conflicts, expiring, leased] = counts.map(|count| count.to_string());
        rows.push([keyspace.name.clone(), keys, conflicts, expiring, leased]);
    }
    bar.finish_and_clear();
    if !app.out.json {
        let head = [
            "keyspace",
            "keys",
            "in conflict",
            "expiring",
            "leased (excluded)",
        ];
        app.out.line(&human::table(head, &rows))?;
        let id = manifest.id;
        app.out.line(&format!(
            "backup {id} verified: all files match their checksums"
        ))?;
    }
    whole(app, &manifest)
}

/// Returns the outcome of a command that has processed an entire backup. If the backup is partial,
/// prints the missing keyspaces and fails.
pub(super) fn whole(app: &mut App<'_>, manifest: &Manifest) -> Outcome {
    if manifest.missing.is_empty() {
        return Ok(Done::AsAsked);
    }
    let missing = manifest.missing_names().join(", ");
    app.out.note(&format!(
        "backup {} is partial (missing keyspaces: {missing})",
        manifest.id
    ));
    Err(Failure::some_failed())
}
