//! The leader's handling of lease requests: acquisitions, renewals, releases and withdrawals. The
//! parent module lists the invariants.

use az::SaturatingAs;
use bytes::Bytes;

use super::{LeaseTable, PendingAcquire};
use crate::api::lease::{AcquireLeaseOp, LeaseAcquire, LeaseGrant, LeaseOutcome, LeaseRef};
use crate::api::request::Response;
use crate::catalog::Keyspace;
use crate::consensus::access_preconditions::AccessKind;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{LEASE_NAME_BYTES_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN, LEASES_MAX};
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::shard::leases;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::waiters::Waiter;
use crate::tracker::{RequestTracker, RoutedRequest};

/// Returns whether `lease` is still in the store. A retried acquisition and the lease's end can be
/// applied in the same turn, and the outcome of the retry is then outdated.
fn is_still_stored(group: &Group, node: &NodeContext, lease: &LeaseRef) -> bool {
    let record = leases::load(&*node.engine, group.id.into(), &lease.name);
    let record = node.ok_or_report(record).flatten();
    record.is_some_and(|record| record.token == lease.token)
}

impl LeaseTable {
    /// Handles a request to acquire a lease, or the cancellation of one. Returns the request if the
    /// caller should propose it, provided that the group may grant leases now. Returns `None` if
    /// the request was rejected or queued, or was a cancellation.
    pub(crate) fn handle_acquire(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        acquire: LeaseAcquire,
    ) -> Option<PendingAcquire> {
        if acquire.is_cancellation() {
            self.withdraw(proposer, node, tracker, routed, &acquire);
            return None;
        }
        if let Err(error) = self.check_acquire(proposer.group(), node, &acquire) {
            tracker.respond(routed.origin, Err(error));
            return None;
        }
        let must_wait = acquire.wait && self.is_claimed_before(&acquire);
        let pending = PendingAcquire {
            origin: routed.origin,
            deadline_ns: routed.deadline_ns,
            acquire,
        };
        // A request that is not queued may be a retry by an owner that missed the response. Apply
        // detects that case.
        if must_wait && !node.is_lease_owner(proposer.id(), &pending.acquire) {
            self.queue_acquire(tracker, pending);
            return None;
        }
        Some(pending)
    }

    fn check_acquire(
        &self,
        group: &Group,
        node: &NodeContext,
        acquire: &LeaseAcquire,
    ) -> Result<(), Error> {
        check_name(&acquire.name)?;
        if !(LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&acquire.ttl_ms) {
            let message = format!(
                "lease TTL of {} ms is out of range: it must be between {LEASE_TTL_MS_MIN} and {LEASE_TTL_MS_MAX} ms",
                acquire.ttl_ms
            );
            return Err(Error::InvalidArgument { message });
        }
        let keyspace = node.catalog.keyspaces.get(&group.id.keyspace);
        if !keyspace.is_some_and(Keyspace::is_open) {
            // A node with a newer catalog has forwarded the request. Reject it, because the catalog
            // change that opens a successor also specifies whether holders may exist that are
            // unknown to this group.
            return Err(Error::KeyspaceMoving);
        }
        group.check_preconditions(node, AccessKind::Lease)?;
        // A request for a held lease adds none. It may be the retry of the owner.
        if self.len() >= LEASES_MAX && !self.is_held(&acquire.name) {
            let what = "the shard's lease table".to_owned();
            return Err(Error::Overloaded { what });
        }
        Ok(())
    }

    /// Queues an acquire request until its lease is free. If it is a retry of a queued request, it
    /// replaces that one, which gets an error. If the queue is full, the new request gets an error.
    pub(crate) fn queue_acquire(&mut self, tracker: &mut RequestTracker, pending: PendingAcquire) {
        match self.push_waiter(pending) {
            Ok(earlier) => {
                // The client has retried, and no longer waits for the earlier attempt.
                if let Some(earlier) = earlier {
                    tracker.respond(earlier.origin, Err(Error::LeaseHeld));
                }
            }
            Err(rejected) => {
                let what = "the queue of requests waiting for a lease".to_owned();
                tracker.respond(rejected.origin, Err(Error::Overloaded { what }));
            }
        }
    }

    /// Completes a renewal whose read index is confirmed, applied and written. Restarts the lease's
    /// TTL, or fails with `LEASE_LOST`.
    pub(crate) fn complete_renewal(
        &mut self,
        group: &Group,
        node: &NodeContext,
        lease: &LeaseRef,
    ) -> Result<Response, Error> {
        if group.is_sealed() {
            // The successor may already be counting this lease's TTL, and would miss the renewal.
            return Err(Error::KeyspaceMoving);
        }
        let record = leases::load(&*node.engine, group.id.into(), &lease.name)?;
        let holding = record
            .filter(|record| record.token == lease.token)
            .map(|record| LeaseGrant {
                lease: lease.clone(),
                ttl_ms: record.ttl_ms,
            });
        let confirmed = holding
            .filter(|holding| group.is_leader() && self.restart_ttl(holding, None, node.now));
        confirmed.map(Response::LeaseHeld).ok_or(Error::LeaseLost)
    }

