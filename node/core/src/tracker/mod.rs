//! Tracks a core's in-flight requests: those that wait for an event (*waiters*), the presumed
//! leader of each Raft group, the forwarded requests, and the responses and messages to send. All
//! responses, and all requests to other nodes, are sent through the tracker.
//!
//! The tracker only keeps records. Routing and request handling are in `requests`.
//!
//! `wait_reason` defines the events that a request can wait for, `waiters` stores the waiting
//! requests, `leader_cache` tracks leaders, `forward` sends requests to other nodes, and
//! `replica_fallback` resends a read to another replica. `zone_replica` routes the requests of a
//! `sync` shard through its replica in this zone.

pub(crate) mod forward;
pub(crate) mod leader_cache;
pub(crate) mod replica_fallback;
pub(crate) mod wait_reason;
pub(crate) mod waiters;
mod zone_replica;

use std::collections::{BTreeMap, BTreeSet};

use leader_cache::LeaderCache;
use wait_reason::{InternalWait, WaitReason};
use waiters::{ForwardDedup, Waiter, WaiterTable};

use crate::api::inputs_outputs::{Observation, Outputs, PinnedSnapshot, SyncReadStep};
use crate::api::internal_requests::InternalRequest;
use crate::api::peer_message::PeerMessage;
use crate::api::request::{Read, ReadResult, Request, Response};
use crate::api::request_origin::RequestOrigin;
use crate::api::request_wait::RequestWait;
use crate::config::ConfigurableLimits;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, RequestId};
use crate::node_context::NodeContext;

/// Tracks the in-flight requests of one core, and sends their responses.
pub(crate) struct RequestTracker {
    pub(crate) waiters: WaiterTable,
    leaders: LeaderCache,
    /// The time until which requests bypass each node of this zone that has failed to serve one.
    bypassed_until_ns: BTreeMap<NodeId, u64>,
    /// The nodes that are slow, or have announced a restart or a shutdown.
    avoided_nodes: BTreeSet<NodeId>,
    /// The requests that each peer has recently forwarded to this core, to detect duplicates.
    forward_dedup: BTreeMap<NodeId, ForwardDedup>,
    /// The undelivered responses to requests that the core sent to itself.
    internal_responses: Vec<(RequestId, Result<Response, Error>)>,
    /// The buffer for outgoing responses and messages, which the server or simulator lends for the
    /// duration of one call into the core. Empty between calls, except for the notices from the opening of the core.
    pub(crate) out: Outputs,
}

/// The sender, deadline and target Raft group of a request that has been routed.
pub(crate) struct RoutedRequest {
    pub(crate) origin: RequestOrigin,
    pub(crate) deadline_ns: u64,
    /// Whether the core has shortened the client's deadline. See [`Waiter::deadline_capped`].
    pub(crate) deadline_capped: bool,
    pub(crate) group: GroupId,
}

/// A read that is ready to be served: its sender, the read, the store snapshot to read from if it
/// needs one, and the applied index of its group (0 if it reads from a keyspace-wide view).
pub(crate) type ReadyRead = (RequestOrigin, Read, (Option<PinnedSnapshot>, u64));

/// A request that the core sends on its own behalf rather than for a client, such as a two-phase
/// commit message.
pub(crate) struct InternalCall {
    pub(crate) to: CallTarget,
    pub(crate) request: Request,
    /// The purpose of the call and its deadline in monotonic nanoseconds. A result is always
    /// delivered, at the deadline at the latest. `None` marks a one-way message: if it is lost, the
    /// side that needs the information requests it again.
    pub(crate) wait: Option<(InternalWait, u64)>,
}

impl InternalCall {
    pub(crate) fn new(
        to: CallTarget,
        request: impl Into<Request>,
        wait: (InternalWait, u64),
    ) -> Self {
        Self {
            to,
            request: request.into(),
            wait: Some(wait),
        }
    }

    /// Creates a call that expects no response.
    pub(crate) fn one_way(to: CallTarget, request: InternalRequest) -> Self {
        Self {
            to,
            request: request.into(),
            wait: None,
        }
    }
}

/// The recipient of an internal call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallTarget {
    /// The leader of a group.
    Leader(GroupId),
    /// A specific node. The core that owns the request's shard on that node serves the call.
    Node(NodeId),
}

