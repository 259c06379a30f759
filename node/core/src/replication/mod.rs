//! Replication between zones: how the groups of one shard in different zones send each other their effects.
//!
//! Receiver-driven. A receiving leader subscribes with the vector of what it holds; the sending leader streams the
//! effects beyond it, in order per incarnation, within a window; each further subscription acknowledges, and one with
//! `rewind` makes the sender begin again from there. Links may lose, repeat and reorder: the vector is the only truth.
//! Any zone relays any incarnation it holds, to a receiver that makes no progress of its own with it (protocol rule 10).
//! Past the outbox's bound the receiver compares key ranges instead (`anti_entropy`, rule 11).
//!
//! What is kept here is volatile and belongs to a leader: lost with the leadership, found again from vectors.
//!
//! Invariants:
//! * only effects that are applied and written leave (they are sent after the turn's write);
//! * a receiver proposes each effect at most once per term, in order;
//! * `known` holds only what a group itself said it has stored, directly or through another zone.
//!
//! Read `docs/internals/async-replication.md`, then `sender`, `receiver`, `rhythm`, `anti_entropy`, `ended`, `seeding`, `refill`, `garbage`, `quarantine`.

mod anti_entropy;
mod compared;
mod context;
mod ended;
mod garbage;
mod peer_vectors;
mod quarantine;
mod receiver;
mod refill;
mod restored;
pub(crate) mod rhythm;
mod ring;
mod seeding;
mod sender;

use anti_entropy::AntiEntropy;
use garbage::GarbageCollector;
use meridian_causal::{Dot, Incarnation, VersionVector};
use peer_vectors::PeerVectors;
use quarantine::{may_receive, may_send};
use receiver::Receiver;
use refill::Refill;
use seeding::seed_of;
use sender::Sender;

use crate::api::message::Replication;
use crate::api::write::Effect;
use crate::catalog::Catalog;
use crate::catalog::ends::{groups_of, peer};
use crate::consensus::events::AppliedCommand;
use crate::consensus::{Group, Proposer};
use crate::ids::{GroupId, KeyspaceId, NodeId, Side};
use crate::limits::REPLICATION_CHUNKS_READ;
use crate::time::Now;

pub(crate) use context::{Arrived, ReplicationContext};

/// Whether a group is to hear of `from`: not if that is of a keyspace that is not its successor, or not any more, nor if its zone is lost for
/// good.
fn has_to_do(context: &ReplicationContext<'_>, id: GroupId, from: Side) -> bool {
    let catalog = context.catalog;
    let is_mirror = seed_of(catalog, id).is_some_and(|(side, _)| side == from);
    let is_lost = catalog.is_retiring(from.zone) && !context.config.planted.heed_retired.is_on();
    (is_mirror || peer(catalog, id, from).is_some()) && !is_lost
}

/// A leader's volatile state of the replication of one shard. It passes messages, ticks and applied commands to its parts.
#[derive(Default)]
pub(crate) struct Replicator {
    sender: Sender,
    receiver: Receiver,
    anti_entropy: AntiEntropy,
    garbage: GarbageCollector,
    refill: Refill,
    known: PeerVectors,
}

impl Replicator {
    /// A command was applied in the turn under way.
    pub(crate) fn applied(&mut self, applied: AppliedCommand) {
        if let Some(left) = applied.left {
            // Links, the ring and open views know writes by dots that are no longer theirs.
            self.begin_anew();
            self.known.remove(left);
        }
        self.sender.fresh |= !applied.effects.is_empty();
        self.receiver.refused(&applied.rewind);
        if applied.is_leader {
            let of_own = |(dot, _): &(Dot, Effect)| dot.incarnation == applied.own;
            self.sender
                .ring
                .extend(applied.effects.into_iter().filter(of_own));
        }
    }

    /// Everything is forgotten but what other groups said they hold.
    pub(crate) fn begin_anew(&mut self) {
        let known = std::mem::take(&mut self.known);
        *self = Self {
            known,
            ..Self::default()
        };
    }

    /// Handles proposals that Raft rejected: their effects must be requested again. They may have
    /// included joins of anti-entropy, so a running round restarts.
    pub(crate) fn proposals_lost(&mut self) {
        self.anti_entropy.cancel_round();
        self.receiver.forget_proposed();
    }

