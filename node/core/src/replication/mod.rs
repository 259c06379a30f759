//! Asynchronous replication: the groups of one shard in different zones send each other their
//! *effects*, the records of their committed writes.
//!
//! The receiver drives the protocol. A receiving leader subscribes with the version vector of the
//! writes that it holds. The sending leader streams the effects beyond that vector, in order per
//! incarnation and within a flow-control window. Each further subscription serves as an
//! acknowledgement, and one with `rewind` makes the sender restart from its vector. Links may lose,
//! duplicate and reorder messages, so only the vector determines which effects have arrived.
//!
//! If a receiver makes no progress with an incarnation, any zone that holds that incarnation's
//! effects relays them (protocol rule 10). If the missing effects are no longer in the bounded
//! outbox, the receiver compares key ranges instead (`anti_entropy`, rule 11). `region_gateway` uses
//! relaying to receive each write only once per region.
//!
//! A *peer* in this module is another group of the same shard: one in another zone or, during a
//! mode change, one of the predecessor or successor keyspace. In a split, a shard and its children
//! are peers (`split_peers`).
//!
//! All state here is volatile and belongs to a leader. It is dropped with the leadership, and
//! rebuilt from version vectors. Only the views that it has opened for anti-entropy stay.
//!
//! Invariants:
//! * only effects that are applied and written are sent (they are sent after the core's write to
//!   storage);
//! * a receiver proposes each effect at most once per term, in order;
//! * `known` contains only vectors that a group itself has reported as stored, directly or through
//!   another zone.
//!
//! `docs/internals/async-replication.md` describes the protocol. Start with `sender`, `receiver`
//! and `send_batching`. `anti_entropy` repairs a shard by key ranges, which `premature_ttl_repair` and
//! `successor_seeding` also use. `disk_loss_rebuild` and `quarantine` handle lost and rolled-back disks, and
//! `gc` removes data that no zone needs any longer.

mod anti_entropy;
mod backup_restore;
mod context;
mod disk_loss_rebuild;
mod gc;
pub(crate) mod history_retention;
mod outbox_limit;
mod peer_vectors;
mod premature_ttl_repair;
mod quarantine;
mod receiver;
mod recent_writes_cache;
mod region_gateway;
pub(crate) mod send_batching;
mod sender;
mod split_peers;
mod successor_seeding;
mod tombstone_check;
pub(crate) mod work_share;

use std::collections::BTreeMap;

use anti_entropy::{AntiEntropyReceiver, NextPage};
use backup_restore::SortedStream;
use disk_loss_rebuild::RebuildProgress;
use gc::GarbageCollector;
use meridian_causal::{Dot, Incarnation, VersionVector, ZoneId};
use peer_vectors::PeerVectors;
use quarantine::{can_receive, can_send};
use receiver::EffectReceiver;
use sender::EffectSender;
use successor_seeding::seed_mirror;
use tombstone_check::TombstoneCheck;

use crate::api::catch_up::CopyPosition;
use crate::api::peer_message::ReplicationMessage;
use crate::api::restart_reason::RestartReason;
use crate::api::write::Effect;
use crate::catalog::Catalog;
use crate::catalog::replication_peers::{find_peer, overlapping_groups};
use crate::consensus::group_events::AppliedCommand;
use crate::consensus::{Group, Proposer};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicationEndpoint};
use crate::limits::BACKLOG_CHUNKS_PER_ACK;
use crate::shard::Shard;
use crate::shard::replication::backlog::PeerPosition;
use crate::store::keys::VersionKey;
use crate::time::Now;

pub(crate) use context::{InboundMessage, ReplicationContext};

