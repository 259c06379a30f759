//! The leader's handling of lease requests: acquisitions, renewals, releases and withdrawals. The
//! parent module lists the invariants.

use bytes::Bytes;

use super::leases::{Leases, Waits};
use crate::api::lease::{AcquireOp, Holding, LeaseAcquire, LeaseOutcome, LeaseRef};
use crate::api::request::Response;
use crate::catalog::Keyspace;
use crate::consensus::gate::Asked;
use crate::consensus::{Group, Proposer};
use crate::desk::pending::What;
use crate::desk::waiting::Waiter;
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{LEASE_NAME_BYTES_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN, LEASES_MAX};
use crate::log::command::Op;
use crate::node::Node;
use crate::shard::leases;

impl Leases {
    /// Handles an acquisition or its withdrawal. Returns the acquisition if the caller should
    /// propose it, provided that the group may grant leases now. Returns `None` if the request was
    /// rejected, queued or a withdrawal.
    pub(crate) fn ask_for_lease(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &Node,
        desk: &mut Desk,
        routed: &Routed,
        acquire: LeaseAcquire,
    ) -> Option<Waits> {
        if acquire.is_withdrawn() {
            self.withdraw(proposer, node, desk, routed, &acquire);
            return None;
        }
        if let Err(error) = self.check_acquire(proposer.group(), node, &acquire) {
            desk.answer(routed.origin, Err(error));
            return None;
        }
        let held = self.is_held(&acquire.name);
        let waits = Waits {
            origin: routed.origin,
            deadline_ns: routed.deadline_ns,
            acquire,
        };
        // A request that is not queued may be a retry by an owner that missed the response. Apply
        // detects that case.
        if held && waits.acquire.wait && !node.owns(proposer.id(), &waits.acquire) {
            self.wait_for_lease(desk, waits);
            return None;
        }
        Some(waits)
    }

    fn check_acquire(
        &self,
        group: &Group,
        node: &Node,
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
        group.gate(node, Asked::Lease)?;
        if self.len() >= LEASES_MAX {
            let what = "the shard's lease table".to_owned();
            return Err(Error::Overloaded { what });
        }
        Ok(())
    }

    /// Queues a request until its lease is free. Responds to the attempt that it replaces, or to
    /// the request itself if the queue is full.
    pub(crate) fn wait_for_lease(&mut self, desk: &mut Desk, waits: Waits) {
        match self.wait(waits) {
            Ok(earlier) => {
                // The client has retried, and no longer waits for the earlier attempt.
                if let Some(earlier) = earlier {
                    desk.answer(earlier.origin, Err(Error::LeaseHeld));
                }
            }
            Err(refused) => {
                let what = "the queue of requests waiting for a lease".to_owned();
                desk.answer(refused.origin, Err(Error::Overloaded { what }));
            }
        }
    }

    /// Completes a renewal whose read index is confirmed, applied and written. Restarts the lease's
    /// TTL, or fails with `LEASE_LOST`.
    pub(crate) fn renewed(
        &mut self,
        group: &Group,
        node: &Node,
        lease: &LeaseRef,
    ) -> Result<Response, Error> {
        if group.sealed() {
            // The successor may already be counting this lease's TTL, and would miss the renewal.
            return Err(Error::KeyspaceMoving);
        }
        let standing = leases::load(&*node.engine, group.id.into(), &lease.name)?;
        let holding = standing
            .filter(|standing| standing.token == lease.token)
            .map(|standing| Holding {
                lease: lease.clone(),
                ttl_ms: standing.ttl_ms,
            });
        let confirmed =
            holding.filter(|holding| group.leads() && self.confirm(holding, None, node.now));
        confirmed.map(Response::LeaseHeld).ok_or(Error::LeaseLost)
    }

    /// Proposes to end a lease that its holder has released.
    pub(crate) fn end_lease(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &Node,
        desk: &mut Desk,
        routed: &Routed,
        lease: LeaseRef,
    ) {
        if !self.take_over_leases(proposer.group(), node) {
            // Until this leader has loaded the leases, it could not stop a renewal in flight from
            // being confirmed after the release.
            desk.answer(routed.origin, Err(Error::NoQuorum));
            return;
        }
        if let Some(ticket) = desk.ticket(routed, What::EndLease(proposer.id())) {
            self.ending(&lease, node.now);
            proposer.enqueue(Op::LeaseEnd {
                leases: vec![lease],
                waiter: Some(node.proposer(ticket)),
            });
        }
    }

    /// Responds to a lease request whose entry has been applied and written, or queues an
    /// acquisition that must wait.
    pub(crate) fn lease_outcome(
        &mut self,
        group: &Group,
        node: &Node,
        desk: &mut Desk,
        waiter: Waiter,
        outcome: LeaseOutcome,
    ) {
        let answer = match (outcome, &waiter.what) {
            (LeaseOutcome::Granted(holding), What::Acquire(_, acquire))
                if group.leads()
                    && self.confirm(&holding, Some(acquire.op_id.stamp_ms), node.now) =>
            {
                Ok(Response::LeaseHeld(holding))
            }
            // Either another owner holds the lease, or it was granted to an earlier attempt and its
            // end has been proposed, so it will become free.
            (LeaseOutcome::Granted(_) | LeaseOutcome::Held, _) => {
                self.not_granted(desk, waiter);
                return;
            }
            (LeaseOutcome::Ended, _) => Ok(Response::LeaseEnded),
            (LeaseOutcome::Moving, _) => Err(Error::KeyspaceMoving),
            (LeaseOutcome::NotHeld, _) => Err(Error::LeaseLost),
        };
        desk.answer(waiter.origin, answer);
    }

    fn not_granted(&mut self, desk: &mut Desk, waiter: Waiter) {
        if let What::Acquire(_, acquire) = waiter.what
            && acquire.wait
        {
            let waits = Waits {
                origin: waiter.origin,
                deadline_ns: waiter.deadline_ns,
                acquire: *acquire,
            };
            self.wait_for_lease(desk, waits);
        } else {
            desk.answer(waiter.origin, Err(Error::LeaseHeld));
        }
    }
}

/// Proposes an acquisition, and registers the request to wait for the outcome.
pub(crate) fn propose_acquire(
    proposer: &mut Proposer<'_>,
    node: &Node,
    desk: &mut Desk,
    waits: Waits,
) {
    let Waits {
        origin,
        deadline_ns,
        acquire,
    } = waits;
    let routed = Routed {
        origin,
        deadline_ns,
        bounded: false,
        group: proposer.id(),
    };
    let what = What::Acquire(proposer.id(), Box::new(acquire.clone()));
    if let Some(ticket) = desk.ticket(&routed, what) {
        proposer.enqueue(Op::LeaseAcquire(AcquireOp {
            name: acquire.name,
            ttl_ms: acquire.ttl_ms,
            owner: acquire.op_id.id,
            waiter: node.proposer(ticket),
        }));
    }
}

impl Node {
    /// Returns whether the stored lease is owned by this acquisition's op id.
    pub(crate) fn owns(&self, group: GroupId, acquire: &LeaseAcquire) -> bool {
        let held = leases::load(&*self.engine, group.into(), &acquire.name);
        let held = self.reported(held).flatten();
        held.is_some_and(|held| held.owner == acquire.op_id.id)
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
            found: u64::try_from(name.len()).unwrap_or(u64::MAX),
            limit: u64::try_from(LEASE_NAME_BYTES_MAX).unwrap_or(u64::MAX),
        });
    }
    Ok(())
}