    /// Takes one replication message. Only a leader whose state is current is shown any.
    pub(crate) fn replication_receive(
        &mut self,
        proposer: &mut Proposer<'_>,
        arrived: Arrived,
        context: &mut ReplicationContext<'_>,
    ) {
        if !may_receive(proposer, &arrived, context) {
            return;
        }
        let Arrived {
            from,
            reply_to,
            body,
        } = arrived;
        if !has_to_do(context, proposer.id(), from) {
            return;
        }
        self.note_arrival(proposer, from, &body, context.now);
        match body {
            Replication::Subscribe {
                received,
                known,
                relay,
                rewind,
                incarnation,
                nothing_ends_by_ms,
            } => {
                for (group, vector) in &known {
                    self.known.learn(*group, vector);
                }
                if let Some(nothing_ends_by_ms) = nothing_ends_by_ms {
                    self.garbage
                        .record_expiries(incarnation, &received, nothing_ends_by_ms);
                }
                let subscription = sender::Subscription {
                    received,
                    relay,
                    rewind,
                    incarnation,
                };
                self.subscribed(proposer, from, reply_to, subscription, context);
            }
            Replication::Effects {
                incarnation,
                first,
                effects,
                received,
            } => {
                let delivery = receiver::Delivery {
                    incarnation,
                    first,
                    effects,
                };
                self.effects_arrived(proposer, from, reply_to, delivery, &received, context);
            }
            Replication::MustCompare
            | Replication::CompareOpened { .. }
            | Replication::CompareRanges { .. }
            | Replication::CompareStates { .. }
            | Replication::CompareRecalled { .. }
            | Replication::CompareLost { .. } => {
                self.receiver.heard(from, reply_to, context.now);
                let (anti_entropy, receiver) = (&mut self.anti_entropy, &mut self.receiver);
                anti_entropy.compare_answered(proposer, receiver, from, body, context);
            }
            Replication::CompareOpen { .. }
            | Replication::CompareHashes { .. }
            | Replication::CompareFetch { .. }
            | Replication::CompareRecall { .. } => {
                self.sender
                    .compare_asked(proposer, from, reply_to, body, context);
            }
        }
    }

    /// Something came from an end. It wakes the group, unless it says that the other has what this one has, as it does from time to time.
    fn note_arrival(
        &mut self,
        proposer: &mut Proposer<'_>,
        from: Side,
        body: &Replication,
        now: Now,
    ) {
        self.receiver.arrived(from, now);
        if let Replication::Subscribe {
            incarnation,
            received,
            ..
        } = body
            && proposer.group().disk_lost
        {
            self.refill.hear(*incarnation, received);
        }
        let own = proposer.shard().map(|shard| &shard.meta().received);
        if !matches!(body, Replication::Subscribe { received, .. } if Some(received) == own) {
            proposer.wake();
        }
    }

    /// A zone subscribed, acknowledged or rewound.
    fn subscribed(
        &mut self,
        proposer: &mut Proposer<'_>,
        from: Side,
        reply_to: NodeId,
        subscription: sender::Subscription,
        context: &mut ReplicationContext<'_>,
    ) {
        let group = peer(context.catalog, proposer.id(), from);
        if group.is_none_or(|group| group.incarnation != subscription.incarnation) {
            // Of a group this catalog does not know (yet, or any more): its vector must not count.
            return;
        }
        self.known
            .learn(subscription.incarnation, &subscription.received);
        self.sender
            .subscribed(from, reply_to, subscription, context.now);
        self.sender.pump(
            proposer,
            &mut self.receiver,
            from,
            REPLICATION_CHUNKS_READ,
            context,
        );
    }

    /// Effects came, and with them what the group that sent them holds.
    fn effects_arrived(
        &mut self,
        proposer: &mut Proposer<'_>,
        from: Side,
        reply_to: NodeId,
        delivery: receiver::Delivery,
        received: &VersionVector,
        context: &mut ReplicationContext<'_>,
    ) {
        self.receiver.heard(from, reply_to, context.now);
        let group = peer(context.catalog, proposer.id(), from);
        // A vector without the group's own writes may be from before its present incarnation.
        let group = group.filter(|group| received.get(group.incarnation) > 0);
        if let Some(incarnation) = group.map(|group| group.incarnation) {
            self.known.learn(incarnation, received);
            let sender = &mut self.sender;
            if sender.acknowledged_beside(from, reply_to, incarnation, received, context.now) {
                sender.pump(
                    proposer,
                    &mut self.receiver,
                    from,
                    REPLICATION_CHUNKS_READ,
                    context,
                );
            }
        }
        self.receiver
            .take_effects(proposer, from, delivery, context.now);
    }

    /// After a turn: what was applied goes out, and acknowledgements that are due.
    pub(crate) fn replication_flush(
        &mut self,
        proposer: &mut Proposer<'_>,
        context: &mut ReplicationContext<'_>,
    ) {
        if !proposer.group().established()
            || proposer.shard().is_none()
            || proposer.group().quarantined()
        {
            return;
        }
        if std::mem::take(&mut self.sender.fresh) {
            self.sender.pump_all(proposer, &mut self.receiver, context);
        }
        self.receiver
            .acknowledge(proposer, &mut self.known, context);
        self.anti_entropy
            .compare_proceed(proposer.group(), &mut self.receiver, context);
    }

