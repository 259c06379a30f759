//! A group's part in retiring a permanently lost zone.
//!
//! The group fences off the lost zone's late writes, runs anti-entropy with every surviving group
//! of its shard, and drops the data that it retained for the lost zone. `control::zone_retirement` defines
//! the order of the stages, and `shard::zone_fencing` applies the log entries.
//!
//! The group runs anti-entropy rather than requesting effects, because an interrupted anti-entropy
//! round with the lost zone leaves versions and contexts that no effect carries.
//!
//! Invariant: an anti-entropy round counts only if it started after all zones had fenced, because
//! only then is the peer's set of writes from the lost zone final.

use meridian_causal::{Incarnation, ZoneId};

use crate::catalog::replication_peers::other_zone_groups;
use crate::catalog::zones::RetirementStage;
use crate::catalog::{Catalog, GroupReport};
use crate::consensus::{Group, Proposer};
use crate::ids::ReplicationEndpoint;
use crate::log::command::{Op, ZoneFenceStage};
use crate::replication::{ReplicationContext, Replicator};
use crate::shard::Shard;

/// Returns whether this replica may have work to do for the retirement of a lost zone.
///
/// It must be a leader that has committed an entry in its term and is not quarantined. Also, either
/// a zone is being retired, or the shard has fenced one (rejects its writes).
pub(crate) fn has_retirement_work(group: &Group, catalog: &Catalog) -> bool {
    let is_established = group.has_committed_in_term() && !group.is_quarantined();
    let has_fenced = |shard: &Shard| !shard.meta().final_counters.is_empty();
    is_established
        && (!catalog.zone_states.retiring.is_empty() || group.shard().is_some_and(has_fenced))
}

/// Takes the group's next step in the retirement of each lost zone.
pub(crate) fn advance_retirements(
    replication: &mut Replicator,
    proposer: &mut Proposer<'_>,
    context: &mut ReplicationContext<'_>,
) {
    if proposer.shard().is_none() || proposer.queued_ops() > 0 {
        return;
    }
    let retiring = context.catalog.retiring_peers(proposer.id());
    let lost: Vec<(Incarnation, bool, u64)> = retiring
        .map(|(group, retiring)| {
            let needs_anti_entropy = retiring.stage == RetirementStage::AntiEntropy;
            (group.incarnation, needs_anti_entropy, retiring.since)
        })
        .collect();
    for (incarnation, needs_anti_entropy, since) in lost {
        if !has_fenced(proposer.group(), incarnation.zone()) {
            // After the fence, only anti-entropy brings those writes, and it leaves a gap in the history.
            let skips = context
                .config
                .injected_bugs
                .retire_skips_anti_entropy
                .is_on();
            if skips
                || !replication.expects_writes_of(proposer.group(), incarnation.zone(), context)
            {
                propose_fence(proposer, incarnation, ZoneFenceStage::Open);
            }
        } else if needs_anti_entropy {
            reconcile_with_survivors(replication, proposer, incarnation, since, context);
        }
    }
    drop_removed_zones(replication, proposer, context);
}

/// Drops the data that the shard still keeps for retired zones, once those zones have been removed
/// from the catalog.
fn drop_removed_zones(
    replication: &mut Replicator,
    proposer: &mut Proposer<'_>,
    context: &mut ReplicationContext<'_>,
) {
    let Some(meta) = proposer.shard().map(Shard::meta) else {
        return;
    };
    let is_removed = |zone: &ZoneId| !context.catalog.zones.contains_key(zone);
    let removed = meta.fenced_zones().filter(is_removed);
    let pending: Vec<ZoneId> = removed
        .filter(|zone| !meta.is_zone_dropped(*zone))
        .collect();
    for zone in pending {
        let incarnation = Incarnation::new(zone, 0);
        if proposer
            .shard()
            .is_some_and(|shard| shard.meta().has_final_writes_of(zone))
        {
            propose_fence(proposer, incarnation, ZoneFenceStage::Released);
        } else {
            // The store is an outdated copy from before the group finished anti-entropy, so that
            // step must be repeated.
            reconcile_with_survivors(replication, proposer, incarnation, 0, context);
        }
    }
}

fn propose_fence(proposer: &mut Proposer<'_>, incarnation: Incarnation, fence: ZoneFenceStage) {
    proposer.enqueue(Op::Fence {
        incarnation,
        stage: fence,
    });
}

fn has_fenced(group: &Group, zone: ZoneId) -> bool {
    group
        .shard()
        .is_some_and(|shard| shard.meta().is_zone_fenced(zone))
}

/// Collects a lost zone's writes from the surviving zones, by starting anti-entropy with the next
/// surviving group of the shard. Once all rounds are complete, logs that no surviving group has
/// more of those writes.
fn reconcile_with_survivors(
    replication: &mut Replicator,
    proposer: &mut Proposer<'_>,
    incarnation: Incarnation,
    since: u64,
    context: &mut ReplicationContext<'_>,
) {
    let zone = incarnation.zone();
    let has_last = proposer
        .shard()
        .is_some_and(|shard| shard.meta().has_final_writes_of(zone));
    if has_last || replication.is_in_anti_entropy() {
        return;
    }
    let catalog = context.catalog;
    let survivors = other_zone_groups(catalog, proposer.id())
        .filter(|other| !catalog.is_zone_lost(other.id.zone));
    let mut survivors = survivors.map(|other| ReplicationEndpoint::from(other.id));
    let next = survivors.find(|side| !replication.has_completed_round(*side, since));
    match next {
        Some(side)
            if !context
                .config
                .injected_bugs
                .retire_skips_anti_entropy
                .is_on() =>
        {
            replication.start_anti_entropy(proposer.group(), side, context);
        }
        Some(_) | None => propose_fence(proposer, incarnation, ZoneFenceStage::Final),
    }
}

/// If this group has completed the current stage of retiring a lost zone, returns the corresponding
/// report to the control group's leader.
pub(super) fn retire_stage_report(group: &Group, catalog: &Catalog) -> Option<GroupReport> {
    let meta = group
        .shard()
        .map(Shard::meta)
        .filter(|_| group.has_applied_in_term())?;
    let is_done = |stage, zone| match stage {
        RetirementStage::Fencing => meta.is_zone_fenced(zone),
        RetirementStage::AntiEntropy => meta.has_final_writes_of(zone),
    };
    let mut lost = catalog.retiring_peers(group.id).filter(|(_, retiring)| {
        // Skip retirements for which this group's whole zone has already reported the stage.
        !retiring.ready.contains(&group.id.zone)
    });
    let (lost, retiring) = lost.find(|(lost, retiring)| is_done(retiring.stage, lost.id.zone))?;
    Some(GroupReport::RetirementStageDone {
        zone: lost.id.zone,
        since: retiring.since,
    })
}
