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

use meridian_causal::OpId;
use rand::Rng;

use crate::api::fitness::take_room;
use crate::api::inner::{InnerRequest, InnerResponse, Prepare};
use crate::api::output::Stage;
use crate::api::request::Response;
use crate::api::transaction::{
    ActionResult, Part, Transacted, Transaction, TransactionId, Verdict,
};
use crate::calls::writable::may_begin;
use crate::catalog::shard_of;
use crate::consensus::Group;
use crate::core::Core;
use crate::desk::pending::{Own, What};
use crate::desk::waiting::Waiter;
use crate::desk::{Desk, Question, Routed, To};
use crate::error::{EffectOf, Error};
use crate::ids::{GroupId, NodeId, ShardId};
use crate::lead::zone_progress::ZoneProgress;
use crate::limits::{COORDINATIONS_MAX, PREPARE_MS_MAX};
use crate::log::command::Op;
use crate::log::two_phase::{DecideOp, TransactOp};
use crate::node::Node;
use crate::shard::results;
use crate::transactions::attempts::Coordination;

/// The maximum number of times that a `Prepare` is redirected to a participant's new leader.
const VOTE_ATTEMPTS_MAX: u32 = 3;

impl Core {
    /// Handles a transaction at the leader of its anchor shard. A single-shard transaction is
    /// proposed as one entry; any other starts a two-phase commit.
    pub(crate) fn transact(&mut self, routed: Routed, transaction: Transaction) {
        let takes_room = take_room(transaction.then.iter().chain(&transaction.otherwise));
        let may_begin = self.in_group(routed.group, |replica, node, desk| {
            may_begin(&replica.group, node, desk, &routed, takes_room)
        });
        if !may_begin {
            return;
        }
        if let Err(error) = Node::check_transaction(&transaction) {
            self.desk.answer(routed.origin, Err(error));
            return;
        }
        let mut parts = match self.node.split(&transaction) {
            Ok(parts) => parts,
            Err(error) => {
                self.desk.answer(routed.origin, Err(error));
                return;
            }
        };
        if parts.len() > 1 && !self.remembers(routed.group, transaction.op_id) {
            self.coordinate(routed, transaction, parts);
            return;
        }
        let (id, op_id) = (routed.group, transaction.op_id);
        let part = parts.remove(&id.shard).filter(|_| parts.is_empty());
        self.with_proposer(id, |proposer, node, desk| {
            if let Some(ticket) = desk.ticket(&routed, What::Write(id, op_id, 1)) {
                proposer.enqueue(Op::Transact(Box::new(TransactOp {
                    op_id,
                    part: part.unwrap_or_default(),
                    waiter: node.proposer(ticket),
                })));
            }
        });
    }

    /// Returns whether an earlier attempt with this op id has taken effect. If so, no participant
    /// needs to be contacted. The response comes from an entry in the anchor's log, without the
    /// original results, which are no longer known.
    fn remembers(&self, group: GroupId, op_id: OpId) -> bool {
        let shard = self.groups.group(group).and_then(Group::shard);
        let known = shard.map(|shard| shard.remembers(&*self.node.engine, op_id));
        known.is_some_and(|known| known.unwrap_or(false))
    }

    fn coordinate(
        &mut self,
        routed: Routed,
        transaction: Transaction,
        parts: BTreeMap<ShardId, Part>,
    ) {
        if self.coordinations.open.len() >= COORDINATIONS_MAX {
            let what = "the table of active transactions".to_owned();
            self.desk
                .answer(routed.origin, Err(Error::Overloaded { what }));
            return;
        }
        let op = (transaction.keyspace, transaction.op_id.id);
        if let Some(open) = self
            .coordinations
            .by_operation
            .get(&op)
            .and_then(|id| self.coordinations.open.get_mut(id))
        {
            open.origins.push(routed.origin);
            open.deadline_ns = open.deadline_ns.max(routed.deadline_ns);
            return;
        }
        let id = TransactionId::new(routed.group, self.rng.random());
        self.coordinations.by_operation.insert(op, id);
        let coordination = Coordination {
            origins: vec![routed.origin],
            deadline_ns: routed.deadline_ns,
            anchor: routed.group,
            term: self.groups.group(routed.group).map_or(0, Group::term),
            transaction,
            parts,
            votes: BTreeMap::new(),
            deciding: false,
        };
        let others = coordination.others();
        self.coordinations.open.insert(id, coordination);
        self.desk.stage(&self.node, id, Stage::Began);
        for shard in others {
            self.ask_vote(id, shard, 0);
        }
    }

