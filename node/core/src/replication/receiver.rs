//! The receiving side of replication: sends subscriptions, and turns received effects into merge
//! commands.

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, VersionVector, ZoneId};

use super::ReplicationContext;
use super::peer_vectors::PeerVectors;
use crate::api::message::Replication;
use crate::api::write::Effect;
use crate::catalog::ends::{givers, peer};
use crate::consensus::{Group, Proposer};
use crate::ids::{GroupId, NodeId, Side};
use crate::limits::REPLICATION_EVERY_MS;
use crate::time::Now;

/// If an incarnation makes no progress for this long although another zone holds more of its
/// effects, that zone is requested to relay them.
const RELAY_AFTER_MS: u64 = 700;

/// If a node of another zone does not respond for this long, the next replica is tried.
const NODE_SILENT_MS: u64 = 1_000;

/// The interval between identical subscriptions while neither group has effects for the other.
/// Senders drop a subscriber after 3 s without a subscription, and one subscription may be lost.
const QUIET_MS: u64 = 800;

/// A peer that has sent nothing for this long counts as unreachable. While an old group is
/// unreachable, its successors do not count as filled.
const REACHABLE_MS: u64 = 2_000;

/// The minimum interval between acknowledgements to one zone, unless `ACKNOWLEDGE_EFFECTS` effects
/// have arrived.
const ACKNOWLEDGE_MS: u64 = REPLICATION_EVERY_MS;

/// The number of newly received effects that triggers an immediate acknowledgement.
const ACKNOWLEDGE_EFFECTS: u64 = 256;

/// The interval between reports to a zone of the time up to which no live version expires here.
/// Each report needs a disk lookup.
const ENDINGS_MS: u64 = 1_000;

/// The minimum interval between two rewind requests to one zone, so that the effects sent after the
/// first request have time to arrive.
const REWIND_MS: u64 = 300;

/// The receiving state of one shard's leader.
#[derive(Default)]
pub(super) struct Receiver {
    sources: BTreeMap<Side, Source>,
    /// For each incarnation, the last sequence number that was proposed in this term.
    proposed: BTreeMap<Incarnation, u64>,
    /// For each incarnation of which another zone holds more, the sequence number that has been
    /// received here, and the time since which it has not advanced.
    stalled: BTreeMap<Incarnation, (u64, Now)>,
    rewind_wanted: bool,
    /// Whether every peer has the same vector as this group, and has been notified of that.
    pub(super) is_quiet: bool,
}

/// The receiver's state for one peer that sends effects.
#[derive(Default)]
struct Source {
    /// The node that responded last.
    node: Option<NodeId>,
    /// A round-robin counter that selects the replica to try when no node responds.
    attempt: usize,
    heard_at: Now,
    /// The time at which the last message of any kind arrived from the peer, including requests.
    arrived_at: Option<Now>,
    sent_at: Option<Now>,
    unacknowledged: usize,
    /// The number of other groups' effects that this group had received when it last sent its
    /// vector to the peer.
    told: u64,
    /// The fingerprint of the vectors in the last subscription, and the number of consecutive
    /// subscriptions with that fingerprint.
    said: (u64, u32),
    rewound_at: Option<Now>,
    rewind: bool,
    /// The time at which the next expiry report to the peer is due.
    endings_due_ns: u64,
}

/// The result of processing a batch of received effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// Every effect of the batch has been applied already, or is queued for the log.
    All,
    /// Effects that precede the batch are missing.
    Gap,
}

/// A batch of consecutive effects of one incarnation, as received.
pub(super) struct Delivery {
    pub(super) incarnation: Incarnation,
    pub(super) first: u64,
    pub(super) effects: Vec<Effect>,
}

impl Source {
    fn says_again(&mut self, says: u64) {
        let repeats = if self.said.0 == says { self.said.1 } else { 0 };
        self.said = (says, repeats.saturating_add(1));
    }

    /// Returns whether vectors with this fingerprint were sent at least twice. A single message may
    /// have been lost.
    const fn has_heard(&self, says: u64) -> bool {
        self.said.0 == says && self.said.1 > 1
    }
}

