//! A simulated client that restores a backup, with requests in the same order as `kv restore`.
//!
//! The client creates a keyspace, sends the versions of each shard until every zone has them,
//! finishes the restore, and then reads the keyspace back.
//!
//! This module does no I/O and has no clock; `world::restore` sends its requests.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, GroupedVersion, Hlc, Incarnation, SiblingSet, Subkey, SubkeyKind,
    ZoneId,
};
use meridian_core::api::backup::{BackupRequest, RestoreBatch, RestorePage};
use meridian_core::api::request::{
    ControlRequest, KeyspaceChange, KeyspaceCreate, Query, Read, ReadLevel, ReadResult, Request,
    Response, ScanFilter, ShardRequest,
};
use meridian_core::api::write::Effect;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::indexes::{IndexChanges, NamedIndexes};
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::SCAN_KEYS_MAX;

use super::CompletedBackup;

/// The name of the keyspace that the restore creates.
const NAME: &str = "restored";

/// Maximum number of versions in one request. It is small enough that some shards need several
/// requests.
const BATCH_VERSIONS_MAX: usize = 100;

/// Maximum number of versions in a page of a sorted stream.
const PAGE_VERSIONS_MAX: usize = 4;

/// The properties of a version that readers can observe: its content, its expiry time, and the zone
/// and time of its write.
pub type VisibleVersion = (Content, Option<u64>, ZoneId, Hlc);

/// The backed-up versions of one shard that were originally written in one zone, in the order in
/// which a restore sends them. They are numbered from 1.
#[derive(Clone, Debug)]
struct RestoreStream {
    shard: ShardId,
    incarnation: Incarnation,
    effects: Vec<Effect>,
    /// In a shard's sorted stream, which has the versions of all zones, the zone of each version.
    sorted_zones: Vec<ZoneId>,
}

/// Identifies one request of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestoreStep {
    /// Creates the keyspace to restore into.
    Begin,
    /// Sends a zone the next batch of backed-up versions from the `RestoreStream` with this index.
    Load(ZoneId, usize),
    /// Finishes the restore, which gives the keyspace its name.
    End,
    /// Reads the next page of a restored shard from a zone.
    Scan(ZoneId, ShardId),
}

/// The keys that a scan of one shard in one zone has returned so far.
#[derive(Debug, Default)]
struct ScanProgress {
    keys: Vec<(Bytes, SiblingSet)>,
    is_complete: bool,
}

/// The state machine of a client that restores one backup and reads it back.
#[derive(Debug)]
pub struct RestoreClient {
    policy: Policy,
    conflicts: ConflictPolicy,
    shards: u16,
    indexes: IndexChanges,
    streams: Vec<RestoreStream>,
    op_floor_ms: u64,
    keyspace: Option<KeyspaceId>,
    /// The number of backed-up versions that each zone has received, by zone and index into
    /// `streams`.
    received: BTreeMap<(ZoneId, usize), u64>,
    /// For sorted streams, how many of those are readable.
    loaded: BTreeMap<(ZoneId, usize), u64>,
    is_finished: bool,
    /// The keys read back so far, by zone and shard.
    scans: BTreeMap<(ZoneId, ShardId), ScanProgress>,
}

/// Returns the versions in `set` that readers can observe, sorted so that results can be compared.
pub fn visible_versions(set: &SiblingSet) -> Vec<VisibleVersion> {
    let mut visible: Vec<VisibleVersion> = set.versions().iter().map(visible_version).collect();
    visible.sort();
    visible
}

fn visible_version(version: &GroupedVersion<'_>) -> VisibleVersion {
    let newest = version.newest();
    let zone = newest.map_or(ZoneId::GLOBAL, |newest| newest.dot.zone());
    let written_at = newest.map_or(Hlc(0), |newest| newest.written_at);
    let expires_at_ms = version.expires_at_ms().filter(|_| version.is_live());
    (version.content(), expires_at_ms, zone, written_at)
}

/// Returns the versions to restore for `key`, each with the key to write it to. A map is replaced
/// by the versions of its subkeys (the internal keys that store its fields and its expiry time).
fn versions_to_restore(key: &Bytes, set: &SiblingSet) -> Vec<(Bytes, VisibleVersion)> {
    let mut all = Vec::new();
    for version in set.versions_for_backup() {
        let visible @ (_, expires_at_ms, zone, written_at) = &visible_version(&version);
        let Some(map) = version.newest().and_then(|newest| newest.content.map()) else {
            all.push((key.clone(), visible.clone()));
            continue;
        };
        let expiry = (
            Content::Value(Bytes::new()),
            *expires_at_ms,
            *zone,
            *written_at,
        );
        all.extend(expires_at_ms.map(|_| {
            (
                Subkey {
                    key,
                    kind: SubkeyKind::Expiry,
                }
                .name(),
                expiry,
            )
        }));
        all.extend(map.versions().map(|field| {
            let (kind, value) = (
                SubkeyKind::Field(&field.name),
                Content::Value(field.value.clone()),
            );
            (
                Subkey { key, kind }.name(),
                (value, None, field.dot.zone(), field.written_at),
            )
        }));
    }
    all
}

