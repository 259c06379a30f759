//! Passes the remaining time of leases from a former leader to its successor, so that a leader change does
//! not extend the lease of a holder that has died.
//!
//! The former leader reports only after it has stepped down, when it can confirm no more renewals. The
//! successor uses the report only if its term directly follows the reporter's, so that no leader can have
//! confirmed a renewal in between. Without a report, a lease keeps the full TTL that it got at the takeover.
//!
//! Invariant: a report never shortens a lease that the successor has granted or renewed.

use std::collections::BTreeMap;

use super::LeaseTable;
use crate::api::internal_requests::{InternalRequest, LeaseTimes};
use crate::consensus::Group;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::time::{MS, Now};
use crate::tracker::{CallTarget, InternalCall};

/// The deadlines of a shard's leases at the end of a term, on this node's monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct FinalDeadlines {
    term: u64,
    /// The deadline for each fencing token. Leases that an alter has adopted from different zones can
    /// share a token, and the latest deadline then applies.
    due_ns: BTreeMap<u64, u64>,
}

impl FinalDeadlines {
    pub(crate) fn is_empty(&self) -> bool {
        self.due_ns.is_empty()
    }

    /// Returns the report for the leader of `group` once there is one, and discards the deadlines.
    pub(crate) fn take_report(
        &mut self,
        group: &Group,
        node: &NodeContext,
    ) -> Option<InternalCall> {
        if self.due_ns.is_empty() || group.leader().is_none() {
            return None;
        }

        let Self { term, due_ns } = std::mem::take(self);
        let has_time = !node
            .config
            .injected_bugs
            .lease_handover_without_time
            .is_on();
        let remaining = |(token, due_ns): (u64, u64)| {
            let left_ns = due_ns.saturating_sub(node.now.mono_ns) * u64::from(has_time);
            (token, left_ns.div_ceil(MS))
        };
        let report = InternalRequest::LeaseTimes(LeaseTimes {
            group: group.id,
            term,
            remaining_ms: due_ns.into_iter().map(remaining).collect(),
        });
        Some(InternalCall::one_way(CallTarget::Leader(group.id), report))
    }
}

impl LeaseTable {
    /// Returns the deadlines of the leases, for a leader that has stepped down.
    pub(crate) fn final_deadlines(&self) -> FinalDeadlines {
        let Some(term) = self.loaded_term else {
            return FinalDeadlines::default();
        };

        let mut due_ns = BTreeMap::new();
        for lease in self.active.values() {
            let latest = due_ns.entry(lease.token).or_insert(0);
            if !lease.is_ending {
                *latest = lease.due_ns.max(*latest);
            }
        }
        FinalDeadlines { term, due_ns }
    }

    /// Handles the report of the previous leader of `group`, which this replica now leads.
    pub(crate) fn inherit_times(&mut self, group: &Group, now: Now, report: LeaseTimes) {
        if report.group != group.id || report.term.saturating_add(1) != group.term() {
            return;
        }

        Mark::LeaseTimesInherited.reach();
        let remaining = report.remaining_ms.into_iter();
        self.inherited_ns = remaining
            .map(|(token, ms)| (token, now.after_ms(ms)))
            .collect();
        self.apply_inherited_times();
    }

    /// Shortens the leases that still have the TTL from the takeover. Waits until they are loaded.
    pub(super) fn apply_inherited_times(&mut self) {
        if self.loaded_term.is_none() {
            return;
        }

        let inherited_ns = std::mem::take(&mut self.inherited_ns);
        let leases = self.active.values_mut();
        for lease in leases.filter(|lease| lease.is_inherited && !lease.is_ending) {
            if let Some(due_ns) = inherited_ns.get(&lease.token) {
                lease.due_ns = lease.due_ns.min(*due_ns);
            }
        }
    }
}
