//! The state that only the leader of a group keeps. Each component is a separate type, and borrows
//! its dependencies per call.
//!
//! None of this state is durable. The next leader rebuilds it from the group's records, or requests
//! it from other groups.
//!
//! Invariant: on a replica that is not the leader this state is empty, with three exceptions:
//! responses to committed writes that are still delayed for a multi-shard read
//! (`read_view_barrier`), and the throttled writes and deadlines of leases that have yet to be passed to the next leader.
//!
//! The version vectors that other zones have reported are kept in `replication` instead, because
//! they outlive a leadership.

pub(crate) mod alter_handover;
pub(crate) mod inheritance_poll;
pub(crate) mod lag_throttle;
pub(crate) mod leases;
pub(crate) mod read_view_barrier;
pub(crate) mod txn_decisions;
pub(crate) mod zone_acks;
pub(crate) mod zone_progress;

use alter_handover::HandoverPolls;
use inheritance_poll::InheritancePoll;
use lag_throttle::LagThrottle;
use leases::LeaseTable;
use leases::succession::FinalDeadlines;
use read_view_barrier::ReadViewBarrier;
use txn_decisions::PendingDecisions;
use zone_acks::ZoneAckWaiters;

use crate::api::request_origin::RequestOrigin;

/// The volatile state of a group's leader: leases, responses delayed for multi-shard reads,
/// transaction decisions, throttled writes, polling of the old groups during a keyspace alter, and
/// writes that wait for other zones.
#[derive(Default)]
pub(crate) struct LeaderState {
    pub(crate) leases: LeaseTable,
    /// The deadlines of the leases when this replica stepped down.
    pub(crate) final_deadlines: FinalDeadlines,
    pub(crate) view_barrier: ReadViewBarrier,
    pub(crate) decisions: PendingDecisions,
    pub(crate) backpressure: LagThrottle,
    pub(crate) handover_polls: HandoverPolls,
    pub(crate) inheritance: InheritancePoll,
    pub(crate) zone_acks: ZoneAckWaiters,
}

impl LeaderState {
    /// Resets the state after this replica gained or lost the leadership.
    ///
    /// Returns the senders of the requests that were queued for a lease, which the caller must
    /// respond to. Every other request that is dropped here is also registered in the request
    /// tracker.
    pub(crate) fn reset(&mut self) -> Vec<RequestOrigin> {
        let former = std::mem::take(self);
        self.view_barrier = former.view_barrier.without_holds();
        self.backpressure = former.backpressure;
        self.final_deadlines = former.leases.final_deadlines();
        former.leases.into_origins().collect()
    }

    /// Removes the queued lease requests and throttled writes, which the request tracker does not
    /// know of, and returns their senders. Called when the replica stops serving.
    pub(crate) fn take_origins(&mut self) -> Vec<RequestOrigin> {
        let lease_waiters = std::mem::take(&mut self.leases).into_origins();
        let throttled = std::mem::take(&mut self.backpressure).into_origins();
        lease_waiters.chain(throttled).collect()
    }

    /// Returns whether the last round of expiry has left work behind.
    pub(crate) const fn has_expiry_backlog(&self) -> bool {
        self.leases.expiry.has_backlog()
    }

    /// Returns whether no lease is active or awaited, no expiry is overdue, no transaction decision is
    /// pending, and no request or response waits here.
    pub(crate) fn is_idle(&self, is_leader: bool) -> bool {
        (!is_leader || self.leases.is_empty())
            && self.final_deadlines.is_empty()
            && !self.has_expiry_backlog()
            && self.view_barrier.is_empty()
            && self.decisions.is_empty()
            && self.backpressure.is_idle()
            && self.zone_acks.is_empty()
    }
}
