//! The core's handling of leases and expiry outside the log: it processes lease requests, runs the
//! timers, and offers free leases to waiters.
//!
//! `shard::leases` and `shard::expiry` apply the log entries. `leader::leases` contains the
//! leader's in-memory state and its decisions, including the withdrawal of requests whose client
//! has disconnected.
//!
//! Invariants:
//! * a grant or renewal is confirmed to a client only by a leader that has proved its leadership
//!   after the request arrived, by a commit or by a read index;
//! * a request that waits for a lease is proposed only when the lease is free.
//!
//! `attachment_checks` handles keys that are attached to leases of other shards. `grace_period`
//! handles leases that were granted on a disk that has been lost.

mod asks;
mod forgotten;

use bytes::Bytes;

use crate::api::lease::LeaseAcquire;
use crate::core::Core;
use crate::desk::Routed;
use crate::ids::GroupId;
use crate::lead::lease_requests::propose_acquire;

impl Core {
    /// Handles a lease acquisition at the leader of the lease's shard.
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

    /// Offers the leases that have ended in this turn to their first waiters.
    pub(crate) fn offer_freed(&mut self, id: GroupId) {
        let freed = self.groups.get_mut(&id);
        let freed = freed.map(|replica| replica.lead.leases.take_freed());
        self.offer(id, freed.unwrap_or_default());
    }

    fn offer(&mut self, id: GroupId, names: Vec<Bytes>) {
        if names.is_empty() || !self.may_grant(id) {
            // The waiters stay queued, and a later tick finds them again.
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

    /// Runs a leader's periodic work for leases and expiry: ends expired leases, offers free ones,
    /// expires versions, and checks the leases of attached keys.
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
