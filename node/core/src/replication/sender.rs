//! The sending side of replication: keeps a window of effects in flight to each subscribed zone.
//!
//! Effects that were just applied are sent from memory with the core's next batch (`send_batching`).
//! Older effects, whether cached or read from the outbox, are sent in small chunks, and only in
//! response to a message from the subscriber. Their window grows with its acknowledgments, so it
//! catches up at the pace of the link or its own, whichever is slower.

use std::collections::{BTreeMap, VecDeque};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector};
use meridian_storage::View;

use super::ReplicationContext;
use super::quarantine::can_send_own_writes;
use super::receiver::EffectReceiver;
use super::recent_writes_cache::RecentWritesCache;
use crate::api::peer_message::ReplicationMessage;
use crate::api::write::Effect;
use crate::catalog::Keyspace;
use crate::catalog::shard_split::KeyFilter;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicationEndpoint};
use crate::limits::{
    BACKLOG_AGE_MS, BACKLOG_BURST_CHUNKS_MAX, BACKLOG_CHUNKS_PER_ACK, LINK_CONGESTED_MS,
    REPLICATION_BACKLOG_BYTES, REPLICATION_CHUNK_BYTES, REPLICATION_WINDOW_BYTES,
};
use crate::shard::Shard;
use crate::shard::replication::outbox;
use crate::time::Now;

/// A subscriber that has not renewed its subscription for this long is dropped. Its leader has
/// failed or is partitioned, and the group will subscribe again. For a lasting subscription, this time
/// begins with the next write.
const SUBSCRIBER_IDLE_MS: u64 = 3_000;

/// Replicated writes that are in flight without an acknowledgement for this long are sent again.
const RESEND_MS: u64 = 2_000;

/// The minimum interval between two `NeedsAntiEntropy` messages to one subscriber.
const NEEDS_ANTI_ENTROPY_INTERVAL_MS: u64 = 1_000;

fn is_backlog(effect: &Effect, now: Now) -> bool {
    now.wall_ms.saturating_sub(effect.written_at.wall_ms()) > BACKLOG_AGE_MS
}

/// The state with which a shard's leader replicates its effects to other zones.
#[derive(Default)]
pub(super) struct EffectSender {
    subscribers: BTreeMap<ReplicationEndpoint, Subscriber>,
    /// The read-only snapshots of the shard that are open for other zones' anti-entropy rounds, by
    /// session id.
    pub(super) views: BTreeMap<u64, AntiEntropyView>,
    pub(super) cache: RecentWritesCache,
    /// Whether writes that need replicating have been applied since the last `Replicator::flush`.
    pub(super) has_new_effects: bool,
}

/// A read-only snapshot of the shard that is kept open for another zone's anti-entropy round.
pub(super) struct AntiEntropyView {
    pub(super) view: std::sync::Arc<dyn View>,
    /// The next page, if the receiver makes an initial copy.
    pub(super) next_page: Option<super::anti_entropy::NextPage>,
    pub(super) snapshot: VersionVector,
    pub(super) filter: KeyFilter,
    pub(super) receiver: ReplicationEndpoint,
    /// The first key that has not been hashed, if any, and the size of the records before it.
    pub(super) unhashed_from: Option<Bytes>,
    pub(super) hashed_bytes: u64,
    pub(super) used_at: Now,
    /// Whether the last response of the anti-entropy round has been sent.
    pub(super) is_finished: bool,
}

/// The sender's state for one subscribed peer.
struct Subscriber {
    node: NodeId,
    incarnation: Incarnation,
    filter: KeyFilter,
    acked: VersionVector,
    cursors: BTreeMap<Incarnation, u64>,
    in_flight: VecDeque<InFlightBatch>,
    in_flight_bytes: usize,
    /// The bytes in flight from which no more backlog is sent.
    backlog_window_bytes: usize,
    /// The bytes that the last acknowledgment freed, until backlog is sent in response.
    freed_bytes: usize,
    relay: Vec<Incarnation>,
    omit_own: bool,
    live_until_ns: u64,
    progress_at: Now,
    needs_anti_entropy_sent_at: Option<Now>,
}

