//! The two-phase commit coordinator for transactions over several shards. It runs on the leader of
//! the anchor shard, which stores the decision.
//!
//! ```text
//! client -> anchor's leader: Transact
//!           participants   : Prepare  (check, lock and log, in parallel)     -> votes
//!           anchor         : Decide   (check and apply its own part; this
//!                                      log entry is the commit point)
//! client <- anchor's leader: Transacted
//!           participants   : Resolve  (apply, unlock and log)                -> Resolved
//!           anchor         : Forget   (log)
//! ```
//!
//! The coordinator's state is not durable. It exists only in the memory of the leader that started
//! the attempt, and is lost with the leadership. A decision is stored in the anchor's log, and
//! `recovery` delivers it to the participants. An attempt without a decision will never get one,
//! which the participants learn by querying the anchor (presumed abort).
//!
//! Invariants:
//! * a client receives exactly one response;
//! * `Decide` is proposed at most once per attempt, in the term in which the attempt began;
//! * no client or participant is notified of a commit before the decision is written.

use std::collections::BTreeMap;
use std::ops::Add;

use meridian_causal::OpId;
use rand::Rng;

use crate::api::growth::PartGrowth;
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::request::{Request, Response};
use crate::api::stored_reads::retry_part;
use crate::api::transaction::{
    ActionResult, Transaction, TransactionComparison, TransactionId, TransactionPart,
    TransactionResult, TxnDecision, WrittenParts,
};
use crate::consensus::{Group, RequestPath};
use crate::core::Core;
use crate::error::{EffectStatus, Error};
use crate::ids::{GroupId, NodeId, ShardId};
use crate::leader::zone_progress::ZoneReplicationProgress;
use crate::limits::{COORDINATIONS_MAX, PREPARE_MS_MAX};
use crate::log::command::Op;
use crate::log::two_phase::{DecideOp, TransactOp};
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::requests::size_quota;
use crate::requests::validate_write::admit_transaction;
use crate::shard::action_results;
use crate::tracker::wait_reason::{CommitWait, InternalWait, WaitReason};
use crate::tracker::waiters::Waiter;
use crate::tracker::{CallTarget, InternalCall, RequestTracker, RoutedRequest};
use crate::transactions::attempts::CoordinatedAttempt;

/// The maximum number of times that a `Prepare` is redirected to a participant's new leader.
const PREPARE_REDIRECTS_MAX: u32 = 3;

/// Validates a transaction, checks that its anchor `group` accepts it, and returns its parts.
fn admit_and_split(
    group: &Group,
    node: &NodeContext,
    transaction: &Transaction,
) -> Result<BTreeMap<ShardId, TransactionPart>, Error> {
    NodeContext::check_transaction(transaction)?;
    let parts = node.split_transaction(transaction)?;

    let own = parts.get(&group.id.shard).filter(|_| parts.len() == 1);
    let actions = transaction.then.iter().chain(&transaction.otherwise);
    admit_transaction(group, node, actions, own)
        .or_else(|error| group.review_rejection(node, transaction.op_id, error))?;
    Ok(parts)
}

impl Core {
    /// Handles a transaction that `zones` zones must have, at the leader of its anchor shard.
    pub(crate) fn handle_transaction(
        &mut self,
        routed: RoutedRequest,
        transaction: Transaction,
        zones: u16,
    ) {
        if zones == 1 {
            self.start_commit(routed, transaction);
        } else {
            self.start_commit_with_level(routed, transaction, zones);
        }
    }

    /// Handles the result of a step of a transaction that this core coordinates.
    pub(crate) fn handle_commit_step(&mut self, wait: CommitWait, result: Result<Response, Error>) {
        match wait {
            CommitWait::Vote {
                id,
                shard,
                attempts,
            } => self.handle_vote(id, shard, attempts, result),
            CommitWait::Decision { id, group } => self.handle_decision(id, group, result),
            CommitWait::LevelCommit(commit) => self.handle_level_commit(*commit, result),
            CommitWait::ShardLevel { id, shard } => self.handle_shard_level(id, shard, result),
        }
    }

