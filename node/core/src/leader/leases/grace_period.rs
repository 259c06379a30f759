//! The grace period during which a group that has lost its lease records grants no leases.
//!
//! A group that was recreated on empty disks, or whose store is an old copy, may have granted
//! leases that it has no record of, and clients may still hold them. Its leader therefore grants no
//! lease until the maximum lease TTL has passed. The period runs on the leader's monotonic clock,
//! so a wrong wall clock has no effect, and it starts again after a leader change or a restart.
//!
//! The catalog records which groups must wait (`catalog::lease_grace_period`).

use crate::catalog::LeaseGraceReport;
use crate::consensus::Group;
use crate::error::Error;
use crate::limits::LEASE_TTL_MS_MAX;
use crate::node_context::NodeContext;
use crate::time::{MS, Now};

/// How long the first lease of a keyspace waits for the catalog to record that the keyspace uses
/// leases. After this time the lease is granted anyway, so that a partitioned zone stays available.
const FIRST_LEASE_WAIT_MS: u64 = 1_000;

/// The minimum interval between two reports to the control group that a grace period has ended or
/// that a keyspace's first lease was requested.
const REPORT_INTERVAL_MS: u64 = 300;

/// The reason why a group cannot grant leases now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseGrantBlocker {
    /// The catalog must first record that the keyspace uses leases.
    FirstLeaseUnrecorded,
    /// Leases that the group has no record of may still be held for this many milliseconds.
    GracePeriod(u64),
}

/// A leader's timers that delay lease grants: until leases that were lost with a disk have expired,
/// and until the catalog has recorded a keyspace's first lease.
#[derive(Debug, Default)]
pub(crate) struct LeaseGracePeriod {
    /// The time at which this leader started to wait for lost leases to expire.
    started_at: Option<Now>,
    /// The time at which a client first requested the keyspace's first lease.
    first_requested_at: Option<Now>,
    report_due_ns: u64,
    attempts: usize,
}

impl LeaseGracePeriod {
    /// Returns the remaining grace period in milliseconds, and starts the period if it has not
    /// started yet.
    fn remaining_ms(&mut self, now: Now) -> u64 {
        let end_ns = self
            .started_at
            .get_or_insert(now)
            .after_ms(LEASE_TTL_MS_MAX);
        end_ns.saturating_sub(now.mono_ns).div_ceil(MS)
    }

    /// Returns the remaining grace period in milliseconds, without starting it.
    fn peek_remaining_ms(&self, now: Now) -> u64 {
        let started_at = self.started_at.unwrap_or(now);
        let end_ns = started_at.after_ms(LEASE_TTL_MS_MAX);
        end_ns.saturating_sub(now.mono_ns).div_ceil(MS)
    }

    /// Records that a client has requested the first lease of the keyspace.
    pub(crate) fn record_first_request(&mut self, now: Now) {
        self.first_requested_at.get_or_insert(now);
    }

    /// Returns whether the keyspace's first lease request has waited `FIRST_LEASE_WAIT_MS` for the
    /// catalog to record that the keyspace uses leases. `None` if there has been no such request.
    fn has_first_waited(&self, now: Now) -> Option<bool> {
        let requested_at = self.first_requested_at?;
        Some(now.mono_ns >= requested_at.after_ms(FIRST_LEASE_WAIT_MS))
    }

    /// If it is time to send or resend a lease report to the control group, schedules the next
    /// attempt and returns the number of this one.
    fn next_report_attempt(&mut self, now: Now) -> Option<usize> {
        let is_due = now.mono_ns >= self.report_due_ns;
        is_due.then(|| {
            self.report_due_ns = now.after_ms(REPORT_INTERVAL_MS);
            self.attempts = self.attempts.wrapping_add(1);
            self.attempts
        })
    }

