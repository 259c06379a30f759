//! Copies a mirror's data, by anti-entropy, into the groups of the keyspace that replaces the
//! mirrored one (its *successor*) in the same zone.
//!
//! A group of the successor sends its requests to the node that mirrors its shard in its own zone.
//! It uses the same protocol as with a group of the old keyspace (`replication::anti_entropy`). The
//! data of a generation therefore need not come from another zone, which would be impossible after
//! the loss of the home zone. A mirror that is being promoted serves the generation at which it was
//! frozen. Any other mirror serves its current generation. A retained copy serves the state that the
//! catalog has chosen as a fallback, which may be that of a closed replica.
//!
//! Invariant: a session serves one generation from one storage view. Its `received` is the version
//! vector of the home zone's shard when that snapshot was taken.

use bytes::Bytes;
use meridian_causal::VersionVector;
use meridian_storage::{Read, View};

use super::Mirrors;
use super::reads::MirrorGenerationReader;
use crate::api::peer_message::{PeerMessage, ReplicationMessage};
use crate::catalog::mirror_placement::has_mirror;
use crate::catalog::shard_split::KeyFilter;
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ReplicationEndpoint, ShardId};
use crate::limits::{
    ANTI_ENTROPY_RANGE_KEYS, ANTI_ENTROPY_RANGES_MAX, ANTI_ENTROPY_STATES_BYTES_MAX,
    VIEW_IDLE_MS_MAX, VIEWS_MAX,
};
use crate::node_context::NodeContext;
use crate::replication::InboundMessage;
use crate::shard::load_meta;
use crate::shard::replication::anti_entropy;
use crate::store::keys::{CompleteGeneration, ShardPrefix};
use crate::time::Now;
use crate::tracker::RequestTracker;

/// An anti-entropy session that fills a new keyspace's group from one generation of a mirror.
pub(super) struct SeedSession {
    place: ShardPrefix,
    /// The generation to read, or `None` for the records of a retained replica.
    generation: Option<u64>,
    filter: KeyFilter,
    view: Box<dyn View>,
    received: VersionVector,
    /// The time before which op ids may be missing: the snapshot's timestamp if the mirror is being
    /// promoted, and otherwise 0. Earlier operations are known only by the op ids that their
    /// versions carry.
    op_id_floor_ms: u64,
    used_at: Now,
}

impl SeedSession {
    fn read<T>(&self, read_fn: impl FnOnce(&dyn Read) -> T) -> T {
        match self.generation {
            Some(generation) => read_fn(&MirrorGenerationReader::new(&*self.view, generation)),
            None => read_fn(&*self.view),
        }
    }
}

impl Mirrors {
    /// Handles an anti-entropy request for a mirrored shard's data, from a group of the keyspace
    /// that is replacing the mirrored one in this zone.
    pub(crate) fn handle_seed_request(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        to: ReplicationEndpoint,
        was_forwarded: bool,
        request: InboundMessage,
    ) {
        let shard = to.shard;
        let fallbacks = &node.catalog.copies.fallbacks;
        let is_fallback = fallbacks.contains_key(&request.from.keyspace);
        if let Some(next) = self
            .seed_forward_target(node, shard, to)
            .filter(|_| !was_forwarded && !is_fallback)
        {
            let message = PeerMessage::Replication {
                from: request.from,
                to,
                reply_to: request.reply_to,
                forwarded: true,
                body: request.body,
            };
            tracker.out.messages.push((next, message));
            return;
        }
        let (from, reply_to) = (request.from, request.reply_to);
        let response = match request.body {
            ReplicationMessage::AntiEntropyOpen { session } => {
                self.open_seed_session(node, session, shard, from, to)
            }
            ReplicationMessage::AntiEntropyHashes { session, from } => {
                self.seed_hashes(node.now, session, from)
            }
            ReplicationMessage::AntiEntropyFetch { session, from, to } => {
                self.seed_states(node.now, session, (from, to))
            }
            // A mirror has no table of op ids. It knows only the op ids that its versions carry.
            ReplicationMessage::AntiEntropyFetchOpIds { session, from, .. } => {
                let seed = self.seeds.get(&session);
                Ok(
                    seed.map_or(ReplicationMessage::AntiEntropyLost { session }, |seed| {
                        ReplicationMessage::AntiEntropyOpIds {
                            session,
                            from,
                            next: Bytes::new(),
                            floor_ms: seed.op_id_floor_ms,
                            operations: Vec::new(),
                        }
                    }),
                )
            }
            // A mirror ignores all other replication messages.
            ReplicationMessage::Subscribe { .. }
            | ReplicationMessage::Effects { .. }
            | ReplicationMessage::CheckTombstones { .. }
            | ReplicationMessage::NeedsAntiEntropy
            | ReplicationMessage::AntiEntropyOpened { .. }
            | ReplicationMessage::AntiEntropyRanges { .. }
            | ReplicationMessage::AntiEntropyCompareKeys { .. }
            | ReplicationMessage::AntiEntropyCopyKeys { .. }
            | ReplicationMessage::AntiEntropyDifferences { .. }
            | ReplicationMessage::AntiEntropyCopied { .. }
            | ReplicationMessage::AntiEntropyStates { .. }
            | ReplicationMessage::AntiEntropyOpIds { .. }
            | ReplicationMessage::AntiEntropyLost { .. } => return,
        };
        match response {
            Ok(body) => {
                let message = PeerMessage::Replication {
                    from: to,
                    to: from,
                    reply_to: node.config.node,
                    forwarded: false,
                    body,
                };
                tracker.out.messages.push((reply_to, message));
            }
            Err(error) => tracker.out.report_read_error(&error),
        }
    }

