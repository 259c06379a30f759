//! The receiving side of anti-entropy, by which a group catches up when the sender's outbox no
//! longer has the missing writes (rule 11).
//!
//! The receiver drives a round:
//!
//! 1. It opens a view at the sender, with version vector S, and logs `AntiEntropyBegin(S)`.
//! 2. It compares the hashes of the view's key ranges with its own, and fetches and joins the key
//!    states that differ. The initial copy of an alter skips the comparison from where it has no keys,
//!    and stages pages of them instead (`shard::staged_pages`).
//! 3. It fetches the op ids that the view stores for the missing writes.
//! 4. It logs `AntiEntropyEnd(S)`, which raises its vector to the maximum of both vectors.
//!
//! Until the round ends, the shard merges no individually replicated writes of an incarnation in
//! which S is ahead. If the view is lost or the receiver's leader changes, the round restarts with
//! a new view. Completed joins are kept, because joins are idempotent and commutative.

mod responses;

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector, ZoneId};
use rand::Rng;

use crate::api::inputs_outputs::OperatorNotice;
use crate::api::peer_message::{RangeKeyHashes, ReplicationMessage};
use crate::api::restart_reason::RestartReason;
use crate::catalog::replication_peers::{find_peer, repair_sources};
use crate::catalog::{Catalog, GroupRecord};
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicationEndpoint};
use crate::limits::{ANTI_ENTROPY_PAUSE_MS, VIEW_LINGER_MS_MAX};
use crate::log::command::{AntiEntropyJoinAtOp, Op};
use crate::marks::Mark;
use crate::replication::ReplicationContext;
use crate::replication::anti_entropy::completed_rounds::CompletedRounds;
use crate::replication::anti_entropy::join_queue::JoinQueue;
use crate::replication::anti_entropy::range_queue::RangeQueue;
use crate::replication::premature_ttl_repair::EarlyExpiryRepair;
use crate::replication::receiver::EffectReceiver;
use crate::replication::successor_seeding::{
    SeedingProgress, is_initial_copy, seed_mirror, seed_node,
};
use crate::shard::Shard;
use crate::shard::replication::copy_page::is_empty_from;
use crate::time::Now;
use crate::time::cluster_clock::CLOCK_SKEW_MS_MAX;

/// A request that has no response after this long is sent again.
const RETRY_MS: u64 = 1_000;

/// If a round has waited this long for its first log entry to be applied, it restarts.
const BEGIN_TIMEOUT_MS: u64 = 10_000;

/// The longest time for which a precautionary round waits for the writes in its snapshot to arrive as effects.
const EFFECTS_TIMEOUT_MS: u64 = 20_000;

/// The same as `BEGIN_TIMEOUT_MS` for later entries. A restart then wastes work, so this outlasts a stall of the disk.
const APPLY_TIMEOUT_MS: u64 = 60_000;

/// The interval at which a round that is applying a page tells the sender to keep its view open.
const KEEP_ALIVE_MS: u64 = VIEW_LINGER_MS_MAX / 2;

/// The number of times that a request is sent before the round restarts.
const ATTEMPTS_MAX: u32 = 10;

/// How many of those go to the node that has the view. The others look for a new leader in its zone.
const VIEW_NODE_ATTEMPTS: u32 = 7;

/// The receiving side of anti-entropy for one shard: the current round, the completed rounds, and
/// the reasons to start one.
#[derive(Default)]
pub(in crate::replication) struct AntiEntropyReceiver {
    round: Option<AntiEntropyRound>,
    pub(in crate::replication) completed: CompletedRounds,
    pub(in crate::replication) seeding: SeedingProgress,
    early_expiry: EarlyExpiryRepair,
    /// Why this leader has dropped its last round.
    restart_reason: Option<RestartReason>,
}

