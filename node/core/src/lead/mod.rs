//! What the leader of a group knows, and none of its other replicas: each part is a type of its own, which is lent what it needs.
//!
//! What it is not: durable. The next leader finds everything in the group's records, or asks for it.
//!
//! Invariant: a replica that does not lead has none of it, but for what was committed and is held back for a view, and for writers that
//! are still to hear from the next leader.
//!
//! What zones have said that they hold is with what else replication knows (`replication`): that outlives the lead.

pub(crate) mod backpressure;
pub(crate) mod decisions;
pub(crate) mod forgotten;
pub(crate) mod handover;
mod heard;
pub(crate) mod holds;
pub(crate) mod lease_attachments;
pub(crate) mod lease_requests;
mod lease_timers;
pub(crate) mod leases;
mod withdrawn;
pub(crate) mod zone_acks;
pub(crate) mod zone_progress;

use backpressure::Backpressure;
use decisions::Decisions;
use handover::HandoverPolls;
use holds::Holds;
use leases::Leases;
use zone_acks::ZoneAckWaiters;

use crate::api::origin::Origin;

/// See the module.
#[derive(Default)]
pub(crate) struct Lead {
    pub(crate) leases: Leases,
    pub(crate) holds: Holds,
    pub(crate) decisions: Decisions,
    pub(crate) backpressure: Backpressure,
    pub(crate) handover_polls: HandoverPolls,
    pub(crate) zone_acks: ZoneAckWaiters,
}

impl Lead {
    /// The lead came or went. Who waits for a lease is handed back: nobody else waits here without a ticket.
    pub(crate) fn end(&mut self) -> Vec<Origin> {
        let former = std::mem::take(self);
        self.holds = former.holds.released();
        self.backpressure = former.backpressure;
        former.leases.into_origins().collect()
    }

    /// Nobody is served any more: everybody who waits here without a ticket.
    pub(crate) fn give_up(&mut self) -> Vec<Origin> {
        let for_leases = std::mem::take(&mut self.leases).into_origins();
        let held_back = std::mem::take(&mut self.backpressure).into_origins();
        for_leases.chain(held_back).collect()
    }

    /// Nobody waits here, and nothing is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.leases.is_empty() && self.holds.is_empty() && self.decisions.is_empty()
    }
}
