//! The `kv backup list`, `show` and `verify` commands, which inspect the backups in a destination.

use std::collections::BTreeMap;

use meridian_backup::{KeyspaceManifest, Manifest, MissingKeyspace, ObjectRef, paths};
use serde_json::json;

use super::dest::BackupDestination;
use super::find_backups;
use crate::app::App;
use crate::args::{BackupShowArgs, DestArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

pub(crate) async fn list(app: &mut App<'_>, args: DestArgs) -> CommandResult {
    let dest = BackupDestination::open_for_read(&args).await?;
    let listing = dest.list().await?;
    let (mut rows, mut unreadable) = (Vec::new(), Vec::new());
    for (id, manifest) in find_backups::newest_first(&dest, &listing)
        .await
        .into_iter()
        .rev()
    {
        let manifest = match manifest {
            Ok(manifest) => manifest,
            Err(failure) => {
                unreadable.push((id, failure));
                continue;
            }
        };
        if app.out.json {
            app.out.object(&summary_json(&manifest))?;
        } else {
            rows.push(table_row(&manifest));
        }
    }
    if !rows.is_empty() {
        let header = ["backup", "keyspaces", "cluster", "size", "restore size"];
        app.out.line(&human_format::table(header, &rows))?;
    }
    for path in listing.keys() {
        if let Some(paths::FileKind::Running(id)) = paths::classify(path)
            && !listing.contains_key(&paths::manifest(id))
        {
            app.out.hint(&format!(
                "backup {id} is unfinished: it is still running or was interrupted"
            ));
        }
    }
    for (id, failure) in &unreadable {
        let reason = human_format::failure_reason(failure);
        app.out
            .note(&format!("backup {id} cannot be read: {reason}"));
    }
    if unreadable.is_empty() {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::some_failed())
    }
}

fn table_row(manifest: &Manifest) -> [String; 5] {
    let names = manifest.keyspaces.iter().map(|keyspace| {
        format!(
            "{}{}",
            keyspace.name,
            if keyspace.stale {
                " (possibly stale)"
            } else {
                ""
            }
        )
    });
    let mut names = names.collect::<Vec<_>>().join(", ");
    if !manifest.missing.is_empty() {
        names = format!("{names} (missing: {})", manifest.missing_names().join(", "));
    }
    [
        manifest.id.to_string(),
        names,
        manifest.cluster.clone(),
        human_format::bytes(written_bytes(manifest)),
        human_format::bytes(total_bytes(manifest.objects())),
    ]
}

fn summary_json(manifest: &Manifest) -> serde_json::Value {
    json!({
        "id": manifest.id.to_string(),
        "cluster": manifest.cluster,
        "all": manifest.all,
        "keyspaces": manifest.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect::<Vec<_>>(),
        "missing": manifest.missing_names(),
        "stale": manifest.keyspaces.iter().filter(|keyspace| keyspace.stale).map(|keyspace| &keyspace.name).collect::<Vec<_>>(),
        "taken_at": json::time(manifest.taken_ms()),
        "bytes": written_bytes(manifest),
        "needs_bytes": total_bytes(manifest.objects()),
    })
}

/// Returns the number of bytes that this backup wrote, excluding the data files that it reuses from
/// earlier backups.
fn written_bytes(manifest: &Manifest) -> u64 {
    let dir = paths::backup_dir(manifest.id);
    total_bytes(
        manifest
            .objects()
            .filter(|object| object.path.starts_with(&dir)),
    )
}

fn total_bytes<'a>(objects: impl Iterator<Item = &'a ObjectRef>) -> u64 {
    // Each object belongs to exactly one layer of one shard.
    let by_path: BTreeMap<&str, u64> = objects
        .map(|object| (object.path.as_str(), object.bytes))
        .collect();
    by_path.values().sum()
}

