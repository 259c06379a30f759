//! The receiving side: subscriptions, and effects turned into merge commands.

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

/// An incarnation that makes no progress for this long, though some zone holds more of it, is asked of that zone.
const RELAY_AFTER_MS: u64 = 700;

/// A node of another zone that does not answer for this long is passed over for the next one.
const NODE_SILENT_MS: u64 = 1_000;

/// Between two subscriptions that say the same as the last, while neither end has anything for the other: senders forget who is silent for
/// 3 s, and one may be lost.
const QUIET_MS: u64 = 800;

/// An old group that has sent nothing for this long may be away: its successors do not count as filled.
const REACHABLE_MS: u64 = 2_000;

/// Least time between acknowledgements to one zone, unless much has come.
const ACKNOWLEDGE_MS: u64 = REPLICATION_EVERY_MS;

/// Effects after which an acknowledgement does not wait.
const ACKNOWLEDGE_EFFECTS: u64 = 256;

/// How often a zone is told up to what time nothing live ends here: it is looked for on the disk.
const ENDINGS_MS: u64 = 1_000;

/// Least time between two rewinds asked of one zone: what is in flight after the first must have time to arrive.
const REWIND_MS: u64 = 300;

/// The receiver of one shard.
#[derive(Default)]
pub(super) struct Receiver {
    sources: BTreeMap<Side, Source>,
    /// Per incarnation, the last counter proposed in this term.
    proposed: BTreeMap<Incarnation, u64>,
    /// Since when an incarnation stands at a counter though some zone holds more.
    stalled: BTreeMap<Incarnation, (u64, Now)>,
    rewind_wanted: bool,
    /// Every end has all that this group has, and has been told so.
    pub(super) is_quiet: bool,
}

/// A zone effects come from.
#[derive(Default)]
struct Source {
    /// The node that answered last.
    node: Option<NodeId>,
    /// Which of the group's replicas is tried when none answers.
    attempt: usize,
    heard_at: Now,
    /// When anything came from it, a question too.
    arrived_at: Option<Now>,
    sent_at: Option<Now>,
    unacknowledged: usize,
    /// How many effects of other groups had been received when it was last told.
    told: u64,
    /// What it was told last of who has what, and how often in a row.
    said: (u64, u32),
    rewound_at: Option<Now>,
    rewind: bool,
    /// When it is told again up to what time nothing live ends here.
    endings_due_ns: u64,
}

/// What became of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// It is here, or on its way into the log.
    All,
    /// Something before it is missing.
    Gap,
}

/// Effects as they arrived.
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

    /// Whether it was told this more than once: one may be lost.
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

    /// Something came from the end.
    pub(super) fn arrived(&mut self, side: Side, now: Now) {
        self.sources.entry(side).or_default().arrived_at = Some(now);
    }

    /// Whether something came from the end a moment ago.
    pub(super) fn is_reachable(&self, side: Side, now: Now) -> bool {
        let arrived_at = self.sources.get(&side).and_then(|source| source.arrived_at);
        arrived_at.is_some_and(|at| now.mono_ns < at.after_ms(REACHABLE_MS))
    }

    pub(super) fn is_to_acknowledge(&self) -> bool {
        let mut sources = self.sources.values();
        self.rewind_wanted || sources.any(|source| source.unacknowledged > 0 || source.rewind)
    }

    /// Apply refused merges of these incarnations: there was a gap.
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

    /// Proposes what continues the vector; asks for a rewind where something is missing (protocol rule 8).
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

    /// Lets what is new here of a delivery be merged. `None`: nothing of it is taken now, whatever came before.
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

    /// Acknowledges to zones from which enough has come, or long enough ago. What waits to be merged is acknowledged when it
    /// is: nothing is said meanwhile that was said before.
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

    /// Effects leave for a zone, and with them the vector: no acknowledgement need follow for what it says.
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

    /// Repeats subscriptions that are due.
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
            // Nobody knows what a store holds that has just been opened: it may be an older copy.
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

    /// The node of a zone's group to send to: the one that answered last, or the group's replicas in turn.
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

    /// Notes since when each incarnation makes no progress though some zone holds more of it.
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

    /// What to ask of a zone beside its own effects.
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

/// How many effects of other groups this one has received.
fn received_of_others(group: &Group) -> u64 {
    group.shard().map_or(0, |shard| {
        let meta = shard.meta();
        let others = meta.received.iter();
        let others = others.filter(|(incarnation, _)| *incarnation != meta.incarnation);
        others.fold(0, |sum, (_, counter)| sum.saturating_add(counter))
    })
}

/// Whether another group has what this one has, and no more.
fn is_level_with(group: &Group, known: &PeerVectors, incarnation: Incarnation) -> bool {
    let theirs = known.get(incarnation);
    let own = group.shard().map(|shard| &shard.meta().received);
    theirs.is_some() && theirs == own
}

/// What it has to tell of who has what, as one number: all of it only grows.
fn says(group: &Group, known: &PeerVectors) -> u64 {
    let own = group.shard().map(|shard| &shard.meta().received);
    let all = known.all().values().chain(own);
    let counters = all.flat_map(|vector| vector.iter().map(|(_, counter)| counter));
    counters.fold(0, u64::wrapping_add)
}
