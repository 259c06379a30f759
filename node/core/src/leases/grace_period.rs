//! Blocks lease grants while clients may still hold leases whose records were lost with a disk.
//!
//! This module also delays the first lease of a keyspace until the catalog has recorded that the
//! keyspace uses leases. A keyspace that never had a lease cannot have lost one, and so needs no
//! grace period.
//!
//! `catalog::lease_grace_period` stores which groups must wait, and `leader::leases::grace_period` runs
//! the timers. `docs/internals/leases.md` describes the protocol.

use crate::catalog::GroupReport;
use crate::core::Core;
use crate::ids::GroupId;
use crate::leader::leases::PendingAcquire;
use crate::leader::leases::grace_period::LeaseGrantBlocker;

impl Core {
    /// Returns the acquisition if it may be proposed. If the group cannot grant leases now, queues
    /// or rejects the acquisition and returns `None`.
    pub(super) fn admit_lease_acquire(
        &mut self,
        id: GroupId,
        pending: PendingAcquire,
    ) -> Option<PendingAcquire> {
        let blocker = self.with_group(id, |replica, node, _| {
            replica
                .leader_state
                .leases
                .grace_period
                .grant_blocker(&replica.group, node)
        });
        // A retry by an owner that missed the response is never blocked.
        let Some(blocker) = blocker.filter(|_| !self.node.is_lease_owner(id, &pending.acquire))
        else {
            return Some(pending);
        };
        let is_first = blocker == LeaseGrantBlocker::FirstLeaseUnrecorded;
        if is_first {
            let now = self.node.now;
            self.with_group(id, |replica, _, _| {
                replica
                    .leader_state
                    .leases
                    .grace_period
                    .record_first_request(now);
            });
            self.check_can_grant_leases(id);
        }
        self.with_group(id, |replica, node, tracker| {
            let leases = &mut replica.leader_state.leases;
            if is_first || pending.acquire.wait {
                leases.queue_acquire(tracker, pending);
            } else {
                let error = leases.grace_period.not_granted_error(&replica.group, node);
                tracker.respond(pending.origin, Err(error));
            }
        });
        None
    }

    /// Returns whether a group may grant leases now. If due, also reports to the control group that
    /// the grace period has ended or that the keyspace's first lease was requested.
    pub(super) fn check_can_grant_leases(&mut self, id: GroupId) -> bool {
        let (report, can_grant) = self.with_group(id, |replica, node, _| {
            replica
                .leader_state
                .leases
                .grace_period
                .poll_report(&replica.group, node)
        });
        if let Some((report, attempt)) = report {
            self.send_alter_report(id, GroupReport::Leases(report), attempt);
        }
        can_grant
    }
}
