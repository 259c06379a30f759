//! Handles the sender's responses in a round, and proposes the differences that they contain.

use bytes::Bytes;

use super::{AntiEntropyPhase, AntiEntropyReceiver, logged_snapshot};
use crate::api::inputs_outputs::OperatorNotice;
use crate::api::peer_message::{RangeStates, ReplicationMessage};
use crate::api::restart_reason::RestartReason;
use crate::consensus::{Group, Proposer};
use crate::ids::{NodeId, ReplicationEndpoint};
use crate::replication::ReplicationContext;
use crate::replication::receiver::EffectReceiver;
use crate::shard::replication::copy_page::CopyPage;
use crate::shard::replication::{anti_entropy, key_comparison};

impl AntiEntropyReceiver {
    /// Handles an anti-entropy response, or a `NeedsAntiEntropy`, from `node` of the peer `side`.
    pub(in crate::replication) fn handle_response(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        (side, node): (ReplicationEndpoint, NodeId),
        body: ReplicationMessage,
        context: &mut ReplicationContext<'_>,
    ) {
        if self.try_start_or_skip(proposer.group(), receiver, side, &body, context) {
            return;
        }
        let round = self.round.as_mut();
        let Some(round) = round.filter(|round| round.accepts(side, node, &body)) else {
            return;
        };
        round.joins.share = context.anti_entropy_share;
        let session = round.session;
        match (body, round.phase.clone()) {
            (
                ReplicationMessage::AntiEntropyOpened {
                    session: id,
                    snapshot,
                },
                AntiEntropyPhase::Opening,
            ) if id == session => {
                round.view_node = Some(node);
                round.phase = AntiEntropyPhase::AwaitingEffects(snapshot);
                round.begin_when_due(proposer, receiver, context);
            }
            (
                ReplicationMessage::AntiEntropyRanges {
                    session: id,
                    from,
                    ranges,
                },
                AntiEntropyPhase::FetchingHashes(expected),
            ) if id == session && from == expected => {
                round.ranges.extend(from, ranges);
                self.continue_with(None, proposer.group(), receiver, context);
            }
            (
                ReplicationMessage::AntiEntropyCopied {
                    session: id,
                    plain,
                    others,
                },
                AntiEntropyPhase::Copying(expected),
            ) if id == session && others.from == expected => {
                self.propose_page(proposer, receiver, CopyPage { plain, others }, context);
            }
            (
                response,
                phase @ (AntiEntropyPhase::ComparingKeys(_) | AntiEntropyPhase::FetchingStates(..)),
            ) if !matches!(response, ReplicationMessage::AntiEntropyLost { .. }) => {
                if let Some((fetched, rest)) = match_states(session, phase, response) {
                    self.propose_joins(proposer, fetched, context);
                    self.continue_with(rest, proposer.group(), receiver, context);
                }
            }
            (
                response @ ReplicationMessage::AntiEntropyOpIds { .. },
                AntiEntropyPhase::FetchingOpIds(expected),
            ) => {
                self.handle_op_ids(proposer, receiver, &expected, response, context);
            }
            // The sender has no capacity for a view yet, or the view is no longer needed.
            (
                ReplicationMessage::AntiEntropyLost { .. },
                AntiEntropyPhase::Opening | AntiEntropyPhase::Ending,
            ) => {}
            (ReplicationMessage::AntiEntropyLost { session: id }, _) if id == session => {
                // The next tick restarts the round if it is logged. Otherwise the next
                // `NeedsAntiEntropy` does.
                self.cancel_round(RestartReason::ViewLost);
            }
            // Ignore duplicate and outdated responses.
            (_, _) => {}
        }
    }

    /// Handles the messages that start a round (`NeedsAntiEntropy`) or show that it is unnecessary
    /// (a mirror offers a snapshot whose writes this group already holds). Returns whether the
    /// message was one of these.
    fn try_start_or_skip(
        &mut self,
        group: &Group,
        receiver: &mut EffectReceiver,
        side: ReplicationEndpoint,
        body: &ReplicationMessage,
        context: &mut ReplicationContext<'_>,
    ) -> bool {
        if *body == ReplicationMessage::NeedsAntiEntropy {
            if let Some(round) = self.round.as_mut() {
                round.is_precaution = false;
            }
            if !self.completed.is_settling(context.now) {
                self.start_round(group, receiver, side, context);
            }
            return true;
        }
        let ReplicationMessage::AntiEntropyOpened { snapshot, .. } = body else {
            return false;
        };
        let is_unnecessary = self
            .seeding
            .try_complete_seed(group, side, snapshot, context.catalog);
        if is_unnecessary {
            self.round = None;
        }
        is_unnecessary
    }

