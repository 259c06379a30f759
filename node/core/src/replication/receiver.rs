//! The receiving side of replication: subscribes to other zones' effects, and proposes the received
//! ones as Raft commands that merge them into the shard.

use std::collections::BTreeMap;

use az::SaturatingAs;
use meridian_causal::{Incarnation, VersionVector, ZoneId};

use super::ReplicationContext;
use super::peer_vectors::PeerVectors;
use super::region_gateway::gateway_for;
use crate::api::peer_message::ReplicationMessage;
use crate::api::write::Effect;
use crate::catalog::GroupRecord;
use crate::catalog::replication_peers::{find_peer, source_groups};
use crate::consensus::{Group, Proposer};
use crate::ids::{GroupId, NodeId, ReplicationEndpoint};
use crate::limits::{REPLICATION_INTERVAL_MS, REST_MS_MAX};
use crate::time::Now;

/// If no writes of an incarnation arrive for this long although another zone holds more of them,
/// that zone is asked to relay them.
const RELAY_AFTER_MS: u64 = 700;

/// The time without progress after which a retirement stops waiting for a relay.
const RELAY_WAIT_MS_MAX: u64 = 10_000;

/// Replaces `RELAY_AFTER_MS` for writes that arrive through a region's gateway. It leaves the gateway
/// time to request a relay itself.
const GATEWAY_STALL_MS: u64 = 2_500;

/// Time for which a peer's writes are fetched directly after the gateway has failed to deliver them.
const GATEWAY_BYPASS_MS: u64 = 10_000;

/// If a node of another zone does not respond for this long, the next replica is tried.
const NODE_TIMEOUT_MS: u64 = 1_000;

/// The interval between identical subscriptions (requests for a peer's writes) while neither group
/// has writes for the other. A resting group sends one at each of its ticks.
const IDLE_INTERVAL_MS: u64 = 800;

/// A peer that has sent nothing for this long counts as unreachable. During a mode change, the new
/// groups do not count as caught up while a group that they replace is unreachable.
const REACHABLE_MS: u64 = 2_000;

/// The minimum interval between acknowledgements to one zone, unless `ACKNOWLEDGE_EFFECTS`
/// replicated writes have arrived.
const ACKNOWLEDGE_MS: u64 = REPLICATION_INTERVAL_MS;

/// The number of newly received effects that triggers an immediate acknowledgement.
const ACKNOWLEDGE_EFFECTS: u64 = 256;

/// The interval between reports to a zone of the time up to which no live version expires here.
/// Each report needs a disk lookup.
const EXPIRY_REPORT_MS: u64 = 1_000;

/// The minimum interval between two requests that a zone resend its writes after a gap (rewinds),
/// so that the writes sent after the first request have time to arrive.
const REWIND_MS: u64 = 300;

/// A shard leader's state for receiving effects from other zones.
#[derive(Default)]
pub(super) struct EffectReceiver {
    sources: BTreeMap<ReplicationEndpoint, SourcePeerState>,
    /// For each incarnation, the sequence number of its last write that this leader has proposed in
    /// this term.
    proposed: BTreeMap<Incarnation, u64>,
    /// For each incarnation of which another zone holds more writes, the sequence number that has
    /// been received here, and the time since which it has not advanced.
    stalled: BTreeMap<Incarnation, (u64, Now)>,
    needs_rewind: bool,
    /// Whether every peer has the same version vector as this group, and has been notified of that. Peers
    /// that are down count only if they are known to lack writes.
    pub(super) is_idle: bool,
}

/// The receiving leader's state for one peer group that sends it replicated writes.
#[derive(Default)]
struct SourcePeerState {
    /// The node of the peer group that responded last.
    node: Option<NodeId>,
    /// A round-robin counter that selects the replica to try when no node responds.
    attempt: usize,
    responded_at: Now,
    /// The time at which the last message of any kind arrived from the peer, including requests.
    arrived_at: Option<Now>,
    /// The time until which the peer counts as reachable without a message, because it may rest.
    may_rest_until_ns: u64,
    sent_at: Option<Now>,
    unacknowledged: usize,
    /// The number of other groups' writes that this group had received when it last sent its
    /// version vector to the peer.
    reported_count: u64,
    /// The fingerprint of the version vectors in the last subscription sent to the peer, and the
    /// number of consecutive subscriptions with that fingerprint.
    last_report: (u64, u32),
    rewound_at: Option<Now>,
    rewind: bool,
    /// When to next send the peer the time up to which no live version expires here.
    expiry_report_due_ns: u64,
    /// The time until which the peer's writes are fetched directly instead of through a gateway.
    direct_until_ns: u64,
}

