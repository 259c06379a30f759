//! Coordinates a keyspace's mirror within one zone.
//!
//! One node, the *coordinator*, polls the home zone for cuts. It sends the zone's nodes an *order*
//! to receive a cut under a generation number, and advances the pointer when all shards have that
//! generation. The other nodes poll the coordinator for the pointer and store a copy.
//!
//! The coordinator is the node that mirrors the first shard, so there is no election. The active
//! order is kept in memory only. After a restart, the coordinator learns from the shards' reports
//! which generations they have, and continues from there.
//!
//! Invariant: `pointer` equals the pointer in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Mirrors;
use super::moving::Moving;
use super::stop::is_stopped;
use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::mirror::{Cut, MirrorPointer, Order, PartReport, ZoneReport};
use crate::api::output::Stage;
use crate::api::request::Response;
use crate::api::transaction::TransactionId;
use crate::catalog::mirrors::mirror_node;
use crate::config::BugSwitch;
use crate::desk::pending::{MirrorAsk, Own};
use crate::desk::{Desk, Question, To};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{MIRROR_ASK_MS_MAX, MIRROR_ASK_MS_MIN};
use crate::node::Node;
use crate::store::keys::MirrorPointerKey;
use crate::store::workspace::Workspace;
use crate::time::MS;

/// Timeout for the internal calls that this module makes, in milliseconds.
const ANSWER_MS_MAX: u64 = 1_000;

/// How often the shards are polled while they have nothing to receive, in milliseconds.
const PARTS_IDLE_MS: u64 = 1_000;

/// A core's state for one keyspace that this zone mirrors. On the coordinator, it tracks the active
/// order and the progress of each shard. Elsewhere, it only follows the coordinator's pointer.
#[derive(Default)]
pub(super) struct Zone {
    pub(super) pointer: Option<MirrorPointer>,
    /// A cut's timestamp and its freshness: a time on the local monotonic clock such that the cut
    /// contains every write that was acknowledged before it.
    fresh: Option<(u64, u64)>,
    pub(super) to_write: Option<MirrorPointer>,
    pub(super) writing: Option<MirrorPointer>,
    pub(super) order: Option<Order>,
    /// The freshness time of the cut in the active order (see `freshness`).
    order_fresh_ns: u64,
    /// Whether the active order's generation number is certain not to name a different cut on any
    /// node, including unresponsive nodes.
    order_is_unique: bool,
    pub(super) parts: BTreeMap<ShardId, PartReport>,
    /// The shards whose nodes did not respond to the last request.
    silent: BTreeSet<ShardId>,
    parts_asked: BTreeSet<ShardId>,
    parts_due_ns: u64,
    asked: bool,
    due_ns: u64,
    lost: Option<u64>,
    /// The wall-clock time of the home zone's last response, or 0 if there has been none since
    /// startup.
    pub(super) heard_ms: u64,
    /// The number of keys that had arrived for an incomplete cut when the mirror was frozen.
    pub(super) lacking_keys: u64,
    /// The progress of the nodes to which this mirror is moving.
    pub(super) moving: Moving,
    /// Whether this node has lost a disk or joined the cluster later. If so, the zone may have
    /// served cuts that this node does not know about.
    pub(super) came_later: bool,
}

impl Zone {
    fn report(&self) -> ZoneReport {
        let pointer = self.pointer.as_ref();
        let order = self.order.as_ref();
        let received = |part: &PartReport| match order {
            Some(order) if part.receiving == Some((order.generation, order.cut.view)) => {
                part.received.0
            }
            Some(order) if part.have == (order.generation, order.cut.view) => part.received.0,
            Some(_) | None => 0,
        };
        ZoneReport {
            generation: pointer.map_or(0, |pointer| pointer.generation),
            cut_ms: pointer.map_or(0, |pointer| pointer.cut.time_ms),
            bytes: pointer.map_or(0, |pointer| pointer.bytes),
            keys: pointer.map_or(0, |pointer| pointer.keys),
            receiving: order.map(|order| order.cut.view),
            received_bytes: self.parts.values().map(received).sum(),
            lost: self.lost,
        }
    }