/// Returns whether group `id` accepts `body` from `from`, which must be a group that it currently
/// replicates with, or the mirror from which it gets its initial data.
///
/// This excludes another keyspace that is not, or is no longer, the group's successor or
/// predecessor. Messages from a zone that is being retired are ignored as well.
fn is_accepted(
    context: &ReplicationContext<'_>,
    id: GroupId,
    from: ReplicationEndpoint,
    body: &ReplicationMessage,
) -> bool {
    let catalog = context.catalog;
    let is_mirror = seed_mirror(catalog, id) == Some(from);
    let is_retiring =
        catalog.is_retiring(from.zone) && !context.config.injected_bugs.accept_retired_zone.is_on();
    (is_mirror || find_peer(catalog, id, from).is_some())
        && !is_retiring
        && context.is_allowed_direction(id, from, body)
}

/// A leader's volatile replication state for one shard. It dispatches messages, ticks and applied
/// commands to its components.
#[derive(Default)]
pub(crate) struct Replicator {
    sender: EffectSender,
    receiver: EffectReceiver,
    anti_entropy: AntiEntropyReceiver,
    gc: GarbageCollector,
    tombstone_check: TombstoneCheck,
    rebuild: RebuildProgress,
    known: PeerVectors,
    sorted_stream: SortedStream,
}

impl Replicator {
    /// Updates the replication state for a command that was applied in the current iteration of the
    /// core's event loop.
    pub(crate) fn record_applied(&mut self, applied: AppliedCommand) {
        if let Some(previous) = applied.previous_incarnation {
            // The group has changed its incarnation, so the subscribers, the effect cache and the
            // open views refer to writes by outdated dots.
            self.reset();
            self.sender.views.clear();
            self.known.remove(previous);
        }
        self.sender.has_new_effects |= !applied.effects.is_empty();
        self.receiver.record_rejected_merges(&applied.rewind);
        self.anti_entropy.record_applied(applied.anti_entropy_ops);
        if applied.is_leader {
            let is_own = |(dot, _): &(Dot, Effect)| dot.incarnation == applied.incarnation;
            self.sender
                .cache
                .extend(applied.effects.into_iter().filter(is_own));
        }
    }

    /// Discards all state except the version vectors that other groups have reported, and the open
    /// views. Both describe committed state, which a change of leader does not affect.
    pub(crate) fn reset(&mut self) {
        let old = std::mem::take(self);
        self.known = old.known;
        self.sender.views = old.sender.views;
    }

    /// Handles proposals that Raft rejected: the replicated writes in them must be requested again.
    /// They may also have included data from anti-entropy, so a running anti-entropy round
    /// restarts.
    pub(crate) fn handle_lost_proposals(&mut self) {
        self.anti_entropy.cancel_round(RestartReason::ProposalsLost);
        self.receiver.forget_proposed();
        self.sorted_stream.proposed = None;
    }