/// A batch of replicated writes that has been sent and is not yet acknowledged.
struct InFlightBatch {
    incarnation: Incarnation,
    last: u64,
    bytes: usize,
}

/// The fields of a `Subscribe` message that the sender uses.
pub(super) struct Subscription {
    pub(super) received: VersionVector,
    pub(super) relay: Vec<Incarnation>,
    pub(super) omit_own: bool,
    pub(super) rewind: bool,
    pub(super) incarnation: Incarnation,
    /// Whether the subscriber has exactly this group's writes, and may rest without a renewal.
    pub(super) is_lasting: bool,
    /// The keys that the subscriber stores.
    pub(super) filter: KeyFilter,
}

impl Subscriber {
    fn new(node: NodeId, subscription: &Subscription, now: Now) -> Self {
        Self {
            node,
            incarnation: subscription.incarnation,
            filter: subscription.filter,
            acked: VersionVector::default(),
            cursors: BTreeMap::new(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            backlog_window_bytes: REPLICATION_BACKLOG_BYTES,
            freed_bytes: 0,
            relay: Vec::new(),
            omit_own: false,
            live_until_ns: 0,
            progress_at: now,
            needs_anti_entropy_sent_at: None,
        }
    }

    fn rewind(&mut self) {
        self.cursors.clear();
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.backlog_window_bytes = REPLICATION_BACKLOG_BYTES;
    }

    /// Removes from the send window the in-flight batches that the subscriber's version vector
    /// `received` covers.
    fn acknowledge(&mut self, received: &VersionVector, now: Now) {
        self.acked.join(received);
        let before = self.in_flight.len();
        let acked = &self.acked;
        let mut bytes = self.in_flight_bytes;
        self.in_flight.retain(|batch| {
            let is_acked = batch.last <= acked.get(batch.incarnation);
            if is_acked {
                bytes = bytes.saturating_sub(batch.bytes);
            }
            !is_acked
        });
        self.freed_bytes = self.in_flight_bytes.saturating_sub(bytes);
        self.in_flight_bytes = bytes;

        let grown = self.backlog_window_bytes.saturating_add(self.freed_bytes);
        self.backlog_window_bytes = grown.min(REPLICATION_WINDOW_BYTES);
        if self.in_flight.len() != before || self.in_flight.is_empty() {
            self.progress_at = now;
        }
    }

    /// Returns how many chunks of backlog the last acknowledgment allows, once.
    fn take_backlog_chunks(&mut self) -> usize {
        let freed_chunks = std::mem::take(&mut self.freed_bytes).div_ceil(REPLICATION_CHUNK_BYTES);
        (freed_chunks * BACKLOG_CHUNKS_PER_ACK).min(BACKLOG_BURST_CHUNKS_MAX)
    }

    fn cursor(&self, incarnation: Incarnation) -> u64 {
        self.cursors
            .get(&incarnation)
            .copied()
            .unwrap_or(0)
            .max(self.acked.get(incarnation))
    }

    /// Returns how many bytes may be in flight. More would only wait in a congested link's queue.
    fn window_bytes(&self, context: &ReplicationContext<'_>) -> usize {
        if context.outbound_delay_ms(self.node) > LINK_CONGESTED_MS {
            REPLICATION_CHUNK_BYTES
        } else {
            REPLICATION_WINDOW_BYTES
        }
    }

    const fn is_live(&self, now: Now) -> bool {
        now.mono_ns < self.live_until_ns
    }
}

impl EffectSender {
    /// Returns the writes that each connected subscriber has acknowledged.
    pub(super) fn live_positions(&self, now: Now) -> impl Iterator<Item = &VersionVector> {
        let subscribers = self.subscribers.values();
        let live = subscribers.filter(move |subscriber| subscriber.is_live(now));
        live.map(|subscriber| &subscriber.acked)
    }

