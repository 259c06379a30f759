//! Checks replica placement after rebalancing has finished. An operator who adds or drains a node
//! can rely on these guarantees:
//!
//! * A shard has one or three replicas in a zone. It has two only if it had two from the start.
//! * With three or more zones, no zone has half of the control group's voters.
//! * A draining node has no replicas, unless no other node in its zone can take them.
//! * The nodes of a zone differ by at most one in their number of replicas, and by at most one in
//!   their number of mirrored shards.
//!
//! The check is independent of the placement planner. Replicas of keyspaces are not checked while
//! an alter is in progress.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::NodeId;

/// Describes a violation of the placement guarantees, or returns `None` if there is none.
pub fn misplaced(catalog: &Catalog) -> Option<String> {
    if let Some(found) = indispensable_zone(catalog) {
        return Some(found);
    }
    let at_rest = |keyspace: &&Keyspace| {
        keyspace.is_open() && keyspace.alter.is_none() && keyspace.before.is_none()
    };
    let mut loads = Loads::new();
    for group in catalog.keyspaces.values().flat_map(|one| &one.groups) {
        for voter in &group.voters {
            *loads.entry(voter.node()).or_default() += 1;
        }
    }
    let mut mirrored = Loads::new();
    for node in catalog.members.mirrors.values().flat_map(|one| &one.nodes) {
        *mirrored.entry(*node).or_default() += 1;
    }
    let keyspaces = catalog.keyspaces.values();
    if keyspaces.clone().any(|one| !at_rest(&one)) {
        return None;
    }
    for keyspace in keyspaces {
        for group in &keyspace.groups {
            let mut zones: BTreeMap<ZoneId, usize> = BTreeMap::new();
            for voter in &group.voters {
                let zone = catalog.nodes.get(&voter.node()).map(|node| node.zone);
                *zones.entry(zone.unwrap_or_default()).or_default() += 1;
            }
            let most = if group.id.spans_zones() { 1 } else { 3 };
            if let Some((zone, count)) = zones.iter().find(|(_, count)| **count > most) {
                let id = group.id;
                return Some(format!(
                    "group {id} has too many replicas in zone {zone}: {count}"
                ));
            }
        }
    }
    let zones = || catalog.zones.keys().copied();
    let uneven_in = |loads| zones().find_map(|zone| uneven(catalog, zone, loads));
    uneven_in(&loads).or_else(|| {
        let found = uneven_in(&mirrored)?;
        Some(format!(
            "read-only mirrors are not spread evenly over the nodes: {found}"
        ))
    })
}

/// Describes a zone whose loss would leave the control group without a quorum, although three or
/// more zones can vote.
fn indispensable_zone(catalog: &Catalog) -> Option<String> {
    let zones = catalog.zones.keys();
    let mut zones = zones.filter(|zone| catalog.takers(**zone).next().is_some());
    if !catalog.has_members() || zones.clone().count() < 3 {
        return None;
    }
    let voters = &catalog.control_voters;
    zones.find_map(|zone| {
        let nodes = voters.iter().filter_map(|id| catalog.nodes.get(&id.node()));
        let (own, all) = (
            nodes.filter(|node| node.zone == *zone).count(),
            voters.len(),
        );
        (2 * own >= all).then(|| {
            format!("zone {zone} holds {own} of {all} voters of the metadata Raft group, so losing the zone would lose the quorum")
        })
    })
}

/// The number of replicas or mirrored shards on each node.
type Loads = BTreeMap<NodeId, usize>;