    /// Proposes a single-shard transaction as one log entry. Any other starts a two-phase commit.
    pub(super) fn start_commit(&mut self, routed: RoutedRequest, transaction: Transaction) {
        let Some(group) = self.groups.group(routed.group) else {
            return;
        };
        let mut parts = match admit_and_split(group, &self.node, &transaction) {
            Ok(parts) => parts,
            Err(error) => {
                self.tracker.respond(routed.origin, Err(error));
                return;
            }
        };
        if parts.len() > 1 && !self.is_repeated_transaction(routed.group, transaction.op_id) {
            if let Some(group) = self.groups.group_mut(routed.group) {
                group.count_write(&self.node, routed.origin, RequestPath::LeaderCommit);
            }
            self.start_coordination(routed, transaction, parts);
            return;
        }
        let (id, op_id) = (routed.group, transaction.op_id);
        let part = if parts.len() > 1 {
            retry_part(&transaction)
        } else {
            parts.remove(&id.shard).unwrap_or_default()
        };
        self.with_proposer(id, |proposer, node, tracker| {
            if let Some(ticket) = tracker.register_request(&routed, WaitReason::Write(id, op_id, 1))
            {
                proposer.enqueue(Op::Transact(Box::new(TransactOp {
                    op_id,
                    part,
                    waiter: node.proposal_waiter(ticket),
                })));
            }
        });
    }

    /// Returns whether an earlier attempt of the transaction with this op id has taken effect. If
    /// so, no participant needs to be contacted. The response comes from an entry in the
    /// coordinating shard's log.
    fn is_repeated_transaction(&self, group: GroupId, op_id: OpId) -> bool {
        let shard = self.groups.group(group).and_then(Group::shard);
        let known = shard.map(|shard| shard.has_op_id(&*self.node.engine, op_id));
        known.is_some_and(|known| known.unwrap_or(false))
    }

    /// Returns the results that an earlier attempt of a transaction has stored with its op id.
    fn stored_results(
        &self,
        group: GroupId,
        transaction: &Transaction,
        succeeded: bool,
    ) -> Vec<ActionResult> {
        let branch = if succeeded {
            &transaction.then
        } else {
            &transaction.otherwise
        };
        let shard = self.groups.group(group).and_then(Group::shard);
        let record = shard.map(|shard| shard.load_op_id(&*self.node.engine, transaction.op_id));
        let record = record.and_then(|record| self.node.ok_or_report(record).flatten());
        record.map_or_else(Vec::new, |record| record.result.transaction_results(branch))
    }

    fn start_coordination(
        &mut self,
        routed: RoutedRequest,
        transaction: Transaction,
        parts: BTreeMap<ShardId, TransactionPart>,
    ) {
        if self.coordinations.open.len() >= COORDINATIONS_MAX {
            let what = "the table of active transactions".to_owned();
            self.tracker
                .respond(routed.origin, Err(Error::Overloaded { what }));
            return;
        }
        let op_key = (transaction.keyspace, transaction.op_id.id);
        if let Some(attempt) = self
            .coordinations
            .by_op_id
            .get(&op_key)
            .and_then(|id| self.coordinations.open.get_mut(id))
        {
            // The result of another transaction with this op id would not be true of this one.
            if attempt.transaction != transaction {
                let op_id = transaction.op_id;
                self.tracker
                    .respond(routed.origin, Err(Error::OutcomeUnknown { op_id }));
                return;
            }
            attempt.origins.push(routed.origin);
            attempt.deadline_ns = attempt.deadline_ns.max(routed.deadline_ns);
            return;
        }
        let id = TransactionId::new(routed.group, self.rng.random());
        self.coordinations.by_op_id.insert(op_key, id);

        let coordination = CoordinatedAttempt {
            written_parts: WrittenParts::count(parts.values()),
            origins: vec![routed.origin],
            deadline_ns: routed.deadline_ns,
            anchor: routed.group,
            term: self.groups.group(routed.group).map_or(0, Group::term),
            transaction,
            growths: size_quota::needs_measuring(&self.node, routed.group, parts.values())
                .then(BTreeMap::new),
            parts,
            votes: BTreeMap::new(),
            is_deciding: false,
        };
        let participants = if coordination.growths.is_some() {
            coordination.parts.keys().copied().collect()
        } else {
            coordination.participants()
        };
        let other = self.coordinations.open.insert(id, coordination);
        assert!(
            other.is_none(),
            "internal error: two attempts have the same transaction id"
        );
        Mark::TxnBegan.reach();
        for shard in participants {
            self.send_prepare(id, shard, 0);
        }
    }

