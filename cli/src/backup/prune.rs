//! The `kv backup prune` command, which deletes old backups and the data files that no remaining
//! backup needs.

use std::collections::BTreeSet;

use meridian_backup::{BackupId, BackupInventory, paths};
use serde_json::json;

use super::dest::BackupDestination;
use super::{find_backups, now_ms};
use crate::app::App;
use crate::args::BackupPruneArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};

pub(crate) async fn run(app: &mut App<'_>, args: BackupPruneArgs) -> CommandResult {
    let dest = BackupDestination::open_for_read(&args.dest).await?;
    let mut inventory = find_backups::read_inventory(&dest).await?;
    // Cap the current time at that of the destination's most recent write. Otherwise, a local clock
    // that is ahead could make a running backup look abandoned.
    let written_ms = inventory.written_ms.values().max().copied();
    let now_ms = now_ms().min(written_ms.unwrap_or(u64::MAX));
    let keep = usize::try_from(args.keep.unwrap_or(1)).unwrap_or(usize::MAX);
    let mut outdated = inventory.outdated_backups(keep, now_ms);
    if let Some(period) = args.keep_within {
        outdated = &outdated - &inventory.backups_within(crate::json::millis(period), now_ms);
    }
    // Delete the running markers before the manifests. A marker without a manifest looks like a
    // running backup, and would prevent its bases from being pruned.
    delete_markers(&dest, &inventory, outdated.iter()).await?;
    let manifests = outdated.iter().map(|id| paths::manifest(*id));
    dest.delete(manifests.collect()).await?;
    let deleted = restore_needed_manifests(&dest, &mut inventory, outdated, now_ms).await?;
    let objects = inventory.unneeded_objects(&deleted, now_ms);
    let objects: Vec<String> = objects.into_iter().map(str::to_owned).collect();
    let object_count = objects.len();
    dest.delete(objects).await?;
    remove_leftovers(&dest, &inventory, &deleted, now_ms).await?;
    let remaining = inventory.manifests.len() - deleted.len();
    if app.out.json {
        let ids: Vec<String> = deleted.iter().map(ToString::to_string).collect();
        app.out
            .object(&json!({ "deleted": ids, "objects": object_count, "left": remaining }))?;
    } else {
        let deleted = deleted.len();
        app.out.line(&format!(
            "backups deleted: {deleted}, data files deleted: {object_count}, backups remaining: {remaining}"
        ))?;
    }
    Ok(CommandStatus::Success)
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

/// Writes back the manifests that this prune has just deleted, if an incremental backup that
/// started in the meantime builds on them. Returns the backups that remain deleted.
async fn restore_needed_manifests(
    dest: &BackupDestination,
    inventory: &mut BackupInventory,
    mut deleted: BTreeSet<BackupId>,
    now_ms: u64,
) -> Result<BTreeSet<BackupId>, Failure> {
    let known = inventory.manifests.keys().copied().collect();
    inventory.running = find_backups::read_markers(dest, &dest.list().await?, &known).await?;
    for id in inventory.active_bases(now_ms) {
        if let Some(manifest) = inventory.manifests.get(&id)
            && deleted.remove(&id)
        {
            dest.put_manifest(manifest).await?;
        }
    }
    Ok(deleted)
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
