//! The `Watch` RPC, which streams the changes of a key or prefix from this node's own replicas for
//! as long as the client consumes them.
//!
//! Each watcher has a task that reads pages of changes from the store and puts them into a small
//! bounded queue. The task stops reading while the queue is full, and ends the watch if the client
//! consumes nothing for too long.
//!
//! Writes never wait for a watcher. Core threads only signal which shards have changed.
//!
//! Positions are the same on every replica, so a client can resume on another node where it left
//! off. See `docs/internals/watch.md` and `meridian_core::reads::watch`.

mod outlet;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use meridian_core::Error;
use meridian_core::api::clearance::Clearance;
use meridian_core::catalog::users::Right;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::limits::KEY_SIZE_BYTES_MAX;
use meridian_core::reads::changes::{self, Change, Changes, PageLimits, Position, Selection};
use meridian_proto::kv::v1 as kv;
use prost::Message as _;
use tonic::Status;

use super::KvService;
use super::size::{ENVELOPE_BYTES, Page};
use crate::access::{Bearer, Rights, What, while_allowed};
use crate::convert::Failure;
use crate::convert::operations::check_key;
use crate::convert::revisions::{self, Positions};
use crate::convert::scope::Scope;
use crate::limits::{
    PAGE_BYTES_MAX, WATCH_MESSAGES_MAX, WATCH_PAGE_BYTES, WATCH_PAGE_CHANGES, WATCH_SILENCE,
    WATCH_SKIPPED_MAX, WATCH_TIMEOUT, WATCHERS_MAX,
};
use crate::watched::Registration;
use outlet::Inlet;

pub(super) type WatchStream = Pin<Box<dyn Stream<Item = Result<kv::WatchResponse, Status>> + Send>>;

/// Maximum number of shards that are read in one batch. It bounds the memory that one watcher uses.
const SHARDS_AT_ONCE: usize = 8;

const PAGE: PageLimits = PageLimits {
    changes: WATCH_PAGE_CHANGES,
    bytes: WATCH_PAGE_BYTES,
};

/// The state of one watcher's task.
struct Watching {
    service: KvService,
    catalog: Arc<Catalog>,
    keyspace: KeyspaceId,
    groups: BTreeMap<ShardId, GroupId>,
    selection: Selection,
    positions: Positions,
    registration: Registration,
    inlet: Inlet,
    /// The number of changes to unwatched keys since the client was last sent a revision.
    skipped: u64,
}

impl KvService {
    /// Authorizes and registers a watch, spawns its task, and returns the stream of responses.
    pub(super) async fn watch_on(
        &self,
        request: kv::WatchRequest,
        bearer: Option<Bearer>,
    ) -> Result<WatchStream, Failure> {
        self.admit()?;
        let bearer = bearer.ok_or_else(Failure::login_failed)?;
        let catalog = self.calls.shared.catalog();
        let scope = Scope::find(
            &catalog,
            &request.keyspace,
            self.calls.shared.zone,
            self.calls.shared.clock.times(),
        )?;
        let selection = selection(request.keys)?;
        let judge = judgement(scope.keyspace, &selection);
        judge(&bearer.rights())?;
        let shards = shards_of(&scope, &selection);
        let keyspace = scope.keyspace.id;
        let registration = self
            .calls
            .shared
            .watched
            .register(keyspace, shards.clone(), WATCHERS_MAX)
            .ok_or_else(|| Failure::too_many_watchers(WATCHERS_MAX))?;
        let groups = self.groups_of(&catalog, keyspace, &shards)?;
        let present = self.present(groups.clone()).await?;
        let positions = if request.from.is_empty() {
            present
        } else {
            revisions::open(&scope, self.calls.shared.zone, &request.from, shards)?
        };
        let (inlet, outlet) = outlet::queue(WATCH_MESSAGES_MAX, WATCH_TIMEOUT);
        let watching = Watching {
            service: self.clone(),
            catalog: Arc::clone(&catalog),
            keyspace,
            groups,
            selection,
            positions,
            registration,
            inlet,
            skipped: 0,
        };
        let stream = outlet.stream(watching.run());
        Ok(while_allowed(bearer, stream, judge))
    }