    /// Returns the connected subscribers whose next write of `own` is not a recent one, without a read of
    /// the store. `written` is the number of the last write.
    pub(super) fn lagging_subscribers(
        &self,
        own: Incarnation,
        written: u64,
        now: Now,
    ) -> impl Iterator<Item = ReplicationEndpoint> {
        let lagging = self.subscribers.iter().filter(move |(_, subscriber)| {
            let acked = subscriber.acked.get(own);
            let next = self.cache.effect_after(own, acked);
            subscriber.is_live(now)
                && acked < written
                && next.is_none_or(|effect| is_backlog(effect, now))
        });
        lagging.map(|(side, _)| *side)
    }

    /// Returns whether `node` has subscribed for the peer `side`.
    pub(super) fn has_subscriber(&self, side: ReplicationEndpoint, node: NodeId) -> bool {
        self.subscribers
            .get(&side)
            .is_some_and(|subscriber| subscriber.node == node)
    }

    /// Handles a `Subscribe` message from another zone. Besides starting or renewing the
    /// subscription, it may acknowledge writes or ask for the unacknowledged ones to be sent again.
    pub(super) fn handle_subscription(
        &mut self,
        side: ReplicationEndpoint,
        node: NodeId,
        subscription: Subscription,
        now: Now,
    ) {
        let subscriber = self
            .subscribers
            .entry(side)
            .or_insert_with(|| Subscriber::new(node, &subscription, now));
        if subscriber.incarnation != subscription.incarnation {
            *subscriber = Subscriber::new(node, &subscription, now);
        }
        if subscriber.node != node || subscription.rewind {
            // Either the peer has a new leader, and the effects sent to the previous one may never
            // have been proposed, or the peer has lost acknowledged effects with its disk.
            subscriber.rewind();
            subscriber.acked.clone_from(&subscription.received);
            subscriber.node = node;
        }
        subscriber.live_until_ns = if subscription.is_lasting {
            u64::MAX
        } else {
            now.after_ms(SUBSCRIBER_IDLE_MS)
        };
        subscriber.relay = subscription.relay;
        subscriber.omit_own = subscription.omit_own;
        subscriber.acknowledge(&subscription.received, now);
    }

    /// Treats the version vector that a subscriber attaches to its own replicated writes as an
    /// acknowledgement. Returns whether it freed capacity in the send window.
    pub(super) fn handle_piggybacked_ack(
        &mut self,
        side: ReplicationEndpoint,
        node: NodeId,
        incarnation: Incarnation,
        received: &VersionVector,
        now: Now,
    ) -> bool {
        let subscriber = self.subscribers.get_mut(&side);
        let subscriber = subscriber
            .filter(|subscriber| subscriber.node == node && subscriber.incarnation == incarnation);
        let Some(subscriber) = subscriber else {
            return false;
        };
        let before = subscriber.in_flight.len();
        subscriber.acknowledge(received, now);
        subscriber.in_flight.len() < before
    }

    /// Sends the newly applied writes to every subscribed zone.
    pub(super) fn send_to_all(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let renewal_ns = context.now.after_ms(SUBSCRIBER_IDLE_MS);
        for subscriber in self.subscribers.values_mut() {
            subscriber.live_until_ns = subscriber.live_until_ns.min(renewal_ns);
        }

        let sides: Vec<ReplicationEndpoint> = self.subscribers.keys().copied().collect();
        for side in sides {
            self.send_to(proposer, receiver, side, 0, context);
        }
    }

