//! Withdraws acquisitions whose client has stopped, disconnected or given up.
//!
//! The node that accepted the acquisition sends the withdrawal. The leader removes the acquisition
//! from its queue. If the lease was granted to it in the meantime, the lease ends immediately and
//! passes to the next waiter.
//!
//! Invariant: a withdrawal never ends a lease whose grant another attempt of the same acquisition
//! has received, or is about to receive. In that case the client has missed a response and retried,
//! and is the rightful holder.

use super::leases::Leases;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::consensus::{Group, Proposer};
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::node::Node;
use crate::shard::leases;

impl Leases {
    /// Withdraws an attempt. The response is that of a release, so it is `LEASE_LOST` if there is
    /// no lease to end.
    pub(super) fn withdraw(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &Node,
        desk: &mut Desk,
        routed: &Routed,
        attempt: &LeaseAcquire,
    ) {
        if let Some(left) = self.leave(attempt) {
            desk.answer(left.origin, Err(Error::LeaseHeld));
        }
        match self.unheard(proposer.group(), node, desk, attempt) {
            Some(lease) => self.end_lease(proposer, node, desk, routed, lease),
            None => desk.answer(routed.origin, Err(Error::LeaseLost)),
        }
    }

    /// Returns the lease that was granted to `attempt`, if no other attempt can know of the grant.
    fn unheard(
        &self,
        group: &Group,
        node: &Node,
        desk: &Desk,
        attempt: &LeaseAcquire,
    ) -> Option<LeaseRef> {
        let held = node.reported(leases::load(&*node.engine, group.id.into(), &attempt.name))??;
        let lease = LeaseRef {
            name: attempt.name.clone(),
            token: held.token,
        };
        let (owner, stamp_ms) = (attempt.op_id.id, attempt.op_id.stamp_ms);
        let is_unheard = held.owner == owner
            && self.is_unheard(&lease, stamp_ms)
            && !desk.waiting.is_asked_again(group.id, attempt);
        is_unheard.then_some(lease)
    }
}
