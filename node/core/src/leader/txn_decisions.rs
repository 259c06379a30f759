//! The leader's part in completing transactions over several shards, which must continue even if
//! the coordinator has failed.
//!
//! The *anchor* shard of a transaction stores the decision to commit it. Its leader sends that
//! decision to the other participating shards until all have applied it. A participant's leader
//! queries the anchor about prepared transactions that have no decision yet.
//! `transactions::recovery` describes the protocol.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::request::Response;
use crate::api::transaction::{TransactionId, TxnDecision};
use crate::api::write::ProposalWaiter;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::limits::{PREPARE_MS_MAX, QUERY_OUTCOME_AFTER_MS};
use crate::log::command::Op;
use crate::log::two_phase::ResolveOp;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::shard::Shard;
use crate::time::Now;
use crate::tracker::wait_reason::InternalWait;
use crate::tracker::{CallTarget, InternalCall};

/// How long the leader waits for a participating shard's response before it sends a transaction's
/// commit decision again.
const RESOLVE_RETRY_MS: u64 = 500;

/// The maximum number of commit decisions that a group sends in one tick, and of undecided
/// transactions that it asks about. The rest wait for the next tick.
const PER_TICK_MAX: usize = 512;

/// The number of fully delivered commit decisions that are removed by one `ForgetDecisions` log
/// entry.
const FORGET_MAX: usize = 256;

/// The decision that is reported for a transaction attempt if the shard that stored the real
/// decision has since lost its disk.
///
/// The client may already have been notified of a commit, and the participants' prepared writes are
/// all that remains of the transaction, so they are committed. Index 0 distinguishes this verdict,
/// because no log entry has that index.
const DISK_LOST_VERDICT: TxnDecision = TxnDecision::Committed {
    succeeded: true,
    index: 0,
};

/// A leader's unfinished two-phase commit work: the commit decisions that it is sending to other
/// shards, and the timers for asking about the outcome of its own prepared transactions.
#[derive(Debug, Default)]
pub(crate) struct PendingDecisions {
    deliveries: BTreeMap<TransactionId, DecisionDelivery>,
    /// The decisions that every participant has applied, to be removed by the next
    /// `ForgetDecisions` entry.
    completed: Vec<TransactionId>,
    /// For each prepared transaction, the next time to ask the shard that decides it whether it has
    /// committed.
    inquire_due_ns: BTreeMap<TransactionId, u64>,
}

/// The progress of sending one commit decision to its participants.
#[derive(Debug)]
struct DecisionDelivery {
    verdict: TxnDecision,
    remaining: BTreeSet<ShardId>,
    sent_ns: u64,
    forget_queued_ns: u64,
}

impl DecisionDelivery {
    fn is_due(&self, now: Now) -> bool {
        let last = Now {
            mono_ns: self.sent_ns.max(self.forget_queued_ns),
            ..now
        };
        now.mono_ns >= last.after_ms(RESOLVE_RETRY_MS)
    }
}

impl PendingDecisions {
    /// Returns whether there is no transaction decision to send, to remove from the shard, or to
    /// wait for.
    pub(super) fn is_empty(&self) -> bool {
        self.deliveries.is_empty() && self.completed.is_empty() && self.inquire_due_ns.is_empty()
    }

    /// Starts to send a transaction's stored commit decision to the participating shards. Returns
    /// the `Resolve` calls to make.
    fn start_delivery(
        &mut self,
        node: &NodeContext,
        shard: &Shard,
        id: TransactionId,
    ) -> Vec<InternalCall> {
        let Some((at, decided)) = shard.locks().commit_decisions().get(&id) else {
            return Vec::new();
        };
        let delivery = DecisionDelivery {
            verdict: TxnDecision::Committed {
                succeeded: decided.succeeded,
                index: *at,
            },
            remaining: decided.others.iter().copied().collect(),
            sent_ns: 0,
            forget_queued_ns: 0,
        };
        self.deliveries.insert(id, delivery);
        self.send_to_remaining(node, shard.group(), id)
    }

