//! Forwards requests to other nodes and handles their responses. No other module sends a request to
//! another node.
//!
//! A node forwards a request once, to the presumed leader. If the group spans zones and the
//! response names another leader, the request is sent once more, to that leader. A request
//! therefore crosses zones at most twice, and only the node that received it from the client
//! resends it. `zone_replica` adds one hop within the client's zone.
//!
//! No request waits longer than [`MULTI_ZONE_WAIT_MS_MAX`] for other zones, unless they are far away. It
//! then fails with `NO_QUORUM` if it was certainly not proposed, and otherwise with `OUTCOME_UNKNOWN`
//! (protocol rule 21).
//!
//! `leader_cache` selects the presumed leader, and `requests::route` handles a request at the
//! leader.

use std::sync::Arc;

use crate::api::message_relay::PeerRoutes;
use crate::api::peer_message::PeerMessage;
use crate::api::pulse::Pulse;
use crate::api::request::{
    ControlRequest, LocalRequest, Query, Read, ReadLevel, Request, Response, ShardRequest,
};
use crate::api::request_origin::RequestOrigin;
use crate::api::request_wait::RequestWait;
use crate::error::{EffectStatus, Error};
use crate::ids::{GroupId, NodeId, RequestId};
use crate::limits::{MULTI_ZONE_WAIT_MS_MAX, RESPONSE_MARGIN_MS};
use crate::node_context::NodeContext;
use crate::time::{MS, Now};
use crate::tracker::leader_cache::implies_not_leader;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::waiters::Waiter;
use crate::tracker::{RequestTracker, RoutedRequest};

/// A request that was sent to the presumed leader of a group.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedRequest {
    pub(crate) group: GroupId,
    pub(crate) target: NodeId,
    /// A copy of the request, to send once more if the response names another leader.
    pub(crate) retry: Option<Box<Request>>,
    /// Whether the target is in this zone and may complete the request without being the leader.
    pub(crate) via_zone_replica: bool,
}

impl RequestTracker {
    /// Forwards a request to the leader of its group. An eventual read goes to the nearest replica
    /// that responds instead.
    pub(crate) fn forward(&mut self, node: &NodeContext, routed: &RoutedRequest, request: Request) {
        if let Some(read) = request.as_read()
            && read.level == ReadLevel::Eventual
        {
            let replicas = self.replicas_by_preference(node, routed.group);
            self.forward_to_any(node, routed, replicas, read.clone());
        } else {
            let reason = WaitReason::Forwarded(no_response_error(&request));
            self.forward_to_leader(node, routed, reason, request);
        }
    }

    /// Forwards a request to the leader of its group, and registers a waiter with the given wait
    /// reason.
    pub(crate) fn forward_to_leader(
        &mut self,
        node: &NodeContext,
        routed: &RoutedRequest,
        reason: WaitReason,
        mut request: Request,
    ) {
        let leader = self.remote_leader(node, routed.group);
        let has_fast_path = super::zone_replica::has_fast_path(routed.group, &request);
        let target = if claim_forward_hop(routed.origin, &mut request) {
            let replica = has_fast_path.then(|| self.zone_replica(node, routed.group));
            replica.flatten().or(leader)
        } else {
            let may_relay = has_fast_path && node.is_from_own_zone(routed.origin);
            leader.filter(|leader| may_relay && !node.is_in_own_zone(*leader))
        };
        let Some(target) = target else {
            self.respond(routed.origin, Err(cannot_forward_error(routed, leader)));
            return;
        };
        let is_multi_zone = routed.group.spans_zones();
        let forwarded = ForwardedRequest {
            group: routed.group,
            target,
            retry: (is_multi_zone && !matches!(routed.origin, RequestOrigin::Peer(..)))
                .then(|| Box::new(request.clone())),
            via_zone_replica: has_fast_path && node.is_in_own_zone(target),
        };
        let waiter = Waiter {
            forwarded: Some(forwarded),
            ..Waiter::for_request(routed, reason)
        };
        self.send_request(node, target, request, waiter);
    }

    /// Forwards a request to a specific node, which need not be the leader.
    pub(crate) fn forward_to(
        &mut self,
        node: &NodeContext,
        routed: &RoutedRequest,
        to: Option<NodeId>,
        mut request: Request,
    ) {
        let reason = WaitReason::Forwarded(no_response_error(&request));
        match to.filter(|_| claim_forward_hop(routed.origin, &mut request)) {
            Some(to) => {
                let waiter = Waiter {
                    addressee: Some(to),
                    ..Waiter::for_request(routed, reason)
                };
                self.send_request(node, to, request, waiter);
            }
            None => self.respond(routed.origin, Err(cannot_forward_error(routed, to))),
        }
    }