/// Groups the versions of a backup into one stream per shard and originating zone. Each version
/// becomes a replicated write that replaces nothing. A stream numbers its writes under an
/// incarnation derived from its zone and `nonce`. With `sorts`, the keys that have one live version form
/// one more stream per shard.
fn split_into_streams(backup: &CompletedBackup, nonce: u64, sorts: bool) -> Vec<RestoreStream> {
    let mut streams: BTreeMap<(ShardId, Option<ZoneId>), RestoreStream> = BTreeMap::new();
    for (shard, contents) in &backup.shards {
        for (key, set) in &contents.keys {
            let versions = versions_to_restore(key, set);
            let is_sorted = sorts
                && matches!(&versions[..], [(name, (content, ..))] if name == key && content.is_live());
            for (key, (content, expires_at_ms, zone, written_at)) in versions {
                let effect = Effect {
                    key,
                    content,
                    replaced: CausalContext::new(),
                    written_at,
                    expires_at_ms,
                    op_id: None,
                    transaction: None,
                };
                let stream = streams.entry((*shard, (!is_sorted).then_some(zone)));
                let stream = stream.or_insert_with(|| RestoreStream {
                    shard: *shard,
                    incarnation: Incarnation::new(zone, nonce ^ u64::from(is_sorted)),
                    effects: Vec::new(),
                    sorted_zones: Vec::new(),
                });
                stream.effects.push(effect);
                stream.sorted_zones.extend(is_sorted.then_some(zone));
            }
        }
    }
    streams.into_values().collect()
}

impl RestoreClient {
    /// Creates a client that restores `backup` into a keyspace with the given replication and
    /// conflict policies.
    ///
    /// The new keyspace has no record of op ids with a timestamp before `op_floor_ms`. `sorts` selects sorted
    /// streams for the keys that allow them.
    pub fn new(
        backup: &CompletedBackup,
        policy: Policy,
        conflicts: ConflictPolicy,
        (nonce, sorts): (u64, bool),
        op_floor_ms: u64,
    ) -> Self {
        Self {
            policy: Policy { epoch: 0, ..policy },
            conflicts,
            shards: backup.shards.len().saturating_as::<u16>(),
            indexes: IndexChanges::new(),
            streams: split_into_streams(backup, nonce, sorts),
            op_floor_ms,
            keyspace: None,
            received: BTreeMap::new(),
            loaded: BTreeMap::new(),
            is_finished: false,
            scans: BTreeMap::new(),
        }
    }

    /// Gives the restored keyspace these indexes. The audit then checks their entries.
    #[must_use]
    pub fn with_indexes(self, indexes: NamedIndexes) -> Self {
        let indexes = indexes
            .into_iter()
            .map(|(name, index)| (name, Some(index.definition)));
        Self {
            indexes: indexes.collect(),
            ..self
        }
    }

    /// Returns the id of the keyspace being restored into, once it has been created.
    pub const fn keyspace(&self) -> Option<KeyspaceId> {
        self.keyspace
    }

    /// Returns whether some zone has all of some stream, while the keyspace is not published yet.
    pub fn is_partly_loaded(&self) -> bool {
        let mut started = self.received.keys();
        !self.is_finished && started.any(|(zone, stream)| self.has_stream(*zone, *stream))
    }

    /// Starts again, as an operator does after the cluster has abandoned the restore.
    pub fn restart(&mut self) {
        self.keyspace = None;
        self.received.clear();
        self.loaded.clear();
    }

    /// Returns the requests that can be sent now.
    pub fn ready_steps(&self) -> Vec<RestoreStep> {
        if self.keyspace.is_none() {
            return vec![RestoreStep::Begin];
        }
        if self.is_finished {
            return self.pending_scans();
        }
        let loads = self.pending_loads();
        if loads.is_empty() {
            vec![RestoreStep::End]
        } else {
            loads
        }
    }

    fn pending_loads(&self) -> Vec<RestoreStep> {
        let zones = self.zones_to_load().into_iter();
        let all = zones.flat_map(|zone| (0..self.streams.len()).map(move |stream| (zone, stream)));
        let missing = all.filter(|(zone, stream)| !self.has_stream(*zone, *stream));
        let steps = missing.map(|(zone, stream)| RestoreStep::Load(zone, stream));
        steps.collect()
    }