/// The result of processing a batch of effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EffectBatchOutcome {
    /// Every write of the batch has been applied already, or is queued for the log.
    Accepted,
    /// Writes that precede the batch are missing.
    Gap,
}

/// A received batch of consecutive effects from one incarnation.
pub(super) struct ReceivedEffects {
    pub(super) incarnation: Incarnation,
    pub(super) first: u64,
    pub(super) effects: Vec<Effect>,
}

/// A peer whose writes arrive through another zone of this region.
struct GatewayRoute {
    source: ReplicationEndpoint,
    incarnation: Incarnation,
    gateway: ReplicationEndpoint,
}

impl SourcePeerState {
    /// Returns whether the next subscription must rewind. The first always does, because a store that
    /// has just been opened may be an older copy.
    fn take_rewind(&mut self, now: Now) -> bool {
        let rewind = std::mem::take(&mut self.rewind) || self.sent_at.is_none();
        if rewind {
            self.rewound_at = Some(now);
        }
        rewind
    }

    fn record_report(&mut self, fingerprint: u64) {
        let repeats = if self.last_report.0 == fingerprint {
            self.last_report.1
        } else {
            0
        };
        self.last_report = (fingerprint, repeats.saturating_add(1));
    }

    /// Returns whether version vectors with this fingerprint were sent to the peer at least twice.
    /// A single message may have been lost.
    const fn has_repeated_report(&self, fingerprint: u64) -> bool {
        self.last_report.0 == fingerprint && self.last_report.1 > 1
    }
}

impl EffectReceiver {
    pub(super) fn record_responder(&mut self, side: ReplicationEndpoint, node: NodeId, now: Now) {
        let source = self.sources.entry(side).or_default();
        source.node = Some(node);
        source.responded_at = now;
    }

    /// Records that a message arrived from a peer. After a lasting subscription, the peer may rest.
    pub(super) fn record_arrival(&mut self, side: ReplicationEndpoint, is_lasting: bool, now: Now) {
        let source = self.sources.entry(side).or_default();
        source.arrived_at = Some(now);
        source.may_rest_until_ns = if is_lasting {
            now.after_ms(REST_MS_MAX + REACHABLE_MS)
        } else {
            0
        };
    }

    /// Returns whether a message has arrived from a peer recently, or none is expected.
    pub(super) fn is_reachable(&self, side: ReplicationEndpoint, now: Now) -> bool {
        self.sources.get(&side).is_some_and(|source| {
            let until_ns = source.arrived_at.map_or(0, |at| at.after_ms(REACHABLE_MS));
            now.mono_ns < until_ns.max(source.may_rest_until_ns)
        })
    }

    /// Returns whether `theirs` has writes of `zone` that this group lacks, and whose relay has not stalled for good.
    pub(super) fn awaits_relay(
        &self,
        group: &Group,
        theirs: &VersionVector,
        zone: ZoneId,
        now: Now,
    ) -> bool {
        let received = |writer| {
            group
                .shard()
                .map_or(0, |shard| shard.meta().received.get(writer))
        };
        theirs.iter().any(|(writer, counter)| {
            let stall = self.stalled.get(&writer);
            writer.zone() == zone
                && counter > received(writer)
                && stall.is_none_or(|(_, since)| now.mono_ns < since.after_ms(RELAY_WAIT_MS_MAX))
        })
    }

    /// Makes the next ticks subscribe to a peer as if this group's version vector were new.
    pub(super) fn repeat_report(&mut self, side: ReplicationEndpoint) {
        self.sources.entry(side).or_default().last_report.1 = 0;
        self.is_idle = false;
    }

    pub(super) fn has_pending_ack(&self) -> bool {
        let mut sources = self.sources.values();
        self.needs_rewind || sources.any(|source| source.unacknowledged > 0 || source.rewind)
    }

    /// Records that replicated writes of these incarnations were rejected when applied, because
    /// earlier ones were missing. Schedules a request to resend them.
    pub(super) fn record_rejected_merges(&mut self, incarnations: &[Incarnation]) {
        for incarnation in incarnations {
            self.proposed.remove(incarnation);
            self.needs_rewind = true;
        }
    }