/// The state of one anti-entropy round on the receiving leader.
struct AntiEntropyRound {
    side: ReplicationEndpoint,
    session: u64,
    /// Whether the round looks for differences that no effect carries, while replication continues.
    is_precaution: bool,
    /// The node that has opened the view. It keeps serving it if it loses the leadership.
    view_node: Option<NodeId>,
    phase: AntiEntropyPhase,
    ranges: RangeQueue,
    joins: JoinQueue,
    /// The end of a pause in which no `joins` are proposed, because compactions are behind.
    paused_until_ns: Option<u64>,
    /// Whether the request of the current phase is unsent, because `joins` is full.
    is_request_deferred: bool,
    /// When the last request was sent, or the last of the queued `joins` was proposed.
    requested_at: Now,
    /// When the last message was sent to `side`.
    sent_at: Now,
    attempts: u32,
}

impl AntiEntropyRound {
    fn send(
        &mut self,
        id: GroupId,
        body: ReplicationMessage,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        self.sent_at = context.now;
        let view_node = self.view_node.filter(|node| {
            self.attempts <= VIEW_NODE_ATTEMPTS && !context.routes.down.contains(node)
        });
        let node = seed_node(context, id, self.side).or(view_node);
        if let Some(node) = node.or_else(|| receiver.target_node(id, self.side, context)) {
            context.send(id, self.side, node, body);
        }
    }

    /// Returns whether `body` may be a response in this round. A repeated `AntiEntropyOpen` can open
    /// views on two nodes, and the pages of the other one do not match the logged snapshot.
    fn accepts(&self, side: ReplicationEndpoint, node: NodeId, body: &ReplicationMessage) -> bool {
        let has_view = self.view_node.is_none_or(|view_node| view_node == node);
        self.side == side
            && (has_view || matches!(body, ReplicationMessage::AntiEntropyLost { .. }))
    }

    /// Returns whether the round waits for fetched data to be applied, and has no request in flight.
    fn is_applying(&self) -> bool {
        self.is_request_deferred || self.phase == AntiEntropyPhase::Ending
    }

    /// Keeps the sender's view open while a page is applied, which can take longer than a view may
    /// be idle. It fetches an empty range, which senders of every release understand.
    fn keep_view_open(
        &mut self,
        id: GroupId,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let is_waiting = matches!(self.phase, AntiEntropyPhase::AwaitingEffects(_));
        if (is_waiting || self.is_applying())
            && context.now.mono_ns >= self.sent_at.after_ms(KEEP_ALIVE_MS)
        {
            let fetch = ReplicationMessage::AntiEntropyFetch {
                session: self.session,
                from: Bytes::from_static(&[0]),
                to: Bytes::from_static(&[0]),
            };
            self.send(id, fetch, receiver, context);
        }
    }

    /// Proposes the beginning of a round whose view is open, unless its writes can still arrive as effects. Returns whether
    /// the round was waiting.
    fn begin_when_due(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        context: &ReplicationContext<'_>,
    ) -> bool {
        let AntiEntropyPhase::AwaitingEffects(snapshot) = &self.phase else {
            return false;
        };
        let is_expected = |(writer, counter): (Incarnation, u64)| {
            proposer.shard().map(Shard::meta).is_some_and(|meta| {
                counter > meta.received.get(writer)
                    && writer != meta.incarnation
                    && !meta.is_zone_fenced(writer.zone())
            })
        };
        let has_time = context.now.mono_ns < self.requested_at.after_ms(EFFECTS_TIMEOUT_MS);
        if self.is_precaution && has_time && snapshot.iter().any(is_expected) {
            return true;
        }

        let snapshot = snapshot.clone();
        (self.phase, self.requested_at) =
            (AntiEntropyPhase::Beginning(snapshot.clone()), context.now);
        receiver.forget_proposed();
        proposer.enqueue(Op::AntiEntropyBegin {
            source: self.side.zone,
            snapshot,
        });
        true
    }

    /// Compares the queued ranges with the local keys. Returns the phase that fetches the next ones that
    /// differ, or else more hashes or, at the end of the shard, the sender's op ids.
    fn compare_ranges(
        &mut self,
        group: &Group,
        context: &ReplicationContext<'_>,
    ) -> Result<AntiEntropyPhase, Error> {
        let id = group.id;
        let is_mirror = seed_mirror(context.catalog, id) == Some(self.side);
        if !is_mirror {
            let differing = self.ranges.take_differing(context.engine, id)?;
            if !differing.is_empty() {
                return Ok(AntiEntropyPhase::ComparingKeys(differing));
            }
        } else if let Some((from, to)) = self.ranges.take_differing_run(context.engine, id)? {
            return Ok(AntiEntropyPhase::FetchingStates(from, to));
        }

        self.ranges.next_key().map_or_else(
            || Ok(AntiEntropyPhase::FetchingOpIds(Bytes::new())),
            |from| self.phase_from(from, group, context),
        )
    }

