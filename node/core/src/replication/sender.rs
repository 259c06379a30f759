//! The sending side of replication: keeps a window of effects in flight to each subscribed zone.
//!
//! Effects that were just applied are sent from memory with the core's next batch (`batching`).
//! Older effects, whether cached or read from the outbox, are sent in small chunks, and only in
//! response to a message from the subscriber. A subscriber therefore catches up at its own pace,
//! without delaying clients in this zone.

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

/// A subscriber that has not renewed its subscription for this long is dropped. Its leader has
/// failed or is partitioned, and the group will subscribe again.
const SUBSCRIBER_IDLE_MS: u64 = 3_000;

/// Effects that are in flight without an acknowledgement for this long are sent again.
const RESEND_MS: u64 = 2_000;

/// The minimum interval between two `MustCompare` messages to one subscriber.
const MUST_COMPARE_MS: u64 = 1_000;

fn is_backlog(effect: &Effect, now: Now) -> bool {
    now.wall_ms.saturating_sub(effect.written_at.wall_ms()) > BACKLOG_AGE_MS
}

/// The sending state of one shard's leader.
#[derive(Default)]
pub(super) struct Sender {
    links: BTreeMap<Side, Link>,
    /// The views that are open for other zones' anti-entropy rounds, by session id.
    pub(super) views: BTreeMap<u64, CompareView>,
    pub(super) ring: Ring,
    /// Whether effects have been applied since the last `Replicator::flush`.
    pub(super) fresh: bool,
}

/// A view that is kept open for another zone's anti-entropy round.
pub(super) struct CompareView {
    pub(super) view: Box<dyn View>,
    pub(super) snapshot: VersionVector,
    pub(super) used_at: Now,
    /// Whether the last response of the round has been sent.
    pub(super) told: bool,
}

/// The sender's state for one subscribed peer.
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

/// A batch of effects that has been sent and is not yet acknowledged.
struct Flight {
    incarnation: Incarnation,
    last: u64,
    bytes: usize,
}

/// The fields of a `Subscribe` message that the sender uses.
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

    /// Removes the batches that `received` acknowledges from the window.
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
    /// Handles a subscription, which may also be an acknowledgement or a request to rewind.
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
            // Either the peer has a new leader, and the effects sent to the previous one may never
            // have been proposed, or the peer has lost acknowledged effects with its disk.
            link.rewind();
            link.acked.clone_from(&subscription.received);
            link.node = node;
        }
        link.heard_at = now;
        link.relay = subscription.relay;
        link.acknowledge(&subscription.received, now);
    }

    /// Handles the vector that accompanies effects from a subscriber, which is an acknowledgement
    /// just like a subscription. Returns whether it freed capacity in the window.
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

    /// Sends newly applied effects to every subscriber.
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

    /// Sends a subscriber the effects that it is missing, including at most `backlog_chunks` chunks
    /// of older effects per incarnation.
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

    /// Sends the effects of one incarnation as far as the window allows.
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
                // New effects wait for the core's next batch, together with any that are applied
                // until then.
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

    /// Reads effects from the outbox, or returns none if the read fails.
    ///
    /// If an effect is damaged on this node, another replica can send it once that replica is the
    /// leader. If there is no such replica, the subscriber catches up by anti-entropy, which
    /// succeeds as soon as the key is overwritten or deleted.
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

    /// Treats effects that have been in flight for too long as lost, and sends again from the last
    /// acknowledged position.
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

/// Returns the incarnations whose effects are sent to a subscriber: this group's own, and those
/// whose relay the subscriber has requested.
///
/// A deposed home zone sends every incarnation that it holds. It does not subscribe to other
/// groups, so they never learn from it which incarnations to request.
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

/// Returns whether the group has another eligible voter to which a damaged node can transfer the
/// leadership.
fn has_fit_peer(group: &Group, context: &ReplicationContext<'_>) -> bool {
    let record = context
        .catalog
        .group_of(group.id.keyspace, group.id.shard, group.id.zone);
    let voters = record.iter().flat_map(|record| &record.voters);
    let mut nodes = voters.map(|voter| voter.node());
    nodes.any(|node| node != context.config.node && !group.unfit.contains_key(&node))
}
