//! Starts a backup: selects the bases that it builds on, and claims its id.
//!
//! The base of a keyspace is the newest backup of that keyspace, provided that all objects which it
//! lists still exist.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_backup::{Id, Keyspace, Manifest, Running, Shard, paths};
use meridian_client::proto::admin::v1 as wire;

use super::super::dest::Dest;
use super::super::remembered;
use super::super::shelf::{self, Listing};
use crate::exit::Failure;
use crate::human;

/// Maximum number of ids to try. There is one id per second, and machines on the same schedule
/// start their backups at the same time.
const IDS_MAX: u32 = 60;

/// A backup that has claimed its id and selected its bases.
pub(super) struct Begun {
    pub(super) id: Id,
    /// The content of the backup's running marker.
    running: Bytes,
    /// Whether the destination contained no backups before this one.
    pub(super) is_first: bool,
    /// The shards of the newest earlier backup of each keyspace.
    bases: Bases,
}

/// The parameters of a backup that is about to start.
pub(super) struct Wanted<'a> {
    pub(super) cluster: &'a str,
    /// The keyspaces that may be backed up incrementally.
    pub(super) growing: &'a [wire::Keyspace],
    /// The current cluster time.
    pub(super) now_ms: u64,
    /// The time of the latest backup that this machine has recorded for the destination.
    pub(super) known_ms: Option<u64>,
}

impl Wanted<'_> {
    fn have_all(&self, bases: &Bases) -> bool {
        let mut growing = self.growing.iter();
        growing.all(|one| bases.contains_key(&one.name))
    }
}

/// The base of each keyspace, by keyspace name: the time of its cut, the backup that contains it,
/// and its shards.
type Bases = BTreeMap<String, (u64, Id, Vec<Shard>)>;

impl Begun {
    /// Selects the bases, and claims an id by writing a running marker that lists them.
    pub(super) async fn new(dest: &Dest, wanted: &Wanted<'_>) -> Result<Self, Failure> {
        let listed = dest.list().await?;
        let (mut bases, is_first) = bases(dest, &listed, wanted).await?;
        let builds_on: BTreeSet<Id> = bases.values().map(|(_, id, _)| *id).collect();
        let drawn = format!("{:016x}", rand::random::<u64>());
        let running = Running { builds_on, drawn };
        let said = serde_json::to_vec(&running);
        let said = Bytes::from(said.map_err(|error| Failure::other(error.to_string()))?);
        let id = claim(dest, Id::at(wanted.now_ms), &said).await?;
        for base in running.builds_on {
            // A prune may have deleted the base before the running marker was written.
            if dest.find(&paths::manifest(base)).await?.is_none() {
                bases.retain(|_, (_, id, _)| *id != base);
            }
        }
        Ok(Self {
            id,
            running: said,
            is_first,
            bases,
        })
    }

    /// Writes the running marker again. Fails if the destination no longer accepts writes.
    pub(super) async fn say_again(&self, dest: &Dest) -> Result<(), Failure> {
        dest.put(&paths::running(self.id), self.running.clone())
            .await
    }

    /// Returns the base shards of `keyspace`, indexed by shard number. The list is empty if there
    /// is no base.
    pub(super) fn shards(&self, keyspace: &str) -> Vec<Option<Shard>> {
        let base = self.bases.get(keyspace);
        let shards = base.map_or(&[][..], |(_, _, shards)| shards);
        shards.iter().cloned().map(Some).collect()
    }
}

/// Returns the bases that are available in the destination, and whether the destination has no
/// backups at all.
async fn bases(
    dest: &Dest,
    listed: &Listing,
    wanted: &Wanted<'_>,
) -> Result<(Bases, bool), Failure> {
    let (mut bases, mut newest_ms) = (Bases::new(), None);
    let mut is_any_unread = false;
    for (id, manifest) in shelf::newest_first(dest, listed).await {
        // A manifest that is damaged or from a later release is an error only if some keyspace has
        // no newer base.
        let manifest = match manifest {
            Ok(manifest) => manifest,
            Err(_) if wanted.have_all(&bases) => {
                is_any_unread = true;
                continue;
            }
            Err(failure) => return Err(unread(dest, id, &failure)),
        };
        newest_ms = newest_ms.max(Some(manifest.taken_ms()));
        if manifest.cluster == wanted.cluster {
            add(&mut bases, manifest, listed);
        }
    }
    // An unreadable manifest may be that of the latest backup, and shows that the destination is
    // mounted.
    if !is_any_unread && newest_ms < wanted.known_ms {
        return Err(remembered::gone(dest.name()));
    }
    bases.retain(|name, _| wanted.growing.iter().any(|one| one.name == *name));
    Ok((bases, newest_ms.is_none() && !is_any_unread))
}

/// Returns the error for an incremental backup whose base may be the unreadable backup `id`.
fn unread(dest: &Dest, id: Id, failure: &Failure) -> Failure {
    let (place, why) = (dest.name(), human::reason(failure));
    Failure::other(format!(
        "cannot create an incremental backup because the earlier backup {id} cannot be read ({why}); to create a full backup, run \
         `kv backup create {place} --full`"
    ))
}

/// Adds the keyspaces of `manifest` to `bases`, except those that already have a newer base.
///
/// If an object of a keyspace is missing, the keyspace is added without shards, which forces a full
/// backup. Older backups are not used instead, because they would be missing even more.
fn add(bases: &mut Bases, manifest: Manifest, listed: &Listing) {
    for keyspace in manifest.keyspaces {
        let cut_ms = keyspace.cut_time_ms;
        let newer = bases.get(&keyspace.name);
        if newer.is_some_and(|(known_ms, _, _)| *known_ms >= cut_ms) {
            continue;
        }
        let is_whole = is_there(&keyspace, listed);
        let shards = if is_whole {
            keyspace.shards
        } else {
            Vec::new()
        };
        bases.insert(keyspace.name, (cut_ms, manifest.id, shards));
    }
}

/// Returns whether every object that `keyspace` needs is listed in the destination with the
/// expected length.
pub(super) fn is_there(keyspace: &Keyspace, listed: &Listing) -> bool {
    let mut objects = keyspace.objects();
    objects.all(|object| {
        let listed = listed.get(&object.path);
        listed.is_some_and(|listed| listed.bytes == object.bytes)
    })
}

/// Claims the first free id from `id` onwards by writing `marker` as its running marker.
async fn claim(dest: &Dest, mut id: Id, said: &Bytes) -> Result<Id, Failure> {
    for _ in 0..IDS_MAX {
        let is_free = dest.find(&paths::manifest(id)).await?.is_none();
        if is_free && dest.claim(&paths::running(id), said.clone()).await? {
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