    /// Returns whether an unresponsive node is being bypassed because its shard is moving to
    /// another node. When the bypassed node returns, it may have cuts that no other node knows
    /// about.
    fn does_without(&self) -> bool {
        let mut silent = self.silent.iter();
        silent.any(|shard| self.moving.part(*shard).is_some())
    }

    /// Returns whether generation numbers that this node does not know about may be in use.
    fn is_unsure(&self) -> bool {
        self.does_without() || (self.came_later && self.pointer.is_none())
    }

    /// Drops the active order if a bypassed node may have a different cut under the same generation
    /// number. The cut is then ordered again under a new number.
    pub(super) fn renumber(&mut self) {
        let shown = self.shown().0;
        let unsure = self.is_unsure() && !self.order_is_unique;
        let order = self
            .order
            .take_if(|order| unsure && order.generation != shown);
        if order.is_some() {
            self.hurry();
        }
    }

    /// Chooses the generation number for `cut`.
    ///
    /// A cut that some shards already have keeps its number. Otherwise the cut gets a number that
    /// no shard has used, normally the next one. If the numbers on some node are unknown, the cut's
    /// timestamp is used, because no other cut has it.
    fn number(&self, cut: &Cut) -> u64 {
        let shown = self
            .pointer
            .as_ref()
            .map_or(0, |pointer| pointer.generation);
        let most = self.parts.values().map(PartReport::greatest).max();
        let most = most.unwrap_or(0).max(self.moving.greatest());
        let begun = self.parts.values().find_map(|part| {
            let both = [Some(part.have), part.receiving];
            let mut both = both.into_iter().flatten();
            both.find(|(_, view)| *view == cut.view)
        });
        let next = most.max(shown) + 1;
        let unsure = self.is_unsure();
        match begun {
            Some((generation, _))
                if generation == most
                    && generation > shown
                    && (!unsure || generation == cut.time_ms) =>
            {
                generation
            }
            Some(_) | None if unsure => next.max(cut.time_ms),
            Some(_) | None => next,
        }
    }

    /// Returns the last report for `shard`. If its node is unresponsive, the report of its
    /// relocation target is preferred.
    fn part(&self, shard: ShardId) -> Option<&PartReport> {
        let next = self.moving.part(shard);
        let next = next.filter(|_| self.silent.contains(&shard));
        next.or_else(|| self.parts.get(&shard))
    }

    /// Returns the current generation and its view id, or zeros if there is none.
    pub(super) fn shown(&self) -> (u64, u64) {
        let pointer = self.pointer.as_ref();
        pointer.map_or((0, 0), |pointer| (pointer.generation, pointer.cut.view))
    }

    /// Returns whether a pointer write is queued or in progress.
    pub(super) const fn is_writing(&self) -> bool {
        self.to_write.is_some() || self.writing.is_some()
    }

    /// Makes the next polls of the home zone and of the shards due immediately.
    pub(super) const fn hurry(&mut self) {
        self.due_ns = 0;
        self.parts_due_ns = 0;
    }

    /// Clears the state that only a coordinator maintains, because another node is the coordinator.
    fn follow(&mut self) {
        self.parts.clear();
        self.silent.clear();
        self.parts_asked.clear();
        self.order = None;
        self.moving = Moving::default();
    }

    /// Records a shard's progress report.
    pub(super) fn hear(&mut self, shard: ShardId, report: PartReport) {
        self.parts.insert(shard, report);
    }

    /// Returns the number of the generation that is being received.
    #[cfg(test)]
    pub(super) fn ordered_number(&self) -> Option<u64> {
        self.order.as_ref().map(|order| order.generation)
    }

    /// Makes an offered cut the active order. The offer is ignored until every shard has reported,
    /// while another cut is in progress, or if the cut is unusable or not newer than the current
    /// one.
    pub(super) fn consider(&mut self, cut: Cut, fresh_ns: u64, shards: u16) {
        let shown_ms = self
            .pointer
            .as_ref()
            .map_or(0, |pointer| pointer.cut.time_ms);
        let known = (0..shards).all(|shard| self.part(ShardId(shard)).is_some());
        let fit = cut.pins.len() == usize::from(shards) && self.lost != Some(cut.view);
        let busy = self.order.is_some() || self.is_writing();
        if busy || !known || !fit || cut.time_ms <= shown_ms {
            return;
        }
        self.order_fresh_ns = fresh_ns;
        self.order_is_unique = self.is_unsure();
        self.parts_due_ns = 0;
        self.order = Some(Order {
            generation: self.number(&cut),
            cut,
        });
    }