    fn open_seed_session(
        &mut self,
        node: &NodeContext,
        session: u64,
        shard: ShardId,
        from: ReplicationEndpoint,
        to: ReplicationEndpoint,
    ) -> Result<ReplicationMessage, Error> {
        let lost = ReplicationMessage::AntiEntropyLost { session };
        if !self.seeds.contains_key(&session) {
            let seed = if self.seeds.len() >= VIEWS_MAX {
                None
            } else if node.catalog.copies.fallbacks.contains_key(&from.keyspace) {
                self.new_fallback_session(node, from, to)?
            } else if node.can_seed(shard, from, to) {
                self.new_seed_session(node, to.keyspace, shard)?
            } else {
                None
            };
            let Some(seed) = seed else {
                return Ok(lost);
            };
            self.seeds.insert(session, seed);
        }
        let opened = self.seeds.get(&session).map(|seed| {
            let snapshot = seed.received.clone();
            ReplicationMessage::AntiEntropyOpened { session, snapshot }
        });
        Ok(opened.unwrap_or(lost))
    }

    /// Returns the generation from which the keyspace that replaces the mirrored one must be
    /// filled, if this node has it.
    fn seed_generation(
        &self,
        node: &NodeContext,
        shard_key: (KeyspaceId, ShardId),
    ) -> Result<Option<&CompleteGeneration>, Error> {
        let keyspace = node.catalog.keyspaces.get(&shard_key.0);
        let generation = match keyspace.and_then(|found| found.promotion()) {
            Some(promotion) => promotion.point.as_ref().map(|current| current.generation),
            None => node
                .load_mirror_pointer(shard_key.0)?
                .map(|current| current.generation),
        };
        let mirror_shard = self.shards.get(&shard_key);
        Ok(generation.and_then(|generation| mirror_shard?.generation(generation)))
    }

    /// Returns the node to forward an anti-entropy request to, if this node lacks the required
    /// snapshot: the shard's other replica, or else the node to which the shard is moving.
    fn seed_forward_target(
        &self,
        node: &NodeContext,
        shard: ShardId,
        to: ReplicationEndpoint,
    ) -> Option<NodeId> {
        let mirror = node.catalog.members.mirrors.get(&(to.keyspace, to.zone))?;
        let target = mirror
            .moving_shards()
            .filter(|(moving, _)| *moving == shard);
        let partner = node.mirror_partner((to.keyspace, shard));
        let mut others = partner.into_iter().chain(target.map(|(_, next)| next));
        let next = others.find(|other| *other != node.config.node && !node.is_down(*other))?;
        let stored = node.ok_or_report(self.seed_generation(node, (to.keyspace, shard)))?;
        stored.is_none().then_some(next)
    }

