//! The core's handling of leases and expiry outside the log: it processes lease requests, runs the
//! timers, and offers free leases to waiters.
//!
//! `shard::leases` and `shard::cleanup::expiry` apply the log entries. `leader::leases` contains
//! the leader's in-memory state and its decisions, including the withdrawal of requests whose
//! client has disconnected.
//!
//! Invariants:
//! * a grant or renewal is confirmed to a client only by a leader that has proved its leadership
//!   after the request arrived, by a commit or by a read index;
//! * a request that waits for a lease is proposed only when the lease is free and no earlier
//!   request waits for it.
//!
//! `requests::lease_checks` handles keys that are attached to leases of other shards.
//! `grace_period` handles leases that were granted on a disk that has been lost.

mod grace_period;

use bytes::Bytes;

use crate::api::lease::LeaseAcquire;
use crate::api::request::Response;
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::leader::leases::requests::propose_acquire;
use crate::node_context::NodeContext;
use crate::reads;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::LeaseCheck;

impl Core {
    /// Handles a lease acquisition at the leader of the lease's shard.
    pub(crate) fn handle_lease_acquire(&mut self, routed: &RoutedRequest, acquire: LeaseAcquire) {
        let id = routed.group;
        let pending = self.with_group(id, |replica, node, tracker| {
            let proposer = &mut replica.group.proposer();
            replica
                .leader_state
                .leases
                .handle_acquire(proposer, node, tracker, routed, acquire)
        });
        if let Some(pending) = pending.and_then(|pending| self.admit_lease_acquire(id, pending)) {
            self.with_group(id, |replica, node, tracker| {
                if pending.acquire.wait {
                    let leases = &mut replica.leader_state.leases;
                    leases.record_offer(&pending.acquire, node.now);
                }
                propose_acquire(&mut replica.group.proposer(), node, tracker, pending);
            });
        }
    }

    /// For each lease of the group that has just ended, proposes the first request that is waiting
    /// to acquire it.
    pub(crate) fn grant_freed_leases(&mut self, id: GroupId) {
        let freed = self.groups.get_mut(&id);
        let freed = freed.map(|replica| replica.leader_state.leases.take_freed());
        self.offer_leases_to_waiters(id, freed.unwrap_or_default());
    }

    fn offer_leases_to_waiters(&mut self, id: GroupId, names: Vec<Bytes>) {
        if names.is_empty() || !self.check_can_grant_leases(id) {
            // The waiters stay queued, and a later tick finds them again.
            return;
        }
        self.with_group(id, |replica, node, tracker| {
            for name in names {
                if let Some(pending) = replica.leader_state.leases.pop_waiter(&name, node.now) {
                    propose_acquire(&mut replica.group.proposer(), node, tracker, pending);
                }
            }
        });
    }

    /// Runs a leader's periodic work for leases and expiry: ends expired leases, offers free ones,
    /// expires versions, and checks the leases of attached keys.
    pub(crate) fn tick_leases(&mut self, id: GroupId) {
        let now = self.node.now;
        let is_leader = self.with_group(id, |replica, node, tracker| {
            let proposer = &mut replica.group.proposer();
            replica.leader_state.leases.tick(proposer, node, tracker)
        });
        if !is_leader {
            let report = self.with_group(id, |replica, node, _| {
                replica
                    .leader_state
                    .final_deadlines
                    .take_report(&replica.group, node)
            });
            return self.send_all_internal(report.into_iter().collect());
        }
        self.check_can_grant_leases(id);
        let free_names = self.with_group(id, |replica, _, _| {
            replica.leader_state.leases.free_names_with_waiters(now)
        });
        self.offer_leases_to_waiters(id, free_names);
        let mut cleanup_budget = self.cleanup_budget;
        let checks = self.with_group(id, |replica, node, _| {
            let leases = &mut replica.leader_state.leases;
            leases.expire_versions(&mut replica.group.proposer(), node, &mut cleanup_budget);
            leases.leases_to_check(&replica.group, node)
        });
        self.cleanup_budget = cleanup_budget;
        for check in checks {
            self.send_lease_check(check);
        }
    }
}

impl NodeContext {
    /// Serves a query of whether leases have ended, when the shard that stores them is on this
    /// core. That shard's read index must have been applied.
    pub(crate) fn serve_lease_check(&self, check: &LeaseCheck) -> Result<Response, Error> {
        let keyspace = check.home.keyspace;
        let sharding = self.sharding(keyspace);
        reads::serve(&*self.engine, keyspace, sharding, &check.query()).map(Response::Read)
    }
}