    /// Returns the next pointer once the ordered generation is durable on every shard. `swap_early`
    /// is an injected bug that ignores the last shard.
    pub(super) fn complete(&self, shards: u16, early: BugSwitch) -> Option<MirrorPointer> {
        let shown = self.shown().0;
        let order = self.order.as_ref();
        let order = order.filter(|order| order.generation != shown)?;
        if self.is_unsure() && !self.order_is_unique {
            return None;
        }
        let wanted = (order.generation, order.cut.view);
        let shards = if early.is_on() {
            shards.saturating_sub(1)
        } else {
            shards
        };
        let durable = |shard: u16| {
            let part = self.part(ShardId(shard));
            part.is_some_and(|part| part.have == wanted)
        };
        let whole = (0..shards).all(durable);
        whole.then(|| MirrorPointer {
            generation: order.generation,
            cut: order.cut.clone(),
            bytes: self.parts.values().map(|part| part.received.0).sum(),
            keys: self.parts.values().map(|part| part.received.1).sum(),
        })
    }
}

impl Mirrors {
    pub(super) fn load_pointers(&mut self, node: &Node) -> Result<(), Error> {
        let (from, to) = MirrorPointerKey::everywhere();
        let mut found = Vec::new();
        node.engine.scan(&from, &to, &mut |stored, record| {
            found.push((stored.to_vec(), Bytes::copy_from_slice(record)));
            ControlFlow::Continue(())
        })?;
        for (stored, record) in found {
            let pointer = MirrorPointerKey::decode_record(&stored, &record)?;
            let zone = Zone {
                pointer: Some(pointer),
                ..Zone::default()
            };
            self.zones
                .insert(MirrorPointerKey::keyspace(&stored)?, zone);
        }
        Ok(())
    }

    /// Returns the next poll for a mirrored keyspace, if one is due. The coordinator polls the home
    /// zone for a cut, and other nodes poll the coordinator for the pointer.
    pub(super) fn ask_ahead(
        &mut self,
        node: &Node,
        keyspace: KeyspaceId,
        came_later: bool,
    ) -> Option<Question> {
        let zone = self.zones.entry(keyspace).or_default();
        zone.came_later = came_later;
        let to = if node.holds_pointer(keyspace) {
            if is_stopped(&node.catalog, keyspace, node.zone()) {
                return None;
            }
            node.own_group(keyspace, ShardId(0)).map(To::Leader)
        } else {
            zone.follow();
            let holder = mirror_node(&node.catalog, (keyspace, ShardId(0)), node.zone());
            Some(To::Node(holder?))
        };
        if zone.asked || node.now.mono_ns < zone.due_ns {
            return None;
        }
        zone.asked = true;
        let every_ms = ask_every_ms(node.mirror_interval(keyspace));
        zone.due_ns = node.now.after_ms(every_ms);
        let sent_ns = node.now.mono_ns;
        let (request, ask) = if node.holds_pointer(keyspace) {
            let request = InnerRequest::MirrorCut {
                keyspace,
                zone: node.zone(),
                report: zone.report(),
            };
            (request, MirrorAsk::Cut { sent_ns })
        } else {
            let request = InnerRequest::MirrorPointer { keyspace };
            (request, MirrorAsk::Pointer { sent_ns })
        };
        let own = (
            Own::Mirror { keyspace, ask },
            node.now.after_ms(ANSWER_MS_MAX),
        );
        Some(Question::new(to?, request, own))
    }