    /// Returns the group that serves each of `shards` in this zone.
    pub(super) fn groups_of(
        &self,
        catalog: &Catalog,
        keyspace: KeyspaceId,
        shards: &BTreeSet<ShardId>,
    ) -> Result<BTreeMap<ShardId, GroupId>, Failure> {
        let zone = self.calls.shared.zone;
        let group = |shard: &ShardId| {
            let record = catalog.serving(keyspace, *shard, zone);
            let record = record.ok_or_else(|| Failure::no_replica(*shard))?;
            Ok((*shard, record.id))
        };
        shards.iter().map(group).collect()
    }

    /// Returns the current position of each shard's local replica.
    pub(super) async fn present(
        &self,
        groups: BTreeMap<ShardId, GroupId>,
    ) -> Result<Positions, Failure> {
        let engine = self.engine.clone();
        let read = move || -> Result<Positions, Failure> {
            let view = engine.0.view().map_err(from_store)?;
            let position = |(shard, group)| {
                let present = changes::present(&*view, group).map_err(Failure::from_core)?;
                let present = present.ok_or_else(|| Failure::no_replica(shard))?;
                Ok((shard, present))
            };
            groups.into_iter().map(position).collect()
        };
        off_thread(read).await?
    }
}

impl Watching {
    /// Runs the watch until it fails, and returns the error. A watch never completes successfully.
    async fn run(mut self) -> Failure {
        let shared = Arc::clone(&self.service.calls.shared);
        let (mut closing, mut clearance) = (shared.watch_closing(), shared.watch_clearance());
        let withheld = async {
            drop(clearance.wait_for(|found| *found != Clearance::Given).await);
            shared.withheld().unwrap_or_default()
        };
        tokio::select! {
            ended = self.follow() => match ended {
                Err(failure) => failure,
                Ok(never) => match never {},
            },
            _ = closing.wait_for(|closing| *closing) => Failure::draining(),
            reason = withheld => Failure::withheld(reason),
        }
    }

    async fn follow(&mut self) -> Result<Infallible, Failure> {
        self.tell(Vec::new()).await?;
        let mut behind = BTreeSet::new();
        loop {
            let changed = if behind.is_empty() {
                self.wait(WATCH_SILENCE).await
            } else {
                self.registration.taken()
            };
            behind.extend(changed);
            self.refresh()?;
            let now: Vec<ShardId> = behind.iter().copied().take(SHARDS_AT_ONCE).collect();
            for (shard, page) in self.read(now).await? {
                if !self.show(shard, page).await? {
                    behind.remove(&shard);
                }
            }
        }
    }

    /// Waits for changes, and returns the shards to read.
    ///
    /// If nothing changes for `idle_timeout`, this sends the client its current revision, unless
    /// the queue is full. It then returns all shards, so that a missed notification cannot hide a
    /// change for long.
    async fn wait(&mut self, silence: Duration) -> BTreeSet<ShardId> {
        if let Ok(changed) = tokio::time::timeout(silence, self.registration.take()).await {
            return changed;
        }
        if let Ok(revision) = self.revision() {
            self.inlet.offer(self.message(Vec::new(), revision));
        }
        self.groups.keys().copied().collect()
    }

    /// Switches to the latest catalog, in which the keyspace may have been deleted or a group
    /// recreated.
    fn refresh(&mut self) -> Result<(), Failure> {
        let catalog = self.service.calls.shared.catalog();
        if catalog.revision == self.catalog.revision {
            return Ok(());
        }
        self.catalog = catalog;
        self.scope()?;
        let shards = self.groups.keys().copied().collect();
        self.groups = self
            .service
            .groups_of(&self.catalog, self.keyspace, &shards)?;
        Ok(())
    }

