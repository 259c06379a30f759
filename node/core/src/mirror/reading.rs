//! Handles client requests in a mirror zone. Reads are served from the current generation. Other
//! requests are rejected with the address of the home zone.
//!
//! A generation is read through [`MirrorRead`], which presents its versions as ordinary shard
//! records. Gets, scans and digests therefore use the same code as in the home zone. Nothing
//! expires in a mirror: a version is live if the home zone's log had not expired it at the cut
//! (protocol rule 24).

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::{Read, StorageError, Visitor};

use super::Mirrors;
use crate::api::mirror::{MirrorStamp, MirrorWant};
use crate::api::origin::{Origin, Requester};
use crate::api::output::{Pinned, ReleasedRead};
use crate::api::request::{
    Answer, Filter, Query, Read as ReadRequest, ReadLevel, Request, Response,
};
use crate::catalog::mirrors::{mirror_node, mirror_zones};
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::node::Node;
use crate::store::keys::mirror::place_of;
use crate::store::keys::{Kind, MirrorVersionKey, VersionKey};

/// A storage adapter that presents one mirror generation under the storage keys of an ordinary
/// shard.
pub(super) struct MirrorRead<'r> {
    read: &'r dyn Read,
    generation: u64,
}

impl<'r> MirrorRead<'r> {
    pub(super) fn new(read: &'r dyn Read, generation: u64) -> Self {
        Self { read, generation }
    }

    fn translate(stored: &[u8]) -> Result<Vec<u8>, StorageError> {
        let place = place_of(stored).map_err(damaged)?;
        let user_key = VersionKey::user_key(stored).map_err(damaged)?;
        Ok(MirrorVersionKey::start(place, user_key))
    }
}

fn damaged(error: Error) -> StorageError {
    StorageError::Corruption {
        detail: error.to_string(),
    }
}

fn is_version(stored: &[u8]) -> bool {
    stored.first() == Some(&Kind::Version.number())
}

