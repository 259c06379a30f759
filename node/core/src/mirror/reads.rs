//! Handles client requests in a mirror zone. Reads are served from the current generation. Other
//! requests are rejected with the address of the home zone.
//!
//! A generation is read through [`MirrorGenerationReader`], which presents its versions as ordinary
//! shard records. Gets, scans and digests therefore use the same code as in the home zone. A mirror
//! stores only the expiries that the home zone had logged when the snapshot was taken (protocol rule 24).
//! Like a replica, it also hides the versions that are due from clients.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::{Read, ScanCallback, StorageError};

use super::Mirrors;
use crate::api::inputs_outputs::{PinnedSnapshot, ReleasedRead};
use crate::api::mirror::{MirrorReadInfo, MirrorRequest};
use crate::api::request::{
    LocalRequest, Query, Read as ReadRequest, ReadLevel, ReadResult, Request, Response,
    ShardRequest, WriteKind,
};
use crate::api::request_origin::{RequestOrigin, Requester};
use crate::catalog::Sharding;
use crate::catalog::mirror_placement::{mirror_replicas, mirror_zones};
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::node_context::NodeContext;
use crate::store::keys::mirror::decode_shard_prefix;
use crate::store::keys::{MirrorVersionKey, RecordKind, ShardPrefix, VersionKey};
use crate::tracker::{RequestTracker, RoutedRequest};

/// A storage adapter that presents one generation of a mirror under the storage keys of an ordinary
/// shard.
pub(super) struct MirrorGenerationReader<'r> {
    read: &'r dyn Read,
    generation: u64,
}

impl<'r> MirrorGenerationReader<'r> {
    pub(super) fn new(read: &'r dyn Read, generation: u64) -> Self {
        Self { read, generation }
    }

    /// Converts a range of version keys to the shard that it starts in, and the range of the mirror's keys.
    fn mirror_range(
        from: &[u8],
        to: &[u8],
    ) -> Result<(ShardPrefix, Vec<u8>, Vec<u8>), StorageError> {
        let place = decode_shard_prefix(from).map_err(to_corruption)?;
        let same_shard =
            is_version_key(to) && decode_shard_prefix(to).is_ok_and(|end| end == place);
        let end = if same_shard {
            Self::mirror_key_for(to)?
        } else {
            MirrorVersionKey::all(place).1
        };
        Ok((place, Self::mirror_key_for(from)?, end))
    }

    fn mirror_key_for(stored: &[u8]) -> Result<Vec<u8>, StorageError> {
        let place = decode_shard_prefix(stored).map_err(to_corruption)?;
        let user_key = VersionKey::user_key(stored).map_err(to_corruption)?;
        Ok(MirrorVersionKey::key_prefix(place, user_key))
    }
}

fn to_corruption(error: Error) -> StorageError {
    StorageError::Corruption {
        detail: error.to_string(),
    }
}

fn is_version_key(stored: &[u8]) -> bool {
    stored.first() == Some(&RecordKind::Version.number())
}

impl Read for MirrorGenerationReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if !is_version_key(key) {
            return Ok(None);
        }
        let place = decode_shard_prefix(key).map_err(to_corruption)?;
        let user_key = VersionKey::user_key(key).map_err(to_corruption)?;
        let (from, to) = MirrorVersionKey::versions_range(place, user_key, self.generation);
        let mut found = None;
        self.read.scan(&from, &to, &mut |_, record| {
            found = Some(Bytes::copy_from_slice(record));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Scans version records within a single shard. Ranges of any other record kind are empty.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        if !is_version_key(from) || from >= to {
            return Ok(());
        }
        let (place, first, end) = Self::mirror_range(from, to)?;
        let mut last: Option<Vec<u8>> = None;
        let mut outcome = Ok(());
        self.read
            .scan_partial(&first, &end, &mut |stored, record, is_damaged| {
                let (user_key, generation) = match MirrorVersionKey::decode(stored) {
                    Ok(decoded) => decoded,
                    Err(error) => {
                        outcome = Err(to_corruption(error));
                        return ControlFlow::Break(());
                    }
                };
                if generation > self.generation || last.as_ref() == Some(&user_key) {
                    return ControlFlow::Continue(());
                }
                // Corruption in a version of another generation does not affect this generation.
                if is_damaged {
                    let detail = format!("a value of key {} is damaged", user_key.escape_ascii());
                    outcome = Err(StorageError::Corruption { detail });
                    return ControlFlow::Break(());
                }
                let flow = visit(&VersionKey::encode(place, &user_key), record);
                last = Some(user_key);
                flow
            })?;
        outcome
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        if !is_version_key(from) || from >= to {
            return Ok(());
        }

        // A key's versions arrive oldest first, so the visible one is known only at the next key.
        let (place, first, end) = Self::mirror_range(from, to)?;
        let mut newest: Option<(Vec<u8>, Vec<u8>)> = None;
        let mut outcome = Ok(());
        self.read.scan_back(&first, &end, &mut |stored, record| {
            let (user_key, generation) = match MirrorVersionKey::decode(stored) {
                Ok(decoded) => decoded,
                Err(error) => {
                    outcome = Err(to_corruption(error));
                    return ControlFlow::Break(());
                }
            };
            if let Some((key, record)) = newest.take_if(|(key, _)| *key != user_key) {
                visit(&VersionKey::encode(place, &key), &record)?;
            }
            if generation <= self.generation {
                newest = Some((user_key, record.to_vec()));
            }
            ControlFlow::Continue(())
        })?;

        outcome?;
        if let Some((key, record)) = newest {
            let _flow = visit(&VersionKey::encode(place, &key), &record);
        }
        Ok(())
    }
}