    fn pending_scans(&self) -> Vec<RestoreStep> {
        let shards = self.shards;
        let zones = self.policy.zones.iter();
        let all = zones.flat_map(|zone| (0..shards).map(|shard| (*zone, ShardId(shard))));
        let unread = all.filter(|key| self.scans.get(key).is_none_or(|scan| !scan.is_complete));
        let steps = unread.map(|(zone, shard)| RestoreStep::Scan(zone, shard));
        steps.collect()
    }

    fn has_stream(&self, zone: ZoneId, stream: usize) -> bool {
        let received = self.received_by(zone, stream);
        let sent = self.streams.get(stream);
        let loaded = self.loaded.get(&(zone, stream)).copied().unwrap_or(0);
        sent.is_none_or(|sent| {
            received >= sent.effects.len() && loaded >= sent.sorted_zones.len() as u64
        })
    }

    fn received_by(&self, zone: ZoneId, stream: usize) -> usize {
        let received = self.received.get(&(zone, stream)).copied();
        received.unwrap_or(0).saturating_as::<usize>()
    }

    /// Returns the zones to send the backed-up versions to: every zone of an `async` keyspace, or
    /// otherwise one zone that can reach the keyspace's Raft groups.
    fn zones_to_load(&self) -> BTreeSet<ZoneId> {
        let zones = self.policy.zones.iter().copied();
        match self.policy.mode {
            Mode::Async => zones.collect(),
            Mode::Sync | Mode::Snapshot => self.first_zone().into_iter().collect(),
        }
    }

    fn first_zone(&self) -> Option<ZoneId> {
        self.policy.home.or(self.policy.zones.first().copied())
    }

    /// Returns the zone that should receive the request for `step`, and the request itself.
    pub fn request(&self, step: RestoreStep) -> Option<(ZoneId, Request)> {
        let near = self.first_zone()?;
        match step {
            RestoreStep::Begin => {
                let create = KeyspaceCreate {
                    name: NAME.to_owned(),
                    shards: Some(self.shards),
                    policy: self.policy.clone(),
                    local_zone: near,
                };
                let settings = KeyspaceSettings {
                    conflicts: Some(self.conflicts).filter(|conflicts| conflicts.is_lww()),
                    ..KeyspaceSettings::default()
                };
                Some((
                    near,
                    KeyspaceChange::restore(create)
                        .with_settings(settings)
                        .with_indexes(self.indexes.clone())
                        .into(),
                ))
            }
            RestoreStep::Load(zone, stream) => {
                let request = if self.streams.get(stream)?.sorted_zones.is_empty() {
                    BackupRequest::RestoreWrite(Box::new(self.next_batch(zone, stream)?))
                } else {
                    BackupRequest::RestoreLoad(Box::new(self.next_page(zone, stream)?))
                };
                Some((zone, Request::Shard(ShardRequest::Backup(request))))
            }
            RestoreStep::End => {
                let request = ControlRequest::RestoreEnd {
                    keyspace: self.keyspace?,
                    abort: false,
                };
                Some((near, request.into()))
            }
            RestoreStep::Scan(zone, shard) => Some((zone, self.scan_request(zone, shard)?)),
        }
    }

    fn next_batch(&self, zone: ZoneId, stream: usize) -> Option<RestoreBatch> {
        let received = self.received_by(zone, stream);
        let stream = self.streams.get(stream)?;
        let next = stream
            .effects
            .iter()
            .skip(received)
            .take(BATCH_VERSIONS_MAX);
        Some(RestoreBatch {
            keyspace: self.keyspace?,
            shard: stream.shard,
            incarnation: stream.incarnation,
            first: received.saturating_as::<u64>().saturating_add(1),
            effects: next.cloned().collect(),
            op_floor_ms: self.op_floor_ms,
        })
    }

    fn next_page(&self, zone: ZoneId, stream: usize) -> Option<RestorePage> {
        let received = self.received_by(zone, stream);
        let stream = self.streams.get(stream)?;
        let zones = stream.sorted_zones.iter().copied();
        let versions = zones.zip(stream.effects.iter().cloned()).skip(received);

        let place = (self.keyspace?, stream.shard);
        let page = RestorePage::new(place, stream.incarnation.nonce(), received as u64 + 1);
        Some(RestorePage {
            flush: received >= stream.effects.len(),
            ..page.with_versions(versions.take(PAGE_VERSIONS_MAX))
        })
    }

    fn scan_request(&self, zone: ZoneId, shard: ShardId) -> Option<Request> {
        let is_mirror = self.policy.mode == Mode::Snapshot && self.policy.home != Some(zone);
        let progress = self.scans.get(&(zone, shard));
        let last = progress.and_then(|scan| scan.keys.last());
        let from = last.map_or_else(Bytes::new, |(key, _)| [key.as_ref(), &[0]].concat().into());
        Some(Request::from(Read {
            keyspace: self.keyspace?,
            level: if is_mirror {
                ReadLevel::Eventual
            } else {
                ReadLevel::Linearizable
            },
            query: Query::Scan {
                shard,
                from,
                to: None,
                limit: SCAN_KEYS_MAX,
                filter: ScanFilter::Live,
                keys_only: false,
            },
            session: None,
        }))
    }