    fn send_prepare(&mut self, id: TransactionId, shard: ShardId, redirects: u32) {
        let Some(attempt) = self.coordinations.open.get(&id) else {
            return;
        };
        let keyspace = attempt.transaction.keyspace;
        let request = attempt.prepare_request(id, shard);
        let timeout_ms = self.node.request_timeout_ms(attempt.anchor, PREPARE_MS_MAX);
        let deadline_ns = self.node.now.after_ms(timeout_ms);
        let wait = InternalWait::Commit(CommitWait::Vote {
            id,
            shard,
            attempts: redirects,
        });
        match self.node.serving_group(keyspace, shard) {
            Some(group) => {
                self.send_internal(InternalCall::new(
                    CallTarget::Leader(group),
                    request,
                    (wait, deadline_ns),
                ));
            }
            None => self.abort_attempt(id, Error::KeyspaceNotFound),
        }
    }

    /// Records the measured effect of one part. After the last, prepares the parts unless they add data together.
    fn handle_growth(&mut self, id: TransactionId, shard: ShardId, growth: PartGrowth) {
        let Some(attempt) = self.coordinations.open.get_mut(&id) else {
            return;
        };
        let is_complete = |growths: &mut BTreeMap<_, _>| {
            growths.insert(shard, growth);
            growths.len() == attempt.parts.len()
        };
        let Some(growths) = attempt.growths.take_if(is_complete) else {
            return;
        };

        Mark::TxnMeasured.reach();
        let total = growths.into_values().fold(PartGrowth::NONE, Add::add);
        if let Err(error) = size_quota::judge(
            &self.node,
            attempt.anchor,
            total,
            attempt.has_no_else_branch(),
        ) {
            return self.abort_attempt(id, error);
        }
        for shard in attempt.participants() {
            self.send_prepare(id, shard, 0);
        }
    }

    /// Handles a participant's response to `Prepare`. Proposes the decision after the last vote,
    /// follows a leader redirect, or aborts the attempt.
    fn handle_vote(
        &mut self,
        id: TransactionId,
        shard: ShardId,
        redirects: u32,
        result: Result<Response, Error>,
    ) {
        let Some(attempt) = self.coordinations.open.get_mut(&id) else {
            return;
        };
        let error = match result {
            Ok(Response::Internal(inner)) if matches!(*inner, InternalResponse::Voted(_)) => {
                if let InternalResponse::Voted(vote) = *inner {
                    attempt.votes.insert(shard, vote);
                }
                if attempt.votes.len() + 1 < attempt.parts.len() {
                    Mark::TxnVoted.reach();
                } else {
                    self.propose_decision(id);
                }
                return;
            }
            Ok(Response::Internal(inner)) if let InternalResponse::Growth(growth) = *inner => {
                return self.handle_growth(id, shard, growth);
            }
            Ok(_) => shard_timeout_error(),
            Err(Error::OpIdReused { .. }) => return self.pass_to_former_anchor(id, shard),
            Err(error) => error,
        };
        let has_leader_hint = matches!(error, Error::NotLeader { leader: Some(_) });
        if has_leader_hint && redirects < PREPARE_REDIRECTS_MAX {
            self.send_prepare(id, shard, redirects + 1);
            return;
        }
        let is_unknown = matches!(
            error,
            Error::OutcomeUnknown { .. } | Error::DeadlineExceeded { .. } | Error::Poisoned
        );
        let error = if is_unknown {
            // The vote may be in the participant's log, but no decision has been made and none will
            // be.
            shard_timeout_error()
        } else {
            error
        };
        self.abort_attempt(id, error);
    }