    fn scope(&self) -> Result<Scope<'_>, Failure> {
        let keyspace = self.catalog.keyspaces.get(&self.keyspace);
        Ok(Scope {
            catalog: &self.catalog,
            keyspace: keyspace.ok_or_else(|| Failure::from_core(Error::KeyspaceNotFound))?,
            zone: self.service.calls.shared.zone,
            times: self.service.calls.shared.clock.times(),
            rights: Rights::nothing(),
        })
    }

    /// Reads the next page of changes of each of `shards`, all from one snapshot of the store.
    async fn read(&self, shards: Vec<ShardId>) -> Result<Vec<(ShardId, Changes)>, Failure> {
        let place = |shard: ShardId| {
            let (group, at) = (self.groups.get(&shard)?, self.positions.get(&shard)?);
            Some((shard, *group, *at))
        };
        let places: Vec<(ShardId, GroupId, Position)> =
            shards.into_iter().filter_map(place).collect();
        let (engine, selection) = (self.service.engine.clone(), self.selection.clone());
        let read = move || -> Result<Vec<(ShardId, Changes)>, Failure> {
            let view = engine.0.view().map_err(from_store)?;
            let page = |(shard, group, at)| {
                let page = changes::page(&*view, group, at, &selection, PAGE);
                page.map(|page| (shard, page)).map_err(Failure::from_core)
            };
            places.into_iter().map(page).collect()
        };
        off_thread(read).await?
    }

    /// Sends a page of changes to the client, and returns whether the shard has more changes.
    async fn show(&mut self, shard: ShardId, page: Changes) -> Result<bool, Failure> {
        match page {
            Changes::Page {
                changes,
                through,
                more,
            } => {
                let before = self.positions.get(&shard).copied().unwrap_or_default();
                let passed = through.change.saturating_sub(before.change);
                let events = self.events(shard, through.incarnation, changes)?;
                self.positions.insert(shard, through);
                if events.is_empty() {
                    self.skipped = self.skipped.saturating_add(passed);
                }
                if !events.is_empty() || self.skipped > WATCH_SKIPPED_MAX {
                    self.tell(events).await?;
                }
                Ok(more)
            }
            Changes::Compacted(_) => Err(Failure::compacted()),
            Changes::Absent => Err(Failure::no_replica(shard)),
        }
    }

    /// Converts one shard's changes to events and advances the shard's position. Each event carries
    /// the revision that follows it.
    fn events(
        &mut self,
        shard: ShardId,
        incarnation: u32,
        changes: Vec<Change>,
    ) -> Result<Vec<kv::WatchEvent>, Failure> {
        let mut events = Vec::with_capacity(changes.len());
        for change in changes {
            let number = change.number;
            self.positions.insert(
                shard,
                Position {
                    incarnation,
                    change: number,
                },
            );
            let revision = self.revision()?;
            events.push(self.scope()?.event(change, revision));
        }
        Ok(events)
    }

    fn revision(&self) -> Result<Bytes, Failure> {
        let zone = self.service.calls.shared.zone;
        Ok(revisions::seal(&self.scope()?, zone, &self.positions))
    }

    fn message(&self, events: Vec<kv::WatchEvent>, revision: Bytes) -> kv::WatchResponse {
        kv::WatchResponse {
            events,
            revision,
            served_by: Some(self.service.calls.shared.served_by()),
        }
    }

    async fn tell(&mut self, events: Vec<kv::WatchEvent>) -> Result<(), Failure> {
        self.skipped = 0;
        let mut parts = parts(events);
        let last = parts.pop().unwrap_or_default();
        for part in parts {
            let through = part.last().map(|event| event.revision.clone());
            let message = self.message(part, through.unwrap_or_default());
            self.inlet.send(message).await?;
        }
        let message = self.message(last, self.revision()?);
        self.inlet.send(message).await
    }
}