    /// Handles the response to `step`. An unexpected response is ignored, so the request is sent
    /// again.
    pub fn on_response(&mut self, step: RestoreStep, response: Response) {
        match (step, response) {
            (RestoreStep::Begin, Response::KeyspaceCreated(id)) => self.keyspace = Some(id),
            (RestoreStep::Load(zone, stream), Response::Backup(received)) => {
                self.received.insert((zone, stream), received.through);
            }
            (RestoreStep::Load(zone, stream), Response::RestoreLoaded(progress)) => {
                self.received.insert((zone, stream), progress.received);
                self.loaded.insert((zone, stream), progress.loaded);
            }
            (RestoreStep::End, Response::KeyspaceCreated(_)) => self.is_finished = true,
            (RestoreStep::Scan(zone, shard), Response::Read(result)) => {
                if let ReadResult::Page { keys, more } = result.without_mirror_stamp() {
                    let scan = self.scans.entry((zone, shard)).or_default();
                    scan.keys.extend(keys);
                    scan.is_complete = !more;
                }
            }
            (_, _) => {}
        }
    }

    /// Returns the keys read back from each zone, or `None` until every zone has been read
    /// completely.
    pub fn result(&self) -> Option<BTreeMap<ZoneId, Vec<(Bytes, SiblingSet)>>> {
        let is_done = self.is_finished && self.ready_steps().is_empty();
        let mut zones: BTreeMap<ZoneId, Vec<(Bytes, SiblingSet)>> = BTreeMap::new();
        for ((zone, _), scan) in self.scans.iter().filter(|_| is_done) {
            let keys = zones.entry(*zone).or_default();
            keys.extend(scan.keys.iter().cloned());
        }
        is_done.then_some(zones)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::backup::ShardBackup;
    use meridian_causal::{Dot, Sibling, VersionVector};
    use meridian_core::api::backup::{LogPosition, RestoreProgress};

    const VERSIONS: u64 = 120;

    /// Returns a backup of one shard with `VERSIONS` keys, all written in zone 1.
    fn sample_backup() -> CompletedBackup {
        let log = Incarnation::new(ZoneId(1), 7);
        let key = |number| {
            let sibling = Sibling {
                dot: Dot::new(log, number),
                content: Content::Value(Bytes::from_static(b"v")),
                written_at: Hlc::new(number, 0),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            let mut set = SiblingSet::new();
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
            (Bytes::from(format!("{number:03}")), set)
        };
        let contents = ShardBackup {
            position: LogPosition { log, index: 1 },
            keys: (1..=VERSIONS).map(key).collect(),
        };
        CompletedBackup {
            keyspace: KeyspaceId::DEFAULT,
            view: 1,
            zone: 0,
            opened_ns: (0, 0),
            shards: BTreeMap::from([(ShardId(0), Arc::new(contents))]),
        }
    }

    fn next_range(restore: &RestoreClient, step: RestoreStep) -> (u64, usize) {
        match restore.request(step) {
            Some((_, Request::Shard(ShardRequest::Backup(BackupRequest::RestoreWrite(sent))))) => {
                (sent.first, sent.effects.len())
            }
            other => panic!("{other:?} is asked"),
        }
    }

    #[test]
    fn missing_versions_are_sent_and_restore_ends_once_all_zones_have_them() {
        let policy = Policy {
            zones: vec![ZoneId(1), ZoneId(2)],
            ..Policy::default()
        };
        let mut restore = RestoreClient::new(
            &sample_backup(),
            policy,
            ConflictPolicy::Siblings,
            (3, false),
            0,
        );
        assert_eq!(restore.ready_steps(), [RestoreStep::Begin]);
        let id = KeyspaceId(9);
        restore.on_response(RestoreStep::Begin, Response::KeyspaceCreated(id));
        let [first, second] = [1, 2].map(|zone| RestoreStep::Load(ZoneId(zone), 0));
        assert_eq!(restore.ready_steps(), [first, second]);
        assert_eq!(next_range(&restore, first), (1, BATCH_VERSIONS_MAX));
        let received = |through| {
            Response::Backup(RestoreProgress {
                through,
                op_floor_ms: 0,
            })
        };
        restore.on_response(first, received(115));
        assert_eq!(next_range(&restore, first), (116, 5));
        restore.on_response(first, received(VERSIONS));
        assert_eq!(restore.ready_steps(), [second]);
        restore.on_response(second, received(VERSIONS));
        assert_eq!(restore.ready_steps(), [RestoreStep::End]);
        assert!(restore.result().is_none());
    }
}