    /// Proposes to end a lease that its holder has released.
    pub(crate) fn propose_release(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        lease: LeaseRef,
    ) {
        if !self.take_over_leases(proposer.group(), node) {
            // Until this leader has loaded the leases, it could not stop a renewal in flight from
            // being confirmed after the release.
            tracker.respond(routed.origin, Err(Error::NoQuorum));
            return;
        }
        if let Some(ticket) = tracker.register_request(routed, WaitReason::LeaseEnd(proposer.id()))
        {
            self.mark_ending(&lease, node.now);
            proposer.enqueue(Op::LeaseEnd {
                leases: vec![lease],
                waiter: Some(node.proposal_waiter(ticket)),
            });
        }
    }

    /// Responds to a lease request whose entry has been applied and written, or queues an
    /// acquisition that must wait.
    pub(crate) fn handle_outcome(
        &mut self,
        group: &Group,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        waiter: Waiter,
        outcome: LeaseOutcome,
    ) {
        let result = match (outcome, &waiter.reason) {
            (LeaseOutcome::Granted(holding), WaitReason::LeaseAcquire(_, acquire))
                if group.is_leader()
                    && is_still_stored(group, node, &holding.lease)
                    && self.restart_ttl(&holding, Some(acquire.op_id.stamp_ms), node.now) =>
            {
                Ok(Response::LeaseHeld(holding))
            }
            // Either another owner holds the lease, or it was granted to an earlier attempt and its
            // end has been proposed or applied.
            (LeaseOutcome::Granted(_) | LeaseOutcome::HeldByOther, _) => {
                self.queue_or_reject(tracker, waiter);
                return;
            }
            (LeaseOutcome::Ended, _) => Ok(Response::LeaseEnded),
            (LeaseOutcome::Moving, _) => Err(Error::KeyspaceMoving),
            (LeaseOutcome::NotHeld, _) => Err(Error::LeaseLost),
        };
        tracker.respond(waiter.origin, result);
    }

    fn queue_or_reject(&mut self, tracker: &mut RequestTracker, waiter: Waiter) {
        if let WaitReason::LeaseAcquire(_, acquire) = waiter.reason
            && acquire.wait
        {
            let (name, owner) = (acquire.name.clone(), acquire.op_id.id);
            let pending = PendingAcquire {
                origin: waiter.origin,
                deadline_ns: waiter.deadline_ns,
                acquire: *acquire,
            };
            self.queue_acquire(tracker, pending);
            // It was proposed because it was first in line.
            self.move_to_front(&name, owner);
        } else {
            tracker.respond(waiter.origin, Err(Error::LeaseHeld));
        }
    }
}

/// Proposes an acquisition, and registers the request to wait for the outcome.
pub(crate) fn propose_acquire(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    pending: PendingAcquire,
) {
    let PendingAcquire {
        origin,
        deadline_ns,
        acquire,
    } = pending;
    let routed = RoutedRequest {
        origin,
        deadline_ns,
        deadline_capped: false,
        group: proposer.id(),
    };
    let reason = WaitReason::LeaseAcquire(proposer.id(), Box::new(acquire.clone()));
    if let Some(ticket) = tracker.register_request(&routed, reason) {
        proposer.enqueue(Op::LeaseAcquire(AcquireLeaseOp {
            name: acquire.name,
            ttl_ms: acquire.ttl_ms,
            owner: acquire.op_id.id,
            waiter: node.proposal_waiter(ticket),
        }));
    }
}

impl NodeContext {
    /// Returns whether the stored lease was granted to this acquire request or to an earlier
    /// attempt with the same op id.
    pub(crate) fn is_lease_owner(&self, group: GroupId, acquire: &LeaseAcquire) -> bool {
        let record = leases::load(&*self.engine, group.into(), &acquire.name);
        let record = self.ok_or_report(record).flatten();
        record.is_some_and(|record| record.owner == acquire.op_id.id)
    }
}

/// Rejects an empty or overlong lease name.
pub(crate) fn check_name(name: &Bytes) -> Result<(), Error> {
    if name.is_empty() {
        return Err(Error::InvalidArgument {
            message: "the lease name must not be empty".to_owned(),
        });
    }
    if name.len() > LEASE_NAME_BYTES_MAX {
        return Err(Error::TooLarge {
            what: "the length of the lease name in bytes".to_owned(),
            found: name.len().saturating_as::<u64>(),
            limit: LEASE_NAME_BYTES_MAX.saturating_as::<u64>(),
        });
    }
    Ok(())
}