impl Receiver {
    pub(super) fn heard(&mut self, side: Side, node: NodeId, now: Now) {
        let source = self.sources.entry(side).or_default();
        source.node = Some(node);
        source.heard_at = now;
    }

    /// Records that a message arrived from a peer.
    pub(super) fn arrived(&mut self, side: Side, now: Now) {
        self.sources.entry(side).or_default().arrived_at = Some(now);
    }

    /// Returns whether a message has arrived from a peer recently.
    pub(super) fn is_reachable(&self, side: Side, now: Now) -> bool {
        let arrived_at = self.sources.get(&side).and_then(|source| source.arrived_at);
        arrived_at.is_some_and(|at| now.mono_ns < at.after_ms(REACHABLE_MS))
    }

    pub(super) fn is_to_acknowledge(&self) -> bool {
        let mut sources = self.sources.values();
        self.rewind_wanted || sources.any(|source| source.unacknowledged > 0 || source.rewind)
    }

    /// Records that apply rejected merges of these incarnations because of a gap, and schedules a
    /// rewind.
    pub(super) fn refused(&mut self, incarnations: &[Incarnation]) {
        for incarnation in incarnations {
            self.proposed.remove(incarnation);
            self.rewind_wanted = true;
        }
    }

    pub(super) fn forget_proposed(&mut self) {
        self.proposed.clear();
        self.rewind_wanted = true;
    }

    /// Proposes the effects that continue this group's vector, or schedules a rewind if there is a
    /// gap (protocol rule 8).
    pub(super) fn take_effects(
        &mut self,
        proposer: &mut Proposer<'_>,
        side: Side,
        delivery: Delivery,
        now: Now,
    ) {
        let count = delivery.effects.len();
        let Some(taken) = self.merge_new(proposer, delivery) else {
            return;
        };
        let source = self.sources.entry(side).or_default();
        source.unacknowledged = source.unacknowledged.saturating_add(count);
        if taken == Taken::Gap {
            let waited = source
                .rewound_at
                .is_none_or(|at| now.mono_ns >= at.after_ms(REWIND_MS));
            source.rewind |= waited;
        }
    }

    /// Queues the effects of `delivery` that are new to this group for merging. Returns `None` if
    /// the group accepts none of the batch at present, whether or not there is a gap.
    pub(super) fn merge_new(
        &mut self,
        proposer: &mut Proposer<'_>,
        delivery: Delivery,
    ) -> Option<Taken> {
        let meta = proposer.shard()?.meta();
        let Delivery {
            incarnation,
            first,
            effects,
        } = delivery;
        let blocked = meta.compare.as_ref().is_some_and(|compare| {
            compare.snapshot.get(incarnation) > meta.received.get(incarnation)
        });
        if incarnation == meta.incarnation || blocked || first == 0 {
            return None;
        }
        let received = meta.received.get(incarnation);
        let have = self
            .proposed
            .get(&incarnation)
            .copied()
            .unwrap_or(0)
            .max(received);
        if first > have.saturating_add(1) {
            return Some(Taken::Gap);
        }
        let skip =
            usize::try_from(have.saturating_add(1).saturating_sub(first)).unwrap_or(usize::MAX);
        let rest: Vec<Effect> = effects.into_iter().skip(skip).collect();
        if rest.is_empty() {
            return Some(Taken::All);
        }
        let last = have.saturating_add(u64::try_from(rest.len()).unwrap_or(u64::MAX));
        self.proposed.insert(incarnation, last);
        let first = have.saturating_add(1);
        proposer.enqueue_merge(incarnation, first, rest);
        Some(Taken::All)
    }

