//! Sends and serves internal requests, which a core makes on its own behalf rather than for a
//! client.
//!
//! A request goes to a group that this core leads, or through the leader's node to another core.
//! Every request that expects a response has a deadline and completes exactly once, at the deadline
//! at the latest.

use meridian_causal::OpId;

use crate::api::alter_handover::HandoverRequest;
use crate::api::internal_requests::{
    InternalRequest, InternalResponse, LeaseTimes, MirrorFetch, PrepareRequest,
};
use crate::api::request::{ControlRequest, Request, Response};
use crate::api::request_origin::{RequestOrigin, Requester};
use crate::api::transaction::{TransactionId, TransactionPart, TxnDecision};
use crate::consensus::Proposer;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, RequestId};
use crate::leader::txn_decisions::handle_inquiry_response;
use crate::limits::PREPARE_MS_MAX;
use crate::log::command::Op;
use crate::log::two_phase::{PrepareOp, ResolveOp};
use crate::node_context::NodeContext;
use crate::requests::alter_handover::serve_handover_page;
use crate::requests::size_quota;
use crate::requests::validate_write::admit_transaction;
use crate::tracker::forward::ForwardedRequest;
use crate::tracker::wait_reason::{InternalWait, WaitReason};
use crate::tracker::waiters::Waiter;
use crate::tracker::{CallTarget, InternalCall, RequestTracker, RoutedRequest};

/// The timeout of a request that a shard's Raft group sends to the control group, which stores the
/// cluster metadata.
const CONTROL_REQUEST_TIMEOUT_MS: u64 = 1_000;

impl Core {
    /// Sends an internal request to its target, which may be this core.
    pub(crate) fn send_internal(&mut self, call: InternalCall) {
        let InternalCall { to, request, wait } = call;
        let node = match to {
            CallTarget::Node(node) => Some(node),
            CallTarget::Leader(group) => self.tracker.presumed_leader(&self.node, group),
        };
        let Some((wait, deadline_ns)) = wait else {
            if let Some(node) = node {
                self.send_one_way(node, request);
            }
            return;
        };
        let mut waiter = Waiter::internal(wait, deadline_ns);
        let Some(node) = node else {
            self.complete_waiter(waiter, Err(Error::NotLeader { leader: None }));
            return;
        };
        if let CallTarget::Leader(group) = to {
            waiter.forwarded = Some(ForwardedRequest {
                group,
                target: node,
                retry: None,
                via_zone_replica: false,
            });
        }
        if !self.node.is_for_this_core(node, &request) {
            self.tracker.send_request(&self.node, node, request, waiter);
        } else if let Some(ticket) = self.tracker.register_waiter(waiter) {
            self.handle_request(
                Requester {
                    origin: RequestOrigin::Internal(ticket),
                    deadline_ns,
                },
                request.into(),
            );
        }
    }

    fn send_one_way(&mut self, node: NodeId, request: Request) {
        if self.node.is_for_this_core(node, &request) {
            let sender = Requester {
                origin: RequestOrigin::Core,
                deadline_ns: self.node.now.after_ms(PREPARE_MS_MAX),
            };
            self.handle_request(sender, request.into());
        } else {
            self.tracker
                .push_request(node, RequestId(0), PREPARE_MS_MAX, request);
        }
    }

    pub(crate) fn send_all_internal(&mut self, calls: Vec<InternalCall>) {
        for call in calls {
            self.send_internal(call);
        }
    }

    /// Sends a request of a shard's Raft group to the control group, which stores the catalog. The
    /// response is ignored, because the result appears in the catalog.
    ///
    /// Core 0 of a node knows the control group's leader. The other cores try the other nodes
    /// round-robin, selected by `attempt`, or their own node if it is the only one.
    pub(crate) fn send_to_control_group(&mut self, attempt: usize, request: Request) {
        let timeout_ms = self
            .node
            .request_timeout_ms(GroupId::CONTROL, CONTROL_REQUEST_TIMEOUT_MS);
        let routed = RoutedRequest {
            origin: RequestOrigin::Core,
            deadline_ns: self.node.now.after_ms(timeout_ms),
            deadline_capped: false,
            group: GroupId::CONTROL,
        };
        if self.groups.contains_key(&GroupId::CONTROL) {
            self.dispatch(routed, request);
            return;
        }
        let this_node = self.node.config.node;
        let others = self
            .node
            .catalog
            .nodes
            .keys()
            .filter(|node| **node != this_node);
        let next = attempt.checked_rem(others.clone().count());
        let node = next
            .and_then(|next| others.copied().nth(next))
            .unwrap_or(this_node);
        let waiter = Waiter::for_request(&routed, WaitReason::Control);
        self.tracker.send_request(&self.node, node, request, waiter);
    }