impl Read for MirrorRead<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if !is_version(key) {
            return Ok(None);
        }
        let place = place_of(key).map_err(damaged)?;
        let user_key = VersionKey::user_key(key).map_err(damaged)?;
        let (from, to) = MirrorVersionKey::versions(place, user_key, self.generation);
        let mut found = None;
        self.read.scan(&from, &to, &mut |_, record| {
            found = Some(Bytes::copy_from_slice(record));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Scans version records within a single shard. Ranges of any other record kind are empty.
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError> {
        if !is_version(from) || from >= to {
            return Ok(());
        }
        let place = place_of(from).map_err(damaged)?;
        let within = is_version(to) && place_of(to).is_ok_and(|end| end == place);
        let end = if within {
            Self::translate(to)?
        } else {
            MirrorVersionKey::all(place).1
        };
        let mut last: Option<Vec<u8>> = None;
        let mut outcome = Ok(());
        self.read.scan_partial(
            &Self::translate(from)?,
            &end,
            &mut |stored, record, is_damaged| {
                let (user_key, generation) = match MirrorVersionKey::decode(stored) {
                    Ok(decoded) => decoded,
                    Err(error) => {
                        outcome = Err(damaged(error));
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
            },
        )?;
        outcome
    }

    fn scan_back(
        &self,
        _from: &[u8],
        _to: &[u8],
        _visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        // No query that a mirror supports scans backwards.
        Err(StorageError::Corruption {
            detail: "mirrors do not support reverse scans".to_owned(),
        })
    }
}

/// Executes `query` against the generation that `stamp` names.
pub(crate) fn serve(
    read: &dyn Read,
    keyspace: KeyspaceId,
    shards: u16,
    query: &Query,
    stamp: MirrorStamp,
) -> Result<Answer, Error> {
    let shown = MirrorRead::new(read, stamp.generation);
    let answer = crate::reads::serve(&shown, keyspace, shards, query)?;
    Ok(Answer::Mirrored(Box::new(answer), stamp))
}

/// Returns whether a mirror can serve `query`. The unsupported queries belong to transactions or
/// leases, or need indexes that a mirror does not keep.
pub(crate) const fn shown_by(query: &Query) -> bool {
    match query {
        Query::Get { .. } | Query::Digest { .. } => true,
        Query::Scan { filter, .. } => !matches!(filter, Filter::Conflicts),
        Query::Examine { .. }
        | Query::Metadata { .. }
        | Query::Count { .. }
        | Query::Range { .. }
        | Query::Validate { .. }
        | Query::Leases { .. }
        | Query::Changed(_)
        | Query::Touched(_)
        | Query::Returned { .. } => false,
    }
}

impl Mirrors {
    /// Handles a client request if it addresses a keyspace that this zone mirrors. Otherwise
    /// returns the request for normal processing.
    pub(crate) fn take(
        &self,
        node: &Node,
        desk: &mut Desk,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        request: Request,
    ) -> Option<Request> {
        let keyspace = match &request {
            Request::Write(write)
            | Request::WriteAt { write, .. }
            | Request::LeasedWrite { write, .. } => write.keyspace,
            Request::Read(read) => read.keyspace,
            Request::Transact(transaction) => transaction.keyspace,
            Request::ViewOpen { keyspace }
            | Request::LeaseRenew { keyspace, .. }
            | Request::LeaseEnd { keyspace, .. } => *keyspace,
            Request::LeaseAcquire(acquire) => acquire.keyspace,
            Request::Mirrors {
                keyspace,
                want: MirrorWant::Shown,
            } => {
                let shown = self.shown(node, *keyspace).map(Response::MirrorShown);
                desk.answer(origin, shown);
                return None;
            }
            Request::KeyspaceCreate(_)
            | Request::KeyspaceDelete { .. }
            | Request::KeyspaceAlter(_)
            | Request::AlterReport { .. }
            | Request::Nodes(_)
            | Request::Users(_)
            | Request::Conflicts(_)
            | Request::Lag { .. }
            | Request::Groups
            | Request::Backup(_)
            | Request::Copies
            | Request::UpgradeFinish
            | Request::Reincarnate { .. }
            | Request::ViewClose { .. }
            | Request::Inner(_)
            | Request::AtHome(_)
            | Request::Mirrors { .. } => return Some(request),
        };
        if !node.mirrors(keyspace) || asks_zones(&request) {
            return Some(request);
        }
        if let Some(old) = node.unfenced(keyspace) {
            return Some(redirected(request, old));
        }
        let shard = request.shard(&node.catalog);
        let shown = mirror_zones(&node.catalog, keyspace).contains(&node.zone());
        let routed = Routed {
            bounded: false,
            origin,
            deadline_ns,
            group: node.home_group(keyspace, shard),
        };
        let answered = if let Request::Read(read) = request
            && shown
            && shown_by(&read.query)
            && asks_mirror(read.level)
        {
            self.read(node, &mut *desk, &routed, shard, read)
        } else {
            Err(not_home(node, &*desk, keyspace, shard))
        };
        if let Err(error) = answered {
            desk.answer(origin, Err(error));
        }
        None
    }

    /// Serves a read locally, or forwards it to the node that mirrors the shard.
    ///
    /// This is the only place where the request reads the pointer. A request that already names a
    /// generation does not read it.
    pub(crate) fn read(
        &self,
        node: &Node,
        desk: &mut Desk,
        routed: &Routed,
        shard: ShardId,
        mut read: ReadRequest,
    ) -> Result<(), Error> {
        let generation = if let ReadLevel::Mirror { generation } = read.level {
            generation
        } else {
            let shown = node.pointer_shown(read.keyspace)?;
            fresh_enough(read.level, self.age_ms(node, read.keyspace))?;
            shown.map_or(0, |shown| shown.generation)
        };
        if generation == 0 {
            return Err(Error::Stale {
                behind_ms: None,
                node: None,
            });
        }
        let holder = mirror_node(&node.catalog, (read.keyspace, shard), node.zone());
        if holder == Some(node.config.node) {
            return self.serve(node, desk, routed.origin, shard, generation, read);
        }
        read.level = ReadLevel::Mirror { generation };
        desk.forward_to(node, routed, holder, Request::Read(read));
        Ok(())
    }

    fn serve(
        &self,
        node: &Node,
        desk: &mut Desk,
        origin: Origin,
        shard: ShardId,
        generation: u64,
        read: ReadRequest,
    ) -> Result<(), Error> {
        let part = self.parts.get(&(read.keyspace, shard));
        let held = part.and_then(|part| part.held(generation));
        let Some(held) = held.or_else(|| {
            // The injected bug serves the read even though the generation is not complete.
            let early = node.config.planted.mirror_swap_early.is_on();
            part.filter(|_| early).and_then(super::part::Part::newest)
        }) else {
            // This node does not have the generation yet, or has already dropped it. It must never
            // serve a different generation instead.
            return Err(Error::Stale {
                behind_ms: None,
                node: None,
            });
        };
        let by_clock_ms = node.now.wall_ms.saturating_sub(held.cut_ms);
        let age_ms = self.age_ms(node, read.keyspace);
        let stamp = MirrorStamp {
            generation,
            view: held.view,
            cut_ms: held.cut_ms,
            age_ms: age_ms.unwrap_or(by_clock_ms),
        };
        let pinned = Pinned::of(node.engine.view()?);
        let released = |id| ReleasedRead::of_mirror(id, read.keyspace, read.query, pinned, stamp);
        match origin {
            Origin::Driver(id) => desk.out.reads.push(released(id)),
            Origin::Core => {}
            Origin::Peer(_, id) | Origin::Inner(id) => {
                let shards = node.shards_of(read.keyspace);
                let answer = released(id).serve(&*node.engine, shards);
                desk.answer(origin, answer.map(Response::Read));
            }
        }
        Ok(())
    }

    /// Returns the stamp of the generation that this node currently serves, or `None` if it does
    /// not mirror `keyspace`. A request that spans shards uses the stamp to read the same
    /// generation from all of them.
    pub(super) fn shown(
        &self,
        node: &Node,
        keyspace: KeyspaceId,
    ) -> Result<Option<MirrorStamp>, Error> {
        if !node.mirrors(keyspace) {
            return Ok(None);
        }
        let shown = node.pointer_shown(keyspace)?;
        let shown = shown.ok_or(Error::Stale {
            behind_ms: None,
            node: None,
        })?;
        let by_clock_ms = node.now.wall_ms.saturating_sub(shown.cut.time_ms);
        Ok(Some(MirrorStamp {
            generation: shown.generation,
            view: shown.cut.view,
            cut_ms: shown.cut.time_ms,
            age_ms: self.age_ms(node, keyspace).unwrap_or(by_clock_ms),
        }))
    }
}

/// Builds the `NotHomeZone` error, which names the keyspace's home zone and the address of a leader
/// there.
fn not_home(node: &Node, desk: &Desk, keyspace: KeyspaceId, shard: ShardId) -> Error {
    let catalog = &node.catalog;
    let policy = catalog.keyspaces.get(&keyspace).map(|found| &found.policy);
    let home = policy.and_then(|policy| policy.home).unwrap_or_default();
    let leader = node
        .own_group(keyspace, shard)
        .and_then(|group| desk.leader(node, group))
        .and_then(|leader| catalog.nodes.get(&leader));
    Error::NotHomeZone {
        home: catalog.zones.get(&home).cloned().unwrap_or_default(),
        addr: leader.map(|leader| leader.addr.clone()).unwrap_or_default(),
    }
}

impl Node {
    /// Supports the injected bug `deposed_home_serves`. If it is enabled, returns the deposed
    /// predecessor of `keyspace` whose home was this zone.
    fn unfenced(&self, keyspace: KeyspaceId) -> Option<KeyspaceId> {
        let before = self.catalog.keyspaces.get(&keyspace)?.before?;
        let old = self.catalog.keyspaces.get(&before)?;
        let was_home = old.is_deposed() && old.policy.home == Some(self.zone());
        (self.config.planted.deposed_home_serves.is_on() && was_home).then_some(before)
    }
}

/// Supports the injected bug `deposed_home_serves` by redirecting a read or write to `keyspace`.
fn redirected(mut request: Request, keyspace: KeyspaceId) -> Request {
    if let Request::Write(write) = &mut request {
        write.keyspace = keyspace;
    } else if let Request::Read(read) = &mut request {
        read.keyspace = keyspace;
    }
    request
}

/// Returns whether `request` is a read at level `zones(n)`, which queries several zones regardless
/// of which zone receives it.
fn asks_zones(request: &Request) -> bool {
    matches!(request, Request::Read(read) if matches!(read.level, ReadLevel::Zones { .. }))
}

const fn asks_mirror(level: ReadLevel) -> bool {
    match level {
        ReadLevel::Eventual | ReadLevel::Bounded { .. } | ReadLevel::Mirror { .. } => true,
        ReadLevel::Linearizable
        | ReadLevel::View { .. }
        | ReadLevel::Session
        | ReadLevel::Zones { .. } => false,
    }
}

/// Checks the age of the current generation against the bound of a `bounded` read. The check fails
/// if this node has not measured the age.
fn fresh_enough(level: ReadLevel, age_ms: Option<u64>) -> Result<(), Error> {
    let ReadLevel::Bounded { max_age_ms } = level else {
        return Ok(());
    };
    match age_ms {
        Some(age_ms) if age_ms <= max_age_ms => Ok(()),
        Some(age_ms) => Err(Error::Stale {
            behind_ms: Some(age_ms - max_age_ms),
            node: None,
        }),
        None => Err(Error::Stale {
            behind_ms: None,
            node: None,
        }),
    }
}