    /// Returns the phase that continues the round at the key `from`.
    fn phase_from(
        &self,
        from: Bytes,
        group: &Group,
        context: &ReplicationContext<'_>,
    ) -> Result<AntiEntropyPhase, Error> {
        let meta = group.shard().map(Shard::meta);
        let can_stage = meta.is_some_and(|meta| meta.promotion_base.is_none());
        let is_copy = can_stage
            && seed_mirror(context.catalog, group.id) != Some(self.side)
            && is_initial_copy(group, self.side, context.catalog)
            && is_empty_from(context.engine, group.id.into(), &from)?;

        Ok(if is_copy {
            AntiEntropyPhase::Copying(from)
        } else {
            AntiEntropyPhase::FetchingHashes(from)
        })
    }

    /// Proposes as many of the queued operations as flow control allows. Returns whether there
    /// were any.
    fn propose_ready(
        &mut self,
        proposer: &mut Proposer<'_>,
        context: &mut ReplicationContext<'_>,
    ) -> bool {
        if self.paused_until_ns > Some(context.now.mono_ns) {
            return false;
        }

        let mut has_proposed = false;
        while let Some(op) = self.joins.pop_ready() {
            proposer.enqueue(with_join_options(op, proposer.group(), self.side, context));
            has_proposed = true;
        }

        self.paused_until_ns = (has_proposed && context.is_compaction_behind())
            .then(|| context.now.after_ms(ANTI_ENTROPY_PAUSE_MS));
        has_proposed
    }
}

#[derive(Clone, Debug, PartialEq)]
enum AntiEntropyPhase {
    /// Waiting for the sender to open a read-only snapshot of its shard.
    Opening,
    /// Waiting for the writes of the snapshot to arrive as effects. Those that a round joins are missing from the history.
    AwaitingEffects(VersionVector),
    /// Waiting for the proposed `AntiEntropyBegin` to be applied.
    Beginning(VersionVector),
    /// Waiting for the hashes of the ranges that start at this key.
    FetchingHashes(Bytes),
    /// Waiting for the page of an initial copy that starts at this key.
    Copying(Bytes),
    /// Waiting for the keys and sibling sets that differ from these.
    ComparingKeys(Vec<RangeKeyHashes>),
    /// Waiting for the keys and sibling sets in this key range.
    FetchingStates(Bytes, Bytes),
    /// Waiting for a page of the sender's op ids, starting at this position.
    FetchingOpIds(Bytes),
    /// Waiting for the proposed `AntiEntropyEnd` to be applied.
    Ending,
}

impl AntiEntropyReceiver {
    /// Returns whether a round is in progress.
    pub(in crate::replication) const fn is_running(&self) -> bool {
        self.round.is_some()
    }

    /// Records that `count` of the operations that anti-entropy paces have been applied.
    pub(in crate::replication) fn record_applied(&mut self, count: usize) {
        if let Some(round) = self.round.as_mut() {
            round.joins.record_applied(count);
        }
    }

    /// Drops the current round. If its `AntiEntropyBegin` is logged, the next tick starts it again.
    pub(in crate::replication) fn cancel_round(&mut self, reason: RestartReason) {
        if self.round.take().is_some() {
            self.restart_reason = Some(reason);
        }
    }

    /// Starts an anti-entropy round if this is a new group of an altered keyspace that still has to
    /// copy its initial data.
    pub(in crate::replication) fn start_seeding(
        &mut self,
        group: &Group,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let try_cancel = |side| try_cancel_unopened(&mut self.round, group, side);
        if let Some(side) = self.seeding.next_source(group, context, try_cancel) {
            self.start_round(group, receiver, side, context);
        }
    }

    /// Starts an anti-entropy round to recover versions that expired here too early because of a
    /// wrong clock, if there is a zone that may still have them.
    pub(in crate::replication) fn start_expiry_repair(
        &mut self,
        group: &Group,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        if let Some(side) = self.early_expiry.next_peer(group, receiver, context) {
            self.start_precaution(group, receiver, side, context);
        }
    }

