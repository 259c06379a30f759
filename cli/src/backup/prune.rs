//! The `kv backup prune` command, which deletes old backups and the data files that no remaining
//! backup needs.
//!
//! Invariant: a prune deletes the backups of one cluster only. Unless the user selects another, it
//! is the one with the newest backup, so the schedule of a replacement leaves its predecessor's
//! backups alone.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use meridian_backup::{BackupId, BackupInventory, SourceCluster, paths};
use serde_json::json;

use super::dest::BackupDestination;
use super::{cluster_choice, find_backups, now_ms};
use crate::app::App;
use crate::args::BackupPruneArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};

pub(crate) async fn run(app: &mut App<'_>, args: BackupPruneArgs) -> CommandResult {
    if args.keyspace.is_some() && args.delete_cluster.is_some() {
        return Err(Failure::usage(
            "--delete-cluster deletes the backups of all keyspaces: omit --keyspace; nothing was deleted",
        ));
    }
    if args.keyspace.is_some() {
        app.out.hint("warning: --keyspace has no effect, because a backup is deleted with all of its keyspaces; omit it");
    }

    let dest = BackupDestination::open_for_read(&args.dest).await?;
    let mut inventory = find_backups::read_inventory(&dest).await?;
    // Cap the current time at that of the destination's most recent write. Otherwise, a local clock
    // that is ahead could make a running backup look abandoned.
    let written_ms = inventory.written_ms.values().max().copied();
    let now_ms = now_ms().min(written_ms.unwrap_or(u64::MAX));

    let clusters = SourceCluster::group(inventory.manifests.values());
    let cluster = select_cluster(dest.name(), &clusters, &args)?;
    let candidates = cluster.map(|cluster| cluster.backups.clone());
    let candidates = candidates.unwrap_or_default();
    let outdated = outdated_backups(&inventory.restricted_to(&candidates), &args, now_ms);

    let deleted = delete_manifests(&dest, &mut inventory, outdated, now_ms).await?;
    let objects = inventory.unneeded_objects(&deleted, now_ms);
    let objects: Vec<String> = objects.into_iter().map(str::to_owned).collect();
    let object_count = objects.len();
    dest.delete(objects).await?;
    remove_leftovers(&dest, &inventory, &deleted, now_ms).await?;

    let others = clusters.iter().filter(|other| Some(*other) != cluster);
    let others: Vec<&SourceCluster> = others.collect();
    let remaining = inventory.manifests.len() - deleted.len();
    let printed = print_report(app, &deleted, object_count, remaining, &others);
    let outcome = if args.delete_cluster.is_some() && deleted != candidates {
        Err(Failure::other(
            "some backups of the cluster were not deleted, because an unfinished backup builds on them; run the command again later",
        ))
    } else {
        Ok(CommandStatus::Success)
    };
    super::conclude(printed, outcome)
}

/// Returns the cluster whose backups are pruned, or `None` if there are no backups.
fn select_cluster<'a>(
    location: &str,
    clusters: &'a [SourceCluster],
    args: &BackupPruneArgs,
) -> Result<Option<&'a SourceCluster>, Failure> {
    let Some(requested) = args.delete_cluster.as_ref().or(args.cluster.as_ref()) else {
        return Ok(clusters.last());
    };
    let cluster = cluster_choice::find(location, clusters, requested)?;
    if args.delete_cluster.is_some() && clusters.len() == 1 {
        return Err(Failure::other(format!(
            "nothing was deleted because all backups in {location} are of cluster {requested}; to delete old ones, use --keep"
        )));
    }
    Ok(Some(cluster))
}

/// Returns the backups in `inventory` that no option and no running backup retains.
fn outdated_backups(
    inventory: &BackupInventory,
    args: &BackupPruneArgs,
    now_ms: u64,
) -> BTreeSet<BackupId> {
    let keep = match args.delete_cluster {
        Some(_) => 0,
        None => args.keep.unwrap_or(1),
    };
    let outdated = inventory.outdated_backups(keep.saturating_as::<usize>(), now_ms);
    match args.keep_within {
        Some(period) => &outdated - &inventory.backups_within(crate::json::millis(period), now_ms),
        None => outdated,
    }
}