    /// Proposes a transaction's decision to the coordinating shard's Raft log, once all
    /// participants have voted. The outcome then depends on that shard's own part of the
    /// transaction.
    fn propose_decision(&mut self, id: TransactionId) {
        Mark::TxnDeciding.reach();
        let Some(attempt) = self.coordinations.open.get(&id) else {
            return;
        };
        let anchor = attempt.anchor;
        let group = self.groups.group(anchor);
        let is_leader =
            group.is_some_and(|group| group.is_leader() && group.term() == attempt.term);
        if !is_leader {
            self.abort_attempt(id, Error::NotLeader { leader: None });
            return;
        }
        let waiter = Waiter::internal(
            InternalWait::Commit(CommitWait::Decision { id, group: anchor }),
            u64::MAX,
        );
        let Some(ticket) = self.tracker.register_waiter(waiter) else {
            return;
        };
        let waiter = self.node.proposal_waiter(ticket);
        let Some(attempt) = self.coordinations.open.get_mut(&id) else {
            return;
        };
        attempt.is_deciding = true;
        let (others, others_hold) = (attempt.participants(), attempt.all_votes_hold());
        let op = DecideOp {
            id,
            op_id: attempt.transaction.op_id,
            part: attempt
                .parts
                .get(&anchor.shard)
                .cloned()
                .unwrap_or_default(),
            others,
            others_hold,
            abort_on_mismatch: attempt.has_no_else_branch(),
            waiter,
        };
        let op = Op::DecideWithReads(
            Box::new(op),
            Box::new(attempt.participant_reads()),
            attempt.written_parts,
        );
        self.with_proposer(anchor, |proposer, _, _| {
            proposer.enqueue(op);
        });
        if self.node.config.injected_bugs.decide_before_durable.is_on() {
            let verdict = TxnDecision::Committed {
                succeeded: others_hold,
                index: 0,
            };
            if let Some(attempt) = self.coordinations.open.remove(&id) {
                self.send_verdict(id, &attempt, verdict);
                self.coordinations.open.insert(id, attempt);
            }
        }
    }

