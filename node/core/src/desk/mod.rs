//! The desk: who waits for an answer, whom we believe to lead, what was forwarded, and what is to leave. Nobody else answers, or asks
//! another node.
//!
//! What it is not: it decides nothing. Where a request goes, and what becomes of it, is in `calls`.
//!
//! Read `pending` (what is waited for), `waiting`, `leaders`, `send`.

pub(crate) mod leaders;
pub(crate) mod pending;
pub(crate) mod send;
pub(crate) mod waiting;

use std::collections::BTreeMap;

use leaders::Leaders;
use pending::{Own, What};
use waiting::{Heard, Waiter, Waiting};

use crate::api::inner::InnerRequest;
use crate::api::message::PeerMessage;
use crate::api::origin::Origin;
use crate::api::output::{Observation, Outputs, Pinned, Stage};
use crate::api::request::{Read, Request, Response};
use crate::api::transaction::TransactionId;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, RequestId};
use crate::node::Node;

/// See the module.
pub(crate) struct Desk {
    pub(crate) waiting: Waiting,
    leaders: Leaders,
    /// What other nodes have forwarded.
    heard: BTreeMap<NodeId, Heard>,
    /// Answers that the core has given itself.
    inner: Vec<(RequestId, Result<Response, Error>)>,
    /// What is to leave, for the time of a call; empty between calls.
    pub(crate) out: Outputs,
}

/// A request on its way to a group.
pub(crate) struct Routed {
    pub(crate) origin: Origin,
    pub(crate) deadline_ns: u64,
    /// The deadline is the core's own ([`Waiter::bounded`]).
    pub(crate) bounded: bool,
    pub(crate) group: GroupId,
}

/// A read that may be served: for whom, from which state, and what its group had applied; 0 for a view.
pub(crate) type Ready = (Origin, Read, (Option<Pinned>, u64));

/// Something that the core asks for its own sake.
pub(crate) struct Question {
    pub(crate) to: To,
    pub(crate) request: Request,
    /// What for, and until when the answer is waited for: there is one, at worst by then. `None`: it is only said, and whoever needs to
    /// know asks again.
    pub(crate) own: Option<(Own, u64)>,
}

impl Question {
    pub(crate) fn new(to: To, request: impl Into<Request>, own: (Own, u64)) -> Self {
        Self {
            to,
            request: request.into(),
            own: Some(own),
        }
    }

    /// Something that is only said.
    pub(crate) fn said(to: To, request: InnerRequest) -> Self {
        Self {
            to,
            request: request.into(),
            own: None,
        }
    }
}

/// Who is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum To {
    /// The leader of a group.
    Leader(GroupId),
    /// A node; the core there is the one of the request's shard.
    Node(NodeId),
}

impl Desk {
    /// Of a core that was started as `boot` says.
    pub(crate) fn of_start(boot: u64) -> Self {
        Self {
            waiting: Waiting::beginning_at(boot),
            leaders: Leaders::default(),
            heard: BTreeMap::new(),
            inner: Vec::new(),
            out: Outputs::default(),
        }
    }

    /// The answer to a request, for whoever has sent it.
    pub(crate) fn answer(&mut self, origin: Origin, result: Result<Response, Error>) {
        match origin {
            Origin::Driver(id) => self.out.replies.push((id, result)),
            Origin::Core => {}
            Origin::Inner(ticket) => self.inner.push((ticket, result)),
            Origin::Peer(node, id) => {
                let result = Box::new(result.map(Response::packed));
                let message = PeerMessage::Forwarded { id, result };
                self.out.messages.push((node, message));
            }
        }
    }

    /// The answers that the core has given itself since this was last asked.
    pub(crate) fn take_inner(&mut self) -> Vec<(RequestId, Result<Response, Error>)> {
        std::mem::take(&mut self.inner)
    }

    /// Whether a node forwards this for the first time: a link may repeat what it carries.
    pub(crate) fn is_new(&mut self, from: NodeId, id: RequestId) -> bool {
        self.heard.entry(from).or_default().is_new(id)
    }

    pub(crate) fn ticket(&mut self, routed: &Routed, what: What) -> Option<RequestId> {
        self.enter(Waiter::of(routed, what))
    }

    /// Lets somebody wait; where too many do, they are told.
    pub(crate) fn enter(&mut self, waiter: Waiter) -> Option<RequestId> {
        let waiter = match self.waiting.enter(waiter) {
            Ok(ticket) => return Some(ticket),
            Err(waiter) => *waiter,
        };
        let what = "the queue of pending requests".to_owned();
        let refusal = Err(Error::Overloaded { what });
        if matches!(waiter.what, What::Own(_)) {
            // The core hears it with the answers that it gives itself.
            let ticket = self.waiting.add(waiter);
            self.inner.push((ticket, refusal));
        } else {
            self.answer(waiter.origin, refusal);
        }
        None
    }

    pub(crate) fn stage(&mut self, node: &Node, id: TransactionId, stage: Stage) {
        if node.config.observe {
            self.out.observations.push(Observation::Stage { id, stage });
        }
    }

    pub(crate) fn report(&mut self, result: Result<(), Error>) {
        if let Err(error) = result {
            self.out.unreadable(&error);
        }
    }
}