/// Executes `query` against the mirror's generation that `stamp` identifies.
pub(crate) fn serve(
    read: &dyn Read,
    keyspace: KeyspaceId,
    sharding: Sharding,
    query: &Query,
    stamp: MirrorReadInfo,
    expired_by_ms: Option<u64>,
) -> Result<ReadResult, Error> {
    let state = MirrorGenerationReader::new(read, stamp.generation);
    let result = if let Query::BackupDelta(request) = query {
        let place = ShardPrefix {
            keyspace,
            shard: request.shard,
        };
        crate::reads::backup_delta::read_mirror_page(&state, place, request)?
    } else {
        crate::reads::serve_at(&state, keyspace, sharding, query, expired_by_ms)?
    };
    Ok(ReadResult::Mirrored(Box::new(result), stamp))
}

/// Returns whether a mirror can serve `query`. The unsupported queries belong to transactions or
/// leases, or need indexes that a mirror does not keep.
pub(crate) const fn is_supported_by_mirror(query: &Query) -> bool {
    match query {
        Query::Get { .. }
        | Query::Digest { .. }
        | Query::DigestPage { .. }
        | Query::BackupDelta(_) => true,
        Query::Fields { is_stamped, .. } => !*is_stamped,
        Query::Scan { filter, .. } => !filter.lists_conflicts(),
        Query::StampedGet { .. }
        | Query::Metadata { .. }
        | Query::Count { .. }
        | Query::Range { .. }
        | Query::Validate { .. }
        | Query::Leases { .. }
        | Query::LeasePage { .. }
        | Query::Index(_)
        | Query::Reserving { .. }
        | Query::Invalidation(_)
        | Query::Changes(_)
        | Query::RecoveredWrites { .. } => false,
    }
}

impl Mirrors {
    /// Handles a client request if it addresses a keyspace that this zone mirrors. Otherwise
    /// returns the request for normal processing.
    pub(crate) fn intercept_request(
        &self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        request: Request,
    ) -> Option<Request> {
        let keyspace = match &request {
            Request::Shard(ShardRequest::Mirrors {
                keyspace,
                request: MirrorRequest::CurrentGeneration,
            }) => {
                let served = self.current_stamp(node, *keyspace);
                tracker.respond(origin, served.map(Response::MirrorGeneration));
                return None;
            }
            Request::Shard(ShardRequest::Mirrors {
                keyspace,
                request: MirrorRequest::CurrentGenerationWithin { max_age_ms },
            }) => {
                let served = self.current_stamp(node, *keyspace).and_then(|served| {
                    if let Some(stamp) = served {
                        self.check_age(node, *keyspace, Some(stamp.cut_ms), *max_age_ms)?;
                    }
                    Ok(Response::MirrorGeneration(served))
                });
                tracker.respond(origin, served);
                return None;
            }
            // These concern the home zone's groups, whichever zone receives them.
            Request::Shard(
                ShardRequest::Lag { .. } | ShardRequest::Backup(_) | ShardRequest::Mirrors { .. },
            ) => return Some(request),
            Request::Shard(request) => request.keyspace(),
            Request::Local(LocalRequest::ViewOpen { keyspace }) => *keyspace,
            Request::Local(_) | Request::Control(_) | Request::Internal(_) => return Some(request),
        };
        if !node.has_mirror_of(keyspace) || is_multi_zone_read(&request) {
            return Some(request);
        }
        if let Some(old) = node.unfenced_predecessor(keyspace) {
            return Some(redirect_to(request, old));
        }
        let shard = request.shard(&node.catalog);
        let served = mirror_zones(&node.catalog, keyspace).contains(&node.zone());
        let routed = RoutedRequest {
            deadline_capped: false,
            origin,
            deadline_ns,
            group: node.home_group(keyspace, shard),
        };
        let outcome = if let Request::Shard(ShardRequest::Read(read)) = request
            && served
            && is_supported_by_mirror(&read.query)
            && is_mirror_level(read.level)
        {
            self.route_read(node, &mut *tracker, &routed, shard, read)
        } else {
            Err(not_home_error(node, &*tracker, keyspace, shard))
        };
        if let Err(error) = outcome {
            tracker.respond(origin, Err(error));
        }
        None
    }