    /// Handles one replication message. Must be called only on a leader whose state is current, or if
    /// [`Self::has_view_for`] holds.
    #[expect(clippy::too_many_lines, reason = "one arm for each message")]
    pub(crate) fn receive(
        &mut self,
        proposer: &mut Proposer<'_>,
        message: InboundMessage,
        context: &mut ReplicationContext<'_>,
    ) {
        if !can_receive(proposer, &message, context) {
            return;
        }
        let (from, reply_to, body) = (message.from, message.reply_to, message.body);
        let id = proposer.id();
        if !is_accepted(context, id, from, &body) {
            return;
        }
        let is_lasting = self.record_arrival(proposer, (from, reply_to), &body, context);
        match body {
            ReplicationMessage::Subscribe {
                received,
                known,
                relay,
                omit_own,
                rewind,
                incarnation,
                no_expiry_by_ms: nothing_ends_by_ms,
            } => {
                self.known.record_relevant(&known, id, from, context);
                if let Some(nothing_ends_by_ms) = nothing_ends_by_ms {
                    self.gc
                        .record_expiries(incarnation, &received, nothing_ends_by_ms);
                }
                let subscription = sender::Subscription {
                    received,
                    relay,
                    omit_own,
                    rewind,
                    incarnation,
                    is_lasting,
                    filter: context.key_filter(id, from),
                };
                self.handle_subscribe(proposer, from, reply_to, subscription, context);
            }
            ReplicationMessage::Effects {
                incarnation,
                first,
                effects,
                received,
            } => {
                let delivery = receiver::ReceivedEffects {
                    incarnation,
                    first,
                    effects,
                };
                self.handle_effects(proposer, from, reply_to, delivery, &received, context);
            }
            ReplicationMessage::CheckTombstones { stable, tombstones } => {
                tombstone_check::handle_page(proposer, &stable, tombstones, context);
            }
            ReplicationMessage::NeedsAntiEntropy if self.sorted_stream.is_arriving(context.now) => {
            }
            ReplicationMessage::NeedsAntiEntropy
            | ReplicationMessage::AntiEntropyOpened { .. }
            | ReplicationMessage::AntiEntropyRanges { .. }
            | ReplicationMessage::AntiEntropyDifferences { .. }
            | ReplicationMessage::AntiEntropyCopied { .. }
            | ReplicationMessage::AntiEntropyStates { .. }
            | ReplicationMessage::AntiEntropyOpIds { .. }
            | ReplicationMessage::AntiEntropyLost { .. } => {
                self.receiver.record_responder(from, reply_to, context.now);
                let (anti_entropy, receiver) = (&mut self.anti_entropy, &mut self.receiver);
                anti_entropy.handle_response(proposer, receiver, (from, reply_to), body, context);
            }
            ReplicationMessage::AntiEntropyOpen { .. }
            | ReplicationMessage::AntiEntropyHashes { .. }
            | ReplicationMessage::AntiEntropyCompareKeys { .. }
            | ReplicationMessage::AntiEntropyCopyKeys { .. }
            | ReplicationMessage::AntiEntropyFetch { .. }
            | ReplicationMessage::AntiEntropyFetchOpIds { .. } => {
                self.sender
                    .serve_anti_entropy(proposer, from, reply_to, body, context);
            }
        }
    }

    /// Records that a message arrived from a peer, and wakes the group unless the message is a subscription
    /// with this group's own version vector. Returns whether it is such a subscription, and lasts.
    fn record_arrival(
        &mut self,
        proposer: &mut Proposer<'_>,
        (from, reply_to): (ReplicationEndpoint, NodeId),
        body: &ReplicationMessage,
        context: &ReplicationContext<'_>,
    ) -> bool {
        let mut is_idle = false;
        if let ReplicationMessage::Subscribe {
            incarnation,
            received,
            known,
            rewind,
            ..
        } = body
            && let Some(own) = proposer.shard().map(Shard::meta)
        {
            if proposer.group().disk_lost {
                self.rebuild.record_target(*incarnation, received);
            }

            // A peer's new leader must not wait for this group's next subscription.
            let is_new = *rewind || !self.sender.has_subscriber(from, reply_to);
            if is_new {
                self.receiver.record_responder(from, reply_to, context.now);
            }
            if is_new || known.get(&own.incarnation) != Some(&own.received) {
                self.receiver.repeat_report(from);
            }
            is_idle = *received == own.received;
        }

        let is_lasting = is_idle && from.keyspace == proposer.id().keyspace;
        self.receiver.record_arrival(from, is_lasting, context.now);
        if !is_idle {
            proposer.wake();
        }
        is_lasting
    }

    /// Handles a subscription: a peer's request for the writes beyond its version vector. It may
    /// also acknowledge writes, or ask to resend from that vector (a rewind).
    fn handle_subscribe(
        &mut self,
        proposer: &mut Proposer<'_>,
        from: ReplicationEndpoint,
        reply_to: NodeId,
        subscription: sender::Subscription,
        context: &mut ReplicationContext<'_>,
    ) {
        let group = find_peer(context.catalog, proposer.id(), from);
        if group.is_none_or(|group| group.incarnation != subscription.incarnation) {
            // The catalog does not have this incarnation yet, or no longer has it, so its vector
            // must be ignored.
            return;
        }
        self.known
            .record(subscription.incarnation, &subscription.received);
        if !context.may_send_data(proposer.id().into(), from) {
            return;
        }
        self.sender
            .handle_subscription(from, reply_to, subscription, context.now);
        self.sender.send_to(
            proposer,
            &mut self.receiver,
            from,
            BACKLOG_CHUNKS_PER_ACK,
            context,
        );
    }