    /// Handles the result of proposing a transaction's decision. Either the log entry has been
    /// applied and written, or this node can no longer observe its outcome.
    fn handle_decision(
        &mut self,
        id: TransactionId,
        group: GroupId,
        result: Result<Response, Error>,
    ) {
        let Some(mut attempt) = self.coordinations.close(id) else {
            return;
        };
        match result {
            Ok(Response::Transacted(mut transacted)) => {
                if transacted.repeated {
                    // The log entry has only the anchor's actions, so its results are incomplete.
                    transacted.results =
                        self.stored_results(group, &attempt.transaction, transacted.succeeded);
                    self.send_verdict(id, &attempt, TxnDecision::Aborted);
                } else {
                    let sharding = self.node.sharding(attempt.transaction.keyspace);
                    transacted.results =
                        merge_results(&attempt, &transacted, |key| sharding.shard_of(key));
                    Mark::TxnAnnounced.reach();
                    let calls = self.with_group(group, |replica, node, _| {
                        replica
                            .leader_state
                            .decisions
                            .deliver_decision(&replica.group, node, id)
                    });
                    self.send_all_internal(calls);
                }
                let origins = std::mem::take(&mut attempt.origins);
                let response = Response::Transacted(transacted);
                self.with_group(group, |replica, node, tracker| {
                    let progress =
                        ZoneReplicationProgress::new(node, &replica.group, &replica.replication);
                    let acks = &mut replica.leader_state.zone_acks;
                    acks.respond_to_transaction(
                        &progress,
                        tracker,
                        attempt.deadline_ns,
                        origins,
                        &response,
                    );
                });
            }
            Ok(_) => {
                let op_id = attempt.transaction.op_id;
                respond_once(
                    &mut attempt,
                    Err(Error::OutcomeUnknown { op_id }),
                    &mut self.tracker,
                );
            }
            Err(error) if error.effect() == EffectStatus::None => {
                self.finish_aborted_attempt(id, attempt, error);
            }
            Err(Error::Poisoned) => {
                respond_once(&mut attempt, Err(Error::Poisoned), &mut self.tracker);
            }
            // The decision may still commit. The participants find out by querying the anchor.
            Err(_) => {
                let op_id = attempt.transaction.op_id;
                respond_once(
                    &mut attempt,
                    Err(Error::OutcomeUnknown { op_id }),
                    &mut self.tracker,
                );
            }
        }
    }

    /// Aborts an attempt whose op id the participant `shard` has committed before op ids determined the anchor. If the
    /// transaction's keys make that shard the anchor, it responds to the retry.
    fn pass_to_former_anchor(&mut self, id: TransactionId, shard: ShardId) {
        let Some(mut attempt) = self.coordinations.close(id) else {
            return;
        };
        let mut retry = attempt.transaction.clone();
        let (keyspace, op_id, deadline_ns) = (retry.keyspace, retry.op_id, attempt.deadline_ns);
        retry
            .compare
            .pop_if(|last| matches!(last, TransactionComparison::Anchor { .. }));
        let sharding = self.node.sharding(keyspace);
        let group = self.node.serving_group(keyspace, shard);
        let group = group.filter(|_| retry.anchor(|key| sharding.shard_of(key)) == shard);
        let target =
            group.and_then(|group| Some((group, self.tracker.presumed_leader(&self.node, group)?)));

        let origins = if target.is_some() {
            std::mem::take(&mut attempt.origins)
        } else {
            Vec::new()
        };
        self.finish_aborted_attempt(id, attempt, Error::OutcomeUnknown { op_id });
        for (origin, (group, leader)) in origins.into_iter().zip(target.into_iter().cycle()) {
            let routed = RoutedRequest {
                origin,
                deadline_ns,
                deadline_capped: false,
                group,
            };
            let request = Request::from(retry.clone());
            if self.node.is_for_this_core(leader, &request) {
                self.dispatch(routed, request);
            } else {
                let waiter = Waiter::for_request(
                    &routed,
                    WaitReason::Forwarded(Error::OutcomeUnknown { op_id }),
                );
                self.tracker
                    .send_request(&self.node, leader, request, waiter);
            }
        }
    }

    /// Aborts a transaction attempt, so that none of its writes take effect. No commit decision has
    /// been made, and none can be made afterwards.
    fn abort_attempt(&mut self, id: TransactionId, error: Error) {
        let Some(attempt) = self.coordinations.close(id) else {
            return;
        };

        // A participant may have rejected this attempt because of the writes of an earlier one.
        let op_id = attempt.transaction.op_id;
        let error = match self.groups.group(attempt.anchor) {
            Some(anchor) => anchor.review_rejection(&self.node, op_id, error).err(),
            None => Some(error),
        };
        self.finish_aborted_attempt(
            id,
            attempt,
            error.unwrap_or(Error::OutcomeUnknown { op_id }),
        );
    }

