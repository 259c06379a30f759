//! The `kv backup prune` command, which deletes old backups and the objects that no remaining
//! backup needs.

use std::collections::BTreeSet;

use meridian_backup::{Contents, Id, paths};
use serde_json::json;

use super::dest::Dest;
use super::{now_ms, shelf};
use crate::app::App;
use crate::args::BackupPruneArgs;
use crate::exit::{Done, Failure, Outcome};

pub(crate) async fn run(app: &mut App<'_>, args: BackupPruneArgs) -> Outcome {
    let dest = Dest::to_read(&args.dest.place).await?;
    let mut contents = shelf::contents(&dest).await?;
    // Cap the current time at that of the destination's most recent write. Otherwise, a local clock
    // that is ahead could make a running backup look abandoned.
    let written_ms = contents.written_ms.values().max().copied();
    let now_ms = now_ms().min(written_ms.unwrap_or(u64::MAX));
    let keep = usize::try_from(args.keep).unwrap_or(usize::MAX);
    let outdated = contents.outdated(keep, now_ms);
    // Delete the running markers before the manifests. A marker without a manifest looks like a
    // running backup, and would prevent its bases from being pruned.
    delete_notes(&dest, &contents, outdated.iter()).await?;
    let manifests = outdated.iter().map(|id| paths::manifest(*id));
    dest.delete(manifests.collect()).await?;
    let gone = revive(&dest, &mut contents, outdated, now_ms).await?;
    let objects = contents.unneeded(&gone, now_ms);
    let objects: Vec<String> = objects.into_iter().map(str::to_owned).collect();
    let deleted = objects.len();
    dest.delete(objects).await?;
    clear(&dest, &contents, &gone, now_ms).await?;
    let left = contents.manifests.len() - gone.len();
    if app.out.json {
        let ids: Vec<String> = gone.iter().map(ToString::to_string).collect();
        app.out
            .object(&json!({ "deleted": ids, "objects": deleted, "left": left }))?;
    } else {
        let gone = gone.len();
        app.out.line(&format!(
            "backups deleted: {gone}, data files deleted: {deleted}, backups remaining: {left}"
        ))?;
    }
    Ok(Done::AsAsked)
}

/// Deletes the running markers of the backups `ids`, where they exist.
async fn delete_notes(
    dest: &Dest,
    contents: &Contents,
    ids: impl Iterator<Item = &Id>,
) -> Result<(), Failure> {
    let left = ids.filter(|id| contents.running.contains_key(id));
    dest.delete(left.map(|id| paths::running(*id)).collect())
        .await
}

/// Restores the deleted manifests that have become the base of a backup which started during this
/// prune. Returns the backups that remain deleted.
async fn revive(
    dest: &Dest,
    contents: &mut Contents,
    mut gone: BTreeSet<Id>,
    now_ms: u64,
) -> Result<BTreeSet<Id>, Failure> {
    let known = contents.manifests.keys().copied().collect();
    contents.running = shelf::running(dest, &dest.list().await?, &known).await?;
    for id in contents.built_on(now_ms) {
        if let Some(manifest) = contents.manifests.get(&id)
            && gone.remove(&id)
        {
            dest.put(&paths::manifest(id), manifest.to_bytes().into())
                .await?;
        }
    }
    Ok(gone)
}

/// Removes the leftovers of deleted and abandoned backups: running markers, and directories that
/// contain no listed files.
async fn clear(
    dest: &Dest,
    contents: &Contents,
    gone: &BTreeSet<Id>,
    now_ms: u64,
) -> Result<(), Failure> {
    let abandoned = contents.abandoned(now_ms);
    delete_notes(dest, contents, abandoned.iter()).await?;
    let listed = dest.list().await?;
    for id in gone.union(&abandoned) {
        let folder = format!("{}/", paths::folder(*id));
        if !listed.keys().any(|path| path.starts_with(&folder)) {
            dest.sweep(*id);
        }
    }
    Ok(())
}
