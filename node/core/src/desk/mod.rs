//! Tracks a core's in-flight requests: the waiters, the presumed leader of each group, the
//! forwarded requests and the pending outputs. All responses, and all requests to other nodes, are
//! sent through the tracker.
//!
//! The tracker only keeps records. Routing and request handling are in `requests`.
//!
//! `wait_reason` defines the events that a request can wait for, `waiters` stores the waiting
//! requests, `leader_cache` tracks leaders, and `forward` sends requests to other nodes.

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

/// Tracks the in-flight requests of one core, and sends their responses.
pub(crate) struct Desk {
    pub(crate) waiting: Waiting,
    leaders: Leaders,
    /// The requests that each peer has recently forwarded to this core, to detect duplicates.
    heard: BTreeMap<NodeId, Heard>,
    /// The undelivered responses to requests that the core sent to itself.
    inner: Vec<(RequestId, Result<Response, Error>)>,
    /// The driver's output buffer, for the duration of one call into the core. Empty between calls.
    pub(crate) out: Outputs,
}

/// The origin, deadline and target group of a request that has been routed.
pub(crate) struct Routed {
    pub(crate) origin: Origin,
    pub(crate) deadline_ns: u64,
    /// Whether the core has shortened the client's deadline. See [`Waiter::deadline_capped`].
    pub(crate) bounded: bool,
    pub(crate) group: GroupId,
}

/// A read that is ready to be served: its origin, the read, the pinned state to read from, and the
/// applied index of its group (0 for a view).
pub(crate) type Ready = (Origin, Read, (Option<Pinned>, u64));

/// A request that the core sends on its own behalf.
pub(crate) struct Question {
    pub(crate) to: To,
    pub(crate) request: Request,
    /// The purpose of the call and its deadline in monotonic nanoseconds. A result is always
    /// delivered, at the deadline at the latest. `None` marks a one-way message: if it is lost, the
    /// side that needs the information requests it again.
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

    /// Creates a call that expects no response.
    pub(crate) fn said(to: To, request: InnerRequest) -> Self {
        Self {
            to,
            request: request.into(),
            own: None,
        }
    }
}

/// The recipient of an internal call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum To {
    /// The leader of a group.
    Leader(GroupId),
    /// A specific node. The core that owns the request's shard on that node serves the call.
    Node(NodeId),
}

impl Desk {
    /// Creates an empty tracker. `boot_id` is the random id of this start of the core.
    pub(crate) fn of_start(boot: u64) -> Self {
        Self {
            waiting: Waiting::beginning_at(boot),
            leaders: Leaders::default(),
            heard: BTreeMap::new(),
            inner: Vec::new(),
            out: Outputs::default(),
        }
    }

    /// Sends the result of a request to its origin.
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

    /// Removes and returns the pending responses to requests that the core sent to itself.
    pub(crate) fn take_inner(&mut self) -> Vec<(RequestId, Result<Response, Error>)> {
        std::mem::take(&mut self.inner)
    }

    /// Records a request that node `from` has forwarded, and returns whether this is its first
    /// delivery. A link may deliver a message more than once.
    pub(crate) fn is_new(&mut self, from: NodeId, id: RequestId) -> bool {
        self.heard.entry(from).or_default().is_new(id)
    }

    pub(crate) fn ticket(&mut self, routed: &Routed, what: What) -> Option<RequestId> {
        self.enter(Waiter::of(routed, what))
    }

    /// Registers a waiter and returns its ticket. If the table is full, fails the request with
    /// `Error::Overloaded` and returns `None`.
    pub(crate) fn enter(&mut self, waiter: Waiter) -> Option<RequestId> {
        let waiter = match self.waiting.enter(waiter) {
            Ok(ticket) => return Some(ticket),
            Err(waiter) => *waiter,
        };
        let what = "the queue of pending requests".to_owned();
        let refusal = Err(Error::Overloaded { what });
        if matches!(waiter.what, What::Own(_)) {
            // The core receives this error together with its other internal responses.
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
