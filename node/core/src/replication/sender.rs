//! The sending side: a window of effects in flight to each zone that subscribes.
//!
//! What was applied just now is sent from memory, as soon as the core sends (`rhythm`). What is older, in memory or read back
//! from the store, goes in small chunks, and only in answer to what the other side sends: so catching up goes at its pace and
//! holds nobody up here.

use std::collections::{BTreeMap, VecDeque};

use meridian_causal::{Incarnation, VersionVector};
use meridian_storage::View;

use super::ReplicationContext;
use super::quarantine::may_offer;
use super::receiver::Receiver;
use super::ring::Ring;
use crate::api::message::Replication;
use crate::api::write::Effect;
use crate::catalog::Keyspace;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, Side};
use crate::limits::{
    BACKLOG_AGE_MS, REPLICATION_BACKLOG_BYTES, REPLICATION_CHUNK_BYTES, REPLICATION_CHUNKS_READ,
    REPLICATION_WINDOW_BYTES,
};
use crate::shard::{Shard, outbox};
use crate::time::Now;

/// A subscriber not heard of for this long is no longer sent to: its leader is gone or cut off, and will subscribe anew.
const SUBSCRIBER_IDLE_MS: u64 = 3_000;

/// Effects in flight and not acknowledged for this long are sent again.
const RESEND_MS: u64 = 2_000;

/// Least time between two requests to compare.
const MUST_COMPARE_MS: u64 = 1_000;

fn is_backlog(effect: &Effect, now: Now) -> bool {
    now.wall_ms.saturating_sub(effect.written_at.wall_ms()) > BACKLOG_AGE_MS
}

/// The sender of one shard.
#[derive(Default)]
pub(super) struct Sender {
    links: BTreeMap<Side, Link>,
    /// Views held open for zones that compare, by session.
    pub(super) views: BTreeMap<u64, CompareView>,
    pub(super) ring: Ring,
    /// Effects were applied since the last `replication_flush`.
    pub(super) fresh: bool,
}

/// A view held open for anti-entropy.
pub(super) struct CompareView {
    pub(super) view: Box<dyn View>,
    pub(super) snapshot: VersionVector,
    pub(super) used_at: Now,
    /// The other end has been told all that it asks for.
    pub(super) told: bool,
}

/// A zone that subscribed.
struct Link {
    node: NodeId,
    incarnation: Incarnation,
    acked: VersionVector,
    cursors: BTreeMap<Incarnation, u64>,
    flight: VecDeque<Flight>,
    flight_bytes: usize,
    relay: Vec<Incarnation>,
    heard_at: Now,
    progress_at: Now,
    compare_sent_at: Option<Now>,
}

/// A message of effects not acknowledged yet.
struct Flight {
    incarnation: Incarnation,
    last: u64,
    bytes: usize,
}

/// What a subscription says.
pub(super) struct Subscription {
    pub(super) received: VersionVector,
    pub(super) relay: Vec<Incarnation>,
    pub(super) rewind: bool,
    pub(super) incarnation: Incarnation,
}

impl Link {
    fn new(node: NodeId, incarnation: Incarnation, now: Now) -> Self {
        Self {
            node,
            incarnation,
            acked: VersionVector::default(),
            cursors: BTreeMap::new(),
            flight: VecDeque::new(),
            flight_bytes: 0,
            relay: Vec::new(),
            heard_at: now,
            progress_at: now,
            compare_sent_at: None,
        }
    }

    fn rewind(&mut self) {
        self.cursors.clear();
        self.flight.clear();
        self.flight_bytes = 0;
    }

    /// Takes what is acknowledged out of the window.
    fn acknowledge(&mut self, received: &VersionVector, now: Now) {
        self.acked.join(received);
        let before = self.flight.len();
        let acked = &self.acked;
        let mut bytes = self.flight_bytes;
        self.flight.retain(|flight| {
            let done = flight.last <= acked.get(flight.incarnation);
            if done {
                bytes = bytes.saturating_sub(flight.bytes);
            }
            !done
        });
        self.flight_bytes = bytes;
        if self.flight.len() != before || self.flight.is_empty() {
            self.progress_at = now;
        }
    }

