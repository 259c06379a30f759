//! Starts a backup: selects its bases (the earlier backups that it builds on incrementally), and
//! claims its id.
//!
//! The base of a keyspace is this cluster's newest backup of that keyspace, provided that all data
//! files which it lists still exist, and are encrypted for exactly the current keys. An added key
//! could not read those files, and a removed key could.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_backup::{BackupId, KeyspaceManifest, Manifest, RunningMarker, ShardManifest, paths};
use meridian_client::proto::admin::v1 as wire;

use crate::backup::cluster::ClusterOverview;
use crate::backup::dest::BackupDestination;
use crate::backup::find_backups::{self, FileListing, ManifestError};
use crate::backup::known_destinations;
use crate::exit::Failure;

/// Maximum number of consecutive backup ids to try when looking for a free one. An id is a
/// timestamp in seconds, and machines on the same schedule start their backups at the same time.
const IDS_MAX: u32 = 60;

/// A backup that has claimed its id and selected the earlier backups that it builds on.
pub(super) struct StartedBackup {
    pub(super) id: BackupId,
    /// The content of the file that marks the backup as in progress (`running.json`).
    marker: Bytes,
    /// Whether the destination contained no backups before this one.
    pub(super) is_first: bool,
    /// Whether the destination contains backups that are known to be of another cluster.
    pub(super) has_other_clusters: bool,
    /// The keyspaces that are copied in full because the encryption keys may have changed.
    pub(super) rekeyed: Vec<String>,
    /// The shards of the newest earlier backup of each keyspace.
    bases: BaseBackups,
}

/// The parameters of a backup that is about to start.
pub(super) struct BackupSpec<'a> {
    pub(super) cluster: &'a ClusterOverview,
    /// The keyspaces that may be backed up incrementally.
    pub(super) incremental: &'a [wire::Keyspace],
    /// The current time according to the cluster, in Unix milliseconds.
    pub(super) now_ms: u64,
    /// The time of the latest backup that this machine has recorded for the destination.
    pub(super) last_backup_ms: Option<u64>,
}

impl BackupSpec<'_> {
    fn has_all_bases(&self, bases: &BaseBackups) -> bool {
        let mut keyspaces = self.incremental.iter();
        keyspaces.all(|keyspace| bases.contains_key(&keyspace.name))
    }

    /// Returns whether `manifest` may be of this cluster. If it has no cluster id, the nodes decide:
    /// they send a shard in full unless the base has a position in their own log.
    fn may_own(&self, manifest: &Manifest) -> bool {
        manifest.cluster == self.cluster.name
            && (manifest.cluster_id.is_none() || manifest.cluster_id == self.cluster.id)
    }
}

/// The newest earlier backup of a keyspace.
struct BaseBackup {
    id: BackupId,
    cut_ms: u64,
    has_same_keys: bool,
    /// Its shards, or none if the next backup cannot build on them.
    shards: Vec<ShardManifest>,
}

/// The earlier backup that each keyspace's incremental backup builds on, by keyspace name.
type BaseBackups = BTreeMap<String, BaseBackup>;

/// The result of reading the manifests in a destination.
struct EarlierBackups {
    bases: BaseBackups,
    is_empty: bool,
    has_other_clusters: bool,
}

impl StartedBackup {
    /// Starts a backup: selects the earlier backups to build on, and claims an id by writing an
    /// in-progress marker (`running.json`) that lists them.
    pub(super) async fn start(
        dest: &BackupDestination,
        spec: &BackupSpec<'_>,
    ) -> Result<Self, Failure> {
        let listing = dest.list().await?;
        let earlier = find_bases(dest, &listing, spec).await?;
        let mut bases = earlier.bases;
        let rekeyed = bases.iter().filter(|(_, base)| !base.has_same_keys);
        let rekeyed = rekeyed.map(|(name, _)| name.clone()).collect();

        let builds_on: BTreeSet<BackupId> = bases.values().map(|base| base.id).collect();
        let drawn = format!("{:016x}", rand::random::<u64>());
        let running = RunningMarker { builds_on, drawn };
        let marker = serde_json::to_vec(&running);
        let marker = Bytes::from(marker.map_err(|error| Failure::other(error.to_string()))?);
        let id = claim_id(dest, BackupId::from_ms(spec.now_ms), &marker).await?;
        for base_id in running.builds_on {
            // A prune may have deleted the base before the running marker was written.
            if dest.find(&paths::manifest(base_id)).await?.is_none() {
                bases.retain(|_, base| base.id != base_id);
            }
        }
        Ok(Self {
            id,
            marker,
            is_first: earlier.is_empty,
            has_other_clusters: earlier.has_other_clusters,
            rekeyed,
            bases,
        })
    }

    /// Writes the backup's in-progress marker (`running.json`) again. Fails if the destination no
    /// longer accepts writes.
    pub(super) async fn rewrite_marker(&self, dest: &BackupDestination) -> Result<(), Failure> {
        dest.put(&paths::running(self.id), self.marker.clone())
            .await
    }

