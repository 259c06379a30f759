//! Checks the automatic replacement of dead nodes, by comparing successive catalogs.
//!
//! * A group never loses a replica in any zone, unless an operator has drained a node.
//! * A node is not marked as dead while it has a maintenance hold.
//! * In the end, a permanently dead node keeps only the replicas that no other node could take.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use meridian_core::catalog::{Catalog, GroupRecord};
use meridian_core::ids::NodeId;

fn groups(catalog: &Catalog) -> impl Iterator<Item = &GroupRecord> {
    let keyspaces = catalog.keyspaces.values();
    keyspaces.flat_map(|keyspace| &keyspace.groups)
}

fn replicas_per_zone(catalog: &Catalog, group: &GroupRecord) -> BTreeMap<ZoneId, usize> {
    let mut counts = BTreeMap::new();
    let voters = group.voters.iter();
    for record in voters.filter_map(|voter| catalog.nodes.get(&voter.node())) {
        *counts.entry(record.zone).or_default() += 1;
    }
    counts
}

/// Describes a group that has fewer replicas in some zone in `after` than in `before`.
pub fn find_lowered_replica_count(before: &Catalog, after: &Catalog) -> Option<String> {
    groups(before).find_map(|old| {
        let new = groups(after).find(|group| group.id == old.id)?;
        let (had, has) = (
            replicas_per_zone(before, old),
            replicas_per_zone(after, new),
        );
        let is_lowered = had.iter().any(|(zone, count)| has.get(zone) < Some(count));
        is_lowered.then(|| {
            let id = old.id;
            format!(
                "the replicas per zone of group {id} fell from {had:?} to {has:?} without a drain"
            )
        })
    })
}

/// Describes a node that `after` marks as dead although its hold was in effect throughout.
pub fn find_mark_under_hold(before: &Catalog, after: &Catalog) -> Option<String> {
    let mut marked = after.failures.dead.difference(&before.failures.dead);
    let node = marked.find(|node| {
        let hold = before.failures.holds.get(node);
        hold.is_some() && hold == after.failures.holds.get(node)
    })?;
    Some(format!(
        "node {node} was marked as dead during its maintenance hold"
    ))
}

/// Describes a replica that is still on the permanently dead node `dead`, although its zone has a
/// node that could take it. All other nodes must be running.
pub fn find_unreplaced_replica(catalog: &Catalog, dead: NodeId) -> Option<String> {
    let zone = catalog.nodes.get(&dead)?.zone;
    let zone_size = catalog
        .nodes
        .values()
        .filter(|node| node.zone == zone)
        .count();
    let on_dead = |group: &&GroupRecord| catalog.member_on(group, dead, 0).is_some();
    let has_spare =
        |group: &&GroupRecord| replicas_per_zone(catalog, group).get(&zone) < Some(&zone_size);
    if let Some(group) = groups(catalog).filter(on_dead).find(has_spare) {
        let id = group.id;
        return Some(format!(
            "group {id} still has a replica on the dead node {dead}"
        ));
    }
    let mut mirrors = catalog.stored_mirrors();
    let ((keyspace, _), _) =
        mirrors.find(|(_, mirror)| zone_size > 2 && mirror.shards_on(dead) > 0)?;
    Some(format!(
        "the mirror of keyspace {keyspace} still has shards on the dead node {dead}"
    ))
}
