//! A group's part in retiring a permanently lost zone.
//!
//! The group fences off the lost zone's late writes, runs anti-entropy with every surviving group
//! of its shard, and drops the data that it retained for the lost zone. `control::retire` defines
//! the order of the stages, and `shard::zone_fencing` applies the log entries.
//!
//! The group runs anti-entropy rather than requesting effects, because an interrupted anti-entropy
//! round with the lost zone leaves versions and contexts that no effect carries.
//!
//! Invariant: an anti-entropy round counts only if it started after all zones had fenced, because
//! only then is the peer's set of writes from the lost zone final.

use meridian_causal::{Incarnation, ZoneId};

use crate::catalog::ends::others;
use crate::catalog::level::Level;
use crate::catalog::zones::Stage;
use crate::catalog::{AlterReport, Catalog};
use crate::consensus::{Group, Proposer};
use crate::ids::Side;
use crate::log::command::{Fence, Op};
use crate::replication::{ReplicationContext, Replicator};
use crate::shard::Shard;

/// Returns whether this replica may have retirement work to do: it is an established leader outside
/// quarantine, and either a zone is being retired or the shard has fenced one.
pub(crate) fn misses_zone(group: &Group, catalog: &Catalog) -> bool {
    let is_there = group.established() && !group.quarantined();
    let has_fenced = |shard: &Shard| !shard.meta().finals.is_empty();
    is_there && (!catalog.zone_states.retiring.is_empty() || group.shard().is_some_and(has_fenced))
}

/// Takes the group's next step in the retirement of each lost zone.
pub(crate) fn tend_retired(
    replication: &mut Replicator,
    proposer: &mut Proposer<'_>,
    context: &mut ReplicationContext<'_>,
) {
    let is_old = proposer
        .shard()
        .is_none_or(|shard| shard.meta().level < Level::AGREED_TIME);
    if is_old || proposer.queued() > 0 {
        return;
    }
    let retiring = context.catalog.retiring_beside(proposer.id());
    let lost: Vec<(Incarnation, bool, u64)> = retiring
        .map(|(group, retiring)| {
            let compares = retiring.stage == Stage::Comparing;
            (group.incarnation, compares, retiring.since)
        })
        .collect();
    for (incarnation, compares, since) in lost {
        if !has_fenced(proposer.group(), incarnation.zone()) {
            fence(proposer, incarnation, Fence::Open);
        } else if compares {
            compare_with_all(replication, proposer, incarnation, since, context);
        }
    }
    drop_gone(replication, proposer, context);
}

/// Drops the data retained for fenced zones that have been removed from the catalog.
fn drop_gone(
    replication: &mut Replicator,
    proposer: &mut Proposer<'_>,
    context: &mut ReplicationContext<'_>,
) {
    let Some(meta) = proposer.shard().map(Shard::meta) else {
        return;
    };
    let is_gone = |zone: &ZoneId| !context.catalog.zones.contains_key(zone);
    let gone = meta.fenced_zones().filter(is_gone);
    let left: Vec<ZoneId> = gone.filter(|zone| !meta.has_dropped(*zone)).collect();
    for zone in left {
        let incarnation = Incarnation::new(zone, 0);
        if proposer
            .shard()
            .is_some_and(|shard| shard.meta().has_last_of(zone))
        {
            fence(proposer, incarnation, Fence::Gone);
        } else {
            // The store is an outdated copy from before the group finished anti-entropy, so that
            // step must be repeated.
            compare_with_all(replication, proposer, incarnation, 0, context);
        }
    }
}

fn fence(proposer: &mut Proposer<'_>, incarnation: Incarnation, fence: Fence) {
    proposer.enqueue(Op::Fence { incarnation, fence });
}

fn has_fenced(group: &Group, zone: ZoneId) -> bool {
    group
        .shard()
        .is_some_and(|shard| shard.meta().has_fenced(zone))
}

/// Starts anti-entropy with the next surviving group. Once all rounds are complete, logs that no
/// surviving group has more writes from the lost zone.
fn compare_with_all(
    replication: &mut Replicator,
    proposer: &mut Proposer<'_>,
    incarnation: Incarnation,
    since: u64,
    context: &mut ReplicationContext<'_>,
) {
    let zone = incarnation.zone();
    let has_last = proposer
        .shard()
        .is_some_and(|shard| shard.meta().has_last_of(zone));
    if has_last || replication.is_in_anti_entropy() {
        return;
    }
    let catalog = context.catalog;
    let left = others(catalog, proposer.id()).filter(|other| !catalog.is_retiring(other.id.zone));
    let mut left = left.map(|other| Side::from(other.id));
    let next = left.find(|side| !replication.has_compared(*side, since));
    match next {
        Some(side) if !context.config.planted.retire_without_comparing.is_on() => {
            replication.compare_start(proposer.group(), side, context);
        }
        Some(_) | None => fence(proposer, incarnation, Fence::Last),
    }
}

/// Returns the report for the control group's leader if this group has completed the current stage
/// of a retirement.
pub(super) fn retired_report(group: &Group, catalog: &Catalog) -> Option<AlterReport> {
    let meta = group
        .shard()
        .map(Shard::meta)
        .filter(|_| group.is_current())?;
    let is_through = |stage, zone| match stage {
        Stage::Fencing => meta.has_fenced(zone),
        Stage::Comparing => meta.has_last_of(zone),
    };
    let mut lost = catalog.retiring_beside(group.id).filter(|(_, retiring)| {
        // Skip retirements for which this group's whole zone has already reported the stage.
        !retiring.ready.contains(&group.id.zone)
    });
    let (lost, retiring) =
        lost.find(|(lost, retiring)| is_through(retiring.stage, lost.id.zone))?;
    Some(AlterReport::Retired {
        zone: lost.id.zone,
        since: retiring.since,
    })
}