    fn cursor(&self, incarnation: Incarnation) -> u64 {
        self.cursors
            .get(&incarnation)
            .copied()
            .unwrap_or(0)
            .max(self.acked.get(incarnation))
    }

    fn live(&self, now: Now) -> bool {
        now < Now {
            mono_ns: self.heard_at.after_ms(SUBSCRIBER_IDLE_MS),
            ..now
        }
    }
}

impl Sender {
    /// A zone subscribed, acknowledged or rewound.
    pub(super) fn subscribed(
        &mut self,
        side: Side,
        node: NodeId,
        subscription: Subscription,
        now: Now,
    ) {
        let link = self
            .links
            .entry(side)
            .or_insert_with(|| Link::new(node, subscription.incarnation, now));
        if link.incarnation != subscription.incarnation {
            *link = Link::new(node, subscription.incarnation, now);
        }
        if link.node != node || subscription.rewind {
            // Another leader at the other end: what its predecessor was sent may never have been proposed. Or it has lost what it had
            // acknowledged, with its disk.
            link.rewind();
            link.acked.clone_from(&subscription.received);
            link.node = node;
        }
        link.heard_at = now;
        link.relay = subscription.relay;
        link.acknowledge(&subscription.received, now);
    }

    /// Effects that come the other way bear the vector of whoever sends them: that acknowledges as a subscription does.
    /// Returns whether that made room in the window.
    pub(super) fn acknowledged_beside(
        &mut self,
        side: Side,
        node: NodeId,
        incarnation: Incarnation,
        received: &VersionVector,
        now: Now,
    ) -> bool {
        let link = self.links.get_mut(&side);
        let link = link.filter(|link| link.node == node && link.incarnation == incarnation);
        let Some(link) = link else {
            return false;
        };
        let before = link.flight.len();
        link.acknowledge(received, now);
        link.flight.len() < before
    }

    /// Sends what is new to every subscriber.
    pub(super) fn pump_all(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let sides: Vec<Side> = self.links.keys().copied().collect();
        for side in sides {
            self.pump(proposer, receiver, side, 0, context);
        }
    }

    /// Sends a zone what it lacks, at most so many chunks of what is not fresh.
    pub(super) fn pump(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        side: Side,
        chunks_read: usize,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(link) = self.links.get(&side) else {
            return;
        };
        if !link.live(context.now) {
            self.links.remove(&side);
            return;
        }
        for incarnation in offers(proposer.group(), link, context) {
            self.pump_incarnation(proposer, receiver, side, incarnation, chunks_read, context);
        }
    }

    /// Sends effects of one incarnation as far as the window allows.
    fn pump_incarnation(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        side: Side,
        incarnation: Incarnation,
        mut chunks_read: usize,
        context: &mut ReplicationContext<'_>,
    ) {
        loop {
            let (Some(shard), Some(link)) = (proposer.shard(), self.links.get(&side)) else {
                return;
            };
            let (meta, after) = (shard.meta(), link.cursor(incarnation));
            if after >= meta.received.get(incarnation)
                || link.flight_bytes >= REPLICATION_WINDOW_BYTES
            {
                return;
            }
            if after < meta.outbox_floor.get(incarnation) {
                self.send_must_compare(proposer.id(), side, context);
                return;
            }
            let room = REPLICATION_WINDOW_BYTES
                .saturating_sub(link.flight_bytes)
                .min(REPLICATION_CHUNK_BYTES);
            let ring = &self.ring;
            let next = ring.next(incarnation, after);
            if next.is_none_or(|effect| is_backlog(effect, context.now)) {
                if chunks_read == 0 || link.flight_bytes >= REPLICATION_BACKLOG_BYTES {
                    return;
                }
                chunks_read -= 1;
            } else if self.fresh {
                // It leaves when the core sends, with what comes until then.
                return;
            }
            let effects = ring.read(incarnation, after, room).unwrap_or_else(|| {
                self.read_back(proposer.group(), side, incarnation, after, room, context)
            });
            if effects.is_empty() {
                return;
            }
            let is_own = incarnation == meta.incarnation;
            self.send_effects(proposer, side, incarnation, after, effects, context);
            if is_own {
                receiver.told(proposer.group(), side);
            }
        }
    }