    fn ask_vote(&mut self, id: TransactionId, shard: ShardId, attempts: u32) {
        let Some(open) = self.coordinations.open.get(&id) else {
            return;
        };
        let keyspace = open.transaction.keyspace;
        let prepare = Prepare {
            keyspace,
            shard,
            id,
            op_id: open.transaction.op_id,
            anchor: open.anchor.shard,
            parts: u16::try_from(open.parts.len()).unwrap_or(u16::MAX),
            part: open.parts.get(&shard).cloned().unwrap_or_default(),
            refuse: open.refuse(),
        };
        let deadline_ns = self.node.now.after_ms(PREPARE_MS_MAX);
        let own = Own::Vote {
            id,
            shard,
            attempts,
        };
        match self.node.own_group(keyspace, shard) {
            Some(group) => {
                let request = InnerRequest::Prepare(prepare);
                self.ask(Question::new(
                    To::Leader(group),
                    request,
                    (own, deadline_ns),
                ));
            }
            None => self.give_up(id, Error::KeyspaceNotFound),
        }
    }

    /// Handles a participant's response to `Prepare`. Proposes the decision after the last vote,
    /// follows a leader redirect, or aborts the attempt.
    pub(crate) fn voted(
        &mut self,
        id: TransactionId,
        shard: ShardId,
        attempts: u32,
        result: Result<Response, Error>,
    ) {
        let Some(open) = self.coordinations.open.get_mut(&id) else {
            return;
        };
        let error = match result {
            Ok(Response::Inner(inner)) if matches!(*inner, InnerResponse::Voted(_)) => {
                if let InnerResponse::Voted(vote) = *inner {
                    open.votes.insert(shard, vote);
                }
                if open.votes.len() + 1 < open.parts.len() {
                    self.desk.stage(&self.node, id, Stage::Voted);
                } else {
                    self.decide(id);
                }
                return;
            }
            Ok(_) => unanswered(),
            Err(error) => error,
        };
        let is_named = matches!(error, Error::NotLeader { leader: Some(_) });
        if is_named && attempts < VOTE_ATTEMPTS_MAX {
            self.ask_vote(id, shard, attempts + 1);
            return;
        }
        let unseen = matches!(
            error,
            Error::OutcomeUnknown { .. } | Error::DeadlineExceeded { .. } | Error::Poisoned
        );
        let error = if unseen {
            // The vote may be in the participant's log, but no decision has been made and none will
            // be.
            unanswered()
        } else {
            error
        };
        self.give_up(id, error);
    }

    /// Proposes the decision once all votes have arrived. The outcome then depends on the anchor's
    /// own part.
    fn decide(&mut self, id: TransactionId) {
        self.desk.stage(&self.node, id, Stage::Deciding);
        let Some(open) = self.coordinations.open.get(&id) else {
            return;
        };
        let anchor = open.anchor;
        let group = self.groups.group(anchor);
        let current = group.is_some_and(|group| group.leads() && group.term() == open.term);
        if !current {
            self.give_up(id, Error::NotLeader { leader: None });
            return;
        }
        let waiter = Waiter::own(Own::Decision { id, group: anchor }, u64::MAX);
        let Some(ticket) = self.desk.enter(waiter) else {
            return;
        };
        let waiter = self.node.proposer(ticket);
        let Some(open) = self.coordinations.open.get_mut(&id) else {
            return;
        };
        open.deciding = true;
        let (others, others_hold) = (open.others(), open.others_hold());
        let op = DecideOp {
            id,
            op_id: open.transaction.op_id,
            part: open.parts.get(&anchor.shard).cloned().unwrap_or_default(),
            others,
            others_hold,
            refuse: open.refuse(),
            waiter,
        };
        self.with_proposer(anchor, |proposer, _, _| {
            proposer.enqueue(Op::Decide(Box::new(op)));
        });
        if self.node.config.planted.decide_before_durable.is_on() {
            let verdict = Verdict::Committed {
                succeeded: others_hold,
                at: 0,
            };
            if let Some(open) = self.coordinations.open.remove(&id) {
                self.tell_others(id, &open, verdict);
                self.coordinations.open.insert(id, open);
            }
        }
    }

