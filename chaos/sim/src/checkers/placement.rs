//! Checks replica placement after rebalancing has finished. An operator who adds or drains a node
//! can rely on these guarantees:
//!
//! * A shard has three replicas in a zone with three or more usable nodes, and one to three in a
//!   smaller zone. A group that spans zones has one replica in each of them.
//! * With three or more zones, no zone has half of the voters of the control group.
//! * A draining node has no replicas, unless no other node in its zone can take them.
//! * The nodes of a zone differ by at most one in their number of replicas, and by at most one in
//!   their number of mirrored shards.
//!
//! The check is independent of the placement planner. Replicas of keyspaces are not checked while a
//! mode change is in progress.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use meridian_core::catalog::{Catalog, GroupRecord, Keyspace};
use meridian_core::ids::NodeId;

/// Describes a violation of the placement guarantees, or returns `None` if there is none.
pub fn find_misplacement(catalog: &Catalog) -> Option<String> {
    if let Some(problem) = find_quorum_critical_zone(catalog) {
        return Some(problem);
    }
    let is_stable = |keyspace: &&Keyspace| {
        keyspace.is_open() && keyspace.alter.is_none() && keyspace.predecessor.is_none()
    };
    let mut loads = ShardsPerNode::new();
    for group in catalog.keyspaces.values().flat_map(|one| &one.groups) {
        for voter in &group.voters {
            *loads.entry(voter.node()).or_default() += 1;
        }
    }
    let mut mirrored = ShardsPerNode::new();
    for node in catalog.members.mirrors.values().flat_map(|one| &one.nodes) {
        *mirrored.entry(*node).or_default() += 1;
    }
    let keyspaces = catalog.keyspaces.values();
    if keyspaces.clone().any(|one| !is_stable(&one)) {
        return None;
    }
    for keyspace in keyspaces {
        let mut groups = keyspace.groups.iter();
        if let Some(problem) = groups.find_map(|group| find_wrong_count(catalog, keyspace, group)) {
            return Some(problem);
        }
    }
    let zones = || catalog.zones.keys().copied();
    let imbalance_in = |loads| zones().find_map(|zone| find_imbalance(catalog, zone, loads));
    imbalance_in(&loads).or_else(|| {
        let problem = imbalance_in(&mirrored)?;
        Some(format!(
            "read-only mirrors are not spread evenly over the nodes: {problem}"
        ))
    })
}

/// Describes a zone in which `group` has too many or too few replicas.
fn find_wrong_count(catalog: &Catalog, keyspace: &Keyspace, group: &GroupRecord) -> Option<String> {
    let id = group.id;
    let (zones, max): (Vec<ZoneId>, usize) = if id.spans_zones() {
        (keyspace.policy.voting_zones().collect(), 1)
    } else {
        (vec![id.zone], 3)
    };
    let mut counts: BTreeMap<ZoneId, usize> = zones.iter().map(|zone| (*zone, 0)).collect();
    for voter in &group.voters {
        let zone = catalog.nodes.get(&voter.node()).map(|node| node.zone);
        *counts.entry(zone.unwrap_or_default()).or_default() += 1;
    }

    counts.into_iter().find_map(|(zone, count)| {
        let nodes = catalog
            .live_nodes(zone)
            .filter(|_| zones.contains(&zone))
            .count();
        let min = if nodes >= max { max } else { nodes.min(1) };
        (!(min..=max).contains(&count)).then(|| {
            format!(
                "group {id} has {count} replicas in zone {zone}, and must have from {min} to {max}"
            )
        })
    })
}

