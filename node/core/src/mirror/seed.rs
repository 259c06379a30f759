//! Serves anti-entropy from a mirror, to fill the groups of a successor keyspace in the same zone.
//!
//! A group of the successor sends its requests to the node that mirrors its shard in its own zone.
//! It uses the same protocol as with a group of the old keyspace (`replication::anti_entropy`). The
//! data of a generation therefore need not come from another zone, which would be impossible after
//! the loss of the home zone. A mirror that is being promoted serves the generation at which it was
//! frozen. Any other mirror serves its current generation.
//!
//! Invariant: a session serves one generation from one storage view. Its `received` is the version
//! vector of the home zone's shard at that cut.

use bytes::Bytes;
use meridian_causal::VersionVector;
use meridian_storage::View;

use super::Mirrors;
use super::reading::MirrorRead;
use crate::api::message::{PeerMessage, Replication};
use crate::catalog::mirrors::has_mirror;
use crate::desk::Desk;
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId, Side};
use crate::limits::{
    COMPARE_RANGE_KEYS, COMPARE_RANGES_MAX, COMPARE_STATES_BYTES_MAX, VIEW_IDLE_MS_MAX, VIEWS_MAX,
};
use crate::node::Node;
use crate::replication::Arrived;
use crate::shard::anti_entropy;
use crate::store::keys::{HeldGeneration, Place};
use crate::time::Now;

/// An anti-entropy session that fills a group from one mirror generation.
pub(super) struct Seed {
    place: Place,
    generation: u64,
    view: Box<dyn View>,
    received: VersionVector,
    /// The op id floor: the timestamp of the cut if the mirror is being promoted, and otherwise 0.
    /// Earlier operations are known only by the op ids that their versions carry.
    floor_ms: u64,
    used_at: Now,
}

impl Mirrors {
    /// Handles an anti-entropy request that a group of the successor keyspace sent to this zone's
    /// mirror of its shard.
    pub(crate) fn seed_asked(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        shard: ShardId,
        to: Side,
        passed: bool,
        arrived: Arrived,
    ) {
        if let Some(next) = self.seeds_elsewhere(node, shard, to).filter(|_| !passed) {
            let message = PeerMessage::Replication {
                shard,
                from: arrived.from,
                to,
                reply_to: arrived.reply_to,
                passed: true,
                body: arrived.body,
            };
            desk.out.messages.push((next, message));
            return;
        }
        let Arrived {
            from,
            reply_to,
            body,
        } = arrived;
        let answer = match body {
            Replication::CompareOpen { session } => self.seed_open(node, session, shard, from, to),
            Replication::CompareHashes { session, from } => {
                self.seed_hashes(node.now, session, from)
            }
            Replication::CompareFetch { session, from, to } => {
                self.seed_states(node.now, session, (from, to))
            }
            // A mirror has no table of op ids. It knows only the op ids that its versions carry.
            Replication::CompareRecall { session, from, .. } => {
                let seed = self.seeds.get(&session);
                Ok(seed.map_or(Replication::CompareLost { session }, |seed| {
                    Replication::CompareRecalled {
                        session,
                        from,
                        next: Bytes::new(),
                        floor_ms: seed.floor_ms,
                        operations: Vec::new(),
                    }
                }))
            }
            // A mirror ignores all other replication messages.
            Replication::Subscribe { .. }
            | Replication::Effects { .. }
            | Replication::MustCompare
            | Replication::CompareOpened { .. }
            | Replication::CompareRanges { .. }
            | Replication::CompareStates { .. }
            | Replication::CompareRecalled { .. }
            | Replication::CompareLost { .. } => return,
        };
        match answer {
            Ok(body) => {
                let message = PeerMessage::Replication {
                    shard,
                    from: to,
                    to: from,
                    reply_to: node.config.node,
                    passed: false,
                    body,
                };
                desk.out.messages.push((reply_to, message));
            }
            Err(error) => desk.out.unreadable(&error),
        }
    }

