//! Leases that a group has granted and does not know of: it was founded anew on empty disks, or its store is an old copy.
//!
//! Somebody may hold one. So the leader grants none until the longest that there can be is over, by its own monotonic clock: a wrong wall
//! clock changes nothing, and another leader, or this one after a restart, counts anew. That there is something to wait for stands in
//! the catalog (`catalog::leases`).

use crate::catalog::LeaseReport;
use crate::consensus::Group;
use crate::error::Error;
use crate::limits::LEASE_TTL_MS_MAX;
use crate::node::Node;
use crate::time::{MS, Now};

/// How long the first lease of a keyspace waits until the catalog has it that there are any. A zone that is cut off goes on.
const NOTED_MS: u64 = 1_000;

/// Between two times at which the control group is told.
const TELL_MS: u64 = 300;

/// Why no lease is granted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Withheld {
    /// The catalog is to note first that there are any.
    ToBeNoted,
    /// Some may be held for so many milliseconds.
    Forgotten(u64),
}

/// What a leader knows of leases that its group has forgotten.
#[derive(Debug, Default)]
pub(crate) struct Forgotten {
    /// Since when it has waited until they are over.
    since: Option<Now>,
    /// Since when the first lease of the keyspace is wanted.
    wanted: Option<Now>,
    tell_due_ns: u64,
    attempts: usize,
}

impl Forgotten {
    /// For how many milliseconds some may still be held, where any were forgotten.
    fn held_for_ms(&mut self, now: Now) -> u64 {
        let over_ns = self.since.get_or_insert(now).after_ms(LEASE_TTL_MS_MAX);
        over_ns.saturating_sub(now.mono_ns).div_ceil(MS)
    }

    /// The same as far as it is known.
    fn told_held_for_ms(&self, now: Now) -> u64 {
        let since = self.since.unwrap_or(now);
        let over_ns = since.after_ms(LEASE_TTL_MS_MAX);
        over_ns.saturating_sub(now.mono_ns).div_ceil(MS)
    }

    /// Somebody wants the first lease of the keyspace.
    pub(crate) fn want(&mut self, now: Now) {
        self.wanted.get_or_insert(now);
    }

    /// Whether somebody does, and whether the catalog has had its time to note it.
    fn wanted(&self, now: Now) -> Option<bool> {
        let wanted = self.wanted?;
        Some(now.mono_ns >= wanted.after_ms(NOTED_MS))
    }

    /// Whether it is time to tell the control group, and how often it was told before.
    fn tell(&mut self, now: Now) -> Option<usize> {
        let is_due = now.mono_ns >= self.tell_due_ns;
        is_due.then(|| {
            self.tell_due_ns = now.after_ms(TELL_MS);
            self.attempts = self.attempts.wrapping_add(1);
            self.attempts
        })
    }

    /// What the control group is to be told now, and how often it was before; and whether leases are granted.
    pub(crate) fn lease_report(
        &mut self,
        group: &Group,
        node: &Node,
    ) -> (Option<(LeaseReport, usize)>, bool) {
        let may_grant = self.withheld(group, node).is_none();

        let report = if node.catalog.forgot_leases(group.id) {
            may_grant.then_some(LeaseReport::Over)
        } else {
            let is_first = node.catalog.knows_no_leases(group.id.keyspace);
            let is_wanted = is_first && self.wanted(node.now).is_some();
            is_wanted.then_some(LeaseReport::Wanted)
        };
        let due = report.and_then(|report| Some((report, self.tell(node.now)?)));
        (due, may_grant)
    }

    /// What is answered to who has waited for a lease in vain.
    pub(crate) fn not_granted_yet(&mut self, group: &Group, node: &Node) -> Error {
        match self.withheld(group, node) {
            None => Error::LeaseHeld,
            Some(Withheld::ToBeNoted) => Error::NoQuorum,
            Some(Withheld::Forgotten(for_ms)) => {
                let keyspace = node.catalog.keyspaces.get(&group.id.keyspace);
                Error::LeasesForgotten {
                    keyspace: keyspace.map(|found| found.name.clone()).unwrap_or_default(),
                    until_ms: node.now.wall_ms.saturating_add(for_ms),
                }
            }
        }
    }

    /// Why the group grants no lease now, if it grants none.
    pub(crate) fn withheld(&mut self, group: &Group, node: &Node) -> Option<Withheld> {
        if node.catalog.forgot_leases(group.id) && !node.config.planted.lend_forgotten.is_on() {
            let for_ms = self.held_for_ms(node.now);
            return (for_ms > 0).then_some(Withheld::Forgotten(for_ms));
        }
        let is_first = node.catalog.knows_no_leases(group.id.keyspace);
        let is_noted = !is_first || self.wanted(node.now).is_some_and(|waited| waited);
        (!is_noted).then_some(Withheld::ToBeNoted)
    }

    /// Until when a group that is led here grants no lease, as some may be held that it has forgotten.
    pub(crate) fn leases_from_ms(&self, group: &Group, node: &Node) -> Option<u64> {
        let forgot = group.leads() && node.catalog.forgot_leases(group.id);
        let until_ms = |for_ms| node.now.wall_ms.saturating_add(for_ms);
        forgot.then(|| until_ms(self.told_held_for_ms(node.now)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_ms(ms: u64) -> Now {
        Now {
            mono_ns: ms * MS,
            wall_ms: 0,
        }
    }

    #[test]
    fn forgotten_leases_are_over_after_the_longest_time_there_is_whatever_a_wall_clock_says() {
        let mut forgotten = Forgotten::default();
        assert_eq!(forgotten.held_for_ms(at_ms(5)), LEASE_TTL_MS_MAX);
        let later = Now {
            wall_ms: u64::MAX,
            ..at_ms(1_005)
        };
        assert_eq!(forgotten.held_for_ms(later), LEASE_TTL_MS_MAX - 1_000);
        assert_eq!(forgotten.held_for_ms(at_ms(LEASE_TTL_MS_MAX + 4)), 1);
        assert_eq!(forgotten.held_for_ms(at_ms(LEASE_TTL_MS_MAX + 5)), 0);
    }

    #[test]
    fn the_first_lease_waits_for_the_catalog_and_not_for_ever() {
        let mut forgotten = Forgotten::default();
        assert_eq!(forgotten.wanted(at_ms(0)), None);
        forgotten.want(at_ms(1));
        forgotten.want(at_ms(500));
        assert_eq!(forgotten.wanted(at_ms(NOTED_MS)), Some(false));
        assert_eq!(forgotten.wanted(at_ms(NOTED_MS + 1)), Some(true));
    }
}
