//! Lists the backups in a destination and selects the one that a command should use.
//!
//! Backups are ordered by the time that the cluster reported when they were taken. Ids are not used
//! for ordering, because they come from the clock of whichever machine created the backup.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use meridian_backup::{
    BackupId, BackupInventory, Manifest, ReadError, RunningMarker, SourceCluster, paths,
};

use super::dest::{BackupDestination, FileInfo};
use super::{BackupSelector, cluster_choice};
use crate::args::BackupIdArgs;
use crate::exit::Failure;
use crate::{human_format, json};

/// Number of manifests that are read concurrently.
pub(super) const READ_CONCURRENCY: usize = 8;

/// All files in the `backups/` directory of a backup destination, by path.
pub(super) type FileListing = BTreeMap<String, FileInfo>;

/// Returns the ids of the backups that have a manifest, in id order.
pub(super) fn backup_ids(listing: &FileListing) -> impl DoubleEndedIterator<Item = BackupId> {
    listing
        .keys()
        .filter_map(|path| match paths::classify(path) {
            Some(paths::FileKind::Manifest(id)) => Some(id),
            Some(paths::FileKind::Running(_) | paths::FileKind::Object(_)) | None => None,
        })
}

/// The reason why a manifest cannot be read.
pub(super) struct ManifestError {
    pub(super) reason: String,
    /// Whether the manifest is encrypted, but not for any key in the key file.
    pub(super) needs_other_key: bool,
}

/// The id of a backup, and the result of reading its manifest.
pub(super) type ListedBackup = (BackupId, Result<Manifest, ManifestError>);

/// Reads and parses the manifest of backup `id`.
async fn read_manifest(dest: &BackupDestination, id: BackupId) -> Result<Manifest, ManifestError> {
    let path = paths::manifest(id);
    let bytes = dest.get(&path).await.map_err(|failure| ManifestError {
        reason: human_format::failure_reason(&failure),
        needs_other_key: false,
    })?;
    dest.decrypt(bytes)
        .and_then(|bytes| Manifest::from_bytes(&bytes))
        .map_err(|error| ManifestError {
            reason: format!("{path}: {error}"),
            needs_other_key: error == ReadError::OtherKey,
        })
}

/// Reads all manifests and returns them newest first.
///
/// An unreadable manifest is returned as an error, and is ordered by the time in its id. It
/// therefore affects only callers that iterate that far.
pub(super) async fn newest_first(
    dest: &BackupDestination,
    listing: &FileListing,
) -> Vec<ListedBackup> {
    let manifests =
        backup_ids(listing).map(|id| async move { (id, read_manifest(dest, id).await) });
    let manifests = stream::iter(manifests).buffered(READ_CONCURRENCY);
    let mut manifests: Vec<ListedBackup> = manifests.collect().await;
    manifests.sort_by_key(|(id, manifest)| {
        let taken_ms = manifest.as_ref().map(Manifest::taken_ms);
        Reverse((taken_ms.unwrap_or_else(|_error| id.started_ms()), *id))
    });
    manifests
}

/// Returns the clusters of the backups whose manifests are readable.
pub(super) fn source_clusters(backups: &[ListedBackup]) -> Vec<SourceCluster> {
    let readable = backups.iter().filter_map(|(_, read)| read.as_ref().ok());
    SourceCluster::group(readable)
}

/// Returns the selected backup, which must contain `keyspace` if there is one.
pub(super) async fn find_containing(
    dest: &BackupDestination,
    selection: &BackupIdArgs,
    keyspace: Option<&str>,
) -> Result<Manifest, Failure> {
    let is_match =
        |manifest: &Manifest| keyspace.is_none_or(|name| manifest.keyspace(name).is_some());
    let manifest = find(dest, selection, keyspace, is_match).await?;
    let manifest = manifest.ok_or_else(|| no_backup_error(dest, keyspace))?;

    match keyspace {
        Some(name) if !is_match(&manifest) => Err(missing_keyspace_error(&manifest, name)),
        Some(_) | None => Ok(manifest),
    }
}

