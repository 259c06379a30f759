//! Forwards a read that any replica can serve, and resends it to the next replica if one fails.
//!
//! A node is known to be down only a few seconds after it stopped, and a replica that has just
//! returned may lack the data. The read must succeed in both cases if another replica can serve it.

use std::collections::VecDeque;

use crate::api::request::{Read, ReadLevel, Request, Response};
use crate::api::request_origin::RequestOrigin;
use crate::error::{EffectStatus, Error};
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::limits::REPLICA_ATTEMPT_MS_MAX;
use crate::node_context::NodeContext;
use crate::tracker::forward::cannot_forward_error;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::waiters::Waiter;
use crate::tracker::{RequestTracker, RoutedRequest};

/// A forwarded read, and the replicas that have not been tried yet.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaFallback {
    read: Read,
    /// The replica to which the read is in flight.
    pub(super) target: NodeId,
    untried: VecDeque<NodeId>,
    /// The deadline of the request. The waiter has the deadline of the current attempt.
    deadline_ns: u64,
}

impl RequestTracker {
    /// Returns the other nodes with a replica of `group`: those in this zone first, and among
    /// equally near ones the presumed leader first, because its data is the newest.
    pub(super) fn replicas_by_preference(&self, node: &NodeContext, group: GroupId) -> Vec<NodeId> {
        let leader = self.presumed_leader(node, group);
        let voters = node.group_record(group).into_iter();
        let voters = voters.flat_map(|record| record.voters.iter().copied());
        let replicas = voters.chain(node.catalog.leaving_replicas(group));
        let mut replicas: Vec<NodeId> = replicas.map(ReplicaId::node).collect();
        replicas
            .retain(|other| *other != node.config.node && !node.catalog.is_witness_node(*other));
        replicas.sort_by_key(|other| (!node.is_in_own_zone(*other), Some(*other) != leader));
        replicas
    }

    /// Forwards `read` to one of `replicas` after the other, until one serves it. Nodes that are
    /// down are tried only if all are.
    pub(crate) fn forward_to_any(
        &mut self,
        node: &NodeContext,
        routed: &RoutedRequest,
        replicas: Vec<NodeId>,
        read: Read,
    ) {
        let mut untried = VecDeque::from(replicas);
        if !untried.iter().all(|other| node.is_down(*other)) {
            untried.retain(|other| !node.is_down(*other));
        }
        let may_forward = matches!(
            routed.origin,
            RequestOrigin::Driver(_) | RequestOrigin::Core
        );
        let Some(target) = untried.pop_front().filter(|_| may_forward) else {
            let leader = self.remote_leader(node, routed.group);
            return self.respond(routed.origin, Err(cannot_forward_error(routed, leader)));
        };
        let effect = EffectStatus::None;
        let reason = WaitReason::Forwarded(Error::DeadlineExceeded { effect });
        let fallback = ReplicaFallback {
            read,
            target,
            untried,
            deadline_ns: routed.deadline_ns,
        };
        self.send_attempt(
            node,
            Waiter::for_request(routed, reason),
            Box::new(fallback),
        );
    }

    /// Sends the read to its current target. A replica in this zone gets only a part of the
    /// remaining time if others can be tried. A replica in another zone gets all of it, because the
    /// round trip may need that long.
    fn send_attempt(
        &mut self,
        node: &NodeContext,
        mut waiter: Waiter,
        fallback: Box<ReplicaFallback>,
    ) {
        let (now, target) = (node.now, fallback.target);
        waiter.deadline_ns = fallback.deadline_ns;
        if !fallback.untried.is_empty() && node.is_in_own_zone(target) {
            let half_ns = fallback.deadline_ns.saturating_sub(now.mono_ns) / 2;
            let latest_ns = now.after_ms(REPLICA_ATTEMPT_MS_MAX);
            waiter.deadline_ns = latest_ns.min(now.mono_ns.saturating_add(half_ns));
        }
        let request = Request::from(fallback.read.clone());
        waiter.fallback = Some(fallback);
        self.send_request(node, target, request, waiter);
    }

    /// Resends the waiter's read to the next replica. Returns the waiter instead if it has no such
    /// read, no replica is left, or its deadline has passed.
    pub(crate) fn try_next_replica(
        &mut self,
        node: &NodeContext,
        mut waiter: Waiter,
    ) -> Option<Waiter> {
        let fallback = waiter.fallback.take();
        let Some(mut fallback) = fallback.filter(|found| node.now.mono_ns < found.deadline_ns)
        else {
            return Some(waiter);
        };
        let Some(next) = fallback.untried.pop_front() else {
            return Some(waiter);
        };
        fallback.target = next;
        self.send_attempt(node, waiter, fallback);
        None
    }

    /// Handles a replica's response. Returns the waiter unless its read was resent.
    pub(super) fn on_replica_response(
        &mut self,
        node: &NodeContext,
        waiter: Waiter,
        result: &Result<Response, Error>,
    ) -> Option<Waiter> {
        let Some(fallback) = &waiter.fallback else {
            return Some(waiter);
        };
        match (result, waiter.origin) {
            (Err(error), _) if is_specific_to_replica(error, fallback.read.level) => {
                return self.try_next_replica(node, waiter);
            }
            (Ok(_), RequestOrigin::Driver(id)) => {
                self.out.read_responders.push((id, fallback.target));
            }
            _ => {}
        }
        Some(waiter)
    }
}

impl NodeContext {
    pub(crate) fn is_in_own_zone(&self, node: NodeId) -> bool {
        let record = self.catalog.nodes.get(&node);
        record.is_some_and(|record| record.zone == self.zone())
    }
}

/// Returns whether another replica may serve a read that has failed with `error`.
const fn is_specific_to_replica(error: &Error, level: ReadLevel) -> bool {
    let is_mirror_read = matches!(level, ReadLevel::Mirror { .. });
    (is_mirror_read && matches!(error, Error::Stale { .. } | Error::Corruption { .. }))
        || matches!(
            error,
            Error::NotLeader { .. }
                | Error::NoQuorum
                | Error::NotAdmitted
                | Error::KeyspaceNotFound
                | Error::Poisoned
        )
}
