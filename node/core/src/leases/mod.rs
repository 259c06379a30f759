//! What a core does about leases and expiry beside the log: requests for leases, their times, and who is next.
//!
//! Not here: what an entry does (`shard::leases`, `shard::expiry`), and what a leader remembers (`lead::leases`).
//!
//! Invariants:
//! * who is told that it holds a lease was told so by a leader that was one after the request arrived: by a commit, or
//!   by a read index;
//! * a request that waits for a lease is proposed only when the lease is free.
//!
//! Read `asks` for keys attached to leases of other shards, `withdrawn` for requests whose client is gone, `forgotten` for leases that
//! were granted on a disk that is lost.

mod asks;
mod forgotten;
mod withdrawn;

use bytes::Bytes;

use crate::api::lease::{AcquireOp, Holding, LeaseAcquire, LeaseOutcome, LeaseRef};
use crate::api::request::{Response, Write};
use crate::catalog::Keyspace;
use crate::consensus::Group;
use crate::consensus::gate::Asked;
use crate::core::Core;
use crate::desk::pending::What;
use crate::desk::waiting::Waiter;
use crate::desk::{Desk, Lent, Routed};
use crate::error::Error;
use crate::ids::GroupId;
use crate::lead::leases::Waits;
use crate::limits::{
    EXPIRE_KEYS_MAX, LEASE_NAME_BYTES_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN, LEASES_MAX,
};
use crate::log::command::{Op, WriteOp};
use crate::node::Node;
use crate::shard::leases;
use crate::store::keys::Place;

/// Time between two looks for versions that are due.
const EXPIRE_MS: u64 = 1_000;

/// The same after a look that found more than it could take.
const EXPIRE_MORE_MS: u64 = 100;

impl Core {
    /// A request for a lease, at its leader.
    pub(crate) fn lease_acquire(&mut self, routed: &Routed, acquire: LeaseAcquire) {
        let id = routed.group;
        let waits = self.in_group(id, |group, lent| group.ask_for_lease(lent, routed, acquire));
        if let Some(waits) = waits.and_then(|waits| self.withhold(id, waits)) {
            self.in_group(id, |group, lent| group.propose_acquire(lent, waits));
        }
    }

    /// Leases that have ended in a turn are offered to those that wait.
    pub(crate) fn offer_freed(&mut self, id: GroupId) {
        let freed = self.groups.get_mut(&id);
        let freed = freed.map(|group| group.lead.leases.take_freed());
        self.offer(id, freed.unwrap_or_default());
    }

    fn offer(&mut self, id: GroupId, names: Vec<Bytes>) {
        if names.is_empty() || !self.may_grant(id) {
            // Those that wait are found again.
            return;
        }
        self.in_group(id, |group, (node, desk)| {
            for name in names {
                if let Some(waits) = group.lead.leases.first(&name, node.now) {
                    group.propose_acquire((node, &mut *desk), waits);
                }
            }
        });
    }

    /// Time passed: what a leader does about leases and expiry.
    pub(crate) fn tend(&mut self, id: GroupId) {
        let now = self.node.now;
        if !self.in_group(id, Group::tend_leases) {
            return;
        }
        self.may_grant(id);
        let wanted = self.in_group(id, |group, _| group.lead.leases.free_and_wanted(now));
        self.offer(id, wanted);
        let mut clears_left = self.clears_left;
        let checks = self.in_group(id, |group, (node, _)| {
            group.expire_due(node, &mut clears_left);
            group.leases_to_check(node)
        });
        self.clears_left = clears_left;
        for check in checks {
            self.ask_home(check);
        }
    }
}