impl RequestTracker {
    /// Creates an empty tracker. `boot_id` is the random id of this start of the core.
    pub(crate) fn new(boot_id: u64) -> Self {
        Self {
            waiters: WaiterTable::new(boot_id),
            leaders: LeaderCache::default(),
            bypassed_until_ns: BTreeMap::new(),
            avoided_nodes: BTreeSet::new(),
            forward_dedup: BTreeMap::new(),
            internal_responses: Vec::new(),
            out: Outputs::default(),
        }
    }

    /// Sends the result of a read that this core has served itself, unless its outputs already hold too
    /// many large values.
    pub(crate) fn respond_with_read(
        &mut self,
        origin: RequestOrigin,
        result: ReadResult,
        bounds: &ConfigurableLimits,
    ) {
        let response = self.out.admit_read(result, bounds.output_value_bytes_max);
        self.respond(origin, response);
    }

    /// Sends the result of a request to its sender: a client, another node, or this core itself.
    pub(crate) fn respond(&mut self, origin: RequestOrigin, result: Result<Response, Error>) {
        match origin {
            RequestOrigin::Driver(id) => self.out.replies.push((id, result)),
            RequestOrigin::Core => {}
            RequestOrigin::Internal(ticket) => self.internal_responses.push((ticket, result)),
            RequestOrigin::Peer(node, id) => {
                // The peer has routed the request by another version of the catalog, so a retry can succeed.
                let result = Box::new(match result {
                    Err(Error::ZoneNotServed { .. }) => Err(Error::KeyspaceMoving),
                    other => other,
                });
                let message = PeerMessage::ForwardResponse { id, result };
                self.out.messages.push((node, message));
            }
        }
    }

    /// Reports to the driver what a request waits for, if it is one of the driver's.
    pub(crate) fn report_wait(&mut self, origin: RequestOrigin, wait: RequestWait) {
        if let RequestOrigin::Driver(id) = origin {
            self.out.waits.push((id, wait));
        }
    }

    /// Like [`Self::report_wait`], for registered waiters.
    pub(crate) fn report_waits(&mut self, waits: Vec<(RequestId, RequestWait)>) {
        for (ticket, wait) in waits {
            if let Some(waiter) = self.waiters.get(ticket) {
                self.report_wait(waiter.origin, wait);
            }
        }
    }

    /// Removes and returns the pending responses to requests that the core sent to itself.
    pub(crate) fn take_internal_responses(&mut self) -> Vec<(RequestId, Result<Response, Error>)> {
        std::mem::take(&mut self.internal_responses)
    }

    /// Records a request that node `from` has forwarded, and returns whether this is its first
    /// delivery. A link may deliver a message more than once.
    pub(crate) fn is_first_delivery(&mut self, from: NodeId, id: RequestId) -> bool {
        self.forward_dedup
            .entry(from)
            .or_default()
            .insert_if_new(id)
    }

    pub(crate) fn register_request(
        &mut self,
        routed: &RoutedRequest,
        reason: WaitReason,
    ) -> Option<RequestId> {
        self.register_waiter(Waiter::for_request(routed, reason))
    }

    /// Registers a waiting request and returns its ticket, the id under which it is later
    /// completed. If the table is full, fails the request with `Error::Overloaded` and returns
    /// `None`.
    pub(crate) fn register_waiter(&mut self, waiter: Waiter) -> Option<RequestId> {
        let waiter = match self.waiters.try_add(waiter) {
            Ok(ticket) => return Some(ticket),
            Err(waiter) => *waiter,
        };
        let what = "the queue of pending requests".to_owned();
        let rejection = Err(Error::Overloaded { what });
        if matches!(waiter.reason, WaitReason::Internal(_)) {
            // The core receives this error together with its other internal responses.
            let ticket = self.waiters.add(waiter);
            self.internal_responses.push((ticket, rejection));
        } else {
            self.respond(waiter.origin, rejection);
        }
        None
    }

    /// Reports a step of a linearizable read to the simulator's checkers, if the group spans zones.
    pub(crate) fn observe_sync_read(
        &mut self,
        node: &NodeContext,
        group: GroupId,
        step: impl FnOnce() -> SyncReadStep,
    ) {
        if node.config.observe && group.spans_zones() {
            self.out.observations.push(Observation::SyncRead {
                group,
                step: step(),
            });
        }
    }

    pub(crate) fn report_read_error(&mut self, result: Result<(), Error>) {
        if let Err(error) = result {
            self.out.report_read_error(&error);
        }
    }
}