    /// Asks the control group for a new incarnation, if group `id` is quarantined because its store
    /// was rolled back and a request is due.
    pub(crate) fn request_incarnation(&mut self, id: GroupId) {
        let Some((incarnation, attempt)) = self
            .groups
            .group_mut(id)
            .and_then(|group| group.rollback_detector.take_incarnation_request())
        else {
            return;
        };
        let request = Request::Control(ControlRequest::Reincarnate {
            group: id,
            incarnation,
            forwarded: false,
        });
        self.send_to_control_group(attempt, request);
    }

    /// Serves an internal request that needs no leader, because it addresses this node's own
    /// replicas or mirrors. Returns any other request unchanged.
    pub(super) fn handle_internal_on_node(
        &mut self,
        from: Requester,
        inner: Box<InternalRequest>,
    ) -> Option<Box<InternalRequest>> {
        let result = match *inner {
            InternalRequest::MirrorFetch(
                fetch @ MirrorFetch {
                    since: confirmed, ..
                },
            )
            | InternalRequest::MirrorReplicaFetch { fetch, confirmed } => {
                self.serve_mirror_fetch(fetch, confirmed)
            }
            InternalRequest::MirrorPartnerFetch(fetch) => {
                self.mirrors.serve_partner_fetch(&self.node, fetch)
            }
            InternalRequest::MirrorPeerPointer { keyspace } => {
                self.mirrors.peer_pointer_response(&self.node, keyspace)
            }
            InternalRequest::MirrorReceive {
                keyspace,
                shard,
                order,
                served_generation: pointed,
            } => self
                .mirrors
                .handle_receive_order(&self.node, keyspace, shard, order, pointed),
            InternalRequest::MirrorPointer { keyspace } => {
                Ok(self.mirrors.pointer_response(&self.node, keyspace))
            }
            InternalRequest::ZoneKeyState {
                keyspace,
                shard,
                key,
            } => {
                self.handle_key_state_request(from, keyspace, shard, key);
                return None;
            }
            // The holder of a view may no longer be the leader.
            InternalRequest::ViewDrop { id, .. } => {
                self.views.drop_view(&mut self.groups, id);
                return None;
            }
            InternalRequest::Prepare(_)
            | InternalRequest::PrepareBranches(..)
            | InternalRequest::Resolve { .. }
            | InternalRequest::QueryOutcome { .. }
            | InternalRequest::AwaitZones { .. }
            | InternalRequest::ViewPin { .. }
            | InternalRequest::ViewConfirm { .. }
            | InternalRequest::MeasureStaleness { .. }
            | InternalRequest::Read { .. }
            | InternalRequest::Handover(_)
            | InternalRequest::LeaseTimes(_)
            | InternalRequest::MeasureGrowth { .. }
            | InternalRequest::MirrorCut { .. } => return Some(inner),
        };
        self.tracker.respond(from.origin, result.map(Into::into));
        None
    }

    /// Handles the report of a group's previous leader on the time that its leases have left.
    fn inherit_lease_times(&mut self, id: GroupId, times: LeaseTimes) {
        self.with_group(id, |replica, node, _| {
            let leases = &mut replica.leader_state.leases;
            leases.inherit_times(&replica.group, node.now, times);
        });
    }

    fn serve_handover(&mut self, routed: &RoutedRequest, request: &HandoverRequest) {
        self.with_group(routed.group, |replica, node, tracker| {
            let page = serve_handover_page(&replica.group, node, tracker, request);
            tracker.respond(routed.origin, page);
        });
    }

    fn measure_growth(&mut self, routed: &RoutedRequest, part: &TransactionPart) {
        self.with_group(routed.group, |replica, node, tracker| {
            let growth = size_quota::measure(&replica.group, node, part);
            tracker.respond(
                routed.origin,
                growth.map(|growth| InternalResponse::Growth(growth).into()),
            );
        });
    }

