//! A group leader's part in altering its keyspace: sealing an old group (stopping its writes),
//! detecting that a new group has all data, and reporting both to the control group.
//!
//! The data itself moves by replication, which treats the groups of a keyspace and those of its
//! replacement as peers for the same shard. `replica::alter_progress` implements a group's steps,
//! and `control::keyspace_alter` applies each report to the catalog.
//!
//! Invariants:
//! * a group reports `Final` only when it is sealed for good, with a version vector that covers the
//!   last write that it will ever make;
//! * a group reports `Ready` only when its version vector covers the final vectors of all old
//!   groups of its shard, and it has adopted their transaction op ids and leases
//!   (`leader::alter_handover`).

use meridian_causal::ZoneId;

use crate::api::request::{ControlRequest, Request};
use crate::catalog::GroupReport;
use crate::catalog::zone_copies::Fill;
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::{GroupId, KeyspaceId};
use crate::membership::Membership;
use crate::membership::group_loss::empty_report;
use crate::membership::rebalance::move_done_report;
use crate::membership::zone_fencing::retire_stage_report;
use crate::node_context::NodeContext;
use crate::replica::Replica;
use crate::replication::Replicator;
use crate::shard::Shard;

/// A sealing round (a keyspace alter's attempt to switch to the new groups) is abandoned after this
/// long, because the old groups reject writes during it, and a group that has not reported may be
/// permanently lost.
const SEALING_TIMEOUT_MS: u64 = 5_000;

impl Core {
    /// Advances a group's part in any alter of its keyspace on each tick, and sends its report to
    /// the control group if one is due.
    pub(crate) fn tick_alter(&mut self, id: GroupId) {
        let requests = self.with_group(id, |replica, node, tracker| {
            let polls = &mut replica.leader_state.handover_polls;
            polls
                .handover_requests(&replica.group, node)
                .unwrap_or_else(|error| {
                    tracker.out.report_read_error(&error);
                    Vec::new()
                })
        });
        self.send_all_internal(requests);
        let request = self.with_group(id, |replica, node, _| {
            replica
                .leader_state
                .inheritance
                .next_request(&replica.group, node)
        });
        self.send_all_internal(Vec::from_iter(request));

        let mirrors = &self.mirrors;
        let due = self.groups.with_replica(id, |replica| {
            let node = &self.node;
            let report = pending_report(replica, node, |keyspace, zone| {
                mirrors.is_served_in(keyspace, zone)
            });
            let report = report?;
            replica.group.wake();
            let is_due = replica.last_alter_report.try_record(&report, node.now);
            is_due.then_some((report, replica.last_alter_report.attempts))
        });
        if let Some((report, attempt)) = due {
            self.send_alter_report(id, report, attempt);
        }
    }

    /// Sends a report to the control group on behalf of `group`, for example on the progress of an
    /// alter or a mirror move.
    pub(crate) fn send_alter_report(
        &mut self,
        group: GroupId,
        report: GroupReport,
        attempt: usize,
    ) {
        let request = Request::Control(ControlRequest::GroupReport {
            group,
            report,
            forwarded: false,
        });
        self.send_to_control_group(attempt, request);
    }
}

impl Membership {
    /// Returns the sealing rounds that have timed out and should be abandoned. Called on the
    /// control group's leader.
    pub(crate) fn overdue_sealing_rounds(&mut self, node: &NodeContext) -> Vec<(KeyspaceId, u64)> {
        let rounds = node.catalog.keyspaces.values().filter_map(|keyspace| {
            let round = keyspace.alter.as_ref()?.sealing;
            (round > 0 && !keyspace.is_deposed()).then_some((keyspace.id, round))
        });
        let rounds: Vec<_> = rounds.collect();
        self.sealing_since.retain(|round, _| rounds.contains(round));
        let is_overdue = |round: &(KeyspaceId, u64)| {
            let since = self.sealing_since.entry(*round).or_insert(node.now);
            node.now.mono_ns >= since.after_ms(SEALING_TIMEOUT_MS)
        };
        rounds.into_iter().filter(is_overdue).collect()
    }
}

/// Returns the progress report that this group should send to the control group, if any, for
/// example on an alter or a replica move. `is_visible_in` returns whether a zone's mirror of a
/// keyspace is serving a snapshot.
fn pending_report(
    replica: &mut Replica,
    node: &NodeContext,
    is_visible_in: impl Fn(KeyspaceId, ZoneId) -> bool,
) -> Option<GroupReport> {
    // This report comes first, because an alter ends with the group's removal.
    let recovered = node.catalog.recovery.groups.get(&replica.group.id);
    if let Some(recovered) = recovered.filter(|recovered| !recovered.is_settled) {
        let report = replica.group.recovery_report(recovered.round);
        return report.filter(|_| !is_awaiting_fallback(replica, node));
    }
    let proposer = &mut replica.group.proposer();
    let (replication, polls) = (&replica.replication, &replica.leader_state.handover_polls);
    let report = if proposer.group().disk_lost {
        is_rebuilt(proposer.group(), replication, node).then_some(GroupReport::Rebuilt)
    } else if proposer.group().fill == Some(Fill::Unreported) {
        // The next alter must not retain the group's replicas before it is known which are complete.
        replica.copies.report(proposer, node, is_visible_in)
    } else {
        let step = replica
            .alter
            .advance_alter(proposer, replication, polls, node, &is_visible_in);
        replica
            .copies
            .report(proposer, node, is_visible_in)
            .or(step)
    };
    report
        .or_else(|| move_done_report(proposer, &node.catalog))
        .or_else(|| empty_report(proposer.group(), &node.catalog))
        .or_else(|| {
            retire_stage_report(proposer.group(), &node.catalog)
                .filter(|_| !proposer.group().disk_lost)
        })
}

/// Returns whether a group that has lost its quorum still has to merge a retained copy.
fn is_awaiting_fallback(replica: &Replica, node: &NodeContext) -> bool {
    let (id, copies) = (replica.group.id, &node.catalog.copies);
    copies.fallbacks.get(&id.keyspace).is_some_and(|fallback| {
        let has_source = copies.source_of(id.keyspace, id.shard).is_some();
        fallback.source.is_none() || (has_source && replica.replication.seed_vector().is_none())
    })
}

/// Returns whether a group that lost its disks has recovered its data from the other zones.
fn is_rebuilt(group: &Group, replication: &Replicator, node: &NodeContext) -> bool {
    let is_ready = group.has_applied_in_term() && !group.is_loss_marker_pending();
    group.shard().map(Shard::meta).is_some_and(|meta| {
        is_ready
            && meta.anti_entropy.is_none()
            && replication.is_rebuilt(group, &meta.received, &node.catalog)
    })
}
