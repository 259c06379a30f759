//! Forwards requests to other nodes and handles their responses. No other module sends a request to
//! another node.
//!
//! A node forwards a request once, to the presumed leader. If the group spans zones and the
//! response names another leader, the request is sent once more, to that leader. A request
//! therefore crosses zones at most twice, and only the node that received it from the client
//! resends it.
//!
//! No request waits longer than [`MULTI_ZONE_WAIT_MS_MAX`] for other zones. It then fails with
//! `NO_QUORUM` if it was certainly not proposed, and otherwise with `OUTCOME_UNKNOWN` (protocol
//! rule 21).
//!
//! `leader_cache` selects the presumed leader, and `requests::route` handles a request at the
//! leader.

use crate::api::message::PeerMessage;
use crate::api::origin::Origin;
use crate::api::request::{ReadLevel, Request, Response};
use crate::desk::pending::What;
use crate::desk::waiting::Waiter;
use crate::desk::{Desk, Routed};
use crate::error::{EffectOf, Error};
use crate::ids::{GroupId, NodeId, RequestId};
use crate::limits::{LEVEL_MARGIN_MS, STRONG_MS_MAX};
use crate::node::Node;
use crate::time::{MS, Now};

/// A request that was sent to the presumed leader of a group.
#[derive(Clone, Debug)]
pub(crate) struct Away {
    pub(crate) group: GroupId,
    pub(crate) asked: NodeId,
    /// A copy of the request, to send once more if the response names another leader.
    pub(crate) again: Option<Box<Request>>,
}

impl Desk {
    /// Forwards a request to the leader of its group. An eventual read of a multi-zone group goes
    /// to the nearest replica instead.
    pub(crate) fn forward(&mut self, node: &Node, routed: &Routed, request: Request) {
        if routed.group.spans_zones() && is_eventual(&request) {
            let own = node.config.node;
            let nearest = node.nearest(routed.group, |other| *other != own);
            self.forward_to(node, routed, nearest, request);
        } else {
            let what = What::Forwarded(unheard(&request));
            self.forward_to_leader(node, routed, what, request);
        }
    }

    /// Forwards a request to the leader of its group, and registers a waiter with the given wait
    /// reason.
    pub(crate) fn forward_to_leader(
        &mut self,
        node: &Node,
        routed: &Routed,
        what: What,
        mut request: Request,
    ) {
        let leader = self.leader_elsewhere(node, routed.group);
        let Some(asked) = leader.filter(|_| may_go_on(routed.origin, &mut request)) else {
            self.answer(routed.origin, Err(nobody(routed, leader)));
            return;
        };
        let spans = routed.group.spans_zones();
        let away = Away {
            group: routed.group,
            asked,
            again: spans.then(|| Box::new(request.clone())),
        };
        let waiter = Waiter {
            away: Some(away),
            ..Waiter::of(routed, what)
        };
        self.send(node, asked, request, waiter);
    }

    /// Forwards a request to a specific node, which need not be the leader.
    pub(crate) fn forward_to(
        &mut self,
        node: &Node,
        routed: &Routed,
        to: Option<NodeId>,
        mut request: Request,
    ) {
        let what = What::Forwarded(unheard(&request));
        match to.filter(|_| may_go_on(routed.origin, &mut request)) {
            Some(to) => self.send(node, to, request, Waiter::of(routed, what)),
            None => self.answer(routed.origin, Err(nobody(routed, to))),
        }
    }

    /// Registers `waiter` and sends a request to a node. The waiter completes when the response
    /// arrives or its deadline passes.
    pub(crate) fn send(&mut self, node: &Node, to: NodeId, request: Request, waiter: Waiter) {
        let deadline_ms = waiter.deadline_ns.saturating_sub(node.now.mono_ns) / MS;
        if let Some(id) = self.enter(waiter) {
            self.post(to, id, deadline_ms, request);
        }
    }

    /// Adds a request for another node to the outputs. Request id 0 means that no response is
    /// expected.
    pub(crate) fn post(&mut self, to: NodeId, id: RequestId, deadline_ms: u64, request: Request) {
        let message = PeerMessage::Forward {
            id,
            deadline_ms,
            request: Box::new(request),
        };
        self.out.messages.push((to, message));
    }

    /// Handles the response to a forwarded request, and returns the waiter together with its
    /// result. Returns `None` if the waiter no longer exists, or if the request was resent to
    /// another leader.
    pub(crate) fn forwarded(
        &mut self,
        node: &Node,
        id: RequestId,
        result: Result<Response, Error>,
    ) -> Option<(Waiter, Result<Response, Error>)> {
        let mut waiter = self.waiting.take(id)?;
        let mut result = result.map(Response::unpacked);
        if let Some(away) = waiter.away.take() {
            self.learn_leader(node, away.group, away.asked, &result);
            if let Err(Error::NotLeader { leader }) = result {
                let next = leader
                    .filter(|next| *next != away.asked && !node.is_this_core(*next, away.group));
                if let Some((next, request)) = next.zip(away.again) {
                    waiter.away = Some(Away {
                        group: away.group,
                        asked: next,
                        again: None,
                    });
                    self.send(node, next, *request, waiter);
                    return None;
                }
                result = Err(Node::led_elsewhere(away.group, waiter.origin, leader));
            }
        }
        let result = result.map_err(|error| said_late(error, waiter.bounded));
        Some((waiter, result))
    }

