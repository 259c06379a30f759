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
mod ended;
mod garbage;
mod quarantine;
mod receiver;
mod refill;
mod restored;
pub(crate) mod rhythm;
mod ring;
mod seeding;
mod sender;

use std::collections::BTreeMap;

use bytes::Bytes;
use compared::Compared;
use ended::Ended;
use meridian_causal::{Dot, Incarnation, VersionVector};
use meridian_storage::Engine;
use rand::rngs::StdRng;
use receiver::Receiver;
use refill::Refill;
use ring::Ring;
use seeding::{Seeding, seed_of};
use sender::Sender;

use crate::api::message::{PeerMessage, Replication};
use crate::api::output::Outputs;
use crate::api::write::Effect;
use crate::catalog::Catalog;
use crate::catalog::ends::{groups_of, peer};
use crate::catalog::mirrors::mirror_zones;
use crate::config::CoreConfig;
use crate::consensus::Group;
use crate::ids::{GroupId, KeyspaceId, NodeId, Side};
use crate::shard::garbage::{Said, Stability};
use crate::time::Now;
use crate::time::stamps::Stamped;

/// What replication needs of the core around it.
pub(crate) struct ReplicationContext<'a> {
    pub(crate) now: Now,
    /// Most nodes have agreed on the wall clock of `now`.
    pub(crate) is_certain: bool,
    pub(crate) stamped: Stamped,
    pub(crate) config: &'a CoreConfig,
    pub(crate) catalog: &'a Catalog,
    pub(crate) engine: &'a dyn Engine,
    pub(crate) rng: &'a mut StdRng,
    /// See [`Settled::through`](crate::shard::garbage::Settled).
    pub(crate) tombstones_through: u64,
    /// Views the core may still open, where a message asks for one.
    pub(crate) views_left: usize,
    /// Tombstones that may still be looked at in this tick.
    pub(crate) clears_left: usize,
    /// Where messages go.
    pub(crate) out: &'a mut Outputs,
}

/// A replication message as it came in.
pub(crate) struct Arrived {
    pub(crate) from: Side,
    pub(crate) reply_to: NodeId,
    pub(crate) body: Replication,
}

/// What a shard's apply tells replication.
#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) effects: Vec<(Dot, Effect)>,
    pub(crate) rewind: Vec<Incarnation>,
    /// The group's incarnation.
    pub(crate) own: Incarnation,
    /// The group goes on under another incarnation than this one.
    pub(crate) left: Option<Incarnation>,
}

/// A leader's volatile state of the replication of one shard.
#[derive(Default)]
pub(crate) struct ReplicationState {
    sender: Sender,
    receiver: Receiver,
    seeding: Seeding,
    ring: Ring,
    /// What each group of the shard said it holds, by its incarnation.
    known: BTreeMap<Incarnation, VersionVector>,
    stability: Stability,
    /// What the groups of other zones have said of their expiries, and what of that holds in all.
    endings: BTreeMap<Incarnation, Said>,
    endings_stable: Stability,
    ended: Ended,
    compared: Compared,
    refill: Refill,
    /// Effects were applied since the last `replication_flush`.
    fresh: bool,
    garbage_due_ns: u64,
    /// Where the look at versions that have lost goes on.
    lost_from: Bytes,
}

impl ReplicationState {
    /// A command was applied in the turn under way.
    pub(crate) fn applied(&mut self, applied: Applied, leads: bool) {
        if let Some(left) = applied.left {
            // Links, the ring and open views know writes by dots that are no longer theirs.
            self.begin_anew();
            self.known.remove(&left);
            self.endings.remove(&left);
        }
        self.fresh |= !applied.effects.is_empty();
        self.receiver.refused(&applied.rewind);
        if leads {
            let of_own = |(dot, _): &(Dot, Effect)| dot.incarnation == applied.own;
            self.ring.extend(applied.effects.into_iter().filter(of_own));
        }
    }

