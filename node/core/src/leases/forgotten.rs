//! Leases that nobody remembers: while some may still be held, their group grants none. And the first lease of a keyspace, which the
//! catalog notes before it is granted: where there never was one, a disk that is lost has taken none with it.
//!
//! Read `catalog::leases` and `lead::forgotten`; `docs/internals/leases.md`, "Leases that nobody remembers".

use crate::catalog::AlterReport;
use crate::core::Core;
use crate::ids::GroupId;
use crate::lead::forgotten::Withheld;
use crate::lead::leases::Waits;

impl Core {
    /// Lets a request wait, or refuses it, where no lease is granted now. Else it is handed back.
    pub(super) fn withhold(&mut self, id: GroupId, waits: Waits) -> Option<Waits> {
        let withheld = self.in_group(id, |replica, node, _| {
            replica.lead.leases.forgotten.withheld(&replica.group, node)
        });
        // An owner has lost the answer.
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

    /// Whether a group grants leases now. What the catalog is to know of them, the control group is told.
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