    pub(super) fn forget_proposed(&mut self) {
        self.proposed.clear();
        self.needs_rewind = true;
    }

    /// Proposes the received writes that directly follow this group's version vector. If earlier
    /// writes are missing, schedules a request to resend them (protocol rule 8).
    pub(super) fn receive_effects(
        &mut self,
        proposer: &mut Proposer<'_>,
        side: ReplicationEndpoint,
        delivery: ReceivedEffects,
        context: &ReplicationContext<'_>,
    ) {
        let count = delivery.effects.len();
        let Some(outcome) = self.merge_new_effects(proposer, delivery) else {
            return;
        };
        let source = self.sources.entry(side).or_default();
        source.unacknowledged = source.unacknowledged.saturating_add(count);
        if outcome == EffectBatchOutcome::Gap {
            let waited = source.rewound_at.is_none_or(|at| {
                context.now.mono_ns >= at.after_ms(REWIND_MS + context.inbound_delay_ms(side.zone))
            });
            source.rewind |= waited;
        }
    }

    /// Queues the replicated writes in `delivery` that are new to this group for merging. Returns
    /// `None` if the group accepts none of the batch at present, whether or not there is a gap.
    pub(super) fn merge_new_effects(
        &mut self,
        proposer: &mut Proposer<'_>,
        delivery: ReceivedEffects,
    ) -> Option<EffectBatchOutcome> {
        let meta = proposer.shard()?.meta();
        let ReceivedEffects {
            incarnation,
            first,
            effects,
        } = delivery;
        let is_blocked = meta.anti_entropy.as_ref().is_some_and(|compare| {
            compare.snapshot.get(incarnation) > meta.received.get(incarnation)
        });
        if incarnation == meta.incarnation || is_blocked || first == 0 {
            return None;
        }
        let received = meta.received.get(incarnation);
        let accepted = self
            .proposed
            .get(&incarnation)
            .copied()
            .unwrap_or(0)
            .max(received);
        if first > accepted.saturating_add(1) {
            return Some(EffectBatchOutcome::Gap);
        }
        let skip = accepted
            .saturating_add(1)
            .saturating_sub(first)
            .saturating_as::<usize>();
        let new_effects: Vec<Effect> = effects.into_iter().skip(skip).collect();
        if new_effects.is_empty() {
            return Some(EffectBatchOutcome::Accepted);
        }
        let last = accepted.saturating_add(new_effects.len().saturating_as::<u64>());
        self.proposed.insert(incarnation, last);
        let first = accepted.saturating_add(1);
        proposer.enqueue_merge(incarnation, first, new_effects);
        Some(EffectBatchOutcome::Accepted)
    }

    /// Sends an acknowledgement to each zone from which enough replicated writes have arrived, or
    /// whose last acknowledgement is old enough.
    ///
    /// Writes that are queued for merging are acknowledged only once they are merged. No identical
    /// acknowledgement is repeated in the meantime.
    pub(super) fn acknowledge(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        context: &mut ReplicationContext<'_>,
    ) {
        let now = context.now;
        let is_merging = !proposer.group().merges.is_empty();
        let received = remote_effect_count(proposer.group());
        let rewind_all = std::mem::take(&mut self.needs_rewind);
        let mut due = Vec::new();
        for (side, source) in &mut self.sources {
            source.rewind |= rewind_all;
            let waited = source
                .sent_at
                .is_none_or(|at| now.mono_ns >= at.after_ms(ACKNOWLEDGE_MS));
            let new_count = received.saturating_sub(source.reported_count);
            let is_due = source.unacknowledged > 0
                && (waited || new_count >= ACKNOWLEDGE_EFFECTS)
                && (new_count > 0 || !is_merging);
            if source.rewind || is_due {
                due.push(*side);
            }
        }
        self.subscribe_to(proposer, known, &due, context);
    }

    /// Records that this group's version vector was sent to `side` together with outgoing writes,
    /// so the received writes that it covers need no separate acknowledgement.
    pub(super) fn record_piggybacked_ack(&mut self, group: &Group, side: ReplicationEndpoint) {
        let (count, is_merging) = (remote_effect_count(group), !group.merges.is_empty());
        let Some(source) = self.sources.get_mut(&side) else {
            return;
        };
        source.reported_count = count;
        if !is_merging {
            source.unacknowledged = 0;
        }
    }