    fn new_seed_session(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> Result<Option<SeedSession>, Error> {
        let Some(stored) = self.seed_generation(node, (keyspace, shard))? else {
            return Ok(None);
        };
        let keyspaces = &node.catalog.keyspaces;
        let promotion = keyspaces.get(&keyspace).and_then(|found| found.promotion());
        Ok(Some(SeedSession {
            op_id_floor_ms: promotion.map_or(0, |_| stored.cut_ms),
            place: ShardPrefix { keyspace, shard },
            generation: Some(stored.generation),
            filter: KeyFilter::All,
            view: node.engine.view()?,
            received: stored.received.clone(),
            used_at: node.now,
        }))
    }

    /// Opens a session on the retained shard `to`, if the catalog has chosen this node's state of it
    /// as the fallback of the group `from`.
    fn new_fallback_session(
        &self,
        node: &NodeContext,
        from: ReplicationEndpoint,
        to: ReplicationEndpoint,
    ) -> Result<Option<SeedSession>, Error> {
        let (copies, copy) = (&node.catalog.copies, (to.keyspace, to.zone));
        let chosen =
            copies
                .source_of(from.keyspace, from.shard)
                .filter(|(source, shard, (holder, _))| {
                    (source.copy, *shard, *holder) == (copy, to.shard, node.config.node)
                });
        let location = copies
            .retained
            .get(&copy)
            .and_then(|copy| copy.shards.get(usize::from(to.shard.0)));
        let (Some((.., (_, state))), Some(location)) = (chosen, location) else {
            return Ok(None);
        };

        let stored = if let Some(group) = location.group {
            load_meta(&*node.engine, group)?.map(|meta| (None, meta.hlc.wall_ms(), meta.received))
        } else {
            let mirror = self.shards.get(&(to.keyspace, to.shard));
            let stored = mirror.and_then(|mirror| mirror.generation(state.cut.0));
            stored.map(|stored| {
                (
                    Some(stored.generation),
                    stored.cut_ms,
                    stored.received.clone(),
                )
            })
        };
        let Some((generation, op_id_floor_ms, received)) = stored else {
            return Ok(None);
        };

        Ok(Some(SeedSession {
            place: ShardPrefix {
                keyspace: to.keyspace,
                shard: to.shard,
            },
            generation,
            filter: KeyFilter::Child {
                shard: from.shard,
                sharding: node.sharding(from.keyspace),
                ignores_subkeys: false,
                ignores_transactions: false,
            },
            view: node.engine.view()?,
            received,
            op_id_floor_ms,
            used_at: node.now,
        }))
    }

    fn seed_hashes(
        &mut self,
        now: Now,
        session: u64,
        from: Bytes,
    ) -> Result<ReplicationMessage, Error> {
        let Some(seed) = self.seeds.get_mut(&session) else {
            return Ok(ReplicationMessage::AntiEntropyLost { session });
        };
        seed.used_at = now;
        let anti_entropy::HashPage { ranges, .. } = seed.read(|state| {
            anti_entropy::range_hashes_with_vector(
                state,
                (seed.place, seed.filter),
                &seed.received,
                &from,
                ANTI_ENTROPY_RANGES_MAX,
                ANTI_ENTROPY_RANGE_KEYS,
            )
        })?;
        Ok(ReplicationMessage::AntiEntropyRanges {
            session,
            from,
            ranges,
        })
    }

    fn seed_states(
        &mut self,
        now: Now,
        session: u64,
        (from, to): (Bytes, Bytes),
    ) -> Result<ReplicationMessage, Error> {
        let Some(seed) = self.seeds.get_mut(&session) else {
            return Ok(ReplicationMessage::AntiEntropyLost { session });
        };
        seed.used_at = now;
        let (states, end) = seed.read(|state| {
            anti_entropy::read_states(
                state,
                seed.place,
                seed.filter,
                &from,
                &to,
                ANTI_ENTROPY_STATES_BYTES_MAX,
            )
        })?;
        Ok(ReplicationMessage::AntiEntropyStates {
            session,
            from,
            to: end,
            states,
        })
    }

    /// Ends idle sessions, because the storage view of each one keeps obsolete files on disk.
    pub(super) fn expire_seed_sessions(&mut self, now: Now) {
        self.seeds
            .retain(|_, seed| now.mono_ns < seed.used_at.after_ms(VIEW_IDLE_MS_MAX));
    }
}

impl NodeContext {
    /// Returns whether this core may fill the group `from` from the mirror `to`: the keyspace of
    /// `from` is replacing that of `to`, both are in this zone, and this core mirrors `shard`.
    fn can_seed(&self, shard: ShardId, from: ReplicationEndpoint, to: ReplicationEndpoint) -> bool {
        let zone = self.zone();
        let old = self.catalog.keyspaces.get(&to.keyspace);
        let successor = old.and_then(|old| Some(old.alter.as_ref()?.successor));
        successor == Some(from.keyspace)
            && !self.catalog.is_split_of(from.keyspace, to.keyspace)
            && from.zone == zone
            && to.zone == zone
            && self.is_own_shard(shard)
            && has_mirror(&self.catalog, (to.keyspace, shard), zone, self.config.node)
    }
}