/// Splits `events`, in order, into batches that each fit in one message. Always returns at least
/// one batch.
fn parts(events: Vec<kv::WatchEvent>) -> Vec<Vec<kv::WatchEvent>> {
    let (mut parts, mut part) = (Vec::new(), Vec::new());
    let empty = || Page::new(PAGE_BYTES_MAX, ENVELOPE_BYTES);
    let mut page = empty();
    for event in events {
        let bytes = event.encoded_len();
        if !page.takes(bytes) {
            parts.push(std::mem::take(&mut part));
            page = empty();
            page.takes(bytes);
        }
        part.push(event);
    }
    parts.push(part);
    parts
}

fn selection(keys: Option<kv::watch_request::Keys>) -> Result<Selection, Failure> {
    use kv::watch_request::Keys;
    match keys {
        Some(Keys::Key(key)) => check_key(&key).map(|()| Selection::Key(key)),
        Some(Keys::Prefix(prefix)) if prefix.len() > KEY_SIZE_BYTES_MAX => Err(Failure::too_large(
            "KEY_TOO_LARGE",
            "prefix",
            prefix.len(),
            KEY_SIZE_BYTES_MAX,
        )),
        Some(Keys::Prefix(prefix)) => Ok(Selection::Prefix(prefix)),
        None => Err(Failure::invalid(
            "INVALID_ARGUMENT",
            "a watch must specify a key or a prefix",
        )),
    }
}

/// Returns a function that checks whether a set of permissions allows reading the watched keys. It
/// is called when the watch starts, and for as long as the watch runs.
fn judgement(
    keyspace: &Keyspace,
    selection: &Selection,
) -> impl Fn(&Rights) -> Result<(), Failure> + Send + 'static {
    let (lineage, name) = (keyspace.lineage, &keyspace.name);
    // Authorization needs only the keyspace's name and lineage. A watch can outlive the keyspace's
    // groups.
    let keyspace = Keyspace::new(lineage, name, keyspace.shards, keyspace.policy.clone());
    let ends = match selection {
        Selection::Key(_) => Vec::new(),
        Selection::Prefix(prefix) => meridian_storage::prefix_end(prefix),
    };
    let selection = selection.clone();
    move |rights| {
        let what = match &selection {
            Selection::Key(key) => What::Key(&keyspace, key),
            Selection::Prefix(prefix) => What::Range(&keyspace, (prefix, Some(&ends))),
        };
        rights.judge(Right::Read, what).map(drop)
    }
}

fn shards_of(scope: &Scope<'_>, selection: &Selection) -> BTreeSet<ShardId> {
    match selection {
        Selection::Key(key) => BTreeSet::from([scope.keyspace.shard_of(key)]),
        Selection::Prefix(_) => (0..scope.keyspace.shards).map(ShardId).collect(),
    }
}

fn from_store(error: meridian_storage::StorageError) -> Failure {
    Failure::from_core(error.into())
}

async fn off_thread<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    match tokio::task::spawn_blocking(read).await {
        Ok(read) => Ok(read),
        // The blocking thread pool is shutting down with the process.
        Err(_) => Err(Failure::draining()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_go_in_messages_that_every_client_takes_and_in_their_order() {
        let event = |n: usize| kv::WatchEvent {
            key: vec![0; n].into(),
            value: vec![0; 1 << 20].into(),
            ..kv::WatchEvent::default()
        };
        let parts = parts((1..=7).map(event).collect());
        let keys = |part: &Vec<kv::WatchEvent>| part.iter().map(|event| event.key.len()).collect();
        let keys: Vec<Vec<usize>> = parts.iter().map(keys).collect();
        assert_eq!(keys, [vec![1, 2], vec![3, 4], vec![5, 6], vec![7]]);
        assert_eq!(super::parts(Vec::new()), [Vec::new()]);
    }
}
