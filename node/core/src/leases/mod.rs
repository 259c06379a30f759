//! What a core does about leases and expiry beside the log: requests for leases, their times, and who is next.
//!
//! Not here: what an entry does (`shard::leases`, `shard::expiry`), and what a leader remembers and decides (`lead::leases`,
//! `lead::lease_requests`, `lead::lease_timers`).
//!
//! Invariants:
//! * who is told that it holds a lease was told so by a leader that was one after the request arrived: by a commit, or
//!   by a read index;
//! * a request that waits for a lease is proposed only when the lease is free.
//!
//! Read `asks` for keys attached to leases of other shards, `lead::withdrawn` for requests whose client is gone, `forgotten` for leases that
//! were granted on a disk that is lost.

mod asks;
mod forgotten;

use bytes::Bytes;

use crate::api::lease::LeaseAcquire;
use crate::core::Core;
use crate::desk::Routed;
use crate::ids::GroupId;
use crate::lead::lease_requests::propose_acquire;

impl Core {
    /// A request for a lease, at its leader.
    pub(crate) fn lease_acquire(&mut self, routed: &Routed, acquire: LeaseAcquire) {
        let id = routed.group;
        let waits = self.in_group(id, |replica, node, desk| {
            let proposer = &mut replica.group.proposer();
            replica
                .lead
                .leases
                .ask_for_lease(proposer, node, desk, routed, acquire)
        });
        if let Some(waits) = waits.and_then(|waits| self.withhold(id, waits)) {
            self.with_proposer(id, |proposer, node, desk| {
                propose_acquire(proposer, node, desk, waits);
            });
        }
    }

    /// Leases that have ended in a turn are offered to those that wait.
    pub(crate) fn offer_freed(&mut self, id: GroupId) {
        let freed = self.groups.get_mut(&id);
        let freed = freed.map(|replica| replica.lead.leases.take_freed());
        self.offer(id, freed.unwrap_or_default());
    }

    fn offer(&mut self, id: GroupId, names: Vec<Bytes>) {
        if names.is_empty() || !self.may_grant(id) {
            // Those that wait are found again.
            return;
        }
        self.in_group(id, |replica, node, desk| {
            for name in names {
                if let Some(waits) = replica.lead.leases.first(&name, node.now) {
                    propose_acquire(&mut replica.group.proposer(), node, desk, waits);
                }
            }
        });
    }

    /// Time passed: what a leader does about leases and expiry.
    pub(crate) fn tend(&mut self, id: GroupId) {
        let now = self.node.now;
        let grants = self.in_group(id, |replica, node, desk| {
            let proposer = &mut replica.group.proposer();
            replica.lead.leases.tend_leases(proposer, node, desk)
        });
        if !grants {
            return;
        }
        self.may_grant(id);
        let wanted = self.in_group(id, |replica, _, _| replica.lead.leases.free_and_wanted(now));
        self.offer(id, wanted);
        let mut clears_left = self.clears_left;
        let checks = self.in_group(id, |replica, node, _| {
            let leases = &mut replica.lead.leases;
            leases.expire_due(&mut replica.group.proposer(), node, &mut clears_left);
            leases.leases_to_check(&replica.group, node)
        });
        self.clears_left = clears_left;
        for check in checks {
            self.ask_home(check);
        }
    }
}