fn uneven(catalog: &Catalog, zone: ZoneId, loads: &Loads) -> Option<String> {
    let load = |node: &NodeId| loads.get(node).copied().unwrap_or(0);
    let takers: Vec<NodeId> = catalog.takers(zone).map(|(node, _)| node).collect();
    let least = takers.iter().map(load).min()?;
    let most = takers.iter().map(load).max()?;
    if most > least + 1 {
        return Some(format!(
            "replicas are unbalanced in zone {zone}: its nodes hold between {least} and {most} replicas each"
        ));
    }
    let draining = catalog.members.draining.iter();
    let mut draining = draining.filter(|node| {
        let record = catalog.nodes.get(node);
        record.is_some_and(|record| record.zone == zone)
    });
    let left = draining.find(|node| load(node) > 0)?;
    Some(format!(
        "node {left} is draining but still holds {} replicas",
        load(left)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::catalog::level::Level;
    use meridian_core::catalog::mirrors::Mirror;
    use meridian_core::catalog::{GroupRecord, NodeRecord, Policy};
    use meridian_core::ids::{GroupId, KeyspaceId, ReplicaId, ShardId};

    /// Returns a catalog with one zone of `nodes` nodes. `shards` lists, for each shard, the nodes
    /// that have a replica.
    fn catalog(nodes: u64, shards: &[&[u64]]) -> Catalog {
        let zone = ZoneId(1);
        let record = |id: u64| NodeRecord {
            name: format!("n{id}"),
            zone,
            addr: String::new(),
            peer_addr: String::new(),
            store: Some(1),
            generation: 0,
        };
        let mut keyspace = Keyspace::new(KeyspaceId(1), "default", 4, Policy::default());
        keyspace.groups = (0..)
            .zip(shards)
            .map(|(shard, nodes)| GroupRecord {
                id: GroupId {
                    keyspace: KeyspaceId(1),
                    shard: ShardId(shard),
                    zone,
                    epoch: 0,
                },
                incarnation: meridian_causal::Incarnation::new(zone, u64::from(shard)),
                founders: Vec::new(),
                voters: nodes
                    .iter()
                    .map(|node| ReplicaId::new(NodeId(*node), 0))
                    .collect(),
                disk_lost: false,
            })
            .collect();
        Catalog {
            zones: [(zone, "z".to_owned())].into(),
            nodes: (1..=nodes).map(|id| (NodeId(id), record(id))).collect(),
            keyspaces: [(KeyspaceId(1), keyspace)].into(),
            ..Catalog::default()
        }
    }

    #[test]
    fn replicas_that_are_spread_pass_and_a_crowded_node_is_found() {
        assert_eq!(misplaced(&catalog(2, &[&[1], &[2], &[1]])), None);
        assert!(misplaced(&catalog(2, &[&[1], &[1]])).is_some());
    }

    #[test]
    fn a_mirror_on_a_node_that_has_more_than_others_is_found() {
        let mut catalog = catalog(2, &[&[1], &[2]]);
        let mirror = |nodes: &[u64]| Mirror {
            nodes: nodes.iter().copied().map(NodeId).collect(),
            next: None,
        };
        let place = (KeyspaceId(1), ZoneId(1));
        catalog.members.mirrors.insert(place, mirror(&[1, 2, 1]));
        assert_eq!(misplaced(&catalog), None);
        catalog.members.mirrors.insert(place, mirror(&[1, 1, 1]));
        assert!(
            misplaced(&catalog)
                .unwrap()
                .contains("mirrors are not spread")
        );
    }

    #[test]
    fn a_node_that_drains_and_holds_something_is_found() {
        let mut catalog = catalog(2, &[&[1], &[2]]);
        catalog.members.draining.insert(NodeId(1));
        assert!(misplaced(&catalog).unwrap().contains("is draining"));
    }

    #[test]
    fn a_control_majority_in_one_of_three_zones_is_found() {
        let mut catalog = catalog(5, &[]);
        catalog.level = Level::NEWEST;
        for (node, zone) in [(NodeId(4), ZoneId(2)), (NodeId(5), ZoneId(3))] {
            catalog.zones.insert(zone, zone.to_string());
            catalog.nodes.get_mut(&node).unwrap().zone = zone;
        }
        let voter = |node| ReplicaId::new(NodeId(node), 0);
        catalog.control_voters = (3..=5).map(voter).collect();
        assert_eq!(misplaced(&catalog), None);
        catalog.control_voters = (1..=5).map(voter).collect();
        let found = misplaced(&catalog).unwrap();
        assert!(found.contains("3 of 5 voters of the metadata"), "{found}");
    }
}