    /// Registers `waiter` and sends a request to a node. The waiter completes when the response
    /// arrives or its deadline passes.
    pub(crate) fn send_request(
        &mut self,
        node: &NodeContext,
        to: NodeId,
        request: Request,
        waiter: Waiter,
    ) {
        let mut deadline_ms = waiter.deadline_ns.saturating_sub(node.now.mono_ns) / MS;
        if let Request::Shard(ShardRequest::LeaseAcquire(acquire)) = &request
            && acquire.wait
            && node
                .catalog
                .nodes
                .get(&to)
                .is_some_and(|leader| leader.zone != node.zone())
        {
            // The leader uses all the time that it gets, and its response must still arrive here.
            deadline_ms -= node.round_trip_ms(acquire.keyspace).min(deadline_ms / 2);
        }

        self.report_wait(waiter.origin, RequestWait::Forwarded(to));
        if let Some(id) = self.register_waiter(waiter) {
            self.push_request(to, id, deadline_ms, request);
        }
    }

    /// Queues a request to be sent to another node. Request id 0 means that no response is
    /// expected.
    pub(crate) fn push_request(
        &mut self,
        to: NodeId,
        id: RequestId,
        deadline_ms: u64,
        request: Request,
    ) {
        let message = PeerMessage::Forward {
            id,
            deadline_ms,
            request: Box::new(request),
        };
        self.out.messages.push((to, message));
    }

    /// Handles the response to a forwarded request, and returns the waiter together with its
    /// result. Returns `None` if the waiter no longer exists, or if the request was resent to
    /// another node.
    pub(crate) fn on_forward_response(
        &mut self,
        node: &NodeContext,
        id: RequestId,
        mut result: Result<Response, Error>,
    ) -> Option<(Waiter, Result<Response, Error>)> {
        let mut waiter = self.waiters.take(id)?;
        if waiter.fallback.is_some() {
            waiter = self.on_replica_response(node, waiter, &result)?;
        }
        if let Some(forwarded) = waiter.forwarded.take() {
            if !forwarded.via_zone_replica || result.is_err() {
                self.learn_leader(node, forwarded.group, forwarded.target, &result);
            }
            if forwarded.via_zone_replica && result.as_ref().is_err_and(implies_not_leader) {
                self.bypass_zone_replica(node, forwarded.target);
            }
            if let Err(Error::NotLeader { leader }) = result {
                let next = leader.filter(|next| {
                    *next != forwarded.target && !node.is_this_core(*next, forwarded.group)
                });
                if let Some((next, request)) = next.zip(forwarded.retry) {
                    waiter.forwarded = Some(ForwardedRequest {
                        group: forwarded.group,
                        target: next,
                        retry: None,
                        via_zone_replica: false,
                    });
                    self.send_request(node, next, *request, waiter);
                    return None;
                }
                result = Err(NodeContext::not_leader_error(
                    forwarded.group,
                    waiter.origin,
                    leader,
                ));
            }
        }
        let result = result.map_err(|error| map_capped_timeout(error, waiter.deadline_capped));
        Some((waiter, result))
    }

    /// Replaces the routes to unreachable nodes. Requests in flight to a node that is now down time
    /// out at the next tick, so that their senders can retry before their own deadlines.
    pub(crate) fn set_routes(&mut self, node: &mut NodeContext, routes: Arc<PeerRoutes>) {
        for target in routes.down.difference(&node.routes.down) {
            self.waiters.expire_sent_to(*target, |_| true);
        }
        node.replace_routes(routes);
    }

    /// Records a pulse. A node that has restarted has lost its requests, even if it never counted as down.
    pub(crate) fn on_pulse(&mut self, node: &mut NodeContext, from: NodeId, pulse: Pulse) {
        if node.pulses.record(from, pulse) {
            self.waiters.expire_sent_to(from, |_| true);
        }
    }

    /// Ends the wait for the nodes that have fallen silent. While such a node is still known as a group's leader, a retry
    /// would only reach it again.
    pub(crate) fn expire_silent(&mut self, node: &NodeContext) {
        for target in node.pulses.silent_nodes() {
            self.waiters.expire_sent_to(target, |group| {
                self.leaders.local_leader(group) != Some(target)
            });
        }
    }

    /// Handles a waiter that got no response in time, and returns its error. If its request was
    /// forwarded, the next voter becomes the presumed leader.
    pub(crate) fn on_timeout(&mut self, node: &NodeContext, waiter: &Waiter) -> Error {
        if let Some(forwarded) = &waiter.forwarded {
            self.try_next_voter(node, forwarded.group, forwarded.target);
            if forwarded.via_zone_replica {
                self.bypass_zone_replica(node, forwarded.target);
            }
        }
        map_capped_timeout(waiter.reason.timeout_error(), waiter.deadline_capped)
    }
}

impl NodeContext {
    /// Returns the deadline of a request, and whether it was shortened. The client's deadline is
    /// capped so that a partitioned node responds in time. Lease acquisitions and the reads of
    /// watches are exempt, because they wait for the lease's holder or for a change, and not for
    /// other zones.
    pub(crate) fn request_deadline(
        &self,
        group: GroupId,
        request: &Request,
        deadline_ns: u64,
    ) -> (u64, bool) {
        let is_watch = matches!(
            request.as_read(),
            Some(Read {
                query: Query::Changes(_),
                ..
            })
        );
        if is_watch || matches!(request, Request::Shard(ShardRequest::LeaseAcquire(_))) {
            return (deadline_ns, false);
        }
        self.cap_deadline(group, deadline_ns)
    }