    fn send_to_remaining(
        &mut self,
        node: &NodeContext,
        anchor: GroupId,
        id: TransactionId,
    ) -> Vec<InternalCall> {
        let Some(delivery) = self.deliveries.get_mut(&id) else {
            return Vec::new();
        };
        delivery.sent_ns = node.now.mono_ns;
        let (verdict, remaining) = (delivery.verdict, delivery.remaining.iter());
        let calls = remaining.filter_map(|shard| {
            let request = InternalRequest::Resolve {
                keyspace: anchor.keyspace,
                shard: *shard,
                id,
                verdict,
            };
            let shard = *shard;
            Some(InternalCall::new(
                CallTarget::Leader(node.serving_group(anchor.keyspace, shard)?),
                request,
                (
                    InternalWait::DecisionAck { anchor, id, shard },
                    node.now
                        .after_ms(node.request_timeout_ms(anchor, PREPARE_MS_MAX)),
                ),
            ))
        });
        calls.collect()
    }

    /// Records that a participant has applied a decision. Returns a `ForgetDecisions` operation
    /// once `FORGET_MAX` decisions have been applied by all their participants.
    fn record_resolved(&mut self, id: TransactionId, shard: ShardId) -> Option<Op> {
        let delivery = self.deliveries.get_mut(&id)?;
        delivery.remaining.remove(&shard);
        if !delivery.remaining.is_empty() {
            return None;
        }
        Mark::TxnResolvedEverywhere.reach();
        self.completed.push(id);
        (self.completed.len() >= FORGET_MAX).then(|| self.take_forget_op())?
    }

    /// Returns the `ForgetDecisions` operation for the decisions that all participants have
    /// applied, if there are any.
    fn take_forget_op(&mut self) -> Option<Op> {
        let ids = std::mem::take(&mut self.completed);
        (!ids.is_empty()).then_some(Op::ForgetDecisions { ids })
    }

    /// Resumes the delivery of commit decisions made by former leaders, and resends those that have
    /// not been acknowledged. Skips the transaction attempts for which `is_coordinated` is true,
    /// because their coordinator is still active.
    fn retry_deliveries(
        &mut self,
        node: &NodeContext,
        shard: &Shard,
        is_coordinated: impl Fn(&TransactionId) -> bool,
    ) -> Vec<InternalCall> {
        let decided = shard.locks().commit_decisions();
        let due = decided.keys().filter(|id| {
            let delivery = self.deliveries.get(id);
            delivery.is_none_or(|delivery| delivery.is_due(node.now)) && !is_coordinated(id)
        });
        let due: Vec<TransactionId> = due.take(PER_TICK_MAX).copied().collect();
        let mut calls = Vec::new();
        for id in due {
            match self.deliveries.get_mut(&id) {
                None => calls.extend(self.start_delivery(node, shard, id)),
                Some(delivery) if delivery.remaining.is_empty() => {
                    delivery.forget_queued_ns = node.now.mono_ns;
                    self.completed.push(id);
                }
                Some(_) => calls.extend(self.send_to_remaining(node, shard.group(), id)),
            }
        }
        self.deliveries.retain(|id, _| decided.contains_key(id));
        calls
    }

    /// Returns the `QueryOutcome` calls for transactions that have been prepared for a while
    /// without a verdict.
    fn send_due_inquiries(&mut self, node: &NodeContext, shard: &Shard) -> Vec<InternalCall> {
        let (group, prepared) = (shard.group(), shard.locks().prepared());
        self.inquire_due_ns
            .retain(|id, _| prepared.contains_key(id));
        let next_due_ns = node.now.after_ms(QUERY_OUTCOME_AFTER_MS);
        let mut calls = Vec::new();
        for (id, part) in prepared {
            let due_ns = self.inquire_due_ns.entry(*id).or_insert(next_due_ns);
            if *due_ns > node.now.mono_ns || calls.len() >= PER_TICK_MAX {
                continue;
            }
            *due_ns = next_due_ns;
            Mark::TxnOutcomeQueried.reach();
            let Some(anchor) = node.serving_group(group.keyspace, part.anchor) else {
                continue;
            };
            let request = InternalRequest::QueryOutcome {
                keyspace: group.keyspace,
                shard: part.anchor,
                id: *id,
            };
            calls.push(InternalCall::new(
                CallTarget::Leader(anchor),
                request,
                (
                    InternalWait::Inquiry { group, id: *id },
                    node.now
                        .after_ms(node.request_timeout_ms(anchor, PREPARE_MS_MAX)),
                ),
            ));
        }
        calls
    }