    /// Serves an internal request, from this or another core, for a group that this core leads.
    pub(super) fn handle_internal_at_leader(
        &mut self,
        routed: &RoutedRequest,
        request: InternalRequest,
    ) {
        let group_id = routed.group;
        let reason = match request {
            InternalRequest::Prepare(part) => return self.handle_prepare(routed, part, None),
            InternalRequest::PrepareBranches(part, parts) => {
                return self.handle_prepare(routed, part, Some(parts));
            }
            InternalRequest::Resolve { id, verdict, .. } => {
                return self.with_proposer(group_id, |proposer, node, tracker| {
                    propose_resolve(proposer, node, tracker, routed, id, verdict);
                });
            }
            InternalRequest::Read { read, .. } => {
                return self.read_at_leader(routed, *read);
            }
            InternalRequest::Handover(request) => return self.serve_handover(routed, &request),
            InternalRequest::LeaseTimes(times) => return self.inherit_lease_times(group_id, times),
            InternalRequest::MeasureGrowth { part, .. } => {
                return self.measure_growth(routed, &part);
            }
            InternalRequest::QueryOutcome { id, .. } => WaitReason::TxnInquiry(group_id, id),
            InternalRequest::AwaitZones { op_id, zones, .. } => {
                WaitReason::ShardLevel(group_id, op_id, zones)
            }
            InternalRequest::MeasureStaleness { .. } => WaitReason::StalenessProbe(group_id),
            InternalRequest::ViewPin { id, .. } => {
                return self.views.pin_or_wait(
                    &self.node,
                    &mut self.tracker,
                    &mut self.groups,
                    routed,
                    id,
                );
            }
            InternalRequest::ViewConfirm { id, pins, .. } => {
                let groups = &mut self.groups;
                return self.views.handle_confirm(
                    &self.node,
                    &mut self.tracker,
                    groups,
                    routed,
                    id,
                    pins,
                );
            }
            InternalRequest::MirrorCut { zone, report, .. } => {
                let calls = self.mirrors.handle_cut_request(
                    &self.node,
                    &mut self.tracker,
                    routed,
                    zone,
                    report,
                );
                return self.send_all_internal(calls);
            }
            // `handle_internal_on_node` serves these before a group is looked up.
            InternalRequest::MirrorFetch(_)
            | InternalRequest::MirrorReplicaFetch { .. }
            | InternalRequest::MirrorPartnerFetch(_)
            | InternalRequest::MirrorPeerPointer { .. }
            | InternalRequest::MirrorReceive { .. }
            | InternalRequest::MirrorPointer { .. }
            | InternalRequest::ViewDrop { .. }
            | InternalRequest::ZoneKeyState { .. } => return,
        };
        self.await_read_index(routed, reason);
    }

    fn handle_prepare(
        &mut self,
        routed: &RoutedRequest,
        part: PrepareRequest,
        otherwise_parts: Option<u16>,
    ) {
        self.with_group(routed.group, |replica, node, tracker| {
            replica
                .group
                .count_prepare(node, routed.origin, part.anchor);
            let proposer = &mut replica.group.proposer();
            propose_prepare(proposer, node, tracker, routed, part, otherwise_parts);
        });
    }

    /// Delivers `result` to a waiter: as the response to its request, or to the component of the
    /// core that is waiting.
    pub(crate) fn complete_waiter(&mut self, waiter: Waiter, result: Result<Response, Error>) {
        match waiter.reason {
            WaitReason::Internal(wait) => self.on_internal_response(wait, result),
            // No replica that could serve the read was reachable, so report the staleness of this
            // one.
            WaitReason::Level(_) if matches!(result, Err(Error::DeadlineExceeded { .. })) => {
                let stale = self.error_for_unresolved_wait(&waiter);
                self.tracker.respond(waiter.origin, Err(stale));
            }
            WaitReason::LeaseCheck(check) => self.complete_lease_check(*check, result),
            WaitReason::Write(..)
            | WaitReason::ZoneAcks(_)
            | WaitReason::Read(..)
            | WaitReason::StalenessProbe(_)
            | WaitReason::Level(_)
            | WaitReason::Control
            | WaitReason::Forwarded(_)
            | WaitReason::TxnInquiry(..)
            | WaitReason::ShardLevel(..)
            | WaitReason::ViewConfirm(..)
            | WaitReason::ViewPin(..)
            | WaitReason::MirrorCut
            | WaitReason::LeaseAcquire(..)
            | WaitReason::LeaseRenew(..)
            | WaitReason::LeaseEnd(_) => self.tracker.respond(waiter.origin, result),
        }
    }

    /// Delivers the responses to requests that the core sent to itself, until none are left.
    pub(crate) fn drain_internal_responses(&mut self) {
        loop {
            let responses = self.tracker.take_internal_responses();
            if responses.is_empty() {
                return;
            }
            for (ticket, result) in responses {
                if let Some(waiter) = self.tracker.waiters.take(ticket) {
                    self.complete_waiter(waiter, result);
                }
            }
        }
    }