    /// Proposes to merge the fetched sibling sets into the shard.
    fn propose_joins(
        &mut self,
        proposer: &mut Proposer<'_>,
        fetched: Vec<RangeStates>,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(snapshot) = logged_snapshot(proposer.group()) else {
            // An applied entry has already ended this round.
            self.round = None;
            return;
        };
        if !fetched
            .iter()
            .all(|range| anti_entropy::are_states_valid(&range.states))
        {
            self.cancel_round(RestartReason::Failed);
            let detail = format!(
                "anti-entropy repair of Raft group {} failed: cannot decode the keys and versions received from another zone",
                proposer.id()
            );
            context.out.notices.push(OperatorNotice::Damaged { detail });
            return;
        }
        let Some(round) = self.round.as_mut() else {
            return;
        };
        for range in fetched {
            round.joins.push_states(&snapshot, range);
        }
        round.propose_ready(proposer, context);
    }

    /// Proposes to store a page of an initial copy, and requests the next one.
    fn propose_page(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        CopyPage { plain, others }: CopyPage,
        context: &mut ReplicationContext<'_>,
    ) {
        let (next, table_bytes) = if others.to.is_empty() {
            (AntiEntropyPhase::FetchingOpIds(Bytes::new()), 0)
        } else {
            let table_bytes = context.config.bounds.table_bytes();
            (AntiEntropyPhase::Copying(others.to.clone()), table_bytes)
        };

        let others = Some(others).filter(|others| !others.states.is_empty());
        self.propose_joins(proposer, others.into_iter().collect(), context);
        if let Some((round, snapshot)) = self.round.as_mut().zip(logged_snapshot(proposer.group()))
        {
            round.joins.push_page(snapshot, plain, table_bytes);
            round.propose_ready(proposer, context);
            self.continue_with(Some(next), proposer.group(), receiver, context);
        }
    }

    /// Sends the request of the phase `rest`, or else that for the next ranges.
    pub(super) fn continue_with(
        &mut self,
        rest: Option<AntiEntropyPhase>,
        group: &Group,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(round) = self.round.as_mut() else {
            return;
        };
        let phase = rest.map_or_else(|| round.compare_ranges(group, context), Ok);
        let Some(phase) = context.out.ok_or_report(phase) else {
            // The round must not end without the ranges that have left the queue.
            self.cancel_round(RestartReason::Failed);
            return;
        };

        (round.phase, round.attempts) = (phase, 0);
        self.send_request(group, receiver, context);
    }

    /// Proposes to store a page of op ids received from the sender. Then requests the next page, or
    /// proposes the end of the anti-entropy round.
    fn handle_op_ids(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut EffectReceiver,
        expected: &Bytes,
        response: ReplicationMessage,
        context: &mut ReplicationContext<'_>,
    ) {
        let round = self.round.as_mut();
        let (
            Some(round),
            ReplicationMessage::AntiEntropyOpIds {
                session,
                from,
                next,
                floor_ms,
                operations,
            },
        ) = (round, response)
        else {
            return;
        };
        if session != round.session || from != *expected {
            return;
        }
        round.attempts = 0;
        let side = round.side;
        let floor_ms = floor_to_adopt(proposer.group(), side, floor_ms);
        let Some(snapshot) = logged_snapshot(proposer.group()) else {
            // An applied entry has already ended this round.
            self.round = None;
            return;
        };
        round.joins.push_op_ids(&snapshot, floor_ms, &operations);
        round.propose_ready(proposer, context);
        if next.is_empty() {
            round.phase = AntiEntropyPhase::Ending;
            round.joins.push_end(snapshot);
            round.propose_ready(proposer, context);
        } else {
            round.phase = AntiEntropyPhase::FetchingOpIds(next);
            self.send_request(proposer.group(), receiver, context);
        }
    }
}

/// Returns the key states in `response`, and the phase that fetches those that did not fit. Returns
/// `None` unless it responds to the request of `phase` in the round `expected_session`.
fn match_states(
    expected_session: u64,
    phase: AntiEntropyPhase,
    response: ReplicationMessage,
) -> Option<(Vec<RangeStates>, Option<AntiEntropyPhase>)> {
    match (response, phase) {
        (
            ReplicationMessage::AntiEntropyDifferences {
                session,
                from,
                differences,
                next,
            },
            AntiEntropyPhase::ComparingKeys(ranges),
        ) if session == expected_session && ranges.first()?.from == from => {
            let rest = next.map(|next| key_comparison::remainder(ranges, &next));
            Some((differences, rest.map(AntiEntropyPhase::ComparingKeys)))
        }
        (
            ReplicationMessage::AntiEntropyStates {
                session,
                from,
                to,
                states,
            },
            AntiEntropyPhase::FetchingStates(expected, end),
        ) if session == expected_session && from == expected => {
            let rest = (to != end).then(|| AntiEntropyPhase::FetchingStates(to.clone(), end));
            Some((vec![RangeStates { from, to, states }], rest))
        }
        (_, _) => None,
    }
}

/// Returns the op id floor (the oldest operation timestamp for which retries are recognized) to
/// adopt from the peer `side`, or 0 for none.
///
/// Within one keyspace, each zone deduplicates only its own retries. A group that takes over from
/// another keyspace must handle all retries of that keyspace.
fn floor_to_adopt(group: &Group, side: ReplicationEndpoint, floor_ms: u64) -> u64 {
    let takes_over = side.keyspace != group.id.keyspace;
    if takes_over { floor_ms } else { 0 }
}
