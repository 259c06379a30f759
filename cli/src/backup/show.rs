//! The `kv backup list`, `show` and `verify` commands, which inspect the backups in a destination.

use std::collections::BTreeMap;

use meridian_backup::{
    EntryCounts, KeyspaceManifest, Manifest, MissingKeyspace, ObjectRef, SourceCluster, paths,
};
use serde_json::json;

use super::dest::BackupDestination;
use super::find_backups;
use crate::app::App;
use crate::args::{BackupListArgs, BackupShowArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

pub(crate) async fn list(app: &mut App<'_>, args: BackupListArgs) -> CommandResult {
    let dest = BackupDestination::open_for_read(&args.dest).await?;
    let listing = dest.list().await?;
    let backups = find_backups::newest_first(&dest, &listing).await;
    let clusters = find_backups::source_clusters(&backups);
    let requested = args.keyspace.as_deref();

    let (mut rows, mut unreadable) = (Vec::new(), Vec::new());
    for (id, manifest) in backups.into_iter().rev() {
        let manifest = match manifest {
            Ok(manifest) => manifest,
            Err(error) => {
                unreadable.push((id, error.reason));
                continue;
            }
        };
        if requested.is_some_and(|name| manifest.keyspace(name).is_none()) {
            continue;
        }
        let cluster = clusters.iter().find(|owner| owner.backups.contains(&id));
        if app.out.json {
            app.out.object(&summary_json(&manifest, cluster))?;
        } else {
            rows.push(table_row(&manifest, cluster.filter(|_| clusters.len() > 1)));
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
                "note: backup {id} is unfinished: it is still running or was interrupted"
            ));
        }
    }
    for (id, reason) in &unreadable {
        app.out
            .note(&format!("backup {id} cannot be read: {reason}"));
    }
    if unreadable.is_empty() {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::some_failed())
    }
}

/// Returns the row of a backup. `cluster` is set if its name does not identify it.
fn table_row(manifest: &Manifest, cluster: Option<&SourceCluster>) -> [String; 5] {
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
        cluster.map_or_else(
            || manifest.cluster.clone(),
            |cluster| format!("{} ({})", cluster.name, cluster.label()),
        ),
        human_format::bytes(written_bytes(manifest)),
        human_format::bytes(total_bytes(manifest.objects())),
    ]
}

fn summary_json(manifest: &Manifest, cluster: Option<&SourceCluster>) -> serde_json::Value {
    json!({
        "id": manifest.id.to_string(),
        "cluster": manifest.cluster,
        "cluster_id": cluster.and_then(|cluster| cluster.id.as_ref()),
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
    let requested = args.keyspace.as_deref();
    let manifest = find_backups::find_containing(&dest, &args.at, requested).await?;
    if app.out.json {
        for keyspace in manifest.selected(requested) {
            app.out.object(&keyspace_json(&manifest, keyspace))?;
        }
        return Ok(CommandStatus::Success);
    }
    let (id, cluster, release) = (manifest.id, &manifest.cluster, &manifest.release);
    app.out.line(&format!(
        "backup {id} of cluster {cluster}, created by kv {release}"
    ))?;
    let rows = manifest.selected(requested).map(|keyspace| {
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
    for warning in manifest.selected(requested).flat_map(warnings) {
        app.out.line(&warning)?;
    }
    for MissingKeyspace { name, why } in &manifest.missing {
        app.out
            .line(&format!("keyspace {name} could not be backed up: {why}"))?;
    }
    Ok(CommandStatus::Success)
}

/// Returns the reasons why the backup of `keyspace` may lack acknowledged writes.
pub(super) fn warnings(keyspace: &KeyspaceManifest) -> Vec<String> {
    let (name, zones) = (&keyspace.name, keyspace.zones_not_heard.join(", "));
    let unconfirmed = (!zones.is_empty()).then(|| {
        format!("the backup of keyspace {name} may be missing the latest writes from these zones: {zones}")
    });
    unconfirmed
        .into_iter()
        .chain(stale_warning(keyspace))
        .collect()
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
        "cluster_id": manifest.cluster_id,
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
    let requested = args.keyspace.as_deref();
    let manifest = find_backups::find_containing(&dest, &args.at, requested).await?;

    let bar = super::progress_bar(app.out);
    let mut verified = Vec::new();
    for keyspace in manifest.selected(requested) {
        bar.set_message(keyspace.name.clone());
        let counts = super::shard_reader::verify(&dest, keyspace, &bar).await?;
        verified.push((keyspace, counts));
    }
    bar.finish_and_clear();

    let printed = print_verified(app, &manifest, requested, &verified);
    super::conclude(printed, check_complete(app, &manifest, requested))
}

fn print_verified(
    app: &mut App<'_>,
    manifest: &Manifest,
    requested: Option<&str>,
    verified: &[(&KeyspaceManifest, EntryCounts)],
) -> Result<(), Failure> {
    if app.out.json {
        for (keyspace, counts) in verified {
            app.out.object(&json!({
                "id": manifest.id.to_string(),
                "keyspace": keyspace.name,
                "keys": counts.keys,
                "conflicts": counts.conflicts,
                "expiring": counts.expiring,
                "leased": counts.leased,
                "stale": keyspace.stale,
                "zones_not_heard": keyspace.zones_not_heard,
            }))?;
        }
        return Ok(());
    }

    let rows = verified.iter().map(|(keyspace, counts)| {
        [
            keyspace.name.clone(),
            counts.keys.to_string(),
            counts.conflicts.to_string(),
            counts.expiring.to_string(),
            counts.leased.to_string(),
        ]
    });
    let header = [
        "keyspace",
        "keys",
        "in conflict",
        "expiring",
        "leased (excluded)",
    ];
    app.out
        .line(&human_format::table(header, &rows.collect::<Vec<_>>()))?;
    let scope = requested.map(|name| format!("keyspace {name} of "));
    app.out.line(&format!(
        "{}backup {} verified: all files match their checksums",
        scope.unwrap_or_default(),
        manifest.id
    ))?;
    Ok(())
}

/// Warns of the writes that the backup of the `requested` keyspace, or of all keyspaces, may lack.
/// Without a request, fails if a keyspace could not be backed up.
pub(super) fn check_complete(
    app: &mut App<'_>,
    manifest: &Manifest,
    requested: Option<&str>,
) -> CommandResult {
    for warning in manifest.selected(requested).flat_map(warnings) {
        app.out.note(&warning);
    }
    if requested.is_some() || manifest.missing.is_empty() {
        return Ok(CommandStatus::Success);
    }
    let missing = manifest.missing_names().join(", ");
    app.out.note(&format!(
        "backup {} is partial (missing keyspaces: {missing})",
        manifest.id
    ));
    Err(Failure::some_failed())
}
