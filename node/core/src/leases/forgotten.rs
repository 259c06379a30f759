//! Leases that nobody remembers: while some may still be held, their group grants none. And the first lease of a keyspace, which the
//! catalog notes before it is granted: where there never was one, a disk that is lost has taken none with it.
//!
//! Read `catalog::leases` and `lead::forgotten`; `docs/internals/leases.md`, "Leases that nobody remembers".

use crate::catalog::{AlterReport, LeaseReport};
use crate::consensus::Group;
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::lead::leases::Waits;
use crate::node::Node;

/// Why no lease is granted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Withheld {
    /// The catalog is to note first that there are any.
    ToBeNoted,
    /// Some may be held for so many milliseconds.
    Forgotten(u64),
}

impl Core {
    /// Lets a request wait, or refuses it, where no lease is granted now. Else it is handed back.
    pub(super) fn withhold(&mut self, id: GroupId, waits: Waits) -> Option<Waits> {
        let withheld = self.in_group(id, |group, (node, _)| group.withheld(node));
        // An owner has lost the answer.
        let Some(withheld) = withheld.filter(|_| !self.node.owns(id, &waits.acquire)) else {
            return Some(waits);
        };
        let is_first = withheld == Withheld::ToBeNoted;
        if is_first {
            let now = self.node.now;
            self.in_group(id, |group, _| group.lead.leases.forgotten.want(now));
            self.may_grant(id);
        }
        self.in_group(id, |group, (node, desk)| {
            if is_first || waits.acquire.wait {
                group.wait_for_lease(desk, waits);
            } else {
                desk.answer(waits.origin, Err(group.not_granted_yet(node)));
            }
        });
        None
    }

    /// Whether a group grants leases now. What the catalog is to know of them, the control group is told.
    pub(super) fn may_grant(&mut self, id: GroupId) -> bool {
        let (report, may_grant) = self.in_group(id, |group, (node, _)| group.lease_report(node));
        if let Some((report, attempt)) = report {
            self.tell_alter((id, AlterReport::Leases(report)), attempt);
        }
        may_grant
    }
}

impl Group {
    /// What the control group is to be told now, and how often it was before; and whether leases are granted.
    fn lease_report(&mut self, node: &Node) -> (Option<(LeaseReport, usize)>, bool) {
        let may_grant = self.withheld(node).is_none();
        let forgotten = &mut self.lead.leases.forgotten;
        let report = if node.catalog.forgot_leases(self.id) {
            may_grant.then_some(LeaseReport::Over)
        } else {
            let is_first = node.catalog.knows_no_leases(self.id.keyspace);
            let is_wanted = is_first && forgotten.wanted(node.now).is_some();
            is_wanted.then_some(LeaseReport::Wanted)
        };
        let due = report.and_then(|report| Some((report, forgotten.tell(node.now)?)));
        (due, may_grant)
    }

    /// What is answered to who has waited for a lease in vain.
    pub(super) fn not_granted_yet(&mut self, node: &Node) -> Error {
        match self.withheld(node) {
            None => Error::LeaseHeld,
            Some(Withheld::ToBeNoted) => Error::NoQuorum,
            Some(Withheld::Forgotten(for_ms)) => {
                let keyspace = node.catalog.keyspaces.get(&self.id.keyspace);
                Error::LeasesForgotten {
                    keyspace: keyspace.map(|found| found.name.clone()).unwrap_or_default(),
                    until_ms: node.now.wall_ms.saturating_add(for_ms),
                }
            }
        }
    }

    fn withheld(&mut self, node: &Node) -> Option<Withheld> {
        let forgotten = &mut self.lead.leases.forgotten;
        if node.catalog.forgot_leases(self.id) && !node.config.planted.lend_forgotten {
            let for_ms = forgotten.held_for_ms(node.now);
            return (for_ms > 0).then_some(Withheld::Forgotten(for_ms));
        }
        let is_first = node.catalog.knows_no_leases(self.id.keyspace);
        let is_noted = !is_first || forgotten.wanted(node.now).is_some_and(|waited| waited);
        (!is_noted).then_some(Withheld::ToBeNoted)
    }

    /// Until when a group that is led here grants no lease, as some may be held that it has forgotten.
    pub(crate) fn leases_from_ms(&self, node: &Node) -> Option<u64> {
        let forgot = self.leads() && node.catalog.forgot_leases(self.id);
        let forgotten = &self.lead.leases.forgotten;
        let until_ms = |for_ms| node.now.wall_ms.saturating_add(for_ms);
        forgot.then(|| until_ms(forgotten.told_held_for_ms(node.now)))
    }
}
