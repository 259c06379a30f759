//! Predicts which nodes an alter or a drain will copy data to, so that the server can check their
//! disk space first. The request is applied to a copy of the catalog, with the real planners.

use std::collections::{BTreeMap, BTreeSet};

use super::mirror_moves::next_mirrors;
use super::replica_balancing::{AbsentNodes, required_moves};
use super::{keyspace_alter, nodes};
use crate::api::node_requests::NodeRequest;
use crate::api::request::KeyspaceAlter;
use crate::catalog::mirror_placement::{mirror_replicas, zones_to_mirror};
use crate::catalog::{Catalog, Keyspace};
use crate::ids::{KeyspaceId, NodeId, ShardId};

/// The part of a keyspace that a node will receive: `shards` out of `of_shards`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForecastCopy {
    /// The receiving node.
    pub node: NodeId,
    /// The keyspace that has the data now.
    pub keyspace: KeyspaceId,
    /// The number of shards that the node will receive.
    pub shards: u64,
    /// The number of shards into which the copy divides the data.
    pub of_shards: u64,
}

/// Returns the copies that `alter` would start. There are none if it would be rejected, moves no
/// groups, is already in progress, or is a failover or a part of a recovery.
pub fn forecast_alter(catalog: &Catalog, alter: &KeyspaceAlter) -> Vec<ForecastCopy> {
    let mut after = catalog.clone();
    let result = keyspace_alter::alter_keyspace(&mut after, alter.clone(), 0);
    let Some(old) = catalog
        .keyspace_named(&alter.name)
        .filter(|_| result.is_ok())
    else {
        return Vec::new();
    };
    nodes::reconcile(&mut after);

    let successor = after.keyspaces.get(&catalog.next_keyspace);
    let successor = successor.filter(|successor| after.is_being_filled(successor.id));
    successor.map_or_else(Vec::new, |successor| {
        count_by_node(&stored_shards(&after, successor), old.id, successor.shards)
    })
}

/// Returns the copies that a drain of the node `name` would start. The planner avoids the nodes
/// `short_of_space` where it can.
pub fn forecast_drain(
    catalog: &Catalog,
    name: &str,
    short_of_space: BTreeSet<NodeId>,
) -> Vec<ForecastCopy> {
    let mut after = catalog.clone();
    let name = name.to_owned();
    let result = nodes::apply_request(&mut after, NodeRequest::Drain { name });
    if result.is_err() || after.members.draining == catalog.members.draining {
        return Vec::new();
    }

    let absent = AbsentNodes {
        short_of_space,
        ..AbsentNodes::default()
    };
    for plan in required_moves(&after, &absent) {
        nodes::start_move(&mut after, &plan);
    }

    // Only a few mirrors are planned at a time.
    for _ in 0..after.members.mirrors.len() {
        for plan in next_mirrors(&after, &absent) {
            if let Some(mirror) = after.members.mirrors.get_mut(&(plan.keyspace, plan.zone)) {
                (mirror.nodes, mirror.next) = (plan.nodes, None);
            }
        }
    }

    let pairs = catalog.keyspaces.values().zip(after.keyspaces.values());
    let copies = pairs.flat_map(|(old, new)| {
        let added = &stored_shards(&after, new) - &stored_shards(catalog, old);
        count_by_node(&added, old.id, old.shards)
    });
    copies.collect()
}

/// Returns the replicas and mirror replicas of a keyspace, each as a node and a shard.
pub fn stored_shards(catalog: &Catalog, keyspace: &Keyspace) -> BTreeSet<(NodeId, ShardId)> {
    let mut stored = BTreeSet::new();
    for group in &keyspace.groups {
        stored.extend(catalog.data_nodes(group).map(|node| (node, group.id.shard)));
    }

    for zone in zones_to_mirror(keyspace) {
        for shard in (0..keyspace.shards).map(ShardId) {
            let nodes = mirror_replicas(catalog, (keyspace.id, shard), zone);
            stored.extend(nodes.map(|node| (node, shard)));
        }
    }
    stored
}

fn count_by_node(
    shards: &BTreeSet<(NodeId, ShardId)>,
    keyspace: KeyspaceId,
    of_shards: u16,
) -> Vec<ForecastCopy> {
    let mut counts: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (node, _) in shards {
        *counts.entry(*node).or_default() += 1;
    }

    let copies = counts.into_iter().map(|(node, shards)| ForecastCopy {
        node,
        keyspace,
        shards,
        of_shards: u64::from(of_shards),
    });
    copies.collect()
}