    /// Time passed: subscriptions, retries, garbage.
    pub(crate) fn replication_tick(
        &mut self,
        proposer: &mut Proposer<'_>,
        context: &mut ReplicationContext<'_>,
    ) {
        if !proposer.group().established()
            || proposer.shard().is_none()
            || !may_send(proposer, context)
        {
            return;
        }
        self.anti_entropy
            .start_seeding(proposer.group(), &mut self.receiver, context);
        if std::mem::take(&mut self.sender.fresh) {
            // At the latest now, whatever kept it from leaving with the core's other groups.
            self.sender.pump_all(proposer, &mut self.receiver, context);
        }
        if !self
            .anti_entropy
            .seeding
            .awaits_states(proposer.group(), context)
        {
            self.receiver
                .subscribe_due(proposer, &mut self.known, context);
        }
        self.sender
            .resend_due(proposer, &mut self.receiver, context);
        self.anti_entropy
            .compare_retry(proposer, &mut self.receiver, context);
        self.anti_entropy
            .start_expiry_repair(proposer.group(), &mut self.receiver, context);
        self.sender.close_idle_views(context.now);
        self.garbage
            .collect_garbage(proposer, &mut self.known, &self.sender, context);
    }

    /// Starts to compare with `side`, unless anti-entropy is under way.
    pub(crate) fn compare_start(
        &mut self,
        group: &Group,
        side: Side,
        context: &mut ReplicationContext<'_>,
    ) {
        self.anti_entropy
            .compare_start(group, &mut self.receiver, side, context);
    }
}

// Read-only accessors for the other components.
impl Replicator {
    /// Views held open for zones that compare with this one.
    pub(crate) fn views(&self) -> usize {
        self.sender.views.len()
    }

    /// What the group of that incarnation is known to hold.
    pub(crate) fn known(&self, incarnation: Incarnation) -> Option<&VersionVector> {
        self.known.get(incarnation)
    }

    /// Whether other zones have all that this one has, and it nothing to ask of them.
    pub(crate) fn is_at_rest(&self) -> bool {
        let receiver = &self.receiver;
        receiver.is_quiet
            && !receiver.is_to_acknowledge()
            && !self.sender.fresh
            && self.views() == 0
    }

    /// Whether something was applied that other zones are to have, or came from them and is not acknowledged.
    pub(crate) fn has_news(&self, group: &Group) -> bool {
        let has_news = self.sender.fresh || self.receiver.is_to_acknowledge();
        has_news && group.established()
    }

    /// Whether the shard is compared with another zone's.
    pub(crate) const fn is_in_anti_entropy(&self) -> bool {
        self.anti_entropy.is_running()
    }

    /// Whether a round of anti-entropy with `side` has completed that began at catalog revision `since` or later.
    pub(crate) fn has_compared(&self, side: Side, since: u64) -> bool {
        self.anti_entropy.compared.has_compared(side, since)
    }

    /// The vector of the mirror generation from which this group was filled, if it was.
    pub(crate) const fn seeded(&self) -> Option<&VersionVector> {
        self.anti_entropy.seeding.seeded()
    }

    /// Whether a group of a successor has the op ids of the old groups, or gets them without anti-entropy.
    pub(crate) fn has_recalled(&self, group: &Group, catalog: &Catalog) -> bool {
        self.anti_entropy.seeding.has_recalled(group, catalog)
    }

    /// Whether a group that lost its disks has received all that each other zone had: see `refill`.
    pub(crate) fn has_all_of_others(
        &self,
        group: &Group,
        received: &VersionVector,
        catalog: &Catalog,
    ) -> bool {
        self.refill.has_all_of_others(group, received, catalog)
    }

    /// Whether every group of the keyspace before this one has sent something a moment ago.
    pub(crate) fn hears_all(
        &self,
        group: &Group,
        catalog: &Catalog,
        before: KeyspaceId,
        now: Now,
    ) -> bool {
        let receiver = &self.receiver;
        groups_of(catalog, Some(before), group.id)
            .all(|old| receiver.is_reachable(old.id.into(), now))
    }

    /// What the groups of the keyspace before a group's are known to have, all together; `None` while one of them has not said.
    pub(crate) fn told_before(
        &self,
        group: &Group,
        catalog: &Catalog,
        before: KeyspaceId,
    ) -> Option<VersionVector> {
        let mut told = VersionVector::new();
        for old in groups_of(catalog, Some(before), group.id) {
            told.join(self.known(old.incarnation)?);
        }
        Some(told)
    }
}