    /// Like [`Self::start_round`], for a group that replication keeps up to date.
    pub(in crate::replication) fn start_precaution(
        &mut self,
        group: &Group,
        receiver: &mut EffectReceiver,
        side: ReplicationEndpoint,
        context: &mut ReplicationContext<'_>,
    ) {
        if self.round.is_some() {
            return;
        }
        self.start_round(group, receiver, side, context);
        if let Some(round) = self.round.as_mut() {
            round.is_precaution = logged_snapshot(group).is_none();
        }
    }

    /// Starts a round with `side`, unless a round is in progress.
    pub(in crate::replication) fn start_round(
        &mut self,
        group: &Group,
        receiver: &mut EffectReceiver,
        side: ReplicationEndpoint,
        context: &mut ReplicationContext<'_>,
    ) {
        if self.round.is_some() {
            return;
        }
        self.completed.record_start(context.catalog, context.now);
        self.round = Some(AntiEntropyRound {
            side,
            session: context.rng.random(),
            is_precaution: false,
            view_node: None,
            phase: AntiEntropyPhase::Opening,
            ranges: RangeQueue::default(),
            joins: JoinQueue::default(),
            paused_until_ns: None,
            is_request_deferred: false,
            requested_at: context.now,
            sent_at: context.now,
            attempts: 0,
        });

        let notices = &mut context.out.notices;
        let reason = self.restart_reason.take();
        if logged_snapshot(group).is_some() {
            notices.push(OperatorNotice::CopyRestarted {
                group: group.id,
                reason: reason.unwrap_or(RestartReason::LeaderChanged),
            });
        }
        notices.push(OperatorNotice::AntiEntropyStarted { group: group.id });
        self.send_request(group, receiver, context);
    }

    /// Sends the request whose response the current phase waits for, unless too much fetched data
    /// is queued.
    fn send_request(
        &mut self,
        group: &Group,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let received = group.shard().map(|shard| shard.meta().received.clone());
        let received = received.unwrap_or_default();
        let needs_all = self.seeding.needs_all_op_ids();
        let Some(round) = self.round.as_mut() else {
            return;
        };
        round.requested_at = context.now;
        round.is_request_deferred = round.joins.is_full();
        if round.is_request_deferred {
            return;
        }
        round.attempts = round.attempts.saturating_add(1);
        let session = round.session;
        let body = match round.phase.clone() {
            AntiEntropyPhase::Opening => ReplicationMessage::AntiEntropyOpen { session },
            AntiEntropyPhase::FetchingHashes(from) => {
                ReplicationMessage::AntiEntropyHashes { session, from }
            }
            AntiEntropyPhase::Copying(from) => {
                ReplicationMessage::AntiEntropyCopyKeys { session, from }
            }
            AntiEntropyPhase::ComparingKeys(ranges) => {
                ReplicationMessage::AntiEntropyCompareKeys { session, ranges }
            }
            AntiEntropyPhase::FetchingStates(from, to) => {
                ReplicationMessage::AntiEntropyFetch { session, from, to }
            }
            AntiEntropyPhase::FetchingOpIds(from) => ReplicationMessage::AntiEntropyFetchOpIds {
                session,
                from,
                received: if needs_all {
                    VersionVector::new()
                } else {
                    received
                },
            },
            AntiEntropyPhase::AwaitingEffects(_)
            | AntiEntropyPhase::Beginning(_)
            | AntiEntropyPhase::Ending => return,
        };
        round.send(group.id, body, receiver, context);
    }