    /// Reads effects from the outbox; returns none if that fails. Another replica can send a damaged effect once it leads. Without one,
    /// the subscriber catches up by anti-entropy, which succeeds as soon as the key is overwritten or deleted.
    fn read_back(
        &mut self,
        group: &Group,
        side: Side,
        incarnation: Incarnation,
        after: u64,
        room: usize,
        context: &mut ReplicationContext<'_>,
    ) -> Vec<Effect> {
        let read = outbox::read(context.engine, group.id, incarnation, after, room);
        read.unwrap_or_else(|error| {
            context.out.unreadable(&error);
            if matches!(error, Error::Corruption { .. }) && !has_fit_peer(group, context) {
                self.send_must_compare(group.id, side, context);
            }
            Vec::new()
        })
    }

    fn send_effects(
        &mut self,
        proposer: &mut Proposer<'_>,
        side: Side,
        incarnation: Incarnation,
        after: u64,
        effects: Vec<Effect>,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(meta) = proposer.shard().map(Shard::meta) else {
            return;
        };
        let received = meta.received.clone();
        let Some(link) = self.links.get_mut(&side) else {
            return;
        };
        let last = after.saturating_add(u64::try_from(effects.len()).unwrap_or(u64::MAX));
        let bytes = effects.iter().map(Effect::encoded_bytes).sum();
        link.cursors.insert(incarnation, last);
        link.flight.push_back(Flight {
            incarnation,
            last,
            bytes,
        });
        link.flight_bytes = link.flight_bytes.saturating_add(bytes);
        proposer.offered(incarnation, last);
        let body = Replication::Effects {
            incarnation,
            first: after.saturating_add(1),
            effects,
            received,
        };
        context.send(proposer.id(), side, link.node, body);
    }

    fn send_must_compare(&mut self, id: GroupId, side: Side, context: &mut ReplicationContext<'_>) {
        let Some(link) = self.links.get_mut(&side) else {
            return;
        };
        let said = link.compare_sent_at;
        if said.is_some_and(|said| context.now.mono_ns < said.after_ms(MUST_COMPARE_MS)) {
            return;
        }
        link.compare_sent_at = Some(context.now);
        context.send(id, side, link.node, Replication::MustCompare);
    }

    /// Effects in flight for too long were lost: begin again behind what is acknowledged.
    pub(super) fn resend_due(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let now = context.now;
        let mut due = Vec::new();
        for (side, link) in &mut self.links {
            if !link.flight.is_empty() && now.mono_ns >= link.progress_at.after_ms(RESEND_MS) {
                link.rewind();
                link.progress_at = now;
                due.push(*side);
            }
        }
        for side in due {
            self.pump(proposer, receiver, side, REPLICATION_CHUNKS_READ, context);
        }
    }
}

/// Whose effects a subscriber is sent: this group's own, and what it asks for beside them. A deposed home hands over all that it
/// has: it hears of nobody, so nobody hears from it what to ask for.
fn offers(group: &Group, link: &Link, context: &ReplicationContext<'_>) -> Vec<Incarnation> {
    let Some(meta) = group.shard().map(Shard::meta) else {
        return Vec::new();
    };
    let keyspace = context.catalog.keyspaces.get(&group.id.keyspace);
    let mut offers: Vec<Incarnation> = if keyspace.is_some_and(Keyspace::is_deposed) {
        meta.received.iter().map(|(of, _)| of).collect()
    } else {
        link.relay.clone()
    };
    offers.retain(|incarnation| *incarnation != meta.incarnation);
    if may_offer(group, context) {
        offers.insert(0, meta.incarnation);
    }
    offers
}

/// Whether the group has another voter to which a damaged node transfers leadership.
fn has_fit_peer(group: &Group, context: &ReplicationContext<'_>) -> bool {
    let record = context
        .catalog
        .group_of(group.id.keyspace, group.id.shard, group.id.zone);
    let voters = record.iter().flat_map(|record| &record.voters);
    let mut nodes = voters.map(|voter| voter.node());
    nodes.any(|node| node != context.config.node && !group.unfit.contains_key(&node))
}