    /// Handles a batch of effects, and the sending group's version vector that accompanies it.
    fn handle_effects(
        &mut self,
        proposer: &mut Proposer<'_>,
        from: ReplicationEndpoint,
        reply_to: NodeId,
        delivery: receiver::ReceivedEffects,
        received: &VersionVector,
        context: &mut ReplicationContext<'_>,
    ) {
        self.receiver.record_responder(from, reply_to, context.now);
        let group = find_peer(context.catalog, proposer.id(), from);
        // A vector that has none of the peer's own writes may predate the peer's current
        // incarnation.
        let group = group.filter(|group| received.get(group.incarnation) > 0);
        if let Some(incarnation) = group.map(|group| group.incarnation) {
            self.known.record(incarnation, received);
            let sender = &mut self.sender;
            if sender.handle_piggybacked_ack(from, reply_to, incarnation, received, context.now) {
                sender.send_to(
                    proposer,
                    &mut self.receiver,
                    from,
                    BACKLOG_CHUNKS_PER_ACK,
                    context,
                );
            }
        }
        self.receiver
            .receive_effects(proposer, from, delivery, context);
    }

    /// Sends newly applied writes and due acknowledgements to other zones, and advances
    /// anti-entropy. Called after a turn.
    pub(crate) fn flush(
        &mut self,
        proposer: &mut Proposer<'_>,
        context: &mut ReplicationContext<'_>,
    ) {
        if !proposer.group().has_committed_in_term()
            || proposer.shard().is_none()
            || proposer.group().is_quarantined()
            || context.is_filling_paused(proposer.id())
        {
            return;
        }
        if std::mem::take(&mut self.sender.has_new_effects) {
            self.sender
                .send_to_all(proposer, &mut self.receiver, context);
        }
        self.receiver
            .acknowledge(proposer, &mut self.known, context);
        self.anti_entropy
            .advance_after_turn(proposer, &mut self.receiver, context);
    }

    /// Runs the periodic replication work: requests for other zones' writes (subscriptions),
    /// retries and garbage collection.
    pub(crate) fn tick(
        &mut self,
        proposer: &mut Proposer<'_>,
        context: &mut ReplicationContext<'_>,
    ) {
        self.sender
            .close_idle_views(context.now.earlier_by_ms(context.link_delays.longest_ms()));

        if !proposer.group().has_committed_in_term()
            || proposer.shard().is_none()
            || !can_send(proposer, context)
            || context.is_filling_paused(proposer.id())
        {
            return;
        }
        self.anti_entropy
            .start_seeding(proposer.group(), &mut self.receiver, context);
        if std::mem::take(&mut self.sender.has_new_effects) {
            // Send new effects now at the latest, even if they missed the core's batched send.
            self.sender
                .send_to_all(proposer, &mut self.receiver, context);
        }
        if !self
            .anti_entropy
            .seeding
            .is_awaiting_states(proposer.group(), context)
        {
            self.receiver
                .subscribe_due(proposer, &mut self.known, context);
        }
        self.sender
            .resend_due(proposer, &mut self.receiver, context);
        self.anti_entropy
            .retry_or_resume(proposer, &mut self.receiver, context);
        self.anti_entropy
            .start_expiry_repair(proposer.group(), &mut self.receiver, context);
        self.gc
            .collect_garbage(proposer, &mut self.known, &self.sender, context);
        self.tombstone_check.send_due(
            proposer.group(),
            self.gc.stable(),
            &mut self.receiver,
            context,
        );
    }