    /// Sends a subscriber the writes that it is missing, including `backlog_chunks` chunks of older
    /// writes per incarnation, or as many as its last acknowledgment allows.
    pub(super) fn send_to(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        side: ReplicationEndpoint,
        backlog_chunks: usize,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(subscriber) = self.subscribers.get_mut(&side) else {
            return;
        };
        let backlog_chunks = backlog_chunks.max(subscriber.take_backlog_chunks());
        if !subscriber.is_live(context.now) {
            self.subscribers.remove(&side);
            return;
        }
        let own_zone = proposer.id().zone;
        let is_in_region = context.catalog.wan.is_same_region(own_zone, side.zone);
        for incarnation in incarnations_to_send(proposer.group(), subscriber, context) {
            // Relayed writes are read from the outbox, but a gateway must pass them on without delay.
            let is_gateway = is_in_region && incarnation.zone() != own_zone;
            let backlog_chunks = backlog_chunks.max(usize::from(is_gateway));
            self.send_incarnation(
                proposer,
                receiver,
                side,
                incarnation,
                backlog_chunks,
                context,
            );
        }
    }

    /// Sends a subscriber the writes of one incarnation, as far as the send window allows.
    fn send_incarnation(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        side: ReplicationEndpoint,
        incarnation: Incarnation,
        mut backlog_chunks: usize,
        context: &mut ReplicationContext<'_>,
    ) {
        loop {
            let (Some(shard), Some(subscriber)) = (proposer.shard(), self.subscribers.get(&side))
            else {
                return;
            };
            let (meta, after) = (shard.meta(), subscriber.cursor(incarnation));
            if after >= meta.received.get(incarnation)
                || subscriber.in_flight_bytes >= subscriber.window_bytes(context)
            {
                return;
            }
            if after < meta.relay_floor(incarnation) {
                self.send_needs_anti_entropy(proposer.id(), side, context);
                return;
            }
            let max_bytes = REPLICATION_WINDOW_BYTES
                .saturating_sub(subscriber.in_flight_bytes)
                .min(REPLICATION_CHUNK_BYTES);
            let cache = &self.cache;
            let next = cache.effect_after(incarnation, after);
            if next.is_none_or(|effect| is_backlog(effect, context.now)) {
                if backlog_chunks == 0
                    || subscriber.in_flight_bytes >= subscriber.backlog_window_bytes
                {
                    return;
                }
                backlog_chunks -= 1;
            } else if self.has_new_effects {
                // New effects wait for the core's next batch, together with any that are applied
                // until then.
                return;
            }
            let effects = cache
                .read(incarnation, after, max_bytes)
                .unwrap_or_else(|| {
                    self.read_from_outbox(
                        proposer.group(),
                        side,
                        incarnation,
                        after,
                        max_bytes,
                        context,
                    )
                });
            if effects.is_empty() {
                return;
            }
            let is_own = incarnation == meta.incarnation;
            self.send_effects(proposer, side, incarnation, after, effects, context);
            if is_own {
                receiver.record_piggybacked_ack(proposer.group(), side);
            }
        }
    }

    /// Reads writes to replicate from the outbox, or returns none if the read fails.
    ///
    /// If a write is damaged on this node, another replica can send it once that replica is the
    /// leader. If there is no such replica, the subscriber catches up by anti-entropy, which
    /// succeeds as soon as the key is overwritten or deleted.
    fn read_from_outbox(
        &mut self,
        group: &Group,
        side: ReplicationEndpoint,
        incarnation: Incarnation,
        after: u64,
        max_bytes: usize,
        context: &mut ReplicationContext<'_>,
    ) -> Vec<Effect> {
        let read = outbox::read_effects(context.engine, group.id, incarnation, after, max_bytes);
        read.unwrap_or_else(|error| {
            context.out.report_read_error(&error);
            if matches!(error, Error::Corruption { .. }) && !has_transfer_target(group, context) {
                self.send_needs_anti_entropy(group.id, side, context);
            }
            Vec::new()
        })
    }

