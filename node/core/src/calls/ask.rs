//! Sends and serves internal requests, which a core makes on its own behalf.
//!
//! A request goes to a group that this core leads, or through the leader's node to another core.
//! Every request that expects a response has a deadline and completes exactly once, at the deadline
//! at the latest.

use meridian_causal::OpId;

use crate::api::fitness::take_room;
use crate::api::inner::{InnerRequest, Prepare};
use crate::api::origin::{Origin, Requester};
use crate::api::request::{Request, Response};
use crate::api::transaction::{TransactionId, Verdict};
use crate::calls::handover::serve_handover_page;
use crate::calls::writable::may_begin;
use crate::consensus::Proposer;
use crate::core::Core;
use crate::desk::pending::{Own, What};
use crate::desk::send::Away;
use crate::desk::waiting::Waiter;
use crate::desk::{Desk, Question, Routed, To};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, RequestId};
use crate::lead::decisions::inquired;
use crate::lead::lease_attachments::leases_checked;
use crate::limits::PREPARE_MS_MAX;
use crate::log::command::Op;
use crate::log::two_phase::{PrepareOp, ResolveOp};
use crate::node::Node;

/// The timeout of a request that a data group sends to the control group.
const ASK_CONTROL_MS: u64 = 1_000;

impl Core {
    /// Sends an internal request to its target, which may be this core.
    pub(crate) fn ask(&mut self, question: Question) {
        let Question { to, request, own } = question;
        let node = match to {
            To::Node(node) => Some(node),
            To::Leader(group) => self.desk.leader(&self.node, group),
        };
        let Some((own, deadline_ns)) = own else {
            if let Some(node) = node {
                self.tell(node, request);
            }
            return;
        };
        let mut waiter = Waiter::own(own, deadline_ns);
        let Some(node) = node else {
            self.conclude(waiter, Err(Error::NotLeader { leader: None }));
            return;
        };
        if let To::Leader(group) = to {
            waiter.away = Some(Away {
                group,
                asked: node,
                again: None,
            });
        }
        if !self.node.is_here(node, &request) {
            self.desk.send(&self.node, node, request, waiter);
        } else if let Some(ticket) = self.desk.enter(waiter) {
            self.request(
                Requester {
                    origin: Origin::Inner(ticket),
                    deadline_ns,
                },
                request,
            );
        }
    }

    fn tell(&mut self, node: NodeId, request: Request) {
        if self.node.is_here(node, &request) {
            let asker = Requester {
                origin: Origin::Core,
                deadline_ns: self.node.now.after_ms(PREPARE_MS_MAX),
            };
            self.request(asker, request);
        } else {
            self.desk.post(node, RequestId(0), PREPARE_MS_MAX, request);
        }
    }

    pub(crate) fn ask_all(&mut self, questions: Vec<Question>) {
        for question in questions {
            self.ask(question);
        }
    }

    /// Sends a data group's request to the control group. The response is ignored, because the
    /// result appears in the catalog. Core 0 knows the control group's leader. The other cores try
    /// the other nodes round-robin, selected by `attempt`.
    pub(crate) fn ask_control(&mut self, attempt: usize, request: Request) {
        let routed = Routed {
            origin: Origin::Core,
            deadline_ns: self.node.now.after_ms(ASK_CONTROL_MS),
            bounded: false,
            group: GroupId::CONTROL,
        };
        if self.groups.contains_key(&GroupId::CONTROL) {
            self.dispatch(routed, request);
            return;
        }
        let own = self.node.config.node;
        let others = self.node.catalog.nodes.keys().filter(|node| **node != own);
        let next = attempt.checked_rem(others.clone().count());
        if let Some(node) = next.and_then(|next| others.copied().nth(next)) {
            let waiter = Waiter::of(&routed, What::Control);
            self.desk.send(&self.node, node, request, waiter);
        }
    }

    /// Requests a new incarnation from the control group, if group `id` is quarantined and a
    /// request is due.
    pub(crate) fn seek_incarnation(&mut self, id: GroupId) {
        let Some((incarnation, attempt)) = self
            .groups
            .group_mut(id)
            .and_then(|group| group.history.take_wish())
        else {
            return;
        };
        let request = Request::Reincarnate {
            group: id,
            incarnation,
            passed: false,
        };
        self.ask_control(attempt, request);
    }

