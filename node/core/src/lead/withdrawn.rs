//! Requests for leases that nobody waits for any more: their client was stopped, is cut off, or has given up.
//!
//! The node that had taken such a request says so. It waits no longer; a lease that was granted to it meanwhile ends at once, and the next
//! one that waits gets it.
//!
//! Invariant: no lease ends here that another attempt of the same acquisition has heard of, or is about to. Its client has lost an answer
//! and asked again: it is the holder.

use super::leases::Leases;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::consensus::{Group, Proposer};
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::node::Node;
use crate::shard::leases;

impl Leases {
    /// Answered as the end of a lease: with `LEASE_LOST` where there is none to end.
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

    /// The lease that was granted to an attempt, if nobody else can know of it.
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