impl Group {
    /// Hands a request for a lease back that may be proposed, if leases are granted now.
    fn ask_for_lease(
        &mut self,
        (node, desk): Lent<'_>,
        routed: &Routed,
        acquire: LeaseAcquire,
    ) -> Option<Waits> {
        if acquire.is_withdrawn() {
            self.withdraw((node, desk), routed, &acquire);
            return None;
        }
        if let Err(error) = self.check_acquire(node, &acquire) {
            desk.answer(routed.origin, Err(error));
            return None;
        }
        let held = self.lead.leases.is_held(&acquire.name);
        let waits = Waits {
            origin: routed.origin,
            deadline_ns: routed.deadline_ns,
            acquire,
        };
        // Whoever does not wait may be the owner that has lost the answer: the log knows.
        if held && waits.acquire.wait && !node.owns(self.id, &waits.acquire) {
            self.wait_for_lease(desk, waits);
            return None;
        }
        Some(waits)
    }

    fn check_acquire(&self, node: &Node, acquire: &LeaseAcquire) -> Result<(), Error> {
        check_name(&acquire.name)?;
        if !(LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&acquire.ttl_ms) {
            let message = format!(
                "lease TTL of {} ms is out of range: it must be between {LEASE_TTL_MS_MIN} and {LEASE_TTL_MS_MAX} ms",
                acquire.ttl_ms
            );
            return Err(Error::InvalidArgument { message });
        }
        let keyspace = node.catalog.keyspaces.get(&self.id.keyspace);
        if !keyspace.is_some_and(Keyspace::is_open) {
            // A node with a newer catalog has forwarded the request. The change that opens a successor also says whether earlier
            // holders may exist that this group does not know.
            return Err(Error::KeyspaceMoving);
        }
        self.gate(node, Asked::Lease)?;
        if self.lead.leases.len() >= LEASES_MAX {
            let what = "the shard's lease table".to_owned();
            return Err(Error::Overloaded { what });
        }
        Ok(())
    }