    /// Returns whether this zone's mirror has a snapshot that meets the level of `request`.
    pub(crate) fn can_serve(&self, node: &NodeContext, request: &Request) -> bool {
        let is_mirrored = |read: &&ReadRequest| {
            is_mirror_level(read.level)
                && is_supported_by_mirror(&read.query)
                && node.has_mirror_of(read.keyspace)
                && mirror_zones(&node.catalog, read.keyspace).contains(&node.zone())
        };
        let read = request.as_read().filter(is_mirrored);
        read.is_some_and(|read| self.generation_for(node, read).is_ok())
    }

    /// Serves a read locally, or forwards it to the nodes that mirror the shard.
    ///
    /// This is the only place where the request looks up which generation the zone serves. A
    /// request that already names a generation skips the lookup.
    pub(crate) fn route_read(
        &self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        shard: ShardId,
        mut read: ReadRequest,
    ) -> Result<(), Error> {
        let generation = self.generation_for(node, &read)?;
        let (place, own) = ((read.keyspace, shard), node.config.node);
        let local = self.shards.get(&place);
        let is_stored_here = local.is_some_and(|local| local.generation(generation).is_some());
        if is_stored_here || !matches!(routed.origin, RequestOrigin::Driver(_)) {
            return self.serve_local_read(node, tracker, routed.origin, shard, generation, read);
        }
        let replicas = mirror_replicas(&node.catalog, place, node.zone());
        let others: Vec<NodeId> = replicas.filter(|other| *other != own).collect();
        if others.is_empty() {
            return self.serve_local_read(node, tracker, routed.origin, shard, generation, read);
        }
        read.level = ReadLevel::Mirror { generation };
        tracker.forward_to_any(node, routed, others, read);
        Ok(())
    }

    /// Returns the generation from which this zone serves `read`.
    fn generation_for(&self, node: &NodeContext, read: &ReadRequest) -> Result<u64, Error> {
        let generation = if let ReadLevel::Mirror { generation } = read.level {
            generation
        } else {
            let pointer = self.pointer_for_read(node, read.keyspace)?;
            if let ReadLevel::Bounded { max_age_ms } = read.level {
                let cut_ms = pointer.as_ref().map(|pointer| pointer.cut.time_ms);
                self.check_age(node, read.keyspace, cut_ms, max_age_ms)?;
            }
            pointer.map_or(0, |pointer| pointer.generation)
        };
        if generation == 0 {
            return Err(Error::Stale {
                behind_ms: None,
                node: None,
            });
        }
        Ok(generation)
    }

    /// Checks the age of the cut that this node serves, if any, against the bound of a `bounded`
    /// read. The check fails if this node has not measured the age.
    fn check_age(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        cut_ms: Option<u64>,
        max_age_ms: u64,
    ) -> Result<(), Error> {
        match cut_ms.and_then(|cut_ms| self.age_ms(node, keyspace, cut_ms)) {
            Some(age_ms) if age_ms <= max_age_ms => Ok(()),
            // Clients do not retry `STALE`, although the other nodes can serve the read.
            None if cut_ms.is_some() && self.is_in_startup_sync(node, keyspace) => {
                Err(Error::NotAdmitted)
            }
            age_ms => Err(Error::Stale {
                behind_ms: age_ms.map(|age_ms| age_ms - max_age_ms),
                node: None,
            }),
        }
    }