/// Returns the error for a keyspace that the selected backup does not contain.
pub(super) fn missing_keyspace_error(manifest: &Manifest, name: &str) -> Failure {
    let names = manifest.keyspaces.iter();
    let names: Vec<&str> = names.map(|keyspace| keyspace.name.as_str()).collect();
    Failure::other(format!(
        "backup {} does not contain keyspace {name}; it contains: {}",
        manifest.id,
        names.join(", ")
    ))
}

/// Returns the manifest whose id is `--at`, or else the selected cluster's newest one that satisfies
/// `is_match`. If `--at` is a time, its backup of `keyspace`, or of all keyspaces, must also precede
/// that time.
pub(super) async fn find(
    dest: &BackupDestination,
    selection: &BackupIdArgs,
    keyspace: Option<&str>,
    is_match: impl FnMut(&Manifest) -> bool,
) -> Result<Option<Manifest>, Failure> {
    let listing = dest.list().await?;
    let requested = selection.cluster.as_deref();
    if let Some(BackupSelector::Id(id)) = selection.at {
        return find_by_id(dest, &listing, id, requested).await.map(Some);
    }

    let mut backups = newest_first(dest, &listing).await;
    let clusters = source_clusters(&backups);
    if let Some(cluster) = cluster_choice::choose(dest.name(), &clusters, requested)? {
        // An unreadable manifest may be of any cluster.
        backups.retain(|(id, manifest)| manifest.is_err() || cluster.backups.contains(id));
    }
    first_match(dest, backups, selection.at, keyspace, is_match)
}

/// Returns the manifest of backup `id`, which must be of `cluster` if there is one.
async fn find_by_id(
    dest: &BackupDestination,
    listing: &FileListing,
    id: BackupId,
    cluster: Option<&str>,
) -> Result<Manifest, Failure> {
    let location = dest.name();
    if !backup_ids(listing).any(|known| known == id) {
        return Err(Failure::other(format!(
            "{location} has no backup {id}; to list the backups, run `kv backup list {location}`"
        )));
    }
    let manifest = read_manifest(dest, id).await;
    let manifest = manifest.map_err(|error| Failure::other(error.reason))?;

    if let Some(requested) = cluster {
        let clusters = source_clusters(&newest_first(dest, listing).await);
        let mut owners = clusters.iter().filter(|owner| owner.backups.contains(&id));
        if !owners.any(|owner| owner.is_called(requested)) {
            return Err(Failure::usage(format!(
                "backup {id} is not of cluster {requested}; to list the backups, run `kv backup list {location}`"
            )));
        }
    }
    Ok(manifest)
}

fn first_match(
    dest: &BackupDestination,
    backups: Vec<ListedBackup>,
    at: Option<BackupSelector>,
    keyspace: Option<&str>,
    mut is_match: impl FnMut(&Manifest) -> bool,
) -> Result<Option<Manifest>, Failure> {
    let before_ms = if let Some(BackupSelector::Before(time_ms)) = at {
        Some(time_ms)
    } else {
        None
    };
    let mut too_late = None;
    for (id, manifest) in backups {
        if manifest.is_err() && before_ms.is_some_and(|time_ms| id.started_ms() > time_ms) {
            continue;
        }
        let manifest = manifest.map_err(|error| unreadable_error(dest, id, &error))?;
        if before_ms.is_some_and(|time_ms| {
            manifest
                .selected(keyspace)
                .any(|backup| !backup.precedes(time_ms))
        }) {
            too_late = Some(id);
        } else if is_match(&manifest) {
            return Ok(Some(manifest));
        }
    }
    let Some((time_ms, id)) = before_ms.zip(too_late) else {
        return Ok(None);
    };
    Err(Failure::other(format!(
        "{} has no suitable backup from before {}; the first one after it is {id}",
        dest.name(),
        json::time(time_ms)
    )))
}

