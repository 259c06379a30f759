//! Requests on their way to another node, and what comes back: the only place where one is sent.
//!
//! A node passes a request on once, to the node that it believes to lead. Where the group spans zones and another leader was named,
//! the request goes once more, to that one: it travels between zones at most twice, and only the node that took it from its
//! client sends it again. Nobody waits longer than [`STRONG_MS_MAX`] for other zones: what was surely not proposed is
//! answered `NO_QUORUM` then, what may have been `OUTCOME_UNKNOWN` (protocol rule 21).
//!
//! What it is not: it does not decide who leads (`leaders`), nor what a leader does (`route`).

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

/// A request that a node was sent because it is believed to lead.
#[derive(Clone, Debug)]
pub(crate) struct Away {
    pub(crate) group: GroupId,
    pub(crate) asked: NodeId,
    /// To be sent once more, where another leader is named.
    pub(crate) again: Option<Box<Request>>,
}

impl Desk {
    /// Passes a request on to the node that leads; a read of any replica's to the nearest.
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

    /// The same to the node that leads, for somebody who waits in this way.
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

    /// Passes a request on to a node, whoever leads.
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

    /// Sends a request to a node; whoever waits is answered by its answer, or by their deadline.
    pub(crate) fn send(&mut self, node: &Node, to: NodeId, request: Request, waiter: Waiter) {
        let deadline_ms = waiter.deadline_ns.saturating_sub(node.now.mono_ns) / MS;
        if let Some(id) = self.enter(waiter) {
            self.post(to, id, deadline_ms, request);
        }
    }

    /// A request leaves. Nobody waits for the answer to number 0.
    pub(crate) fn post(&mut self, to: NodeId, id: RequestId, deadline_ms: u64, request: Request) {
        let message = PeerMessage::Forward {
            id,
            deadline_ms,
            request: Box::new(request),
        };
        self.out.messages.push((to, message));
    }

    /// The node asked has answered: who has waited for that, and what they hear. `None`: nobody, or it is sent once more.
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

    /// A request was not answered in time: what is said of it.
    pub(crate) fn late(&mut self, node: &Node, waiter: &Waiter) -> Error {
        if let Some(away) = &waiter.away {
            self.believe_next(node, away.group, away.asked);
        }
        said_late(waiter.what.unseen(), waiter.bounded)
    }
}

impl Node {
    /// How long a request may wait: what its client said, and no longer than a node cut off may keep silent. Those that
    /// wait for a lease wait for its holder, not for zones.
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

    /// Limits the deadline of a request to a group that spans zones to [`STRONG_MS_MAX`]. Returns the deadline, and whether it was shortened.
    pub(crate) fn bound_deadline(now: Now, group: GroupId, deadline_ns: u64) -> (u64, bool) {
        let bound_ns = now.after_ms(STRONG_MS_MAX);
        if !group.spans_zones() || deadline_ns <= bound_ns {
            (deadline_ns, false)
        } else {
            (bound_ns, true)
        }
    }

    /// What is answered where a group is not led from here: a client is told that there is no quorum where none leads, a node
    /// that asked for one finds out by itself.
    pub(crate) fn led_elsewhere(group: GroupId, origin: Origin, leader: Option<NodeId>) -> Error {
        match (leader, origin) {
            (None, Origin::Driver(_)) if group.spans_zones() => Error::NoQuorum,
            (_, Origin::Driver(_) | Origin::Peer(..) | Origin::Core | Origin::Inner(_)) => {
                Error::NotLeader { leader }
            }
        }
    }

    /// When whoever waits for something is answered at the latest: a node that has forwarded it is to hear so in time.
    pub(crate) fn answer_by(now: Now, deadline_ns: u64) -> u64 {
        let left_ns = deadline_ns.saturating_sub(now.mono_ns);
        let margin_ns = LEVEL_MARGIN_MS.saturating_mul(MS).min(left_ns / 2);
        deadline_ns.saturating_sub(margin_ns)
    }
}

/// Whether a request may be passed on: by the node that took it, and once more where any node may be asked for the control group.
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

/// What is answered to a request that cannot be passed on.
const fn nobody(routed: &Routed, leader: Option<NodeId>) -> Error {
    match (leader, routed.origin) {
        (None, Origin::Driver(_)) => Error::NoQuorum,
        (_, Origin::Driver(_) | Origin::Peer(..) | Origin::Core | Origin::Inner(_)) => {
            Error::NotLeader { leader }
        }
    }
}

/// What is said when no answer comes to a request that went to another node.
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

/// What had no effect and came to nothing within the bound found no quorum.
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
