//! The grace period during which a group that has lost its lease records grants no leases.
//!
//! A group that was recreated on empty disks, or whose store is an old copy, may have granted
//! leases that it has no record of, and clients may still hold them. Its leader therefore grants no
//! lease until the maximum lease TTL has passed. The period runs on the leader's monotonic clock,
//! so a wrong wall clock has no effect, and it starts again after a leader change or a restart.
//!
//! The catalog records which groups must wait (`catalog::lease_grace`).

use crate::catalog::LeaseReport;
use crate::consensus::Group;
use crate::error::Error;
use crate::limits::LEASE_TTL_MS_MAX;
use crate::node::Node;
use crate::time::{MS, Now};

/// How long the first lease of a keyspace waits for the catalog to record that the keyspace uses
/// leases. After this time the lease is granted anyway, so that a partitioned zone stays available.
const NOTED_MS: u64 = 1_000;

/// The minimum interval between two reports to the control group.
const TELL_MS: u64 = 300;

/// The reason why a group cannot grant leases now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Withheld {
    /// The catalog must first record that the keyspace uses leases.
    ToBeNoted,
    /// Leases that the group has no record of may still be held for this many milliseconds.
    Forgotten(u64),
}

/// A leader's timers for the grace period, and for registering the first lease of a keyspace in the
/// catalog.
#[derive(Debug, Default)]
pub(crate) struct Forgotten {
    /// The time at which this leader started the grace period.
    since: Option<Now>,
    /// The time at which a client first requested the keyspace's first lease.
    wanted: Option<Now>,
    tell_due_ns: u64,
    attempts: usize,
}

impl Forgotten {
    /// Returns the remaining grace period in milliseconds, and starts the period if it has not
    /// started yet.
    fn held_for_ms(&mut self, now: Now) -> u64 {
        let over_ns = self.since.get_or_insert(now).after_ms(LEASE_TTL_MS_MAX);
        over_ns.saturating_sub(now.mono_ns).div_ceil(MS)
    }

    /// Returns the remaining grace period in milliseconds, without starting it.
    fn told_held_for_ms(&self, now: Now) -> u64 {
        let since = self.since.unwrap_or(now);
        let over_ns = since.after_ms(LEASE_TTL_MS_MAX);
        over_ns.saturating_sub(now.mono_ns).div_ceil(MS)
    }

    /// Records that a client has requested the first lease of the keyspace.
    pub(crate) fn want(&mut self, now: Now) {
        self.wanted.get_or_insert(now);
    }

    /// Returns whether the first lease has waited long enough for the catalog, or `None` if no
    /// client has requested it.
    fn wanted(&self, now: Now) -> Option<bool> {
        let wanted = self.wanted?;
        Some(now.mono_ns >= wanted.after_ms(NOTED_MS))
    }

    /// Returns the attempt number if a report to the control group is due, and schedules the next
    /// one.
    fn tell(&mut self, now: Now) -> Option<usize> {
        let is_due = now.mono_ns >= self.tell_due_ns;
        is_due.then(|| {
            self.tell_due_ns = now.after_ms(TELL_MS);
            self.attempts = self.attempts.wrapping_add(1);
            self.attempts
        })
    }

    /// Returns the report that is due to the control group, if any, with its attempt number. Also
    /// returns whether the group may grant leases.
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

    /// Returns the error for an acquisition that cannot wait any longer for its lease.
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

    /// Returns the reason why the group cannot grant leases now, or `None` if it can.
    pub(crate) fn withheld(&mut self, group: &Group, node: &Node) -> Option<Withheld> {
        if node.catalog.forgot_leases(group.id) && !node.config.planted.lend_forgotten.is_on() {
            let for_ms = self.held_for_ms(node.now);
            return (for_ms > 0).then_some(Withheld::Forgotten(for_ms));
        }
        let is_first = node.catalog.knows_no_leases(group.id.keyspace);
        let is_noted = !is_first || self.wanted(node.now).is_some_and(|waited| waited);
        (!is_noted).then_some(Withheld::ToBeNoted)
    }

    /// Returns the wall-clock time at which the grace period ends. `None` if the group has no grace
    /// period or this replica is not its leader.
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