    /// Returns the report that is due to the control group, if any, with its attempt number: that
    /// the grace period has ended, or that the keyspace's first lease was requested. Also returns
    /// whether the group may grant leases.
    pub(crate) fn poll_report(
        &mut self,
        group: &Group,
        node: &NodeContext,
    ) -> (Option<(LeaseGraceReport, usize)>, bool) {
        let can_grant = self.grant_blocker(group, node).is_none();

        let report = if node.catalog.is_in_lease_grace(group.id) {
            can_grant.then_some(LeaseGraceReport::GraceEnded)
        } else {
            let is_first = node.catalog.was_never_leased(group.id.keyspace);
            let is_requested = is_first && self.has_first_waited(node.now).is_some();
            is_requested.then_some(LeaseGraceReport::FirstRequested)
        };
        let due = report.and_then(|report| Some((report, self.next_report_attempt(node.now)?)));
        (due, can_grant)
    }

    /// Returns the error for an acquisition that cannot wait any longer for its lease.
    pub(crate) fn not_granted_error(&mut self, group: &Group, node: &NodeContext) -> Error {
        match self.grant_blocker(group, node) {
            None => Error::LeaseHeld,
            Some(LeaseGrantBlocker::FirstLeaseUnrecorded) => Error::NoQuorum,
            Some(LeaseGrantBlocker::GracePeriod(remaining_ms)) => {
                let keyspace = node.catalog.keyspaces.get(&group.id.keyspace);
                Error::LeasesForgotten {
                    keyspace: keyspace.map(|found| found.name.clone()).unwrap_or_default(),
                    until_ms: node.now.wall_ms.saturating_add(remaining_ms),
                }
            }
        }
    }

    /// Returns the reason why the group cannot grant leases now, or `None` if it can.
    pub(crate) fn grant_blocker(
        &mut self,
        group: &Group,
        node: &NodeContext,
    ) -> Option<LeaseGrantBlocker> {
        if node.catalog.is_in_lease_grace(group.id)
            && !node.config.injected_bugs.regrant_lost_leases.is_on()
        {
            let remaining_ms = self.remaining_ms(node.now);
            return (remaining_ms > 0).then_some(LeaseGrantBlocker::GracePeriod(remaining_ms));
        }
        let is_first = node.catalog.was_never_leased(group.id.keyspace);
        let is_recorded = !is_first || self.has_first_waited(node.now).is_some_and(|waited| waited);
        (!is_recorded).then_some(LeaseGrantBlocker::FirstLeaseUnrecorded)
    }

    /// Returns the wall-clock time at which the grace period ends. `None` if the group has no grace
    /// period or this replica is not its leader.
    pub(crate) fn ends_at_ms(&self, group: &Group, node: &NodeContext) -> Option<u64> {
        let has_grace_period = group.is_leader() && node.catalog.is_in_lease_grace(group.id);
        let until_ms = |remaining_ms| node.now.wall_ms.saturating_add(remaining_ms);
        has_grace_period.then(|| until_ms(self.peek_remaining_ms(node.now)))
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
    fn grace_period_lasts_the_maximum_ttl_regardless_of_the_wall_clock() {
        let mut grace = LeaseGracePeriod::default();
        assert_eq!(grace.remaining_ms(at_ms(5)), LEASE_TTL_MS_MAX);
        let later = Now {
            wall_ms: u64::MAX,
            ..at_ms(1_005)
        };
        assert_eq!(grace.remaining_ms(later), LEASE_TTL_MS_MAX - 1_000);
        assert_eq!(grace.remaining_ms(at_ms(LEASE_TTL_MS_MAX + 4)), 1);
        assert_eq!(grace.remaining_ms(at_ms(LEASE_TTL_MS_MAX + 5)), 0);
    }

    #[test]
    fn first_lease_waits_for_the_catalog_for_a_limited_time() {
        let mut grace = LeaseGracePeriod::default();
        assert_eq!(grace.has_first_waited(at_ms(0)), None);
        grace.record_first_request(at_ms(1));
        grace.record_first_request(at_ms(500));
        assert_eq!(
            grace.has_first_waited(at_ms(FIRST_LEASE_WAIT_MS)),
            Some(false)
        );
        assert_eq!(
            grace.has_first_waited(at_ms(FIRST_LEASE_WAIT_MS + 1)),
            Some(true)
        );
    }
}
