//! What a backup builds on: the newest one of each keyspace, as far as all that it names is still there.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_backup::{Id, Keyspace, Manifest, Running, Shard, paths};
use meridian_client::proto::admin::v1 as wire;

use super::super::dest::Dest;
use super::super::remembered;
use super::super::shelf::{self, Listing};
use crate::exit::Failure;
use crate::human;

/// Ids that are tried: each second has one, and machines whose timers ring together begin at once.
const IDS_MAX: u32 = 60;

/// A backup that has begun.
pub(super) struct Begun {
    pub(super) id: Id,
    /// What it says of itself while it runs.
    running: Bytes,
    /// The place had none before.
    pub(super) is_first: bool,
    /// Shards of the newest backup, by keyspace.
    bases: Bases,
}

/// What a backup is of.
pub(super) struct Wanted<'a> {
    pub(super) cluster: &'a str,
    /// Those of which earlier backups are built on.
    pub(super) growing: &'a [wire::Keyspace],
    /// The cluster's time.
    pub(super) now_ms: u64,
    /// When the last backup was taken that is known to be there.
    pub(super) known_ms: Option<u64>,
}

impl Wanted<'_> {
    fn have_all(&self, bases: &Bases) -> bool {
        let mut growing = self.growing.iter();
        growing.all(|one| bases.contains_key(&one.name))
    }
}

/// Shards of a keyspace, when they were cut, and by which backup.
type Bases = BTreeMap<String, (u64, Id, Vec<Shard>)>;

impl Begun {
    /// Says in the place of backups that one runs, and what it builds on.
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
            // Deleted before whoever prunes could know that it is needed.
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

    /// Says once more that it runs. Fails where the place takes nothing any more.
    pub(super) async fn say_again(&self, dest: &Dest) -> Result<(), Failure> {
        dest.put(&paths::running(self.id), self.running.clone())
            .await
    }

    /// The shards that a keyspace is compared with, by number.
    pub(super) fn shards(&self, keyspace: &str) -> Vec<Option<Shard>> {
        let base = self.bases.get(keyspace);
        let shards = base.map_or(&[][..], |(_, _, shards)| shards);
        shards.iter().cloned().map(Some).collect()
    }
}

/// What the place has to build on, and whether it has no backup at all.
async fn bases(
    dest: &Dest,
    listed: &Listing,
    wanted: &Wanted<'_>,
) -> Result<(Bases, bool), Failure> {
    let (mut bases, mut newest_ms) = (Bases::new(), None);
    let mut is_any_unread = false;
    for (id, manifest) in shelf::newest_first(dest, listed).await {
        // One that is damaged, or of a later release, matters only where nothing newer is a base.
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
    // One that cannot be read may be the newest: the place is there.
    if !is_any_unread && newest_ms < wanted.known_ms {
        return Err(remembered::gone(dest.name()));
    }
    bases.retain(|name, _| wanted.growing.iter().any(|one| one.name == *name));
    Ok((bases, newest_ms.is_none() && !is_any_unread))
}

/// What is said where the next backup would build on one that cannot be read.
fn unread(dest: &Dest, id: Id, failure: &Failure) -> Failure {
    let (place, why) = (dest.name(), human::reason(failure));
    Failure::other(format!(
        "cannot create an incremental backup because the earlier backup {id} cannot be read ({why}); to create a full backup, run \
         `kv backup create {place} --full`"
    ))
}

/// Takes keyspaces that no newer backup has. One that lacks an object is none to build on, nor is any older one: it would lack more.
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

/// Whether each object that a keyspace needs lies there in its full length.
pub(super) fn is_there(keyspace: &Keyspace, listed: &Listing) -> bool {
    let mut objects = keyspace.objects();
    objects.all(|object| {
        let listed = listed.get(&object.path);
        listed.is_some_and(|listed| listed.bytes == object.bytes)
    })
}

/// Takes the first id that nobody has.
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