    /// Sends the periodic subscriptions that are due, which ask each peer for the writes beyond
    /// this group's version vector.
    pub(super) fn subscribe_due(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        context: &mut ReplicationContext<'_>,
    ) {
        let now = context.now;
        let interval = context.config.timing.exchange_interval_ms;
        let fingerprint = vectors_fingerprint(proposer.group(), known);
        let (mut due, mut all_idle) = (Vec::new(), true);
        for peer in source_groups(context.catalog, proposer.id()) {
            let (side, is_down) = (peer.id.into(), context.is_down(peer));
            let is_in_sync = is_in_sync_with(proposer.group(), known, peer.incarnation)
                || (is_down && may_ignore_while_down(proposer.group(), known, peer, context));
            let source = self.sources.entry(side).or_default();
            if is_down {
                source.may_rest_until_ns = 0;
            }
            let waited = |ms| {
                source
                    .sent_at
                    .is_none_or(|at| now.mono_ns >= at.after_ms(ms))
            };
            let is_idle = is_in_sync && source.has_repeated_report(fingerprint);
            all_idle &= is_idle;
            let interval = if is_idle {
                interval.max(IDLE_INTERVAL_MS)
            } else {
                interval
            };
            if (source.unacknowledged > 0 && waited(ACKNOWLEDGE_MS)) || waited(interval) {
                due.push(side);
            }
        }
        self.is_idle = all_idle;
        for source in self.sources.values_mut().filter(|_| !all_idle) {
            source.may_rest_until_ns = source.may_rest_until_ns.min(now.after_ms(REACHABLE_MS));
        }
        self.subscribe_to(proposer, known, &due, context);
    }

    fn subscribe_to(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        sides: &[ReplicationEndpoint],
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
        known.record(incarnation, &received);
        self.track_stalls(known, &received, &fenced, context.now);
        let (count, is_merging) = (
            remote_effect_count(proposer.group()),
            !proposer.group().merges.is_empty(),
        );
        let fingerprint = vectors_fingerprint(proposer.group(), known);
        let gateways = self.select_gateways(proposer.id(), context);
        for side in sides {
            let Some(node) = self.target_node(proposer.id(), *side, context) else {
                continue;
            };
            let mut relay = self.incarnations_to_relay(proposer.group(), known, *side, context);
            relay.retain(|stalled| gateways.iter().all(|route| route.incarnation != *stalled));
            let through_side = gateways.iter().filter(|route| route.gateway == *side);
            relay.extend(through_side.map(|route| route.incarnation));
            let source = self.sources.entry(*side).or_default();
            let rewind = source.take_rewind(context.now);
            source.sent_at = Some(context.now);
            source.reported_count = count;
            source.record_report(fingerprint);
            let reports_expiry = context.now.mono_ns >= source.expiry_report_due_ns;
            if reports_expiry {
                source.expiry_report_due_ns = context.now.after_ms(EXPIRY_REPORT_MS);
            }
            if !is_merging {
                source.unacknowledged = 0;
            }
            let (received, known) = (received.clone(), known.all().clone());
            let nothing_ends_by_ms = if reports_expiry {
                let shard = proposer.shard_mut();
                shard.and_then(|shard| {
                    context
                        .out
                        .ok_or_report(shard.no_expiry_until_ms(context.engine))
                })
            } else {
                None
            };
            let body = ReplicationMessage::Subscribe {
                received,
                known,
                relay,
                omit_own: gateways.iter().any(|route| route.source == *side),
                rewind,
                incarnation,
                no_expiry_by_ms: nothing_ends_by_ms,
            };
            context.send(proposer.id(), *side, node, body);
        }
    }

    /// Returns the peers whose writes should arrive through a gateway. A gateway is bypassed while it
    /// is unreachable, and for a while after it has failed to deliver writes.
    fn select_gateways(
        &mut self,
        id: GroupId,
        context: &ReplicationContext<'_>,
    ) -> Vec<GatewayRoute> {
        let (now, mut routes) = (context.now, Vec::new());
        for group in source_groups(context.catalog, id) {
            let (source, incarnation) = (group.id.into(), group.incarnation);
            let Some(gateway) = gateway_for(context.catalog, id, source)
                .filter(|gateway| self.is_reachable(*gateway, now))
            else {
                continue;
            };
            let stall_ms = GATEWAY_STALL_MS + context.link_delays.longest_ms();
            let state = self.sources.entry(source).or_default();
            if self
                .stalled
                .get(&incarnation)
                .is_some_and(|(_, since)| now.mono_ns >= since.after_ms(stall_ms))
            {
                state.direct_until_ns = now.after_ms(GATEWAY_BYPASS_MS);
            }
            if now.mono_ns >= state.direct_until_ns {
                routes.push(GatewayRoute {
                    source,
                    incarnation,
                    gateway,
                });
            }
        }
        routes
    }