pub(crate) async fn show(app: &mut App<'_>, args: BackupShowArgs) -> CommandResult {
    let dest = BackupDestination::open_for_read(&args.dest).await?;
    let manifest = find_backups::find(&dest, args.at.at, None, |_| true).await?;
    let manifest = manifest.ok_or_else(|| find_backups::no_backup_error(&dest))?;
    if app.out.json {
        for keyspace in &manifest.keyspaces {
            app.out.object(&keyspace_json(&manifest, keyspace))?;
        }
        return Ok(CommandStatus::Success);
    }
    let (id, cluster, release) = (manifest.id, &manifest.cluster, &manifest.release);
    app.out.line(&format!(
        "backup {id} of cluster {cluster}, created by kv {release}"
    ))?;
    let rows = manifest.keyspaces.iter().map(|keyspace| {
        let layers = keyspace.shards.iter().map(|shard| shard.layers.len());
        [
            keyspace.name.clone(),
            json::time(keyspace.cut_time_ms),
            keyspace.zone.clone(),
            policy(keyspace).mode,
            keyspace.shards.len().to_string(),
            layers.max().unwrap_or(0).to_string(),
            human_format::bytes(total_bytes(keyspace.objects())),
        ]
    });
    let header = [
        "keyspace",
        "snapshot time",
        "source zone",
        "mode",
        "shards",
        "layers",
        "restore size",
    ];
    app.out
        .line(&human_format::table(header, &rows.collect::<Vec<_>>()))?;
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
    for warning in manifest.keyspaces.iter().filter_map(stale_warning) {
        app.out.line(&warning)?;
    }
    for MissingKeyspace { name, why } in &manifest.missing {
        app.out
            .line(&format!("keyspace {name} could not be backed up: {why}"))?;
    }
    Ok(CommandStatus::Success)
}

/// Returns the warning for a keyspace that was read without a quorum.
pub(super) fn stale_warning(keyspace: &KeyspaceManifest) -> Option<String> {
    let (name, zone) = (&keyspace.name, &keyspace.zone);
    keyspace.stale.then(|| format!("the backup of keyspace {name} is possibly stale: it was read from {zone} without a quorum, so it may lack acknowledged \
        writes and contain partial transactions"))
}

fn policy(keyspace: &KeyspaceManifest) -> meridian_client::proto::admin::v1::Policy {
    keyspace.settings.clone().into()
}

fn keyspace_json(manifest: &Manifest, keyspace: &KeyspaceManifest) -> serde_json::Value {
    let policy = policy(keyspace);
    json!({
        "id": manifest.id.to_string(),
        "cluster": manifest.cluster,
        "release": manifest.release,
        "keyspace": keyspace.name,
        "missing": manifest.missing_names(),
        "cut_at": json::time(keyspace.cut_time_ms),
        "zone": keyspace.zone,
        "zones_not_heard": keyspace.zones_not_heard,
        "stale": keyspace.stale,
        "mode": policy.mode,
        "zones": policy.zones,
        "shards": keyspace.shards.len(),
        "needs_bytes": total_bytes(keyspace.objects()),
    })
}

/// Runs `kv backup verify`, which reads and verifies every data file that a backup needs.
pub(crate) async fn verify(app: &mut App<'_>, args: BackupShowArgs) -> CommandResult {
    let dest = BackupDestination::open_for_read(&args.dest).await?;
    let manifest = find_backups::find(&dest, args.at.at, None, |_| true).await?;
    let manifest = manifest.ok_or_else(|| find_backups::no_backup_error(&dest))?;
    let bar = super::progress_bar(app.out);
    let mut rows = Vec::new();
    for keyspace in &manifest.keyspaces {
        bar.set_message(keyspace.name.clone());
        let counts = super::shard_reader::verify(&dest, keyspace, &bar).await?;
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
        let header = [
            "keyspace",
            "keys",
            "in conflict",
            "expiring",
            "leased (excluded)",
        ];
        app.out.line(&human_format::table(header, &rows))?;
        let id = manifest.id;
        app.out.line(&format!(
            "backup {id} verified: all files match their checksums"
        ))?;
    }
    require_complete(app, &manifest)
}

/// Returns success if the backup contains every keyspace that was requested when it was made.
/// Otherwise, prints the missing keyspaces and fails.
pub(super) fn require_complete(app: &mut App<'_>, manifest: &Manifest) -> CommandResult {
    if manifest.missing.is_empty() {
        return Ok(CommandStatus::Success);
    }
    let missing = manifest.missing_names().join(", ");
    app.out.note(&format!(
        "backup {} is partial (missing keyspaces: {missing})",
        manifest.id
    ));
    Err(Failure::some_failed())
}
