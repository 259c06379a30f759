//! Reads that wait until the local replica has applied more entries, or is known to be fresh
//! enough. `reads::levels` decides when they can be served.

use std::collections::BTreeSet;

use crate::api::request::Read;
use crate::ids::RequestId;
use crate::node_context::NodeContext;
use crate::tracker::wait_reason::{ReadLevelWait, WaitReason};
use crate::tracker::{RequestTracker, RoutedRequest};

/// The reads that wait for one replica.
#[derive(Default)]
pub(crate) struct WaitingReads {
    /// The ids (tickets) under which the reads are registered in the request tracker, oldest first.
    tickets: BTreeSet<RequestId>,
}

impl WaitingReads {
    /// Whether no read waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Returns the tickets of the waiting reads in the request tracker, oldest first.
    pub(crate) fn tickets(&self) -> Vec<RequestId> {
        self.tickets.iter().copied().collect()
    }

    /// Registers a read that waits for the replica to catch up.
    pub(crate) fn wait_for_replica(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        read: Read,
    ) {
        let wait = ReadLevelWait::Read(routed.group, Box::new(read));
        let deadline_ns = NodeContext::respond_by_ns(node.now, routed.deadline_ns);
        self.wait_at_level(tracker, routed, deadline_ns, wait);
    }

    /// Registers a request that waits for the replica until `deadline_ns`.
    pub(crate) fn wait_at_level(
        &mut self,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        deadline_ns: u64,
        wait: ReadLevelWait,
    ) {
        let routed = RoutedRequest {
            deadline_ns,
            ..*routed
        };
        let ticket = tracker.register_request(&routed, WaitReason::Level(Box::new(wait)));
        self.tickets.extend(ticket);
    }

    /// Removes a read that is no longer waiting.
    pub(crate) fn remove(&mut self, ticket: RequestId) {
        self.tickets.remove(&ticket);
    }

    /// Removes the reads that have already received a response, for example because their deadline
    /// passed.
    pub(crate) fn remove_finished(&mut self, tracker: &RequestTracker) {
        self.tickets
            .retain(|ticket| tracker.waiters.get(*ticket).is_some());
    }
}