    fn serve_local_read(
        &self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        origin: RequestOrigin,
        shard: ShardId,
        generation: u64,
        read: ReadRequest,
    ) -> Result<(), Error> {
        let mirror_shard = self.shards.get(&(read.keyspace, shard));
        let stored = mirror_shard.and_then(|mirror_shard| mirror_shard.generation(generation));
        let Some(stored) = stored.or_else(|| {
            // The injected bug serves the read even though the generation is not complete.
            let injected_bug = node.config.injected_bugs.mirror_swap_early.is_on();
            mirror_shard
                .filter(|_| injected_bug)
                .and_then(super::shard::MirrorShard::newest)
        }) else {
            // This node does not have the generation yet, or has already dropped it. It must never
            // serve a different generation instead.
            return Err(Error::Stale {
                behind_ms: None,
                node: None,
            });
        };
        let wall_age_ms = node.now.wall_ms.saturating_sub(stored.cut_ms);
        let age_ms = self.age_ms(node, read.keyspace, stored.cut_ms);
        let stamp = MirrorReadInfo {
            generation,
            view: stored.view,
            cut_ms: stored.cut_ms,
            age_ms: age_ms.unwrap_or(wall_age_ms),
        };
        let pinned = PinnedSnapshot::new(node.engine.view()?);
        let is_small = read.query.is_small();
        let now_ms = node.agreed_time_ms();
        let released =
            |id| ReleasedRead::for_mirror(id, read.keyspace, read.query, pinned, stamp, now_ms);
        match origin {
            RequestOrigin::Driver(id) => tracker.out.reads.push(released(id)),
            RequestOrigin::Core => {}
            RequestOrigin::Peer(peer, id) if !is_small => {
                tracker.out.peer_reads.push(ReleasedRead {
                    peer: Some(peer),
                    ..released(id)
                });
            }
            RequestOrigin::Peer(_, id) | RequestOrigin::Internal(id) => {
                let sharding = node.sharding(read.keyspace);
                match released(id).serve(&*node.engine, sharding) {
                    Ok(result) => tracker.respond_with_read(origin, result, &node.config.bounds),
                    Err(error) => tracker.respond(origin, Err(error)),
                }
            }
        }
        Ok(())
    }

    /// Returns the number, time and age of the generation that this node serves, or `None` if it
    /// does not mirror `keyspace`. A request that spans shards uses the result to read the same
    /// generation from all of them. The age may come from wall clocks, so it is for display only.
    pub(super) fn current_stamp(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Result<Option<MirrorReadInfo>, Error> {
        if !node.has_mirror_of(keyspace) {
            return Ok(None);
        }
        let pointer = self.pointer_for_read(node, keyspace)?;
        let pointer = pointer.ok_or(Error::Stale {
            behind_ms: None,
            node: None,
        })?;
        let wall_age_ms = node.now.wall_ms.saturating_sub(pointer.cut.time_ms);
        Ok(Some(MirrorReadInfo {
            generation: pointer.generation,
            view: pointer.cut.view,
            cut_ms: pointer.cut.time_ms,
            age_ms: self
                .age_ms(node, keyspace, pointer.cut.time_ms)
                .unwrap_or(wall_age_ms),
        }))
    }
}

/// Builds the `NotHomeZone` error, which names the keyspace's home zone and the address of a leader
/// there.
fn not_home_error(
    node: &NodeContext,
    tracker: &RequestTracker,
    keyspace: KeyspaceId,
    shard: ShardId,
) -> Error {
    let catalog = &node.catalog;
    let policy = catalog.keyspaces.get(&keyspace).map(|found| &found.policy);
    let home = policy.and_then(|policy| policy.home).unwrap_or_default();
    let leader = node
        .serving_group(keyspace, shard)
        .and_then(|group| tracker.presumed_leader(node, group))
        .and_then(|leader| catalog.nodes.get(&leader));
    Error::NotHomeZone {
        home: catalog.zones.get(&home).cloned().unwrap_or_default(),
        addr: leader.map(|leader| leader.addr.clone()).unwrap_or_default(),
    }
}

impl NodeContext {
    /// Supports the injected bug `deposed_home_serves`. If it is enabled, and this zone was the
    /// home of `keyspace` until a mirror was promoted in its place, returns the id of the old
    /// keyspace.
    fn unfenced_predecessor(&self, keyspace: KeyspaceId) -> Option<KeyspaceId> {
        let before = self.catalog.keyspaces.get(&keyspace)?.predecessor?;
        let old = self.catalog.keyspaces.get(&before)?;
        let was_home = old.is_deposed() && old.policy.home == Some(self.zone());
        (self.config.injected_bugs.deposed_home_serves.is_on() && was_home).then_some(before)
    }
}

/// Supports the injected bug `deposed_home_serves` by redirecting a read or write to `keyspace`.
fn redirect_to(mut request: Request, keyspace: KeyspaceId) -> Request {
    if let Request::Shard(ShardRequest::Write(write, WriteKind::Plain)) = &mut request {
        write.keyspace = keyspace;
    } else if let Request::Shard(ShardRequest::Read(read)) = &mut request {
        read.keyspace = keyspace;
    }
    request
}

/// Returns whether `request` is a read at level `zones(n)`, which queries several zones regardless
/// of which zone receives it.
fn is_multi_zone_read(request: &Request) -> bool {
    matches!(
        request.as_read(),
        Some(ReadRequest {
            level: ReadLevel::Zones { .. },
            ..
        })
    )
}

const fn is_mirror_level(level: ReadLevel) -> bool {
    match level {
        ReadLevel::Eventual | ReadLevel::Bounded { .. } | ReadLevel::Mirror { .. } => true,
        ReadLevel::Linearizable
        | ReadLevel::View { .. }
        | ReadLevel::Session
        | ReadLevel::Zones { .. } => false,
    }
}