    /// Limits the deadline of a request to a multi-zone group. Returns the deadline, and whether it
    /// was shortened.
    pub(crate) fn cap_deadline(&self, group: GroupId, deadline_ns: u64) -> (u64, bool) {
        let cap_ns = self
            .now
            .after_ms(self.request_timeout_ms(group, MULTI_ZONE_WAIT_MS_MAX));
        if !group.spans_zones() || deadline_ns <= cap_ns {
            (deadline_ns, false)
        } else {
            (cap_ns, true)
        }
    }

    /// Returns the error for a request to a group that this node does not lead. A client gets
    /// `NO_QUORUM` if a multi-zone group has no leader. A forwarding node always gets `NOT_LEADER`,
    /// and decides the client's error itself.
    pub(crate) fn not_leader_error(
        group: GroupId,
        origin: RequestOrigin,
        leader: Option<NodeId>,
    ) -> Error {
        match (leader, origin) {
            (None, RequestOrigin::Driver(_)) if group.spans_zones() => Error::NoQuorum,
            (
                _,
                RequestOrigin::Driver(_)
                | RequestOrigin::Peer(..)
                | RequestOrigin::Core
                | RequestOrigin::Internal(_),
            ) => Error::NotLeader { leader },
        }
    }

    /// Returns the latest time at which to respond to a waiting request, so that the response
    /// reaches a forwarding node before `deadline_ns`.
    pub(crate) fn respond_by_ns(now: Now, deadline_ns: u64) -> u64 {
        let remaining_ns = deadline_ns.saturating_sub(now.mono_ns);
        let margin_ns = RESPONSE_MARGIN_MS.saturating_mul(MS).min(remaining_ns / 2);
        deadline_ns.saturating_sub(margin_ns)
    }
}

/// Returns whether a request may be forwarded. Only the node that first received it may do so. The
/// `Reincarnate` and `GroupReport` requests, which may be sent to any node, get one more hop, which
/// this function records in `request`.
fn claim_forward_hop(origin: RequestOrigin, request: &mut Request) -> bool {
    match (origin, request) {
        (RequestOrigin::Driver(_) | RequestOrigin::Core, _) => true,
        (
            RequestOrigin::Peer(..),
            Request::Control(
                ControlRequest::Reincarnate { forwarded, .. }
                | ControlRequest::GroupReport { forwarded, .. },
            ),
        ) => !std::mem::replace(forwarded, true),
        (RequestOrigin::Peer(..) | RequestOrigin::Internal(_), _) => false,
    }
}

/// Returns the error for a request that cannot be forwarded.
pub(super) const fn cannot_forward_error(routed: &RoutedRequest, leader: Option<NodeId>) -> Error {
    match (leader, routed.origin) {
        (None, RequestOrigin::Driver(_)) => Error::NoQuorum,
        (
            _,
            RequestOrigin::Driver(_)
            | RequestOrigin::Peer(..)
            | RequestOrigin::Core
            | RequestOrigin::Internal(_),
        ) => Error::NotLeader { leader },
    }
}

/// Returns the error to report if a forwarded request gets no response.
fn no_response_error(request: &Request) -> Error {
    let timeout = |effect| Error::DeadlineExceeded { effect };
    let unknown = |op_id| Error::OutcomeUnknown { op_id };

    match request {
        Request::Shard(request) => match request {
            ShardRequest::Write(write, _) => unknown(write.op_id),
            ShardRequest::Transact(transaction, _) => unknown(transaction.op_id),
            ShardRequest::LeaseAcquire(acquire) => unknown(acquire.op_id),
            ShardRequest::LeaseEnd { .. }
            | ShardRequest::Backup(_)
            | ShardRequest::Erase(_)
            | ShardRequest::Mirrors { .. } => timeout(EffectStatus::Unknown),
            ShardRequest::LeaseRenew { .. }
            | ShardRequest::Read(_)
            | ShardRequest::Lag { .. }
            | ShardRequest::TransactionLog(_)
            | ShardRequest::WriteCheck { .. } => timeout(EffectStatus::None),
        },
        Request::Control(_) | Request::Local(LocalRequest::Recovery(_)) => {
            timeout(EffectStatus::Unknown)
        }
        Request::Local(_) | Request::Internal(_) => timeout(EffectStatus::None),
    }
}

/// Converts a timeout of a request that did not take effect into `NO_QUORUM`, if the core had
/// shortened the client's deadline. Returns any other error unchanged.
fn map_capped_timeout(error: Error, deadline_capped: bool) -> Error {
    let none = EffectStatus::None;
    if deadline_capped && error == (Error::DeadlineExceeded { effect: none }) {
        Error::NoQuorum
    } else {
        error
    }
}