    /// Handles a waiter that got no response in time, and returns its error. If its request was
    /// forwarded, the next voter becomes the presumed leader.
    pub(crate) fn late(&mut self, node: &Node, waiter: &Waiter) -> Error {
        if let Some(away) = &waiter.away {
            self.believe_next(node, away.group, away.asked);
        }
        said_late(waiter.what.unseen(), waiter.bounded)
    }
}

impl Node {
    /// Returns the deadline of a request, and whether it was shortened. The client's deadline is
    /// capped so that a partitioned node responds in time. Lease acquisitions are exempt, because
    /// they wait for the lease's holder and not for other zones.
    pub(crate) fn timeout_of(
        now: Now,
        group: GroupId,
        request: &Request,
        deadline_ns: u64,
    ) -> (u64, bool) {
        if matches!(request, Request::LeaseAcquire(_)) {
            return (deadline_ns, false);
        }
        Self::bound_deadline(now, group, deadline_ns)
    }

    /// Limits the deadline of a request to a multi-zone group to [`MULTI_ZONE_WAIT_MS_MAX`].
    /// Returns the deadline, and whether it was shortened.
    pub(crate) fn bound_deadline(now: Now, group: GroupId, deadline_ns: u64) -> (u64, bool) {
        let bound_ns = now.after_ms(STRONG_MS_MAX);
        if !group.spans_zones() || deadline_ns <= bound_ns {
            (deadline_ns, false)
        } else {
            (bound_ns, true)
        }
    }

    /// Returns the error for a request to a group that this node does not lead. A client gets
    /// `NO_QUORUM` if a multi-zone group has no leader. A forwarding node always gets `NOT_LEADER`,
    /// and decides the client's error itself.
    pub(crate) fn led_elsewhere(group: GroupId, origin: Origin, leader: Option<NodeId>) -> Error {
        match (leader, origin) {
            (None, Origin::Driver(_)) if group.spans_zones() => Error::NoQuorum,
            (_, Origin::Driver(_) | Origin::Peer(..) | Origin::Core | Origin::Inner(_)) => {
                Error::NotLeader { leader }
            }
        }
    }

    /// Returns the latest time at which to respond to a waiting request, so that the response
    /// reaches a forwarding node before `deadline_ns`.
    pub(crate) fn answer_by(now: Now, deadline_ns: u64) -> u64 {
        let left_ns = deadline_ns.saturating_sub(now.mono_ns);
        let margin_ns = LEVEL_MARGIN_MS.saturating_mul(MS).min(left_ns / 2);
        deadline_ns.saturating_sub(margin_ns)
    }
}

/// Returns whether a request may be forwarded. Only the node that first received it may do so.
/// Requests for the control group that can be sent to any node get one more hop, which this
/// function records in `request`.
fn may_go_on(origin: Origin, request: &mut Request) -> bool {
    match (origin, request) {
        (Origin::Driver(_) | Origin::Core, _) => true,
        (
            Origin::Peer(..),
            Request::Reincarnate { passed, .. } | Request::AlterReport { passed, .. },
        ) => !std::mem::replace(passed, true),
        (Origin::Peer(..) | Origin::Inner(_), _) => false,
    }
}

/// Returns the error for a request that cannot be forwarded.
const fn nobody(routed: &Routed, leader: Option<NodeId>) -> Error {
    match (leader, routed.origin) {
        (None, Origin::Driver(_)) => Error::NoQuorum,
        (_, Origin::Driver(_) | Origin::Peer(..) | Origin::Core | Origin::Inner(_)) => {
            Error::NotLeader { leader }
        }
    }
}

/// Returns the error to report if a forwarded request gets no response.
fn unheard(request: &Request) -> Error {
    let may_write = match request {
        Request::Write(write)
        | Request::LeasedWrite { write, .. }
        | Request::WriteAt { write, .. } => Some(write.op_id),
        Request::Transact(transaction) => Some(transaction.op_id),
        Request::LeaseAcquire(acquire) => Some(acquire.op_id),
        Request::KeyspaceCreate(_)
        | Request::KeyspaceAlter(_)
        | Request::AlterReport { .. }
        | Request::KeyspaceDelete { .. }
        | Request::UpgradeFinish
        | Request::Nodes(_)
        | Request::Users(_)
        | Request::Conflicts(_)
        | Request::Reincarnate { .. }
        | Request::LeaseEnd { .. }
        | Request::Backup(_)
        | Request::Mirrors { .. } => {
            let effect = EffectOf::Unknown;
            return Error::DeadlineExceeded { effect };
        }
        Request::LeaseRenew { .. }
        | Request::Read(_)
        | Request::Lag { .. }
        | Request::Groups
        | Request::Copies
        | Request::ViewOpen { .. }
        | Request::ViewClose { .. }
        | Request::AtHome(_)
        | Request::Inner(_) => None,
    };
    let effect = EffectOf::None;
    may_write.map_or(Error::DeadlineExceeded { effect }, |op_id| {
        Error::OutcomeUnknown { op_id }
    })
}

/// Converts a timeout without effect into `NO_QUORUM` if the core had capped the deadline. Returns
/// any other error unchanged.
fn said_late(error: Error, bounded: bool) -> Error {
    let none = EffectOf::None;
    if bounded && error == (Error::DeadlineExceeded { effect: none }) {
        Error::NoQuorum
    } else {
        error
    }
}

const fn is_eventual(request: &Request) -> bool {
    matches!(request, Request::Read(read) if matches!(read.level, ReadLevel::Eventual))
}
