//! Plans and starts the replacement of replicas on dead nodes.
//!
//! A replacement is an ordinary move (`consensus::conf_change`). Unlike the moves of
//! `replica_balancing`, it also applies to a group that is already moving or whose keyspace is being
//! altered, because either may be waiting for the dead node.
//!
//! Invariants:
//! * a replacement exchanges one target voter for another in the same zone, so it never changes the
//!   number of replicas;
//! * a replica returns to its group under its old id only while it is still listed as leaving, so it
//!   has not been erased and remembers its votes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::replica_balancing::{AbsentNodes, replicas_per_node};
use crate::catalog::{Catalog, GroupRecord};
use crate::config::InjectedBugs;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::limits::GROUPS_MOVING_MAX;

/// A plan to replace one replica of a group with a replica on another node of the same zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplacementPlan {
    pub(crate) group: GroupId,
    /// The target voter that is replaced.
    pub(crate) lost: ReplicaId,
    /// The node that takes over.
    pub(crate) spare: NodeId,
}

/// Returns the replacements that should start now.
pub(crate) fn next_replacements(
    catalog: &Catalog,
    absent: &AbsentNodes,
    bugs: InjectedBugs,
) -> Vec<ReplacementPlan> {
    let is_none_stalled = absent.down.is_empty() && absent.short_of_space.is_empty();
    if is_none_stalled {
        return Vec::new();
    }
    let groups = || {
        let keyspaces = catalog.keyspaces.values();
        keyspaces.flat_map(|keyspace| &keyspace.groups)
    };
    let copying = groups().filter(|group| is_copying(catalog, group, absent));
    let moves_left = GROUPS_MOVING_MAX.saturating_sub(copying.count());
    let has_quorum = |group: &&GroupRecord| {
        catalog.has_quorum(group, |node| !absent.down.contains(&node))
            || bugs.repair_without_quorum.is_on()
    };
    let mut loads = replicas_per_node(catalog);
    let repairable = groups().filter(has_quorum);
    let plans = repairable.filter_map(|group| plan_group(catalog, group, absent, &mut loads));
    plans.take(moves_left).collect()
}

/// Returns whether `group` is moving and can make progress. A move that waits for a node that is down
/// or short of disk space does not count toward the limit, because a few of those would block every repair.
fn is_copying(catalog: &Catalog, group: &GroupRecord, absent: &AbsentNodes) -> bool {
    if !catalog.members.reconfigurations.contains_key(&group.id) {
        return false;
    }
    let zone_of = |replica: ReplicaId| catalog.nodes.get(&replica.node()).map(|node| node.zone);
    let moving_zones: BTreeSet<_> = catalog.leaving_replicas(group.id).map(zone_of).collect();
    let is_planned = catalog.is_planned_move(group.id, &absent.down);
    let is_awaited = |voter: &ReplicaId| {
        (absent.down.contains(&voter.node()) || is_planned && absent.is_stalled(voter.node()))
            && (!group.id.spans_zones() || moving_zones.contains(&zone_of(*voter)))
    };
    catalog.has_quorum(group, |node| !absent.down.contains(&node))
        && !group.voters.iter().any(is_awaited)
}

/// Plans the replacement of one of the group's lost replicas, and adds the new replica to `loads`.
fn plan_group(
    catalog: &Catalog,
    group: &GroupRecord,
    absent: &AbsentNodes,
    loads: &mut BTreeMap<NodeId, usize>,
) -> Option<ReplacementPlan> {
    let is_moving = catalog.members.reconfigurations.contains_key(&group.id);
    let is_lost = |voter: &&ReplicaId| {
        absent.is_abandoned(catalog, voter.node())
            || is_moving && absent.is_drained_while_stalled(catalog, voter.node())
    };
    let plan = group.voters.iter().filter(is_lost).find_map(|lost| {
        let spares = catalog.spare_nodes(group, lost.node());
        let usable = spares.filter(|spare| absent.can_receive(*spare));
        // A node that is still leaving the group already has the data.
        let spare = usable.min_by_key(|spare| {
            let needs_copy = intact_replica(catalog, group, *spare).is_none();
            (needs_copy, loads.get(spare).copied())
        })?;
        Some(ReplacementPlan {
            group: group.id,
            lost: *lost,
            spare,
        })
    })?;
    let load = loads.entry(plan.spare).or_default();
    *load = load.saturating_add(1);
    Some(plan)
}

/// Returns the replica of `group` on the current store of `node`, if there is one.
fn intact_replica(catalog: &Catalog, group: &GroupRecord, node: NodeId) -> Option<ReplicaId> {
    catalog.member_on(group, node, catalog.nodes.get(&node)?.generation)
}

/// Starts a replacement, unless the catalog has changed so that the plan no longer applies.
pub(super) fn start_replacement(catalog: &mut Catalog, plan: ReplacementPlan) {
    let (id, lost_node) = (plan.group, plan.lost.node());
    let group = catalog.group_of(id.keyspace, id.shard, id.zone);
    let Some(group) = group.filter(|group| group.id == id && group.voters.contains(&plan.lost))
    else {
        return;
    };
    let is_given_up = catalog.members.draining.contains(&lost_node)
        || catalog.is_dead(lost_node) && !catalog.failures.holds.contains_key(&lost_node);
    let is_spare = catalog
        .spare_nodes(group, lost_node)
        .any(|spare| spare == plan.spare);
    if !is_given_up || !is_spare {
        return;
    }
    let returning = intact_replica(catalog, group, plan.spare);
    let Some(new) = returning.or_else(|| catalog.allocate_replica_id(plan.spare)) else {
        return;
    };
    let moving = catalog.members.reconfigurations.entry(id).or_default();
    moving.leaving.remove(&new);
    moving.leaving.insert(plan.lost);
    moving.since = catalog.revision.saturating_add(1);
    let keyspace = catalog.keyspaces.get_mut(&id.keyspace).into_iter();
    let groups = keyspace.flat_map(|keyspace| &mut keyspace.groups);
    for group in groups.filter(|group| group.id == id) {
        group.voters.retain(|voter| *voter != plan.lost);
        group.voters.push(new);
    }
}

#[cfg(test)]
mod tests;
