//! Lists the backups in a destination and selects the one that a command should use.
//!
//! Backups are ordered by the cluster time at which they were taken. Ids are not used for ordering,
//! because they come from the clock of whichever machine created the backup.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use meridian_backup::{Contents, Id, Manifest, Running, paths};

use super::damaged;
use super::dest::{Dest, Listed};
use crate::exit::Failure;
use crate::human;

/// Number of manifests that are read concurrently.
const READ_AT_ONCE: usize = 8;

/// All files under `backups/`, by path.
pub(super) type Listing = BTreeMap<String, Listed>;

/// Returns the ids of the backups that have a manifest, in id order.
pub(super) fn ids(listed: &Listing) -> impl DoubleEndedIterator<Item = Id> {
    listed.keys().filter_map(|path| match paths::part(path) {
        Some(paths::Part::Manifest(id)) => Some(id),
        Some(paths::Part::Running(_) | paths::Part::Object(_)) | None => None,
    })
}

/// Reads and parses the manifest of backup `id`.
pub(super) async fn manifest(dest: &Dest, id: Id) -> Result<Manifest, Failure> {
    let path = paths::manifest(id);
    let bytes = dest.get(&path).await?;
    Manifest::from_bytes(&bytes).map_err(|damage| damaged(&path, &damage))
}

/// Reads all manifests and returns them newest first.
///
/// An unreadable manifest is returned as an error, and is ordered by the time in its id. It
/// therefore affects only callers that iterate that far.
pub(super) async fn newest_first(
    dest: &Dest,
    listed: &Listing,
) -> Vec<(Id, Result<Manifest, Failure>)> {
    let read = ids(listed).map(|id| async move { (id, manifest(dest, id).await) });
    let read = stream::iter(read).buffered(READ_AT_ONCE);
    let mut read: Vec<(Id, Result<Manifest, Failure>)> = read.collect().await;
    read.sort_by_key(|(id, manifest)| {
        let taken_ms = manifest.as_ref().map(Manifest::taken_ms);
        Reverse((taken_ms.unwrap_or_else(|_damage| id.begun_ms()), *id))
    });
    read
}

/// Returns the manifest of backup `at` or, if `at` is `None`, the newest manifest that satisfies
/// `is_match`.
pub(super) async fn find(
    dest: &Dest,
    at: Option<Id>,
    mut fits: impl FnMut(&Manifest) -> bool,
) -> Result<Option<Manifest>, Failure> {
    let listed = dest.list().await?;
    if let Some(id) = at {
        if ids(&listed).any(|known| known == id) {
            return manifest(dest, id).await.map(Some);
        }
        return Err(Failure::other(format!(
            "{} has no backup {id}; to list the backups, run `kv backup list {}`",
            dest.name(),
            dest.name()
        )));
    }
    for (id, manifest) in newest_first(dest, &listed).await {
        let manifest = manifest.map_err(|failure| passed_over(dest, id, &failure))?;
        if fits(&manifest) {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

/// Returns the error for an unreadable manifest found while searching for the newest backup. An
/// older backup is used instead only if the user selects it explicitly.
fn passed_over(dest: &Dest, id: Id, failure: &Failure) -> Failure {
    let (place, why) = (dest.name(), human::reason(failure));
    Failure::other(format!(
        "backup {id} cannot be read ({why}); run `kv backup list {place}` and select another backup with --at ID"
    ))
}

/// Returns the error for a destination that has no complete backup which the command can use.
pub(super) fn empty(dest: &Dest) -> Failure {
    Failure::other(format!(
        "{0} has no completed backup that this command can use; to list the backups, run `kv backup list {0}`",
        dest.name()
    ))
}

/// Builds the inventory of all files in a destination. Fails if any manifest cannot be read.
pub(super) async fn contents(dest: &Dest) -> Result<Contents, Failure> {
    let listed = dest.list().await?;
    let mut contents = Contents {
        running: running(dest, &listed, &ids(&listed).collect()).await?,
        ..Contents::default()
    };
    for (id, manifest) in newest_first(dest, &listed).await {
        let manifest = manifest.map_err(|failure| unpruned(id, &failure))?;
        contents.manifests.insert(id, manifest);
    }
    for (path, listed) in listed {
        let Some(part) = paths::part(&path) else {
            continue;
        };
        let (paths::Part::Manifest(id) | paths::Part::Running(id) | paths::Part::Object(id)) = part;
        let written_ms = contents.written_ms.entry(id).or_default();
        *written_ms = listed.written_ms.max(*written_ms);
        if part == paths::Part::Object(id) {
            contents.objects.entry(id).or_default().push(path);
        }
    }
    Ok(contents)
}

/// Returns the error that stops a prune when a manifest cannot be read.
///
/// The objects that the manifest lists are unknown and may still be needed: it may have been
/// written by a later release, or may yet be replaced from an intact copy.
fn unpruned(id: Id, failure: &Failure) -> Failure {
    Failure::other(format!(
        "nothing was deleted because the manifest of backup {id} cannot be read ({}), and pruning could delete files that this \
         backup needs; replace {} with an intact copy or delete it, then run `kv backup prune` again",
        human::reason(failure),
        paths::manifest(id)
    ))
}

/// Reads the running markers in `listing`. A backup whose marker is damaged is assumed to build on
/// all `known` backups.
pub(super) async fn running(
    dest: &Dest,
    listed: &Listing,
    known: &BTreeSet<Id>,
) -> Result<BTreeMap<Id, Running>, Failure> {
    let mut running = BTreeMap::new();
    for path in listed.keys() {
        let Some(paths::Part::Running(id)) = paths::part(path) else {
            continue;
        };
        // A backup that has just finished may have removed its marker since the listing.
        if let Some(bytes) = dest.find(path).await? {
            let read = serde_json::from_slice(&bytes);
            running.insert(id, read.unwrap_or_else(|_damage| of_any(known)));
        }
    }
    Ok(running)
}

fn of_any(known: &BTreeSet<Id>) -> Running {
    Running {
        builds_on: known.clone(),
        ..Running::default()
    }
}