    /// Everything is forgotten but what other groups said they hold.
    fn begin_anew(&mut self) {
        let known = std::mem::take(&mut self.known);
        *self = Self {
            known,
            ..Self::default()
        };
    }

    /// Proposals were refused by Raft: what was taken as proposed must be asked for again.
    pub(crate) fn proposals_lost(&mut self) {
        self.receiver.proposals_lost();
    }

    /// Views held open for zones that compare with this one.
    pub(crate) fn views(&self) -> usize {
        self.sender.views.len()
    }

    /// What the group of that incarnation is known to hold.
    pub(crate) fn known(&self, incarnation: Incarnation) -> Option<&VersionVector> {
        self.known.get(&incarnation)
    }

    /// Whether other zones have all that this one has, and it nothing to ask of them.
    pub(crate) fn is_at_rest(&self) -> bool {
        let receiver = &self.receiver;
        receiver.is_quiet && !receiver.is_to_acknowledge() && !self.fresh && self.views() == 0
    }

    fn learn(&mut self, incarnation: Incarnation, vector: &VersionVector) {
        self.known.entry(incarnation).or_default().join(vector);
    }
}

/// Whether a group is to hear of `from`: not if that is of a keyspace that is not its successor, or not any more, nor if its zone is lost for
/// good.
fn has_to_do(context: &ReplicationContext<'_>, id: GroupId, from: Side) -> bool {
    let catalog = context.catalog;
    let is_mirror = seed_of(catalog, id).is_some_and(|(side, _)| side == from);
    let is_lost = catalog.is_retiring(from.zone) && !context.config.planted.heed_retired;
    (is_mirror || peer(catalog, id, from).is_some()) && !is_lost
}

/// What the groups of the keyspace before a group's are known to have, all together; `None` while one of them has not said.
pub(crate) fn told_before(
    catalog: &Catalog,
    group: &Group,
    before: KeyspaceId,
) -> Option<VersionVector> {
    let mut told = VersionVector::new();
    for old in groups_of(catalog, Some(before), group.id) {
        told.join(group.replication.known(old.incarnation)?);
    }
    Some(told)
}