    /// Sends an acknowledgement to each zone from which enough effects have arrived, or whose last
    /// acknowledgement is old enough.
    ///
    /// Effects that are queued for merging are acknowledged only once they are merged. No identical
    /// acknowledgement is repeated in the meantime.
    pub(super) fn acknowledge(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        context: &mut ReplicationContext<'_>,
    ) {
        let now = context.now;
        let merging = !proposer.group().merges.is_empty();
        let received = received_of_others(proposer.group());
        let all = std::mem::take(&mut self.rewind_wanted);
        let mut due = Vec::new();
        for (side, source) in &mut self.sources {
            source.rewind |= all;
            let waited = source
                .sent_at
                .is_none_or(|at| now.mono_ns >= at.after_ms(ACKNOWLEDGE_MS));
            let news = received.saturating_sub(source.told);
            let ripe = source.unacknowledged > 0
                && (waited || news >= ACKNOWLEDGE_EFFECTS)
                && (news > 0 || !merging);
            if source.rewind || ripe {
                due.push(*side);
            }
        }
        self.subscribe_to(proposer, known, &due, context);
    }

    /// Records that this group's vector was sent to `side` together with effects, so the effects
    /// that it covers need no separate acknowledgement.
    pub(super) fn told(&mut self, group: &Group, side: Side) {
        let (told, merging) = (received_of_others(group), !group.merges.is_empty());
        let Some(source) = self.sources.get_mut(&side) else {
            return;
        };
        source.told = told;
        if !merging {
            source.unacknowledged = 0;
        }
    }

    /// Sends the periodic subscriptions that are due.
    pub(super) fn subscribe_due(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        context: &mut ReplicationContext<'_>,
    ) {
        let now = context.now;
        let interval = context.config.timing.exchange_interval_ms;
        let says = says(proposer.group(), known);
        let sides: Vec<(Side, bool)> = givers(context.catalog, proposer.id())
            .map(|group| {
                (
                    group.id.into(),
                    is_level_with(proposer.group(), known, group.incarnation),
                )
            })
            .collect();
        let (mut due, mut all_quiet) = (Vec::new(), true);
        for (side, is_level) in sides {
            let source = self.sources.entry(side).or_default();
            let waited = |ms| {
                source
                    .sent_at
                    .is_none_or(|at| now.mono_ns >= at.after_ms(ms))
            };
            let is_quiet = is_level && source.has_heard(says);
            all_quiet &= is_quiet;
            let interval = if is_quiet {
                interval.max(QUIET_MS)
            } else {
                interval
            };
            if (source.unacknowledged > 0 && waited(ACKNOWLEDGE_MS)) || waited(interval) {
                due.push(side);
            }
        }
        self.is_quiet = all_quiet;
        self.subscribe_to(proposer, known, &due, context);
    }

    fn subscribe_to(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        sides: &[Side],
        context: &mut ReplicationContext<'_>,
    ) {
        if sides.is_empty() {
            return;
        }
        let Some(shard) = proposer.shard() else {
            return;
        };
        let (incarnation, received) = (shard.meta().incarnation, shard.meta().received.clone());
        let fenced: Vec<ZoneId> = shard.meta().fenced_zones().collect();
        known.learn(incarnation, &received);
        self.note_stalls(known, &received, &fenced, context.now);
        let (told, merging) = (
            received_of_others(proposer.group()),
            !proposer.group().merges.is_empty(),
        );
        let says = says(proposer.group(), known);
        for side in sides {
            let Some(node) = self.node_of(proposer.id(), *side, context) else {
                continue;
            };
            let relay = self.relay_from(proposer.group(), known, *side, context);
            let source = self.sources.entry(*side).or_default();
            // The first subscription always rewinds, because a store that has just been opened may
            // be an older copy.
            let rewind = std::mem::take(&mut source.rewind) || source.sent_at.is_none();
            source.rewound_at = if rewind {
                Some(context.now)
            } else {
                source.rewound_at
            };
            source.sent_at = Some(context.now);
            source.told = told;
            source.says_again(says);
            let tells_endings = context.now.mono_ns >= source.endings_due_ns;
            if tells_endings {
                source.endings_due_ns = context.now.after_ms(ENDINGS_MS);
            }
            if !merging {
                source.unacknowledged = 0;
            }
            let (received, known) = (received.clone(), known.all().clone());
            let nothing_ends_by_ms = if tells_endings {
                let shard = proposer.shard_mut();
                shard.and_then(|shard| {
                    context
                        .out
                        .reported(shard.nothing_ends_by_ms(context.engine))
                })
            } else {
                None
            };
            let body = Replication::Subscribe {
                received,
                known,
                relay,
                rewind,
                incarnation,
                nothing_ends_by_ms,
            };
            context.send(proposer.id(), *side, node, body);
        }
    }