/// Describes a zone whose loss would leave the control group without a quorum, although three or
/// more zones can vote.
fn find_quorum_critical_zone(catalog: &Catalog) -> Option<String> {
    let zones = catalog.zones.keys();
    let mut zones = zones.filter(|zone| catalog.eligible_nodes(**zone).next().is_some());
    if zones.clone().count() < 3 {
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
type ShardsPerNode = BTreeMap<NodeId, usize>;

fn find_imbalance(catalog: &Catalog, zone: ZoneId, loads: &ShardsPerNode) -> Option<String> {
    let load = |node: &NodeId| loads.get(node).copied().unwrap_or(0);
    let eligible: Vec<NodeId> = catalog.eligible_nodes(zone).map(|(node, _)| node).collect();
    let min = eligible.iter().map(load).min()?;
    let max = eligible.iter().map(load).max()?;
    if max > min + 1 {
        return Some(format!(
            "replicas are unbalanced in zone {zone}: its nodes hold between {min} and {max} replicas each"
        ));
    }
    let draining = catalog.members.draining.iter();
    let mut draining = draining.filter(|node| {
        let record = catalog.nodes.get(node);
        record.is_some_and(|record| record.zone == zone)
    });
    let undrained = draining.find(|node| load(node) > 0)?;
    Some(format!(
        "node {undrained} is draining but still holds {} replicas",
        load(undrained)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::catalog::feature_level::FeatureLevel;
    use meridian_core::catalog::mirror_placement::MirrorPlacement;
    use meridian_core::catalog::{NodeRecord, Policy};
    use meridian_core::ids::{GroupId, KeyspaceId, ReplicaId, ShardId};

    /// Returns cluster metadata with one zone of `nodes` nodes. `shards` lists, for each shard, the
    /// nodes that have a replica.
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
                initial_voters: Vec::new(),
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
    fn balanced_replicas_pass_and_an_overloaded_node_is_detected() {
        assert_eq!(find_misplacement(&catalog(2, &[&[1], &[2], &[1]])), None);
        assert!(find_misplacement(&catalog(2, &[&[1], &[1]])).is_some());
    }

    #[test]
    fn lowered_replica_count_is_detected_although_the_nodes_are_balanced() {
        assert_eq!(find_misplacement(&catalog(3, &[&[1, 2, 3]])), None);
        for lowered in [&[1, 2][..], &[1], &[]] {
            let problem = find_misplacement(&catalog(3, &[lowered])).unwrap();
            assert!(problem.contains("must have from 3 to 3"), "{problem}");
        }
    }

    #[test]
    fn group_that_spans_zones_needs_a_replica_in_each() {
        let mut catalog = catalog(2, &[&[1]]);
        catalog.nodes.get_mut(&NodeId(2)).unwrap().zone = ZoneId(2);
        let keyspace = catalog.keyspaces.get_mut(&KeyspaceId(1)).unwrap();
        keyspace.policy.zones = [ZoneId(1), ZoneId(2)].into();
        keyspace.groups[0].id.zone = ZoneId::GLOBAL;
        let problem = find_misplacement(&catalog).unwrap();
        assert!(problem.contains("has 0 replicas"), "{problem}");
    }

    #[test]
    fn unbalanced_mirror_shards_are_detected() {
        let mut catalog = catalog(2, &[&[1], &[2]]);
        let mirror = |nodes: &[u64]| MirrorPlacement {
            nodes: nodes.iter().copied().map(NodeId).collect(),
            next: None,
        };
        let mirror_id = (KeyspaceId(1), ZoneId(1));
        catalog
            .members
            .mirrors
            .insert(mirror_id, mirror(&[1, 2, 1]));
        assert_eq!(find_misplacement(&catalog), None);
        catalog
            .members
            .mirrors
            .insert(mirror_id, mirror(&[1, 1, 1]));
        assert!(
            find_misplacement(&catalog)
                .unwrap()
                .contains("mirrors are not spread")
        );
    }

    #[test]
    fn draining_node_with_replicas_is_detected() {
        let mut catalog = catalog(2, &[&[1], &[2]]);
        catalog.members.draining.insert(NodeId(1));
        assert!(find_misplacement(&catalog).unwrap().contains("is draining"));
    }

    #[test]
    fn control_group_majority_in_one_of_three_zones_is_detected() {
        let mut catalog = catalog(5, &[]);
        catalog.level = FeatureLevel::NEWEST;
        for (node, zone) in [(NodeId(4), ZoneId(2)), (NodeId(5), ZoneId(3))] {
            catalog.zones.insert(zone, zone.to_string());
            catalog.nodes.get_mut(&node).unwrap().zone = zone;
        }
        let voter = |node| ReplicaId::new(NodeId(node), 0);
        catalog.control_voters = (3..=5).map(voter).collect();
        assert_eq!(find_misplacement(&catalog), None);
        catalog.control_voters = (1..=5).map(voter).collect();
        let problem = find_misplacement(&catalog).unwrap();
        assert!(
            problem.contains("3 of 5 voters of the metadata"),
            "{problem}"
        );
    }
}