    /// Serves an internal request for this node's mirrors or replicas, which needs no leader.
    /// Returns any other request unchanged.
    pub(super) fn inner_to_node(&mut self, from: Requester, request: Request) -> Option<Request> {
        let Request::Inner(inner) = request else {
            return Some(request);
        };
        let answer = match *inner {
            InnerRequest::MirrorFetch(fetch) => self.serve_mirror_fetch(fetch),
            InnerRequest::MirrorReceive {
                keyspace,
                shard,
                order,
                pointed,
            } => self
                .mirrors
                .receive(&self.node, keyspace, shard, order, pointed),
            InnerRequest::MirrorPointer { keyspace } => {
                Ok(self.mirrors.pointed(&self.node, keyspace))
            }
            InnerRequest::Held {
                keyspace,
                shard,
                key,
            } => {
                self.held_asked(from, keyspace, shard, key);
                return None;
            }
            InnerRequest::Prepare(_)
            | InnerRequest::Resolve { .. }
            | InnerRequest::Inquire { .. }
            | InnerRequest::ViewPin { .. }
            | InnerRequest::ViewConfirm { .. }
            | InnerRequest::ViewDrop { .. }
            | InnerRequest::Measure { .. }
            | InnerRequest::Read { .. }
            | InnerRequest::Handover(_)
            | InnerRequest::MirrorCut { .. } => return Some(Request::Inner(inner)),
        };
        self.desk.answer(from.origin, answer.map(Into::into));
        None
    }

    /// Serves an internal request, from this or another core, for a group that this core leads.
    pub(super) fn inner(&mut self, routed: &Routed, request: InnerRequest) {
        let of = routed.group;
        let waits_for = match request {
            InnerRequest::Prepare(part) => {
                self.with_proposer(of, |proposer, node, desk| {
                    prepare(proposer, node, desk, routed, part);
                });
                return;
            }
            InnerRequest::Resolve { id, verdict, .. } => {
                self.with_proposer(of, |proposer, node, desk| {
                    resolve(proposer, node, desk, routed, id, verdict);
                });
                return;
            }
            InnerRequest::Read { read, .. } => {
                self.read_at_leader(routed, *read);
                return;
            }
            InnerRequest::Handover(request) => {
                return self.in_group(of, |replica, node, desk| {
                    let page = serve_handover_page(&replica.group, node, desk, &request);
                    desk.answer(routed.origin, page);
                });
            }
            InnerRequest::Inquire { id, .. } => What::Inquire(of, id),
            InnerRequest::Measure { .. } => What::Measure(of),
            InnerRequest::ViewPin { id, .. } => {
                return self
                    .views
                    .pin(&self.node, &mut self.desk, &mut self.groups, routed, id);
            }
            InnerRequest::ViewConfirm { id, pins, .. } => {
                let groups = &mut self.groups;
                return self
                    .views
                    .confirm(&self.node, &mut self.desk, groups, routed, id, pins);
            }
            InnerRequest::ViewDrop { id, .. } => {
                return self.views.drop_view(&mut self.groups, id);
            }
            InnerRequest::MirrorCut { zone, report, .. } => {
                let said = self
                    .mirrors
                    .hear_zone(&self.node, &mut self.desk, routed, zone, report);
                return self.ask_all(said);
            }
            // `handle_internal_on_node` serves these before a group is looked up.
            InnerRequest::MirrorFetch(_)
            | InnerRequest::MirrorReceive { .. }
            | InnerRequest::MirrorPointer { .. }
            | InnerRequest::Held { .. } => return,
        };
        self.await_index(routed, waits_for);
    }

    /// Delivers `result` to a waiter: as the response to its request, or to the component of the
    /// core that is waiting.
    pub(crate) fn conclude(&mut self, waiter: Waiter, result: Result<Response, Error>) {
        match waiter.what {
            What::Own(own) => self.own(own, result),
            // No replica that could serve the read was reachable, so report the staleness of this
            // one.
            What::Level(_) if matches!(result, Err(Error::DeadlineExceeded { .. })) => {
                let stale = self.unseen(&waiter);
                self.desk.answer(waiter.origin, Err(stale));
            }
            What::LeaseCheck(check) => {
                self.with_proposer(check.asking, |proposer, _, _| {
                    leases_checked(proposer, *check, result);
                });
            }
            What::Write(..)
            | What::Reach(_)
            | What::Read(..)
            | What::Measure(_)
            | What::Level(_)
            | What::Control
            | What::Forwarded(_)
            | What::Inquire(..)
            | What::Confirm(..)
            | What::Pin(..)
            | What::Mirrored
            | What::Acquire(..)
            | What::Renew(..)
            | What::EndLease(_) => self.desk.answer(waiter.origin, result),
        }
    }