impl Group {
    /// Takes one replication message. Only a leader whose state is current is shown any.
    pub(crate) fn replication_receive(
        &mut self,
        arrived: Arrived,
        context: &mut ReplicationContext<'_>,
    ) {
        if !self.may_receive(&arrived, context) {
            return;
        }
        let Arrived {
            from,
            reply_to,
            body,
        } = arrived;
        if !has_to_do(context, self.id, from) {
            return;
        }
        self.note_arrival(from, &body, context.now);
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
                    self.replication.learn(*group, vector);
                }
                if let Some(nothing_ends_by_ms) = nothing_ends_by_ms {
                    let said = Said {
                        received: received.clone(),
                        nothing_ends_by_ms,
                    };
                    self.replication.endings.insert(incarnation, said);
                }
                let subscription = sender::Subscription {
                    received,
                    relay,
                    rewind,
                    incarnation,
                };
                self.subscribed(from, reply_to, subscription, context);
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
                self.effects_arrived((from, reply_to), delivery, &received, context);
            }
            Replication::MustCompare
            | Replication::CompareOpened { .. }
            | Replication::CompareRanges { .. }
            | Replication::CompareStates { .. }
            | Replication::CompareRecalled { .. }
            | Replication::CompareLost { .. } => {
                self.replication.receiver.heard(from, reply_to, context.now);
                self.compare_answered(from, body, context);
            }
            Replication::CompareOpen { .. }
            | Replication::CompareHashes { .. }
            | Replication::CompareFetch { .. }
            | Replication::CompareRecall { .. } => {
                self.compare_asked(from, reply_to, body, context);
            }
        }
    }

    /// Something came from an end. It wakes the group, unless it says that the other has what this one has, as it does from time to time.
    fn note_arrival(&mut self, from: Side, body: &Replication, now: Now) {
        self.replication.receiver.arrived(from, now);
        if let Replication::Subscribe {
            incarnation,
            received,
            ..
        } = body
            && self.disk_lost
        {
            self.replication.refill.hear(*incarnation, received);
        }
        let own = self.shard().map(|shard| &shard.meta().received);
        if !matches!(body, Replication::Subscribe { received, .. } if Some(received) == own) {
            self.wake();
        }
    }

    /// Effects came, and with them what the group that sent them holds.
    fn effects_arrived(
        &mut self,
        (from, reply_to): (Side, NodeId),
        delivery: receiver::Delivery,
        received: &VersionVector,
        context: &mut ReplicationContext<'_>,
    ) {
        self.replication.receiver.heard(from, reply_to, context.now);
        let group = peer(context.catalog, self.id, from);
        // A vector without the group's own writes may be from before its present incarnation.
        let group = group.filter(|group| received.get(group.incarnation) > 0);
        if let Some(incarnation) = group.map(|group| group.incarnation) {
            self.replication.learn(incarnation, received);
            self.acknowledged_beside((from, reply_to, incarnation), received, context);
        }
        self.take_effects(from, delivery, context.now);
    }

    /// Up to which log index every mirror of the shard has passed: tombstones of later entries stay (rule 24).
    pub(crate) fn mirrors_passed(&self, catalog: &Catalog) -> u64 {
        let own = self.shard().map(|shard| shard.meta().incarnation);
        let passed = |zone| match self.mirrored.get(&zone) {
            Some((source, index)) if Some(*source) == own => *index,
            Some(_) | None => 0,
        };
        let zones = mirror_zones(catalog, self.id.keyspace).into_iter();
        zones.map(passed).min().unwrap_or(u64::MAX)
    }

    /// Whether something was applied that other zones are to have, or came from them and is not acknowledged.
    pub(crate) fn has_news(&self) -> bool {
        let has_news = self.replication.fresh || self.replication.receiver.is_to_acknowledge();
        has_news && self.established()
    }

    /// Whether the shard is compared with another zone's.
    pub(crate) const fn is_in_anti_entropy(&self) -> bool {
        self.replication.receiver.comparing.is_some()
    }

    /// After a turn: what was applied goes out, and acknowledgements that are due.
    pub(crate) fn replication_flush(&mut self, context: &mut ReplicationContext<'_>) {
        if !self.established() || self.shard().is_none() || self.quarantined() {
            return;
        }
        if std::mem::take(&mut self.replication.fresh) {
            self.pump_all(context);
        }
        self.acknowledge(context);
        self.compare_proceed(context);
    }

    /// Time passed: subscriptions, retries, garbage.
    pub(crate) fn replication_tick(&mut self, context: &mut ReplicationContext<'_>) {
        if !self.established() || self.shard().is_none() || !self.may_send(context) {
            return;
        }
        self.seed_tick(context);
        if std::mem::take(&mut self.replication.fresh) {
            // At the latest now, whatever kept it from leaving with the core's other groups.
            self.pump_all(context);
        }
        self.subscribe_due(context);
        self.resend_due(context);
        self.compare_retry(context);
        self.seek_ended(context);
        self.close_idle_views(context.now);
        self.collect_garbage(context);
    }

    /// Leadership came or went: nothing volatile outlives it.
    pub(crate) fn replication_role(&mut self) {
        self.replication.begin_anew();
    }

    /// Sends `body` to a node of another zone's group.
    fn send(&self, to: (Side, NodeId), body: Replication, context: &mut ReplicationContext<'_>) {
        let message = PeerMessage::Replication {
            shard: self.id.shard,
            from: self.id.into(),
            to: to.0,
            reply_to: context.config.node,
            passed: false,
            body,
        };
        context.out.messages.push((to.1, message));
    }
}
