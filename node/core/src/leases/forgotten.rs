//! Blocks lease grants while clients may still hold leases whose records were lost with a disk.
//!
//! This module also delays the first lease of a keyspace until the catalog has recorded that the
//! keyspace uses leases. A keyspace that never had a lease cannot have lost one, and so needs no
//! grace period.
//!
//! `catalog::lease_grace` stores which groups must wait, and `leader::leases::grace_period` runs
//! the timers. `docs/internals/leases.md` describes the protocol.

use crate::catalog::AlterReport;
use crate::core::Core;
use crate::ids::GroupId;
use crate::lead::forgotten::Withheld;
use crate::lead::leases::Waits;

impl Core {
    /// Returns the acquisition if it may be proposed. If the group cannot grant leases now, queues
    /// or rejects the acquisition and returns `None`.
    pub(super) fn withhold(&mut self, id: GroupId, waits: Waits) -> Option<Waits> {
        let withheld = self.in_group(id, |replica, node, _| {
            replica.lead.leases.forgotten.withheld(&replica.group, node)
        });
        // A retry by an owner that missed the response is never blocked.
        let Some(withheld) = withheld.filter(|_| !self.node.owns(id, &waits.acquire)) else {
            return Some(waits);
        };
        let is_first = withheld == Withheld::ToBeNoted;
        if is_first {
            let now = self.node.now;
            self.in_group(id, |replica, _, _| replica.lead.leases.forgotten.want(now));
            self.may_grant(id);
        }
        self.in_group(id, |replica, node, desk| {
            let leases = &mut replica.lead.leases;
            if is_first || waits.acquire.wait {
                leases.wait_for_lease(desk, waits);
            } else {
                let error = leases.forgotten.not_granted_yet(&replica.group, node);
                desk.answer(waits.origin, Err(error));
            }
        });
        None
    }

    /// Returns whether a group may grant leases now. Also sends the control group any lease report
    /// that is due.
    pub(super) fn may_grant(&mut self, id: GroupId) -> bool {
        let (report, may_grant) = self.in_group(id, |replica, node, _| {
            replica
                .lead
                .leases
                .forgotten
                .lease_report(&replica.group, node)
        });
        if let Some((report, attempt)) = report {
            self.tell_alter(id, AlterReport::Leases(report), attempt);
        }
        may_grant
    }
}