    /// Returns the shards of the earlier backup that the backup of `keyspace` builds on, indexed by
    /// shard number. The list is empty if there is no such backup.
    pub(super) fn base_shards(&self, keyspace: &str) -> Vec<ShardManifest> {
        let base = self.bases.get(keyspace);
        base.map(|base| base.shards.clone()).unwrap_or_default()
    }
}

/// Returns the earlier backups in the destination that an incremental backup can build on.
async fn find_bases(
    dest: &BackupDestination,
    listing: &FileListing,
    spec: &BackupSpec<'_>,
) -> Result<EarlierBackups, Failure> {
    let (mut bases, mut newest_ms) = (BaseBackups::new(), None);
    let (mut any_unreadable, mut has_other_clusters) = (false, false);
    let keys = dest.key_fingerprints();
    for (id, manifest) in find_backups::newest_first(dest, listing).await {
        // A manifest that is damaged or from a later release is an error only if some keyspace has
        // no newer base. One for other keys could not be a base anyway.
        let manifest = match manifest {
            Ok(manifest) => manifest,
            Err(error) if error.needs_other_key || spec.has_all_bases(&bases) => {
                any_unreadable = true;
                continue;
            }
            Err(error) => return Err(unreadable_base_error(dest, id, &error)),
        };
        newest_ms = newest_ms.max(Some(manifest.taken_ms()));
        if spec.may_own(&manifest) {
            add_bases(&mut bases, manifest, listing, &keys);
        } else {
            has_other_clusters = true;
        }
    }
    // An unreadable manifest may be that of the latest backup, and shows that the destination is
    // mounted.
    if !any_unreadable && newest_ms < spec.last_backup_ms {
        return Err(known_destinations::missing_backup_error(dest.name()));
    }
    bases.retain(|name, _| {
        spec.incremental
            .iter()
            .any(|keyspace| keyspace.name == *name)
    });
    Ok(EarlierBackups {
        bases,
        is_empty: newest_ms.is_none() && !any_unreadable,
        has_other_clusters,
    })
}

/// Returns the error for an incremental backup that may need to build on backup `id`, whose
/// manifest is unreadable.
fn unreadable_base_error(dest: &BackupDestination, id: BackupId, error: &ManifestError) -> Failure {
    let (location, reason) = (dest.name(), &error.reason);
    Failure::other(format!(
        "cannot create an incremental backup because the earlier backup {id} cannot be read ({reason}); to create a full backup, run \
         `kv backup create {location} --full`"
    ))
}

/// Records the backup in `manifest` as the base (the backup to build on) of each of its keyspaces,
/// except those that already have a newer base in `bases`.
///
/// If a data file of a keyspace is missing, or the backup is not encrypted for exactly `keys`, the
/// keyspace is added without shards, which forces a full backup. Older backups are not used instead,
/// because they would be missing even more.
fn add_bases(
    bases: &mut BaseBackups,
    manifest: Manifest,
    listing: &FileListing,
    keys: &BTreeSet<String>,
) {
    let has_same_keys = manifest.encryption_keys == *keys;
    for keyspace in manifest.keyspaces {
        let cut_ms = keyspace.cut_time_ms;
        let newer = bases.get(&keyspace.name);
        if newer.is_some_and(|base| base.cut_ms >= cut_ms) {
            continue;
        }

        let shards = if has_same_keys && has_all_objects(&keyspace, listing) {
            keyspace.shards
        } else {
            Vec::new()
        };
        let base = BaseBackup {
            id: manifest.id,
            cut_ms,
            has_same_keys,
            shards,
        };
        bases.insert(keyspace.name, base);
    }
}

/// Returns whether every data file that the backup of `keyspace` needs is listed in the destination
/// with the expected length.
pub(super) fn has_all_objects(keyspace: &KeyspaceManifest, listed: &FileListing) -> bool {
    let mut objects = keyspace.objects();
    objects.all(|object| {
        let listed = listed.get(&object.path);
        listed.is_some_and(|listed| listed.bytes == object.bytes)
    })
}

/// Claims the first free backup id from `id` onwards, by writing `marker` to the `running.json`
/// file of that id.
async fn claim_id(
    dest: &BackupDestination,
    mut id: BackupId,
    marker: &Bytes,
) -> Result<BackupId, Failure> {
    for _ in 0..IDS_MAX {
        let is_free = dest.find(&paths::manifest(id)).await?.is_none();
        if is_free && dest.claim(&paths::running(id), marker.clone()).await? {
            return Ok(id);
        }
        id = id.next();
    }
    Err(Failure::other(format!(
        "{}: cannot choose a backup id: an id is a timestamp in seconds, and {IDS_MAX} consecutive timestamps are already taken by \
         other backups; try again later",
        dest.name()
    )))
}