    /// Handles the home zone's response to a poll, which may offer a new cut.
    pub(super) fn cut_offered(
        &mut self,
        node: &Node,
        keyspace: KeyspaceId,
        sent_ns: u64,
        result: Result<Response, Error>,
    ) {
        let now = node.now;
        let shards = node.shards_of(keyspace);
        let takes = node.holds_pointer(keyspace)
            && !is_stopped(&node.catalog, keyspace, node.zone())
            && !node.is_mirror_sealed(keyspace);
        let Some(zone) = self.zones.get_mut(&keyspace) else {
            return;
        };
        zone.asked = false;
        let Ok(Response::Inner(inner)) = result else {
            zone.due_ns = zone.due_ns.max(now.after_ms(MIRROR_ASK_MS_MIN));
            return;
        };
        zone.heard_ms = now.wall_ms;
        if !takes {
            return;
        }
        if let InnerResponse::MirrorCut {
            offer: Some((cut, age_ms)),
        } = *inner
        {
            zone.consider(cut, sent_ns.saturating_sub(age_ms * MS), shards);
        }
    }

    /// On the coordinator, returns the calls that send the active order to the node of each shard
    /// and poll its progress.
    pub(super) fn ask_parts(&mut self, node: &Node, keyspace: KeyspaceId) -> Vec<Question> {
        let now = node.now;
        let shards = node.shards_of(keyspace);
        let Some(zone) = self.zones.get_mut(&keyspace) else {
            return Vec::new();
        };
        let known = zone.parts.len() == usize::from(shards);
        if now.mono_ns < zone.parts_due_ns && known && zone.order.is_none() {
            return Vec::new();
        }
        zone.parts_due_ns = now.after_ms(PARTS_IDLE_MS);
        let (order, pointed) = (&zone.order, zone.shown().0);
        let all = (0..shards).map(ShardId);
        let idle = all
            .clone()
            .filter(|shard| !zone.parts_asked.contains(shard));
        let questions = idle.filter_map(|shard| {
            let request = InnerRequest::MirrorReceive {
                keyspace,
                shard,
                order: order.clone(),
                pointed,
            };
            let ask = MirrorAsk::Part { shard };
            let own = (Own::Mirror { keyspace, ask }, now.after_ms(ANSWER_MS_MAX));
            let to = mirror_node(&node.catalog, (keyspace, shard), node.zone())?;
            Some(Question::new(To::Node(to), request, own))
        });
        let questions = questions.collect();
        zone.parts_asked = all.collect();
        questions
    }

    /// Handles a shard's progress report, and queues the pointer write once the generation is
    /// complete.
    pub(super) fn part_reported(
        &mut self,
        node: &Node,
        keyspace: KeyspaceId,
        shard: ShardId,
        result: Result<Response, Error>,
    ) {
        let shards = node.shards_of(keyspace);
        let early = node.config.planted.mirror_swap_early;
        let stopped = is_stopped(&node.catalog, keyspace, node.zone());
        let Some(zone) = self.zones.get_mut(&keyspace) else {
            return;
        };
        zone.parts_asked.remove(&shard);
        let Ok(Response::Inner(inner)) = result else {
            zone.silent.insert(shard);
            return;
        };
        zone.silent.remove(&shard);
        let InnerResponse::MirrorPart(report) = *inner else {
            return;
        };
        let lost = report.lost;
        zone.hear(shard, report);
        if lost && let Some(order) = zone.order.take() {
            zone.lost = Some(order.cut.view);
            zone.due_ns = node.now.mono_ns;
            return;
        }
        if !zone.is_writing() && !stopped {
            zone.to_write = zone.complete(shards, early);
        }
    }

    /// Builds the response to a pointer poll from another core of the zone. It contains the pointer
    /// and its age only if this core is the coordinator.
    pub(crate) fn pointed(&self, node: &Node, keyspace: KeyspaceId) -> InnerResponse {
        let zone = self.zones.get(&keyspace);
        let zone = zone.filter(|_| node.holds_pointer(keyspace));
        let pointer = zone.and_then(|zone| zone.pointer.clone());
        InnerResponse::MirrorPointed(pointer.map(|pointer| (pointer, self.age_ms(node, keyspace))))
    }