fn print_report(
    app: &mut App<'_>,
    deleted: &BTreeSet<BackupId>,
    object_count: usize,
    remaining: usize,
    others: &[&SourceCluster],
) -> Result<(), Failure> {
    if app.out.json {
        app.out.object(&json!({
            "deleted": deleted.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "objects": object_count,
            "left": remaining,
            "clusters_not_pruned": others.iter().map(|other| other.label()).collect::<Vec<_>>(),
        }))?;
        return Ok(());
    }

    for other in others {
        app.out.hint(&format!(
            "note: the backups of {} were not pruned; select them with --cluster or --delete-cluster",
            cluster_choice::describe(other)
        ));
    }
    let deleted = deleted.len();
    app.out.line(&format!(
        "backups deleted: {deleted}, data files deleted: {object_count}, backups remaining: {remaining}"
    ))?;
    Ok(())
}

/// Deletes the files that mark the backups `ids` as in progress (`running.json`), where they exist.
async fn delete_markers(
    dest: &BackupDestination,
    inventory: &BackupInventory,
    ids: impl Iterator<Item = &BackupId>,
) -> Result<(), Failure> {
    let running = ids.filter(|id| inventory.running.contains_key(id));
    dest.delete(running.map(|id| paths::running(*id)).collect())
        .await
}

/// Deletes the manifests of the `outdated` backups, and writes back those on which an incremental
/// backup that started in the meantime builds. Returns the backups that remain deleted.
async fn delete_manifests(
    dest: &BackupDestination,
    inventory: &mut BackupInventory,
    mut outdated: BTreeSet<BackupId>,
    now_ms: u64,
) -> Result<BTreeSet<BackupId>, Failure> {
    // Keep the stored bytes. This command's keys may differ from those of the backup.
    let mut stored = read_stored_manifests(dest, &outdated).await?;

    // Delete the running markers before the manifests. A marker without a manifest looks like a
    // running backup, and would prevent its bases from being pruned.
    delete_markers(dest, inventory, outdated.iter()).await?;
    let manifests = outdated.iter().map(|id| paths::manifest(*id));
    dest.delete(manifests.collect()).await?;

    let known = inventory.manifests.keys().copied().collect();
    inventory.running = find_backups::read_markers(dest, &dest.list().await?, &known).await?;
    for id in inventory.active_bases(now_ms) {
        if let Some(bytes) = stored.remove(&id) {
            dest.put(&paths::manifest(id), bytes).await?;
            outdated.remove(&id);
        }
    }
    Ok(outdated)
}

/// Returns the manifest files of the backups `ids`, except those that another prune has deleted.
async fn read_stored_manifests(
    dest: &BackupDestination,
    ids: &BTreeSet<BackupId>,
) -> Result<BTreeMap<BackupId, Bytes>, Failure> {
    let reads = ids.iter().map(|id| async move {
        let found = dest.find(&paths::manifest(*id)).await?;
        Ok::<_, Failure>(found.map(|bytes| (*id, bytes)))
    });
    let reads = stream::iter(reads).buffer_unordered(find_backups::READ_CONCURRENCY);
    let found: Vec<_> = reads.try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Removes the leftovers of deleted and abandoned backups: their in-progress markers
/// (`running.json`), and directories that are empty apart from temporary files.
async fn remove_leftovers(
    dest: &BackupDestination,
    inventory: &BackupInventory,
    deleted: &BTreeSet<BackupId>,
    now_ms: u64,
) -> Result<(), Failure> {
    let abandoned = inventory.abandoned_backups(now_ms);
    delete_markers(dest, inventory, abandoned.iter()).await?;
    let listing = dest.list().await?;
    for id in deleted.union(&abandoned) {
        let dir = format!("{}/", paths::backup_dir(*id));
        if !listing.keys().any(|path| path.starts_with(&dir)) {
            dest.remove_backup_dir(*id);
        }
    }
    Ok(())
}