    fn finish_aborted_attempt(
        &mut self,
        id: TransactionId,
        mut attempt: CoordinatedAttempt,
        error: Error,
    ) {
        Mark::TxnAborted.reach();
        self.send_verdict(id, &attempt, TxnDecision::Aborted);
        respond_once(&mut attempt, Err(error), &mut self.tracker);
    }

    fn send_verdict(
        &mut self,
        id: TransactionId,
        attempt: &CoordinatedAttempt,
        verdict: TxnDecision,
    ) {
        let keyspace = attempt.transaction.keyspace;
        for shard in attempt.participants() {
            if let Some(group) = self.node.serving_group(keyspace, shard) {
                let request = InternalRequest::Resolve {
                    keyspace,
                    shard,
                    id,
                    verdict,
                };
                self.send_internal(InternalCall::one_way(CallTarget::Leader(group), request));
            }
        }
    }

    /// Responds to the clients of transaction attempts whose deadline has passed, and aborts those
    /// attempts whose commit decision has not been proposed.
    pub(crate) fn tick_coordinations(&mut self) {
        let expired = self.coordinations.open.iter().filter(|(_, attempt)| {
            attempt.deadline_ns <= self.node.now.mono_ns && !attempt.origins.is_empty()
        });
        let expired: Vec<(TransactionId, bool)> = expired
            .map(|(id, attempt)| (*id, attempt.is_deciding))
            .collect();
        for (id, is_deciding) in expired {
            if !is_deciding {
                self.abort_attempt(id, shard_timeout_error());
            } else if let Some(attempt) = self.coordinations.open.get_mut(&id) {
                let op_id = attempt.transaction.op_id;
                respond_once(
                    attempt,
                    Err(Error::OutcomeUnknown { op_id }),
                    &mut self.tracker,
                );
            }
        }
    }

    /// Aborts the transaction attempts that a group coordinates, because this replica no longer
    /// leads it. An attempt whose decision has been proposed is kept, and gets its response when
    /// that proposal completes.
    pub(crate) fn drop_coordinations(&mut self, group: GroupId, leader: Option<NodeId>) {
        let aborted = self
            .coordinations
            .open
            .iter()
            .filter(|(_, attempt)| attempt.anchor == group && !attempt.is_deciding);
        let aborted: Vec<TransactionId> = aborted.map(|(id, _)| *id).collect();
        for id in aborted {
            self.abort_attempt(id, Error::NotLeader { leader });
        }
    }
}

fn respond_once(
    attempt: &mut CoordinatedAttempt,
    result: Result<Response, Error>,
    tracker: &mut RequestTracker,
) {
    for origin in std::mem::take(&mut attempt.origins) {
        tracker.respond(origin, result.clone());
    }
}

fn shard_timeout_error() -> Error {
    Error::Conflict {
        what: "a shard did not respond in time".to_owned(),
    }
}

/// Merges a transaction's results from all shards, in the order of the actions in the branch that
/// was executed (`then` or `otherwise`).
fn merge_results(
    attempt: &CoordinatedAttempt,
    anchor: &TransactionResult,
    shard_of: impl Fn(&[u8]) -> ShardId,
) -> Vec<ActionResult> {
    let succeeded = anchor.succeeded;
    let mut by_shard: BTreeMap<ShardId, std::vec::IntoIter<ActionResult>> = BTreeMap::new();
    for (shard, part) in &attempt.parts {
        let shard_results = match attempt.votes.get(shard) {
            Some(vote) => {
                let reads = if succeeded {
                    &vote.then
                } else {
                    &vote.otherwise
                };
                action_results(part.branch(succeeded), reads.clone(), std::iter::empty())
            }
            None => anchor.results.clone(),
        };
        by_shard.insert(*shard, shard_results.into_iter());
    }
    let actions = if succeeded {
        &attempt.transaction.then
    } else {
        &attempt.transaction.otherwise
    };
    actions
        .iter()
        .filter_map(|action| by_shard.get_mut(&shard_of(action.key()))?.next())
        .collect()
}