    /// Returns the node of a peer group to send to: the node that responded last if it did so
    /// recently, and otherwise each replica in round-robin order.
    pub(super) fn target_node(
        &mut self,
        id: GroupId,
        side: ReplicationEndpoint,
        context: &ReplicationContext<'_>,
    ) -> Option<NodeId> {
        let group = find_peer(context.catalog, id, side)?;
        let source = self.sources.entry(side).or_default();
        if context.now.mono_ns < source.responded_at.after_ms(NODE_TIMEOUT_MS)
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

    /// Records since when no writes of each incarnation have arrived although another zone holds
    /// more of them.
    fn track_stalls(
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
            let position = received.get(incarnation);
            let entry = stalled.entry(incarnation).or_insert((position, now));
            // Writes that wait for their merge have arrived. Relaying them would only add load.
            let is_merging = self.proposed.get(&incarnation) > Some(&position);
            if entry.0 != position || is_merging {
                *entry = (position, now);
            }
        }
    }

    /// Returns the incarnations whose writes have stopped arriving, and that `side` should
    /// therefore relay in addition to its own writes.
    fn incarnations_to_relay(
        &self,
        group: &Group,
        known: &PeerVectors,
        side: ReplicationEndpoint,
        context: &ReplicationContext<'_>,
    ) -> Vec<Incarnation> {
        let Some(other) = find_peer(context.catalog, group.id, side) else {
            return Vec::new();
        };
        let Some(theirs) = known.get(other.incarnation) else {
            return Vec::new();
        };
        let own = group.shard().map(|shard| shard.meta().incarnation);
        let stalled = self.stalled.iter();
        let overdue = stalled.filter(|(incarnation, (_, since))| {
            context.now.mono_ns
                >= since.after_ms(RELAY_AFTER_MS + context.inbound_delay_ms(incarnation.zone()))
        });
        overdue
            .filter(|(incarnation, (position, _))| {
                theirs.get(**incarnation) > *position && Some(**incarnation) != own
            })
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }
}

/// Returns the total number of effects that this group has received from other groups.
fn remote_effect_count(group: &Group) -> u64 {
    group.shard().map_or(0, |shard| {
        let meta = shard.meta();
        let others = meta.received.iter();
        let others = others.filter(|(incarnation, _)| *incarnation != meta.incarnation);
        others.fold(0, |sum, (_, counter)| sum.saturating_add(counter))
    })
}

/// Returns whether the group with this incarnation is known to have exactly the same version vector
/// as this group.
fn is_in_sync_with(group: &Group, known: &PeerVectors, incarnation: Incarnation) -> bool {
    let theirs = known.get(incarnation);
    let own = group.shard().map(|shard| &shard.meta().received);
    theirs.is_some() && theirs == own
}

/// Returns whether this group may rest although it cannot compare vectors with `peer`. Writes that the peer
/// is known to lack keep it awake, so that they arrive without delay. So does a bound on the lag.
fn may_ignore_while_down(
    group: &Group,
    known: &PeerVectors,
    peer: &GroupRecord,
    context: &ReplicationContext<'_>,
) -> bool {
    let own = group.shard().map(|shard| &shard.meta().received);
    let keyspace = context.catalog.keyspaces.get(&group.id.keyspace);
    match (known.get(peer.incarnation), own) {
        (Some(theirs), Some(own)) => theirs.includes(own),
        (None, Some(own)) => {
            own.is_empty() || keyspace.is_some_and(|found| found.policy.max_lag_ms.is_none())
        }
        (_, None) => false,
    }
}

/// Returns a fingerprint of all version vectors that this group reports when it subscribes to a
/// peer's writes. Their sum is sufficient, because vectors only grow.
fn vectors_fingerprint(group: &Group, known: &PeerVectors) -> u64 {
    let own = group.shard().map(|shard| &shard.meta().received);
    let all = known.all().values().chain(own);
    let counters = all.flat_map(|vector| vector.iter().map(|(_, counter)| counter));
    counters.fold(0, u64::wrapping_add)
}