    fn seed_open(
        &mut self,
        node: &Node,
        session: u64,
        shard: ShardId,
        from: Side,
        to: Side,
    ) -> Result<Replication, Error> {
        let lost = Replication::CompareLost { session };
        if !node.is_seed_of(shard, from, to) || self.seeds.len() >= VIEWS_MAX {
            return Ok(lost);
        }
        if !self.seeds.contains_key(&session) {
            let Some(seed) = self.seed(node, to.keyspace, shard)? else {
                return Ok(lost);
            };
            self.seeds.insert(session, seed);
        }
        let opened = self.seeds.get(&session).map(|seed| {
            let snapshot = seed.received.clone();
            Replication::CompareOpened { session, snapshot }
        });
        Ok(opened.unwrap_or(lost))
    }

    /// Returns the generation from which a successor must be filled, if this node has it.
    fn held_seed(
        &self,
        node: &Node,
        place: (KeyspaceId, ShardId),
    ) -> Result<Option<&HeldGeneration>, Error> {
        let keyspace = node.catalog.keyspaces.get(&place.0);
        let generation = match keyspace.and_then(|found| found.promotion()) {
            Some(promotion) => promotion.shown.as_ref().map(|shown| shown.generation),
            None => node.pointer_shown(place.0)?.map(|shown| shown.generation),
        };
        let part = self.parts.get(&place);
        Ok(generation.and_then(|generation| part?.held(generation)))
    }

    /// Returns the relocation target of the shard's mirror if this node does not have the required
    /// generation. The request is then forwarded to the target.
    fn seeds_elsewhere(&self, node: &Node, shard: ShardId, to: Side) -> Option<NodeId> {
        let mirror = node.catalog.members.mirrors.get(&(to.keyspace, to.zone))?;
        let (_, next) = mirror.moving().find(|(moving, _)| *moving == shard)?;
        let held = node.reported(self.held_seed(node, (to.keyspace, shard)))?;
        (held.is_none() && next != node.config.node).then_some(next)
    }

    fn seed(
        &self,
        node: &Node,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> Result<Option<Seed>, Error> {
        let Some(held) = self.held_seed(node, (keyspace, shard))? else {
            return Ok(None);
        };
        let keyspaces = &node.catalog.keyspaces;
        let promotion = keyspaces.get(&keyspace).and_then(|found| found.promotion());
        Ok(Some(Seed {
            floor_ms: promotion.map_or(0, |_| held.cut_ms),
            place: Place { keyspace, shard },
            generation: held.generation,
            view: node.engine.view()?,
            received: held.received.clone(),
            used_at: node.now,
        }))
    }

    fn seed_hashes(&mut self, now: Now, session: u64, from: Bytes) -> Result<Replication, Error> {
        let Some(seed) = self.seeds.get_mut(&session) else {
            return Ok(Replication::CompareLost { session });
        };
        seed.used_at = now;
        let shown = MirrorRead::new(&*seed.view, seed.generation);
        let ranges = anti_entropy::range_hashes_at(
            &shown,
            seed.place,
            &seed.received,
            &from,
            COMPARE_RANGES_MAX,
            COMPARE_RANGE_KEYS,
        )?;
        Ok(Replication::CompareRanges {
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
    ) -> Result<Replication, Error> {
        let Some(seed) = self.seeds.get_mut(&session) else {
            return Ok(Replication::CompareLost { session });
        };
        seed.used_at = now;
        let shown = MirrorRead::new(&*seed.view, seed.generation);
        let (states, end) =
            anti_entropy::states(&shown, seed.place, &from, &to, COMPARE_STATES_BYTES_MAX)?;
        Ok(Replication::CompareStates {
            session,
            from,
            to: end,
            states,
        })
    }

    /// Ends idle sessions, because the storage view of each one keeps obsolete files on disk.
    pub(super) fn tick_seeds(&mut self, now: Now) {
        self.seeds
            .retain(|_, seed| now.mono_ns < seed.used_at.after_ms(VIEW_IDLE_MS_MAX));
    }
}

impl Node {
    /// Returns whether `from` belongs to the successor of the keyspace of `to`, both are in this
    /// zone, and this core mirrors `shard`.
    fn is_seed_of(&self, shard: ShardId, from: Side, to: Side) -> bool {
        let zone = self.zone();
        let old = self.catalog.keyspaces.get(&to.keyspace);
        let successor = old.and_then(|old| Some(old.alter.as_ref()?.successor));
        successor == Some(from.keyspace)
            && from.zone == zone
            && to.zone == zone
            && self.is_own_shard(shard)
            && has_mirror(&self.catalog, (to.keyspace, shard), zone, self.config.node)
    }
}