    /// Handles the result of a proposed decision. Either the entry has been applied and written, or
    /// this node can no longer observe its outcome.
    pub(crate) fn decided(
        &mut self,
        id: TransactionId,
        group: GroupId,
        result: Result<Response, Error>,
    ) {
        let Some(mut open) = self.coordinations.close(id) else {
            return;
        };
        match result {
            Ok(Response::Transacted(mut transacted)) => {
                if transacted.repeated {
                    self.tell_others(id, &open, Verdict::Aborted);
                } else {
                    let shards = self.node.shards_of(open.transaction.keyspace);
                    transacted.results =
                        merged_results(&open, &transacted, |key| shard_of(key, shards));
                    self.desk.stage(&self.node, id, Stage::Told);
                    let questions = self.in_group(group, |replica, node, _| {
                        replica.lead.decisions.carry(&replica.group, node, id)
                    });
                    self.ask_all(questions);
                }
                let origins = std::mem::take(&mut open.origins);
                let decided = Response::Transacted(transacted);
                self.in_group(group, |replica, node, desk| {
                    let progress = ZoneProgress::new(node, &replica.group, &replica.replication);
                    let acks = &mut replica.lead.zone_acks;
                    acks.say_decided(&progress, desk, open.deadline_ns, origins, &decided);
                });
            }
            Ok(_) => {
                let op_id = open.transaction.op_id;
                answer_once(
                    &mut open,
                    Err(Error::OutcomeUnknown { op_id }),
                    &mut self.desk,
                );
            }
            Err(error) if error.effect() == EffectOf::None => {
                self.end_without_effect(id, open, error);
            }
            Err(Error::Poisoned) => answer_once(&mut open, Err(Error::Poisoned), &mut self.desk),
            // The decision may still commit. The participants find out by querying the anchor.
            Err(_) => {
                let op_id = open.transaction.op_id;
                answer_once(
                    &mut open,
                    Err(Error::OutcomeUnknown { op_id }),
                    &mut self.desk,
                );
            }
        }
    }

    /// Aborts an attempt without effect. No decision has been made, and none can be made
    /// afterwards.
    fn give_up(&mut self, id: TransactionId, error: Error) {
        if let Some(open) = self.coordinations.close(id) {
            self.end_without_effect(id, open, error);
        }
    }

    fn end_without_effect(&mut self, id: TransactionId, mut open: Coordination, error: Error) {
        self.desk.stage(&self.node, id, Stage::Aborted);
        self.tell_others(id, &open, Verdict::Aborted);
        answer_once(&mut open, Err(error), &mut self.desk);
    }

    fn tell_others(&mut self, id: TransactionId, open: &Coordination, verdict: Verdict) {
        let keyspace = open.transaction.keyspace;
        for shard in open.others() {
            if let Some(group) = self.node.own_group(keyspace, shard) {
                let request = InnerRequest::Resolve {
                    keyspace,
                    shard,
                    id,
                    verdict,
                };
                self.ask(Question::said(To::Leader(group), request));
            }
        }
    }

    /// Responds to the clients of attempts whose deadline has passed, and aborts those attempts
    /// that have not proposed a decision.
    pub(crate) fn tick_coordinations(&mut self) {
        let late = self.coordinations.open.iter().filter(|(_, open)| {
            open.deadline_ns <= self.node.now.mono_ns && !open.origins.is_empty()
        });
        let late: Vec<(TransactionId, bool)> =
            late.map(|(id, open)| (*id, open.deciding)).collect();
        for (id, deciding) in late {
            if !deciding {
                self.give_up(id, unanswered());
            } else if let Some(open) = self.coordinations.open.get_mut(&id) {
                let op_id = open.transaction.op_id;
                answer_once(open, Err(Error::OutcomeUnknown { op_id }), &mut self.desk);
            }
        }
    }

    /// Aborts the attempts of a group that this replica no longer leads, unless their decision has
    /// been proposed. A proposed decision gets its response through its ticket.
    pub(crate) fn drop_coordinations(&mut self, group: GroupId, leader: Option<NodeId>) {
        let lost = self
            .coordinations
            .open
            .iter()
            .filter(|(_, open)| open.anchor == group && !open.deciding);
        let lost: Vec<TransactionId> = lost.map(|(id, _)| *id).collect();
        for id in lost {
            self.give_up(id, Error::NotLeader { leader });
        }
    }
}

fn answer_once(open: &mut Coordination, result: Result<Response, Error>, desk: &mut Desk) {
    for origin in std::mem::take(&mut open.origins) {
        desk.answer(origin, result.clone());
    }
}

fn unanswered() -> Error {
    Error::Conflict {
        what: "a shard did not respond in time".to_owned(),
    }
}

/// Merges the results of all shards, in the order of the actions of the branch that was executed.
fn merged_results(
    open: &Coordination,
    anchor: &Transacted,
    shard_of: impl Fn(&[u8]) -> ShardId,
) -> Vec<ActionResult> {
    let holds = anchor.succeeded;
    let mut by_shard: BTreeMap<ShardId, std::vec::IntoIter<ActionResult>> = BTreeMap::new();
    for (shard, part) in &open.parts {
        let of_shard = match open.votes.get(shard) {
            Some(vote) => {
                let reads = if holds { &vote.then } else { &vote.otherwise };
                results(part.list(holds), reads.clone(), std::iter::empty())
            }
            None => anchor.results.clone(),
        };
        by_shard.insert(*shard, of_shard.into_iter());
    }
    let list = if holds {
        &open.transaction.then
    } else {
        &open.transaction.otherwise
    };
    list.iter()
        .filter_map(|action| by_shard.get_mut(&shard_of(action.key()))?.next())
        .collect()
}