    fn on_carrier_response(&mut self, number: u64, result: &Result<Response, Error>) {
        let answers = &mut self.tracker.out.gets;
        self.get_rounds
            .receive_carrier(&self.node, number, result, answers);
    }

    fn on_internal_response(&mut self, wait: InternalWait, result: Result<Response, Error>) {
        match wait {
            InternalWait::Commit(wait) => self.handle_commit_step(wait, result),
            InternalWait::Carrier(number) => self.on_carrier_response(number, &result),
            InternalWait::DecisionAck { anchor, id, shard } => {
                self.with_group(anchor, |replica, _, _| {
                    let (decisions, proposer) = (
                        &mut replica.leader_state.decisions,
                        &mut replica.group.proposer(),
                    );
                    decisions.handle_resolve_response(proposer, id, shard, &result);
                });
            }
            InternalWait::Inquiry { group, id } => {
                self.with_proposer(group, |proposer, _, _| {
                    handle_inquiry_response(proposer, id, &result);
                });
            }
            InternalWait::ViewPin(target) => {
                let (views, node) = (&mut self.views, &self.node);
                let (tracker, rng) = (&mut self.tracker, &mut self.rng);
                let calls = views.handle_pin_response(node, tracker, rng, target, result);
                self.send_all_internal(calls);
            }
            InternalWait::ViewConfirm { view, shard } => {
                let (views, node) = (&mut self.views, &self.node);
                let (tracker, rng) = (&mut self.tracker, &mut self.rng);
                let calls = views.handle_confirm_response(node, tracker, rng, view, shard, result);
                self.send_all_internal(calls);
            }
            InternalWait::StalenessProbe(probe) => {
                let group = probe.group;
                if self.groups.with_replica(group, |replica| {
                    replica.staleness.handle_probe_response(probe, result)
                }) {
                    self.serve_waiting_reads(group);
                }
            }
            InternalWait::ZoneRead(source) => {
                let calls =
                    self.zone_reads
                        .handle_response(&self.node, &mut self.tracker, source, result);
                self.send_all_internal(calls);
            }
            InternalWait::Handover(successor, request) => {
                self.with_group(successor, |replica, node, _| {
                    let (polls, proposer) = (
                        &mut replica.leader_state.handover_polls,
                        &mut replica.group.proposer(),
                    );
                    polls.receive_handover_page(proposer, node, *request, result);
                });
            }
            InternalWait::Inheritance(successor) => {
                self.with_group(successor, |replica, node, _| {
                    let poll = &mut replica.leader_state.inheritance;
                    poll.receive_page(&mut replica.group.proposer(), node, result);
                });
            }
            InternalWait::Mirror { keyspace, call } => {
                let (mirrors, node) = (&mut self.mirrors, &self.node);
                let calls =
                    mirrors.handle_response(node, &mut self.tracker, keyspace, call, result);
                self.send_all_internal(calls);
            }
        }
    }
}

/// Proposes to prepare this shard's part of a transaction that another shard decides.
fn propose_prepare(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    routed: &RoutedRequest,
    prepare: PrepareRequest,
    otherwise_parts: Option<u16>,
) {
    let actions = prepare.part.then.iter().chain(&prepare.part.otherwise);
    // The coordinator has checked the quota for all parts together.
    if let Err(error) = admit_transaction(proposer.group(), node, actions, None) {
        return tracker.respond(routed.origin, Err(error));
    }
    let reason = WaitReason::Write(proposer.id(), prepare.op_id, 1);
    if let Some(ticket) = tracker.register_request(routed, reason) {
        let op = Box::new(PrepareOp {
            id: prepare.id,
            op_id: prepare.op_id,
            anchor: prepare.anchor,
            parts: prepare.parts,
            part: prepare.part,
            abort_on_mismatch: prepare.reject_on_mismatch,
            waiter: node.proposal_waiter(ticket),
        });
        proposer.enqueue(match otherwise_parts {
            Some(parts) => Op::PrepareBranches(op, parts),
            None => Op::Prepare(op),
        });
    }
}

/// Proposes to commit or abort this shard's prepared part of a transaction, according to `verdict`.
fn propose_resolve(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    routed: &RoutedRequest,
    id: TransactionId,
    verdict: TxnDecision,
) {
    let op_id = OpId {
        stamp_ms: 0,
        id: id.0,
    };
    if let Some(ticket) =
        tracker.register_request(routed, WaitReason::Write(proposer.id(), op_id, 1))
    {
        let waiter = node.proposal_waiter(ticket);
        proposer.enqueue(Op::Resolve(ResolveOp {
            id,
            verdict,
            waiter,
        }));
    }
}
