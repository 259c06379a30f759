//! Withdraws acquisitions (requests to acquire a lease) whose client has stopped, disconnected or
//! given up.
//!
//! The node that accepted the acquisition sends the withdrawal. The leader removes the acquisition
//! from its queue. If the lease was granted to it in the meantime, the lease ends immediately and
//! passes to the next waiter.
//!
//! Invariant: a withdrawal never ends a lease whose grant another attempt of the same acquisition
//! has received, or is about to receive. In that case the client has missed a response and retried,
//! and is the rightful holder.

use super::LeaseTable;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::node_context::NodeContext;
use crate::shard::leases;
use crate::tracker::{RequestTracker, RoutedRequest};

impl LeaseTable {
    /// Cancels one attempt to acquire a lease: removes it from the queue, or ends the lease if only
    /// this attempt was granted it. The response is that of a release, so it is `LEASE_LOST` if
    /// there is no lease to end.
    pub(super) fn withdraw(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        attempt: &LeaseAcquire,
    ) {
        if let Some(removed) = self.remove_waiter(attempt) {
            tracker.respond(removed.origin, Err(Error::LeaseHeld));
        }
        match self.revocable_lease(proposer.group(), node, tracker, attempt) {
            Some(lease) => self.propose_release(proposer, node, tracker, routed, lease),
            None => tracker.respond(routed.origin, Err(Error::LeaseLost)),
        }
    }

    /// Returns the lease that was granted to the acquire request `attempt`, if no retry of that
    /// request can know of the grant.
    fn revocable_lease(
        &self,
        group: &Group,
        node: &NodeContext,
        tracker: &RequestTracker,
        attempt: &LeaseAcquire,
    ) -> Option<LeaseRef> {
        let record =
            node.ok_or_report(leases::load(&*node.engine, group.id.into(), &attempt.name))??;
        let lease = LeaseRef {
            name: attempt.name.clone(),
            token: record.token,
        };
        let (owner, stamp_ms) = (attempt.op_id.id, attempt.op_id.stamp_ms);
        let is_revocable = record.owner == owner
            && self.is_known_only_to(&lease, stamp_ms)
            && !tracker.waiters.has_other_attempt(group.id, attempt);
        is_revocable.then_some(lease)
    }
}