    fn send_effects(
        &mut self,
        proposer: &mut Proposer<'_>,
        side: ReplicationEndpoint,
        incarnation: Incarnation,
        after: u64,
        mut effects: Vec<Effect>,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(meta) = proposer.shard().map(Shard::meta) else {
            return;
        };
        let received = meta.received.clone();
        let Some(subscriber) = self.subscribers.get_mut(&side) else {
            return;
        };
        // Counted before filtering, so that the window also bounds the reads for a child of a split.
        let bytes = effects.iter().map(Effect::encoded_bytes).sum();
        for effect in &mut effects {
            if !subscriber.filter.accepts(&effect.key) {
                *effect = effect.placeholder();
            }
        }
        let last = after.saturating_add(effects.len().saturating_as::<u64>());
        subscriber.cursors.insert(incarnation, last);
        if subscriber.in_flight.is_empty() {
            subscriber.progress_at = context.now;
        }
        subscriber.in_flight.push_back(InFlightBatch {
            incarnation,
            last,
            bytes,
        });
        subscriber.in_flight_bytes = subscriber.in_flight_bytes.saturating_add(bytes);
        proposer.record_sent(incarnation, last);
        let body = ReplicationMessage::Effects {
            incarnation,
            first: after.saturating_add(1),
            effects,
            received,
        };
        context.send(proposer.id(), side, subscriber.node, body);
    }

    fn send_needs_anti_entropy(
        &mut self,
        id: GroupId,
        side: ReplicationEndpoint,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(subscriber) = self.subscribers.get_mut(&side) else {
            return;
        };
        let sent_at = subscriber.needs_anti_entropy_sent_at;
        if sent_at.is_some_and(|sent_at| {
            context.now.mono_ns < sent_at.after_ms(NEEDS_ANTI_ENTROPY_INTERVAL_MS)
        }) {
            return;
        }
        subscriber.needs_anti_entropy_sent_at = Some(context.now);
        context.send(
            id,
            side,
            subscriber.node,
            ReplicationMessage::NeedsAntiEntropy,
        );
    }

    /// Treats replicated writes that have been in flight for too long as lost, and sends again from
    /// the last acknowledged position.
    pub(super) fn resend_due(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let now = context.now;
        let mut due = Vec::new();
        for (side, subscriber) in &mut self.subscribers {
            if !subscriber.in_flight.is_empty()
                && now.mono_ns
                    >= subscriber
                        .progress_at
                        .after_ms(RESEND_MS + context.outbound_delay_ms(subscriber.node))
            {
                subscriber.rewind();
                subscriber.progress_at = now;
                due.push(*side);
            }
        }
        for side in due {
            self.send_to(proposer, receiver, side, BACKLOG_CHUNKS_PER_ACK, context);
        }
    }
}

/// Returns the incarnations whose writes are sent to a subscriber: this group's own, and those that
/// the subscriber has asked it to relay.
///
/// A deposed home zone, which was replaced by promoting a mirror, sends every incarnation that it
/// holds. It does not subscribe to other groups, so they never learn from it which incarnations to
/// request.
fn incarnations_to_send(
    group: &Group,
    subscriber: &Subscriber,
    context: &ReplicationContext<'_>,
) -> Vec<Incarnation> {
    let Some(meta) = group.shard().map(Shard::meta) else {
        return Vec::new();
    };
    let keyspace = context.catalog.keyspaces.get(&group.id.keyspace);
    let mut incarnations: Vec<Incarnation> = if keyspace.is_some_and(Keyspace::is_deposed) {
        meta.received.iter().map(|(id, _)| id).collect()
    } else {
        subscriber.relay.clone()
    };
    incarnations.retain(|incarnation| *incarnation != meta.incarnation);
    if !subscriber.omit_own && can_send_own_writes(group, context) {
        incarnations.insert(0, meta.incarnation);
    }
    incarnations
}

/// Returns whether the group has another eligible voter to which a damaged node can transfer the
/// leadership.
fn has_transfer_target(group: &Group, context: &ReplicationContext<'_>) -> bool {
    let record = context
        .catalog
        .group_of(group.id.keyspace, group.id.shard, group.id.zone);
    let mut nodes = record
        .into_iter()
        .flat_map(|record| context.catalog.data_nodes(record));
    nodes.any(|node| node != context.config.node && !group.ineligible_nodes.contains_key(&node))
}