    /// Returns the node of a peer group to send to: the node that responded last if it did so
    /// recently, and otherwise each replica in round-robin order.
    pub(super) fn node_of(
        &mut self,
        id: GroupId,
        side: Side,
        context: &ReplicationContext<'_>,
    ) -> Option<NodeId> {
        let group = peer(context.catalog, id, side)?;
        let source = self.sources.entry(side).or_default();
        if context.now.mono_ns < source.heard_at.after_ms(NODE_SILENT_MS)
            && let Some(node) = source.node
        {
            return Some(node);
        }
        source.attempt = source.attempt.wrapping_add(1);
        let replica = group
            .voters
            .get(source.attempt.checked_rem(group.voters.len())?)?;
        Some(replica.node())
    }

    /// Records since when each incarnation has made no progress although another zone holds more of
    /// its effects.
    fn note_stalls(
        &mut self,
        known: &PeerVectors,
        received: &VersionVector,
        fenced: &[ZoneId],
        now: Now,
    ) {
        let mut ahead: Vec<Incarnation> = Vec::new();
        for vector in known.all().values() {
            ahead.extend(
                vector
                    .iter()
                    .filter(|(inc, counter)| {
                        *counter > received.get(*inc) && !fenced.contains(&inc.zone())
                    })
                    .map(|(inc, _)| inc),
            );
        }
        let stalled = &mut self.stalled;
        stalled.retain(|incarnation, _| ahead.contains(incarnation));
        for incarnation in ahead {
            let stands = received.get(incarnation);
            let entry = stalled.entry(incarnation).or_insert((stands, now));
            if entry.0 != stands {
                *entry = (stands, now);
            }
        }
    }

    /// Returns the stalled incarnations that `side` should relay in addition to its own effects.
    fn relay_from(
        &self,
        group: &Group,
        known: &PeerVectors,
        side: Side,
        context: &ReplicationContext<'_>,
    ) -> Vec<Incarnation> {
        let Some(other) = peer(context.catalog, group.id, side) else {
            return Vec::new();
        };
        let Some(theirs) = known.get(other.incarnation) else {
            return Vec::new();
        };
        let own = group.shard().map(|shard| shard.meta().incarnation);
        let stalled = self.stalled.iter();
        let long =
            stalled.filter(|(_, (_, since))| context.now.mono_ns >= since.after_ms(RELAY_AFTER_MS));
        long.filter(|(incarnation, (stands, _))| {
            theirs.get(**incarnation) > *stands && Some(**incarnation) != own
        })
        .map(|(incarnation, _)| *incarnation)
        .collect()
    }
}

/// Returns the total number of effects that this group has received from other groups.
fn received_of_others(group: &Group) -> u64 {
    group.shard().map_or(0, |shard| {
        let meta = shard.meta();
        let others = meta.received.iter();
        let others = others.filter(|(incarnation, _)| *incarnation != meta.incarnation);
        others.fold(0, |sum, (_, counter)| sum.saturating_add(counter))
    })
}

/// Returns whether the group with this incarnation is known to have exactly the same vector as this
/// group.
fn is_level_with(group: &Group, known: &PeerVectors, incarnation: Incarnation) -> bool {
    let theirs = known.get(incarnation);
    let own = group.shard().map(|shard| &shard.meta().received);
    theirs.is_some() && theirs == own
}

/// Returns a fingerprint of all vectors that a subscription reports. Their sum is sufficient,
/// because vectors only grow.
fn says(group: &Group, known: &PeerVectors) -> u64 {
    let own = group.shard().map(|shard| &shard.meta().received);
    let all = known.all().values().chain(own);
    let counters = all.flat_map(|vector| vector.iter().map(|(_, counter)| counter));
    counters.fold(0, u64::wrapping_add)
}