    fn wait_for_lease(&mut self, desk: &mut Desk, waits: Waits) {
        match self.lead.leases.wait(waits) {
            Ok(earlier) => {
                // Its client asks elsewhere by now.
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

    fn propose_acquire(&mut self, (node, desk): Lent<'_>, waits: Waits) {
        let Waits {
            origin,
            deadline_ns,
            acquire,
        } = waits;
        let routed = Routed {
            origin,
            deadline_ns,
            bounded: false,
            group: self.id,
        };
        let what = What::Acquire(self.id, Box::new(acquire.clone()));
        if let Some(ticket) = desk.ticket(&routed, what) {
            self.enqueue(Op::LeaseAcquire(AcquireOp {
                name: acquire.name,
                ttl_ms: acquire.ttl_ms,
                owner: acquire.op_id.id,
                waiter: node.proposer(ticket),
            }));
        }
    }

    /// The read index of a renewal is confirmed, applied and written.
    pub(crate) fn renewed(&mut self, node: &Node, lease: &LeaseRef) -> Result<Response, Error> {
        if self.sealed() {
            // The successor may already be counting this lease's TTL, and would miss the renewal.
            return Err(Error::KeyspaceMoving);
        }
        let standing = leases::load(&*node.engine, self.id.into(), &lease.name)?;
        let holding = standing
            .filter(|standing| standing.token == lease.token)
            .map(|standing| Holding {
                lease: lease.clone(),
                ttl_ms: standing.ttl_ms,
            });
        let confirmed = holding.filter(|holding| self.confirm(node, None, holding));
        confirmed.map(Response::LeaseHeld).ok_or(Error::LeaseLost)
    }

    fn confirm(&mut self, node: &Node, attempt: Option<u64>, holding: &Holding) -> bool {
        self.leads() && self.lead.leases.confirm(holding, attempt, node.now)
    }

    /// A holder gives its lease up.
    pub(crate) fn end_lease(&mut self, (node, desk): Lent<'_>, routed: &Routed, lease: LeaseRef) {
        if !self.take_over_leases(node) {
            // Its end could not be told from a renewal that is on its way.
            desk.answer(routed.origin, Err(Error::NoQuorum));
            return;
        }
        if let Some(ticket) = desk.ticket(routed, What::EndLease(self.id)) {
            self.lead.leases.ending(&lease, node.now);
            self.enqueue(Op::LeaseEnd {
                leases: vec![lease],
                waiter: Some(node.proposer(ticket)),
            });
        }
    }

    /// A put that vanishes with a lease.
    pub(crate) fn leased_write(
        &mut self,
        (node, desk): Lent<'_>,
        routed: &Routed,
        (lease, write): (LeaseRef, Write),
    ) {
        let checked = check_name(&lease.name).and_then(|()| self.check_writable(node, &write));
        if let Err(error) = checked {
            desk.answer(routed.origin, Err(error));
            return;
        }
        let keyspace = node.catalog.keyspaces.get(&write.keyspace);
        let home = keyspace.is_some_and(|found| found.shard_of(&lease.name) == self.id.shard);
        if let Some(ticket) = desk.ticket(routed, What::Write(self.id, write.op_id, 1)) {
            let write = WriteOp::of(write, node.proposer(ticket));
            self.enqueue(Op::LeasedWrite { lease, home, write });
        }
    }

    /// What became of an operation on a lease is known and written.
    pub(crate) fn lease_outcome(
        &mut self,
        (node, desk): Lent<'_>,
        waiter: Waiter,
        outcome: LeaseOutcome,
    ) {
        let answer = match (outcome, &waiter.what) {
            (LeaseOutcome::Granted(holding), What::Acquire(_, acquire))
                if self.confirm(node, Some(acquire.op_id.stamp_ms), &holding) =>
            {
                Ok(Response::LeaseHeld(holding))
            }
            // Granted to an earlier attempt whose end is on its way: it will be free.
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

    /// Ends what has had its time: the waiting of requests, and leases. Whether this replica leads and grants any.
    fn tend_leases(&mut self, (node, desk): Lent<'_>) -> bool {
        for waits in self.lead.leases.overdue(node.now) {
            desk.answer(waits.origin, Err(self.not_granted_yet(node)));
        }
        if self.is_adopting(node) {
            return self.established() && !self.quarantined();
        }
        let leads = self.take_over_leases(node) && !self.quarantined();
        if leads {
            let leases = self.lead.leases.due(node.now);
            if !leases.is_empty() {
                let waiter = None;
                self.enqueue(Op::LeaseEnd { leases, waiter });
            }
        }
        leads
    }

    /// Gives each lease that stands its full time, once per leadership. False for a group that does not lead, or does
    /// not know yet what it leads.
    fn take_over_leases(&mut self, node: &Node) -> bool {
        let place = Place::from(self.id);
        self.is_current()
            && !self.is_adopting(node)
            && self.shard().is_some()
            && node
                .reported(self.lead.leases.take_over(node.now, &*node.engine, place))
                .is_some()
    }

    /// Whether this is a successor group that has not opened. Its leases are incomplete and the old groups may renew them, so it must
    /// neither time them nor look for keys whose lease has ended.
    fn is_adopting(&self, node: &Node) -> bool {
        node.catalog.handover_source(self.id.keyspace).is_some()
    }

    fn expire_due(&mut self, node: &Node, clears_left: &mut usize) {
        let now = node.now;
        let may = node.time_told.is_certain && *clears_left > 0;
        if !may || self.lead.leases.expire_due_ns > now.mono_ns {
            return;
        }
        let limit = EXPIRE_KEYS_MAX.min(*clears_left);
        let shard = self.shard_mut();
        let keys = shard.map(|shard| shard.due(&*node.engine, now.wall_ms, limit));
        let keys = keys
            .and_then(|keys| node.reported(keys))
            .unwrap_or_default();
        *clears_left = clears_left.saturating_sub(keys.len());
        let more = keys.len() >= limit;
        let after_ms = if more { EXPIRE_MORE_MS } else { EXPIRE_MS };
        self.lead.leases.expire_due_ns = now.after_ms(after_ms);
        if !keys.is_empty() {
            self.enqueue(Op::Expire { keys });
        }
    }
}

impl Node {
    fn owns(&self, group: GroupId, acquire: &LeaseAcquire) -> bool {
        let held = leases::load(&*self.engine, group.into(), &acquire.name);
        let held = self.reported(held).flatten();
        held.is_some_and(|held| held.owner == acquire.op_id.id)
    }
}

fn check_name(name: &Bytes) -> Result<(), Error> {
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