    /// Advances the anti-entropy round if the log entries that it waits for have been applied.
    /// Called after a turn.
    pub(in crate::replication) fn advance_after_turn(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(round) = self.round.as_mut() else {
            return;
        };
        round.begin_when_due(proposer, receiver, context);
        if round.propose_ready(proposer, context) {
            round.requested_at = context.now;
            if round.is_request_deferred {
                self.send_request(proposer.group(), receiver, context);
            }
            return;
        }
        let group = proposer.group();
        let applied = logged_snapshot(group);
        match &round.phase {
            AntiEntropyPhase::Beginning(snapshot) if applied.as_ref() == Some(snapshot) => {
                let phase = round.phase_from(Bytes::new(), group, context);
                let compare = AntiEntropyPhase::FetchingHashes(Bytes::new());
                let phase = context.out.ok_or_report(phase).unwrap_or(compare);
                self.continue_with(Some(phase), group, receiver, context);
            }
            AntiEntropyPhase::Ending if applied.is_none() => {
                let side = round.side;
                self.round = None;
                self.early_expiry.mark_repaired(side);
                self.completed.record_completion(side, context.now);
                self.seeding
                    .record_completed_round(group, side, context.catalog);
                receiver.forget_proposed();
                context
                    .out
                    .notices
                    .push(OperatorNotice::AntiEntropyFinished { group: group.id });
            }
            AntiEntropyPhase::Opening
            | AntiEntropyPhase::AwaitingEffects(_)
            | AntiEntropyPhase::Beginning(_)
            | AntiEntropyPhase::FetchingHashes(_)
            | AntiEntropyPhase::Copying(_)
            | AntiEntropyPhase::ComparingKeys(_)
            | AntiEntropyPhase::FetchingStates(..)
            | AntiEntropyPhase::FetchingOpIds(_)
            | AntiEntropyPhase::Ending => {}
        }
    }

    /// Resends a request that has timed out, and restarts a round that a former leader left open.
    pub(in crate::replication) fn retry_or_resume(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let logged = proposer
            .shard()
            .and_then(|shard| shard.meta().anti_entropy.as_ref())
            .map(|compare| compare.source);
        self.cancel_if_peer_removed(proposer.group(), context.catalog);
        // A paused round causes no turn after which it could continue.
        let round = self.round.as_ref();
        if round.is_some_and(|round| round.paused_until_ns.is_some()) {
            self.advance_after_turn(proposer, receiver, context);
        }

        let Some(round) = self.round.as_mut() else {
            // The log records only the zone. Any peer that holds the shard is equally suitable,
            // because the round uses a new view.
            let side = logged.and_then(|zone| {
                if let Some(seed) = seed_mirror(context.catalog, proposer.id())
                    && seed.zone == zone
                {
                    return Some(seed);
                }
                let is_in_zone = |group: &&GroupRecord| group.id.zone == zone;
                let in_zone = repair_sources(context.catalog, proposer.id()).find(is_in_zone);
                let any = || repair_sources(context.catalog, proposer.id()).next();
                in_zone
                    .or_else(any)
                    .map(|group| ReplicationEndpoint::from(group.id))
            });
            match (side, logged) {
                (Some(side), _) => self.start_round(proposer.group(), receiver, side, context),
                (None, Some(zone)) => abandon_logged_round(proposer, zone),
                (None, None) => {}
            }
            return;
        };
        round.keep_view_open(proposer.id(), receiver, context);
        if round.begin_when_due(proposer, receiver, context) {
            return;
        }

        let zone = round.side.zone;
        let queued_ms = context.inbound_delay_ms(zone) + context.link_delays.outbound_ms(zone);
        if context.now.mono_ns < round.requested_at.after_ms(RETRY_MS + queued_ms) {
            return;
        }
        let side = round.side;
        let log_timeout_ms = if matches!(round.phase, AntiEntropyPhase::Beginning(_)) {
            Some(BEGIN_TIMEOUT_MS)
        } else {
            round.is_applying().then_some(APPLY_TIMEOUT_MS)
        };
        if let Some(timeout_ms) = log_timeout_ms {
            // Apply may have rejected the entry, in which case the round would never advance.
            if context.now.mono_ns >= round.requested_at.after_ms(timeout_ms) {
                self.cancel_round(RestartReason::ApplyTimeout);
            }
        } else if round.attempts < ATTEMPTS_MAX {
            self.send_request(proposer.group(), receiver, context);
        } else if round.attempts >= ATTEMPTS_MAX {
            // Another zone may be more responsive. If no round is logged, the next
            // `NeedsAntiEntropy` starts a new one.
            let next = next_peer(context, proposer.group(), side);
            self.cancel_round(RestartReason::NoResponse);
            if logged.is_some() && !context.catalog.is_zone_lost(next.zone) {
                self.start_round(proposer.group(), receiver, next, context);
            }
        }
    }