/// Returns the error for an unreadable manifest found while searching for the newest backup. An
/// older backup is used instead only if the user selects it explicitly.
fn unreadable_error(dest: &BackupDestination, id: BackupId, error: &ManifestError) -> Failure {
    let (location, reason) = (dest.name(), &error.reason);
    Failure::other(format!(
        "backup {id} cannot be read ({reason}); run `kv backup list {location}` and select another backup with --at ID"
    ))
}

/// Returns the error for a destination that has no complete backup which the command can use.
fn no_backup_error(dest: &BackupDestination, keyspace: Option<&str>) -> Failure {
    let wanted = keyspace.map_or_else(
        || "that this command can use".to_owned(),
        |name| format!("of keyspace {name}"),
    );
    Failure::other(format!(
        "{0} has no completed backup {wanted}; to list the backups, run `kv backup list {0}`",
        dest.name()
    ))
}

/// Builds the inventory of all files in a destination. Fails if any manifest cannot be read.
pub(super) async fn read_inventory(dest: &BackupDestination) -> Result<BackupInventory, Failure> {
    let listed = dest.list().await?;
    let mut inventory = BackupInventory {
        running: read_markers(dest, &listed, &backup_ids(&listed).collect()).await?,
        ..BackupInventory::default()
    };
    for (id, manifest) in newest_first(dest, &listed).await {
        let manifest = manifest.map_err(|error| prune_error(id, &error))?;
        inventory.manifests.insert(id, manifest);
    }
    for (path, listed) in listed {
        let Some(kind) = paths::classify(&path) else {
            continue;
        };
        let (paths::FileKind::Manifest(id)
        | paths::FileKind::Running(id)
        | paths::FileKind::Object(id)) = kind;
        let written_ms = inventory.written_ms.entry(id).or_default();
        *written_ms = listed.written_ms.max(*written_ms);
        if kind == paths::FileKind::Object(id) {
            inventory.objects.entry(id).or_default().push(path);
        }
    }
    Ok(inventory)
}

/// Returns the error that stops `kv backup prune` when a manifest cannot be read.
///
/// The data files that the manifest lists are unknown and may still be needed: it may have been
/// written by a later release, or may yet be replaced from an intact copy.
fn prune_error(id: BackupId, error: &ManifestError) -> Failure {
    let advice = if error.needs_other_key {
        "run `kv backup prune` with a key file that also contains that key".to_owned()
    } else {
        let path = paths::manifest(id);
        format!("replace {path} with an intact copy or delete it, then run `kv backup prune` again")
    };
    Failure::other(format!(
        "nothing was deleted because the manifest of backup {id} cannot be read ({}), and pruning could delete files that this \
         backup needs; {advice}",
        error.reason
    ))
}

/// Reads the `running.json` files in `listing`, which mark backups as in progress and name the
/// backups that they build on. A backup whose marker is damaged is assumed to build on all `known`
/// backups.
pub(super) async fn read_markers(
    dest: &BackupDestination,
    listing: &FileListing,
    known: &BTreeSet<BackupId>,
) -> Result<BTreeMap<BackupId, RunningMarker>, Failure> {
    let mut markers = BTreeMap::new();
    for path in listing.keys() {
        let Some(paths::FileKind::Running(id)) = paths::classify(path) else {
            continue;
        };
        // A backup that has just finished may have removed its marker since the listing.
        if let Some(bytes) = dest.find(path).await? {
            let marker = serde_json::from_slice(&bytes);
            markers.insert(id, marker.unwrap_or_else(|_error| marker_for_all(known)));
        }
    }
    Ok(markers)
}

fn marker_for_all(known: &BTreeSet<BackupId>) -> RunningMarker {
    RunningMarker {
        builds_on: known.clone(),
        ..RunningMarker::default()
    }
}
