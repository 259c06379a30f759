//! `backup prune`: deletes old backups, and what none of the others needs.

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
    // A clock that is ahead here gives up nothing that runs: by that of the place it is no later than the last thing written.
    let written_ms = contents.written_ms.values().max().copied();
    let now_ms = now_ms().min(written_ms.unwrap_or(u64::MAX));
    let keep = usize::try_from(args.keep).unwrap_or(usize::MAX);
    let outdated = contents.outdated(keep, now_ms);
    // Before their manifests: one that says that it runs, and is not whole, would keep what it builds on.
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

/// Deletes what is there of notes that these run.
async fn delete_notes(
    dest: &Dest,
    contents: &Contents,
    ids: impl Iterator<Item = &Id>,
) -> Result<(), Failure> {
    let left = ids.filter(|id| contents.running.contains_key(id));
    dest.delete(left.map(|id| paths::running(*id)).collect())
        .await
}

/// Puts back what a backup builds on that has begun meanwhile. Gives those that are gone for good.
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

/// Removes what is left of backups that are gone or were given up.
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