    /// Sends the pages of initial copies that have been read in the background.
    pub(crate) fn send_copied_pages(
        &mut self,
        proposer: &mut Proposer<'_>,
        context: &mut ReplicationContext<'_>,
    ) {
        self.sender.send_copied_pages(proposer.id(), context);
    }

    /// Starts an anti-entropy round with `side`, unless a round is in progress.
    pub(crate) fn start_anti_entropy(
        &mut self,
        group: &Group,
        side: ReplicationEndpoint,
        context: &mut ReplicationContext<'_>,
    ) {
        self.anti_entropy
            .start_precaution(group, &mut self.receiver, side, context);
    }

    /// Returns whether a surviving zone may still relay writes of the lost `zone`.
    pub(crate) fn expects_writes_of(
        &self,
        group: &Group,
        zone: meridian_causal::ZoneId,
        context: &ReplicationContext<'_>,
    ) -> bool {
        let peers = crate::catalog::replication_peers::other_zone_groups(context.catalog, group.id);
        let mut survivors = peers.filter(|peer| !context.catalog.is_zone_lost(peer.id.zone));
        survivors.any(|peer| {
            let is_reachable = self.receiver.is_reachable(peer.id.into(), context.now);
            let theirs = self.known.get(peer.incarnation).filter(|_| is_reachable);
            theirs.is_none_or(|theirs| self.receiver.awaits_relay(group, theirs, zone, context.now))
        })
    }
}

// Read-only accessors for the other components.
impl Replicator {
    /// Returns the number of storage views that are open for other zones' anti-entropy rounds.
    pub(crate) fn open_view_count(&self) -> usize {
        self.sender.views.len()
    }

    /// Returns whether a peer waits for a page that is being read in the background.
    pub(crate) fn is_reading_pages(&self) -> bool {
        let mut views = self.sender.views.values();
        views.any(|view| view.next_page.as_ref().is_some_and(NextPage::is_requested))
    }

    /// Returns whether `body` requests a page of a view that is open here.
    pub(crate) fn has_view_for(&self, body: &ReplicationMessage) -> bool {
        matches!(
            body,
            ReplicationMessage::AntiEntropyHashes { session, .. }
            | ReplicationMessage::AntiEntropyCompareKeys { session, .. }
            | ReplicationMessage::AntiEntropyCopyKeys { session, .. }
            | ReplicationMessage::AntiEntropyFetch { session, .. }
            | ReplicationMessage::AntiEntropyFetchOpIds { session, .. }
                if self.sender.views.contains_key(session)
        )
    }

    /// Returns the version vector that the group with this incarnation is known to hold.
    pub(crate) fn known_vector(&self, incarnation: Incarnation) -> Option<&VersionVector> {
        self.known.get(incarnation)
    }

    /// Returns how far the group with the incarnation `peer` has acknowledged the writes of `own`.
    pub(crate) fn peer_position(&self, peer: Incarnation, own: Incarnation) -> PeerPosition {
        self.known.position(peer, own)
    }

    /// Returns whether the other zones have all of this group's writes, and this group needs
    /// nothing from them. A follower can only have views left.
    pub(crate) fn is_idle(&self, is_leader: bool) -> bool {
        let is_exchanging = !self.receiver.is_idle
            || self.receiver.has_pending_ack()
            || self.sender.has_new_effects
            || self.is_in_anti_entropy()
            || self.has_garbage_backlog();
        !(is_leader && is_exchanging) && self.open_view_count() == 0
    }