    /// Cancels the anti-entropy round if its peer no longer exists, because it belonged to a
    /// keyspace that an alter has replaced and removed.
    fn cancel_if_peer_removed(&mut self, group: &Group, catalog: &Catalog) {
        let round = self.round.as_ref();
        let is_removed = round.is_some_and(|round| {
            let is_seed = seed_mirror(catalog, group.id) == Some(round.side);
            !is_seed && find_peer(catalog, group.id, round.side).is_none()
        });
        if is_removed {
            self.cancel_round(RestartReason::SourceRemoved);
        }
    }
}

/// Cancels the anti-entropy round with `side` if that peer has not opened its snapshot yet. Returns
/// false if it has, or if the round is with another peer.
fn try_cancel_unopened(
    round: &mut Option<AntiEntropyRound>,
    group: &Group,
    side: ReplicationEndpoint,
) -> bool {
    let is_logged = logged_snapshot(group).is_some();
    let is_opening = round
        .as_ref()
        .is_none_or(|round| round.side == side && round.phase == AntiEntropyPhase::Opening);
    if is_opening && !is_logged {
        *round = None;
    }
    is_opening && !is_logged
}

fn logged_snapshot(group: &Group) -> Option<VersionVector> {
    let compare = group.shard()?.meta().anti_entropy.as_ref()?;
    Some(compare.snapshot.clone())
}

/// Ends an anti-entropy round whose start is in the log but for which no peer is left, by proposing
/// a round with an empty version vector that ends immediately.
///
/// This happens if a round had begun just as an alter moved the keyspace's name from the old groups
/// to the new ones. The name moves only once this group has all the data, so nothing is missing. It also
/// happens if all remaining peers are in lost zones, so that what is missing can never arrive.
fn abandon_logged_round(proposer: &mut Proposer<'_>, source: ZoneId) {
    if proposer.queued_ops() > 0 {
        return;
    }
    Mark::AntiEntropyAbandoned.reach();
    let snapshot = VersionVector::new();
    proposer.enqueue(Op::AntiEntropyBegin {
        source,
        snapshot: snapshot.clone(),
    });
    proposer.enqueue(Op::AntiEntropyEnd { snapshot });
}

/// Returns `op`, changed to also revive versions that expired here too early, if it is a join and
/// the group supports that. An initial copy also skips the op ids that the versions carry, because
/// there is one for every key, however old.
fn with_join_options(
    op: Op,
    group: &Group,
    side: ReplicationEndpoint,
    context: &ReplicationContext<'_>,
) -> Op {
    if let Op::AntiEntropyJoin {
        snapshot,
        from,
        to,
        states,
    } = op
    {
        let join = Box::new(AntiEntropyJoinAtOp {
            expires_after_ms: revival_threshold_ms(context),
            snapshot,
            from,
            to,
            states,
        });
        return if is_initial_copy(group, side, context.catalog) {
            Op::AntiEntropyCopy(join)
        } else {
            Op::AntiEntropyJoinAt(join)
        };
    }
    op
}

/// Returns the threshold for reviving versions that expired here too early: a version with a later
/// expiry time is certainly still live, whichever clock another zone uses.
///
/// Returns `u64::MAX`, which revives no version, while the time on which the nodes' clocks agree is
/// unknown.
fn revival_threshold_ms(context: &ReplicationContext<'_>) -> u64 {
    let limit_ms = context.now.wall_ms.saturating_add(CLOCK_SKEW_MS_MAX);
    if context.is_clock_certain {
        limit_ms
    } else {
        u64::MAX
    }
}

/// Returns the peer after `side` in round-robin order.
fn next_peer(
    context: &ReplicationContext<'_>,
    group: &Group,
    side: ReplicationEndpoint,
) -> ReplicationEndpoint {
    let sides: Vec<ReplicationEndpoint> = repair_sources(context.catalog, group.id)
        .map(|other| other.id.into())
        .collect();
    let after = sides.iter().copied().find(|other| *other > side);
    after.or(sides.first().copied()).unwrap_or(side)
}
