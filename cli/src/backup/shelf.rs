//! Which backups a place has, and which of them is meant.
//!
//! The newest is the one that the cluster has made last, by its own time. Ids are of the clocks of whoever made them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use meridian_backup::{Contents, Id, Manifest, Running, paths};

use super::damaged;
use super::dest::{Dest, Listed};
use crate::exit::Failure;
use crate::human;

/// Manifests that are read at a time.
const READ_AT_ONCE: usize = 8;

/// All that lies below `backups/`.
pub(super) type Listing = BTreeMap<String, Listed>;

/// The backups of a place by name.
pub(super) fn ids(listed: &Listing) -> impl DoubleEndedIterator<Item = Id> {
    listed.keys().filter_map(|path| match paths::part(path) {
        Some(paths::Part::Manifest(id)) => Some(id),
        Some(paths::Part::Running(_) | paths::Part::Object(_)) | None => None,
    })
}

/// The manifest of a backup.
pub(super) async fn manifest(dest: &Dest, id: Id) -> Result<Manifest, Failure> {
    let path = paths::manifest(id);
    let bytes = dest.get(&path).await?;
    Manifest::from_bytes(&bytes).map_err(|damage| damaged(&path, &damage))
}

/// Every manifest, the newest first. One that cannot be read stands where its name says: it matters only to whoever gets as far.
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

/// The backup of that name; without one the newest that fits.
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

/// Nothing older is taken in place of one that cannot be read, unless somebody says so.
fn passed_over(dest: &Dest, id: Id, failure: &Failure) -> Failure {
    let (place, why) = (dest.name(), human::reason(failure));
    Failure::other(format!(
        "backup {id} cannot be read ({why}); run `kv backup list {place}` and select another backup with --at ID"
    ))
}

/// What is said of a place without backups that are whole.
pub(super) fn empty(dest: &Dest) -> Failure {
    Failure::other(format!(
        "{0} has no completed backup that this command can use; to list the backups, run `kv backup list {0}`",
        dest.name()
    ))
}

/// All that lies in a place, with every manifest read.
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

/// What an unread manifest names is not known, and may be needed: it may be of a later release, or come back from a copy.
fn unpruned(id: Id, failure: &Failure) -> Failure {
    Failure::other(format!(
        "nothing was deleted because the manifest of backup {id} cannot be read ({}), and pruning could delete files that this \
         backup needs; replace {} with an intact copy or delete it, then run `kv backup prune` again",
        human::reason(failure),
        paths::manifest(id)
    ))
}

/// Backups that say that they run. One whose note is damaged may build on any of the `known` ones.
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
        // One that has just ended has removed it.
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