    /// Starts to send a transaction's commit decision to the participating shards, right after this
    /// shard has applied it. Returns the calls to make.
    pub(crate) fn deliver_decision(
        &mut self,
        group: &Group,
        node: &NodeContext,
        id: TransactionId,
    ) -> Vec<InternalCall> {
        let Some(shard) = group.shard() else {
            return Vec::new();
        };
        self.start_delivery(node, shard, id)
    }

    /// Handles the result of a `Resolve` call. Success means that the participant has applied the
    /// decision; after a failure, a later tick resends it.
    pub(crate) fn handle_resolve_response(
        &mut self,
        proposer: &mut Proposer<'_>,
        id: TransactionId,
        shard: ShardId,
        result: &Result<Response, Error>,
    ) {
        let forget_op = result.is_ok().then(|| self.record_resolved(id, shard));
        if let Some(op) = forget_op.flatten().filter(|_| proposer.is_leader()) {
            proposer.enqueue(op);
        }
    }

    /// Runs the leader's periodic work for two-phase commit: removes fully delivered decisions,
    /// resends unacknowledged ones, and asks for the outcome of prepared transactions. Returns the
    /// calls to make.
    pub(crate) fn tick_decisions(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        is_coordinated: impl Fn(&TransactionId) -> bool,
    ) -> Vec<InternalCall> {
        if !proposer.has_applied_in_term() {
            return Vec::new();
        }
        if let Some(op) = self.take_forget_op() {
            proposer.enqueue(op);
        }
        let Some(shard) = proposer.shard() else {
            return Vec::new();
        };
        let mut calls = self.retry_deliveries(node, shard, is_coordinated);
        calls.extend(self.send_due_inquiries(node, shard));
        calls
    }
}

/// Handles the response to a query for the outcome of a prepared transaction, from the shard that
/// decides it. If the response contains a decision, proposes to commit or abort this shard's part
/// accordingly.
pub(crate) fn handle_inquiry_response(
    proposer: &mut Proposer<'_>,
    id: TransactionId,
    result: &Result<Response, Error>,
) {
    let part = proposer
        .shard()
        .and_then(|shard| shard.locks().prepared().get(&id));
    if let Some(part) = part
        && proposer.is_leader()
        && let Ok(Response::Internal(inner)) = result
        && let InternalResponse::Outcome(Some(verdict)) = **inner
    {
        let verdict = match verdict {
            // Whether the other shards' comparisons held is no longer known, so use this shard's
            // result.
            DISK_LOST_VERDICT => TxnDecision::Committed {
                succeeded: part.comparisons_hold,
                index: 0,
            },
            TxnDecision::Committed { .. } | TxnDecision::Aborted => verdict,
        };
        proposer.enqueue(Op::Resolve(ResolveOp {
            id,
            verdict,
            waiter: ProposalWaiter::default(),
        }));
    }
}

/// Returns whether the transaction attempt `id` committed or aborted, or `None` while this core is
/// still coordinating it. The caller must have confirmed that this node leads the shard that
/// decides the transaction.
pub(crate) fn find_verdict(
    group: &Group,
    id: TransactionId,
    is_coordinated: bool,
) -> Option<TxnDecision> {
    let decided = group
        .shard()
        .and_then(|shard| shard.locks().commit_decisions().get(&id));
    if let Some((at, decided)) = decided {
        return Some(TxnDecision::Committed {
            succeeded: decided.succeeded,
            index: *at,
        });
    }
    if id.is_older_than(group.id) {
        return Some(DISK_LOST_VERDICT);
    }
    (!is_coordinated).then_some(TxnDecision::Aborted)
}