    /// Returns the connected zones that may be behind, each with the position of its anti-entropy round
    /// if it runs one. The copies of an alter are not included.
    pub(crate) fn lagging_zones(
        &self,
        group: &Group,
        now: Now,
    ) -> BTreeMap<ZoneId, Option<CopyPosition>> {
        let Some(meta) = group.shard().map(Shard::meta) else {
            return BTreeMap::new();
        };
        let (own, written) = (meta.incarnation, meta.received.get(meta.incarnation));
        let subscribers = self
            .sender
            .lagging_subscribers(own, written, now)
            .map(|side| (side, None));

        let mut views: Vec<_> = self
            .sender
            .views
            .values()
            .filter(|view| !view.is_finished)
            .collect();
        views.sort_by_key(|view| view.used_at.mono_ns);
        let rounds = views.into_iter().map(|view| {
            let remaining = view.unhashed_from.iter();
            let position = CopyPosition {
                copied_bytes: view.hashed_bytes,
                remaining: remaining
                    .map(|from| VersionKey::range(group.id.into(), from, None))
                    .collect(),
            };
            (view.receiver, Some(position))
        });

        let sides = subscribers.chain(rounds);
        let own_keyspace = sides.filter(|(side, _)| side.keyspace == group.id.keyspace);
        own_keyspace
            .map(|(side, position)| (side.zone, position))
            .collect()
    }

    /// Returns whether the last round of garbage collection has left work behind.
    pub(crate) const fn has_garbage_backlog(&self) -> bool {
        self.gc.pacer.has_backlog()
    }

    /// Returns whether there are applied writes to send to other zones, or received writes to
    /// acknowledge.
    pub(crate) fn has_pending_sends(&self, group: &Group) -> bool {
        let has_pending = self.sender.has_new_effects || self.receiver.has_pending_ack();
        has_pending && group.has_committed_in_term()
    }

    /// Returns whether this group is running an anti-entropy round.
    pub(crate) const fn is_in_anti_entropy(&self) -> bool {
        self.anti_entropy.is_running()
    }

    /// Returns whether an anti-entropy round with `side` has completed that started at catalog
    /// revision `since` or later.
    pub(crate) fn has_completed_round(&self, side: ReplicationEndpoint, since: u64) -> bool {
        self.anti_entropy.completed.has_completed_since(side, since)
    }

    /// Returns the version vector of the mirrored snapshot from which this group got its initial
    /// data, if any.
    pub(crate) const fn seed_vector(&self) -> Option<&VersionVector> {
        self.anti_entropy.seeding.seed_vector()
    }

    /// Returns whether this group has the op ids of the groups that it replaces, or will receive
    /// them without a further anti-entropy round.
    pub(crate) fn has_old_op_ids(&self, group: &Group, catalog: &Catalog) -> bool {
        self.anti_entropy.seeding.has_old_op_ids(group, catalog)
    }

    /// Returns whether a group that lost its disks has received all the writes that each other zone
    /// had. `disk_loss_rebuild` defines the condition.
    pub(crate) fn is_rebuilt(
        &self,
        group: &Group,
        received: &VersionVector,
        catalog: &Catalog,
    ) -> bool {
        self.rebuild.is_complete(group, received, catalog)
    }

    /// Returns whether every group of this shard in the keyspace `predecessor` has sent a message
    /// recently.
    pub(crate) fn can_reach_old_groups(
        &self,
        group: &Group,
        catalog: &Catalog,
        predecessor: KeyspaceId,
        now: Now,
    ) -> bool {
        let receiver = &self.receiver;
        overlapping_groups(catalog, Some(predecessor), group.id)
            .all(|old| receiver.is_reachable(old.id.into(), now))
    }

    /// Returns the join of the vectors that this shard's groups in the keyspace `predecessor` have
    /// reported, or `None` if any of them has not reported yet.
    pub(crate) fn old_groups_vector(
        &self,
        group: &Group,
        catalog: &Catalog,
        predecessor: KeyspaceId,
    ) -> Option<VersionVector> {
        let mut joined = VersionVector::new();
        for old in overlapping_groups(catalog, Some(predecessor), group.id) {
            joined.join(self.known_vector(old.incarnation)?);
        }
        Some(joined)
    }
}
