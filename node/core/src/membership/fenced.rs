//! What a group does when another zone is lost for good: it fences that zone's late writes, compares with every group that is left, and
//! drops what it kept for the lost one (`control::retire` has the order, `shard::retired` what is logged).
//!
//! *Why it compares, and does not ask for effects:* anti-entropy with the lost zone that was cut short leaves versions and contexts that no
//! effect carries.
//!
//! Invariant: a comparison counts only if it was begun when all had fenced: what the other one has is final then.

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

/// Whether a zone that has a part in the shard, or had one, is lost for good.
pub(crate) fn misses_zone(group: &Group, catalog: &Catalog) -> bool {
    let is_there = group.established() && !group.quarantined();
    let has_fenced = |shard: &Shard| !shard.meta().finals.is_empty();
    is_there && (!catalog.zone_states.retiring.is_empty() || group.shard().is_some_and(has_fenced))
}

/// The next step for each zone that is lost for good.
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

/// Of zones that the catalog has no more: nothing is kept for them.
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
            // An old copy of the store, from before it had compared.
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

/// Compares with the next group that is left, or notes that nobody has more.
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

/// That this group is through with a stage, for the leader of the control group to hear.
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
        // The whole zone has said so already.
        !retiring.ready.contains(&group.id.zone)
    });
    let (lost, retiring) =
        lost.find(|(lost, retiring)| is_through(retiring.stage, lost.id.zone))?;
    Some(AlterReport::Retired {
        zone: lost.id.zone,
        since: retiring.since,
    })
}