    /// Delivers the responses to requests that the core sent to itself, until none are left.
    pub(crate) fn take_inner(&mut self) {
        loop {
            let answers = self.desk.take_inner();
            if answers.is_empty() {
                return;
            }
            for (ticket, result) in answers {
                if let Some(waiter) = self.desk.waiting.take(ticket) {
                    self.conclude(waiter, result);
                }
            }
        }
    }

    fn own(&mut self, own: Own, result: Result<Response, Error>) {
        match own {
            Own::Vote {
                id,
                shard,
                attempts,
            } => self.voted(id, shard, attempts, result),
            Own::Decision { id, group } => self.decided(id, group, result),
            Own::Settle { anchor, id, shard } => {
                self.in_group(anchor, |replica, node, desk| {
                    let (decisions, proposer) =
                        (&mut replica.lead.decisions, &mut replica.group.proposer());
                    decisions.followed(proposer, node, desk, id, shard, &result);
                });
            }
            Own::Inquiry { group, id } => {
                self.with_proposer(group, |proposer, _, _| inquired(proposer, id, &result));
            }
            Own::Pin(target) => {
                let questions =
                    self.views
                        .pinned(&self.node, &mut self.desk, &mut self.rng, target, result);
                self.ask_all(questions);
            }
            Own::Confirm { view, shard } => {
                let questions = self.views.confirmed(
                    &self.node,
                    &mut self.desk,
                    &mut self.rng,
                    view,
                    shard,
                    result,
                );
                self.ask_all(questions);
            }
            Own::Measure(asked) => {
                let group = asked.group;
                if self
                    .groups
                    .at(group, |replica| replica.ages.measured(asked, result))
                {
                    self.level_reads(group);
                }
            }
            Own::ZoneRead(answer) => {
                if let Some(again) =
                    self.zone_reads
                        .answered(&self.node, &mut self.desk, answer, result)
                {
                    self.ask(again);
                }
            }
            Own::Handover(successor, request) => {
                self.in_group(successor, |replica, node, _| {
                    let (polls, proposer) = (
                        &mut replica.lead.handover_polls,
                        &mut replica.group.proposer(),
                    );
                    polls.receive_handover_page(proposer, node, *request, result);
                });
            }
            Own::Mirror { keyspace, ask } => {
                let said = self
                    .mirrors
                    .answered(&self.node, &mut self.desk, keyspace, ask, result);
                self.ask_all(said);
            }
        }
    }
}

/// Proposes to prepare this shard's part of a transaction that another shard decides.
fn prepare(
    proposer: &mut Proposer<'_>,
    node: &Node,
    desk: &mut Desk,
    routed: &Routed,
    prepare: Prepare,
) {
    let actions = prepare.part.then.iter().chain(&prepare.part.otherwise);
    let takes_room = take_room(actions);
    if !may_begin(proposer.group(), node, desk, routed, takes_room) {
        return;
    }
    let what = What::Write(proposer.id(), prepare.op_id, 1);
    if let Some(ticket) = desk.ticket(routed, what) {
        proposer.enqueue(Op::Prepare(Box::new(PrepareOp {
            id: prepare.id,
            op_id: prepare.op_id,
            anchor: prepare.anchor,
            parts: prepare.parts,
            part: prepare.part,
            refuse: prepare.refuse,
            waiter: node.proposer(ticket),
        })));
    }
}

/// Proposes to commit or abort this shard's prepared part of a transaction, according to `verdict`.
fn resolve(
    proposer: &mut Proposer<'_>,
    node: &Node,
    desk: &mut Desk,
    routed: &Routed,
    id: TransactionId,
    verdict: Verdict,
) {
    let op_id = OpId {
        stamp_ms: 0,
        id: id.0,
    };
    if let Some(ticket) = desk.ticket(routed, What::Write(proposer.id(), op_id, 1)) {
        let waiter = node.proposer(ticket);
        proposer.enqueue(Op::Resolve(ResolveOp {
            id,
            verdict,
            waiter,
        }));
    }
}