    /// Handles the coordinator's response to a pointer poll, and queues a write of the local copy
    /// if the pointer changed.
    pub(super) fn pointer_told(
        &mut self,
        node: &Node,
        keyspace: KeyspaceId,
        sent_ns: u64,
        result: Result<Response, Error>,
    ) {
        let writes = node.is_own_shard(ShardId(0));
        let holds = node.holds_pointer(keyspace);
        let Some(zone) = self.zones.get_mut(&keyspace) else {
            return;
        };
        zone.asked = false;
        let Ok(Response::Inner(inner)) = result else {
            return;
        };
        if holds {
            // The poll was sent before this node became the coordinator.
            return;
        }
        let InnerResponse::MirrorPointed(Some((pointer, age_ms))) = *inner else {
            return;
        };
        if let Some(age_ms) = age_ms {
            let fresh_ns = sent_ns.saturating_sub(age_ms * MS);
            zone.fresh = Some((pointer.cut.time_ms, fresh_ns));
        }
        if writes && zone.pointer.as_ref() != Some(&pointer) {
            zone.to_write = Some(pointer);
        }
    }

    /// Returns an upper bound on the age of the current cut, or `None` if this core has not
    /// measured it (protocol rule 29).
    pub(super) fn age_ms(&self, node: &Node, keyspace: KeyspaceId) -> Option<u64> {
        let zone = self.zones.get(&keyspace)?;
        let (cut_ms, fresh_ns) = zone.fresh?;
        let shown = node.reported(node.pointer_shown(keyspace))??;
        let age_ns = node.now.mono_ns.saturating_sub(fresh_ns);
        (shown.cut.time_ms == cut_ms).then(|| age_ns.div_ceil(MS))
    }

    /// Adds the queued pointer writes to this turn's batch. Returns `true` if there were any,
    /// because a pointer must be durable before it is used.
    pub(super) fn collect_pointers(&mut self, work: &mut Workspace<'_>) -> bool {
        let mut any = false;
        for (keyspace, zone) in &mut self.zones {
            if let Some(pointer) = zone.to_write.take() {
                work.put(
                    MirrorPointerKey::encode(*keyspace),
                    MirrorPointerKey::encode_record(&pointer),
                );
                zone.writing = Some(pointer);
                any = true;
            }
        }
        any
    }

    pub(super) fn settle_pointers(&mut self, node: &Node, desk: &mut Desk) {
        let mut flipped = false;
        for zone in self.zones.values_mut() {
            let Some(pointer) = zone.writing.take() else {
                continue;
            };
            let order = zone.order.as_ref();
            if order.is_some_and(|order| order.generation == pointer.generation) {
                zone.fresh = Some((pointer.cut.time_ms, zone.order_fresh_ns));
            }
            zone.pointer = Some(pointer);
            zone.finish_order();
            flipped = true;
        }
        if flipped {
            desk.stage(node, TransactionId(0), Stage::MirrorFlipped);
        }
    }
}

impl Node {
    /// Returns whether this core is the coordinator of this zone's mirror of `keyspace`, and
    /// therefore owns the pointer.
    pub(super) fn holds_pointer(&self, keyspace: KeyspaceId) -> bool {
        let first = ShardId(0);
        let holder = mirror_node(&self.catalog, (keyspace, first), self.zone());
        self.is_own_shard(first) && holder == Some(self.config.node)
    }

    pub(super) fn mirror_interval(&self, keyspace: KeyspaceId) -> u64 {
        let found = self.catalog.keyspaces.get(&keyspace);
        found.map_or(0, |found| found.policy.interval_ms)
    }

    /// Loads this node's copy of the pointer. It is read from the store because all cores of a node
    /// share it.
    pub(super) fn pointer_shown(
        &self,
        keyspace: KeyspaceId,
    ) -> Result<Option<MirrorPointer>, Error> {
        let stored = MirrorPointerKey::encode(keyspace);
        let record = self.engine.get(&stored)?;
        record
            .map(|record| MirrorPointerKey::decode_record(&stored, &record))
            .transpose()
    }
}

/// Returns how often a mirror zone polls: four times per cut interval, within fixed limits.
fn ask_every_ms(interval_ms: u64) -> u64 {
    (interval_ms / 4).clamp(MIRROR_ASK_MS_MIN, MIRROR_ASK_MS_MAX)
}
