//! Requests for leases that nobody waits for any more: their client was stopped, is cut off, or has given up.
//!
//! The node that had taken such a request says so. It waits no longer; a lease that was granted to it meanwhile ends at once, and the next
//! one that waits gets it.
//!
//! Invariant: no lease ends here that another attempt of the same acquisition has heard of, or is about to. Its client has lost an answer
//! and asked again: it is the holder.

use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::consensus::Group;
use crate::desk::{Desk, Lent, Routed};
use crate::error::Error;
use crate::node::Node;
use crate::shard::leases;

impl Group {
    /// Answered as the end of a lease: with `LEASE_LOST` where there is none to end.
    pub(super) fn withdraw(
        &mut self,
        (node, desk): Lent<'_>,
        routed: &Routed,
        attempt: &LeaseAcquire,
    ) {
        if let Some(left) = self.lead.leases.leave(attempt) {
            desk.answer(left.origin, Err(Error::LeaseHeld));
        }
        match self.unheard((node, &*desk), attempt) {
            Some(lease) => self.end_lease((node, desk), routed, lease),
            None => desk.answer(routed.origin, Err(Error::LeaseLost)),
        }
    }

    /// The lease that was granted to an attempt, if nobody else can know of it.
    fn unheard(&self, (node, desk): (&Node, &Desk), attempt: &LeaseAcquire) -> Option<LeaseRef> {
        let held = node.reported(leases::load(&*node.engine, self.id.into(), &attempt.name))??;
        let lease = LeaseRef {
            name: attempt.name.clone(),
            token: held.token,
        };
        let (owner, stamp_ms) = (attempt.op_id.id, attempt.op_id.stamp_ms);
        let is_unheard = held.owner == owner
            && self.lead.leases.is_unheard(&lease, stamp_ms)
            && !desk.waiting.is_asked_again(self.id, attempt);
        is_unheard.then_some(lease)
    }
}
