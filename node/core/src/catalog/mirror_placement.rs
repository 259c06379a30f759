//! The placement of a `snapshot` keyspace's mirrors on zones and nodes.
//!
//! Each mirrored shard has a *primary* replica, whose node the catalog records. In a zone with
//! several nodes it also has a *standby* replica, whose node is derived from the primaries.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::replication_policy::Mode;
use crate::catalog::{Catalog, Keyspace};
use crate::ids::{KeyspaceId, NodeId, ShardId};

/// The nodes that store the mirror of a keyspace in one zone.
///
/// The placement is recorded rather than derived from the zone's current nodes. Without this,
/// adding a node would reassign half of the shards to nodes that do not have them. If the home zone
/// were lost at that time, no zone would have a complete mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPlacement {
    /// The node of each shard's primary replica.
    pub nodes: Vec<NodeId>,
    /// The move to other nodes, if one is in progress.
    pub next: Option<MirrorMove>,
}

/// The move of a mirror to other nodes. The current nodes serve the mirror until the target nodes
/// have copied the same snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorMove {
    /// The target node of each shard, including the shards that do not move.
    pub nodes: Vec<NodeId>,
    /// The catalog revision that started or restarted the move, which identifies this attempt.
    /// Progress reports for an earlier attempt are ignored.
    pub round: u64,
    /// Whether the target nodes have the snapshot that the mirror zone serves. The zone then
    /// accepts no other snapshot until they serve it.
    pub is_sealed: bool,
}

impl MirrorPlacement {
    /// Returns the target node of each shard, which is the current node unless the mirror is
    /// moving.
    pub fn target_nodes(&self) -> &[NodeId] {
        self.next.as_ref().map_or(&self.nodes, |next| &next.nodes)
    }

    /// Returns the number of the mirror's shards for which `node` is the current or the target
    /// node.
    pub fn shards_on(&self, node: NodeId) -> usize {
        let both = self.nodes.iter().zip(self.target_nodes());
        both.filter(|(current, next)| [*current, *next].contains(&&node))
            .count()
    }

    /// Returns the shards that are moving, each with its target node.
    pub fn moving_shards(&self) -> impl Iterator<Item = (ShardId, NodeId)> {
        let next = self.next.iter().flat_map(|next| &next.nodes);
        let placements = (0..).map(ShardId).zip(self.nodes.iter().zip(next));
        let moving = placements.filter(|(_, (current, next))| current != next);
        moving.map(|(shard, (_, next))| (shard, *next))
    }
}

/// Returns the node of a mirrored shard's primary replica in a zone. If no placement is recorded yet,
/// the shards are assigned to the zone's nodes round-robin.
pub fn mirror_node(
    catalog: &Catalog,
    (keyspace, shard): (KeyspaceId, ShardId),
    zone: ZoneId,
) -> Option<NodeId> {
    let node_at = |nodes: &[NodeId], index: usize| nodes.get(index).copied();
    if let Some(mirror) = catalog.members.mirrors.get(&(keyspace, zone)) {
        return node_at(&mirror.nodes, usize::from(shard.0));
    }
    let nodes = catalog.nodes.iter();
    let in_zone = nodes.filter(|(_, record)| record.zone == zone);
    let nodes: Vec<NodeId> = in_zone.map(|(id, _)| *id).collect();
    node_at(&nodes, usize::from(shard.0).checked_rem(nodes.len())?)
}

/// Returns the node of a mirrored shard's standby replica, or `None` if the zone has no second node
/// or the cluster's feature level is too low.
///
/// The standby is the next node, by id, that has a primary of the same mirror. It therefore changes
/// only when a move completes, at which time every primary has the current generation. If all
/// primaries are on one node, it is the next node of the zone, if possible one that is not dead.
pub fn standby_node(
    catalog: &Catalog,
    (keyspace, shard): (KeyspaceId, ShardId),
    zone: ZoneId,
) -> Option<NodeId> {
    let mirror = catalog.members.mirrors.get(&(keyspace, zone));
    let mirror = mirror.filter(|_| catalog.level >= FeatureLevel::MIRROR_STANDBYS)?;
    let primary = *mirror.nodes.get(usize::from(shard.0))?;
    next_after(primary, mirror.nodes.iter().copied())
        .or_else(|| next_after(primary, catalog.live_nodes(zone)))
        .or_else(|| next_after(primary, catalog.eligible_nodes(zone).map(|(node, _)| node)))
}

/// Returns the node that follows `node` in the cyclic order of ids, if `nodes` has another one.
fn next_after(node: NodeId, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let others = nodes.filter(|other| *other != node);
    others.min_by_key(|other| (*other < node, *other))
}

/// Returns the nodes with a replica of a mirrored shard in a zone, the primary first.
pub fn mirror_replicas(
    catalog: &Catalog,
    place: (KeyspaceId, ShardId),
    zone: ZoneId,
) -> impl Iterator<Item = NodeId> + Clone + use<> {
    let primary = mirror_node(catalog, place, zone);
    primary
        .into_iter()
        .chain(standby_node(catalog, place, zone))
}

/// Returns the first replica of a mirrored shard that is not in `down`, or the primary if all are.
pub(crate) fn live_mirror_node(
    catalog: &Catalog,
    place: (KeyspaceId, ShardId),
    zone: ZoneId,
    down: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let primary = mirror_node(catalog, place, zone)?;
    let standby = down
        .contains(&primary)
        .then(|| standby_node(catalog, place, zone));
    let standby = standby.flatten().filter(|node| !down.contains(node));
    Some(standby.unwrap_or(primary))
}

/// Returns whether a node stores a replica of a mirrored shard, or is the target of its move.
pub(crate) fn has_mirror(
    catalog: &Catalog,
    place: (KeyspaceId, ShardId),
    zone: ZoneId,
    node: NodeId,
) -> bool {
    let mirror = catalog.members.mirrors.get(&(place.0, zone));
    let next = mirror.and_then(|mirror| mirror.target_nodes().get(usize::from(place.1.0)));
    mirror_node(catalog, place, zone) == Some(node)
        || next == Some(&node)
        || standby_node(catalog, place, zone) == Some(node)
}

/// Returns the zones of a `snapshot` keyspace other than its home zone, whether or not they serve a
/// mirror yet. Empty for other modes.
pub(crate) fn zones_to_mirror(keyspace: &Keyspace) -> impl Iterator<Item = ZoneId> {
    let policy = &keyspace.policy;
    let is_mirrored = policy.mode == Mode::Snapshot;
    let zones = policy.zones.iter().copied();
    zones.filter(move |zone| is_mirrored && Some(*zone) != policy.home)
}

/// Returns the zones that mirror a keyspace. Empty unless the keyspace is visible to clients.
pub(crate) fn mirror_zones(catalog: &Catalog, keyspace: KeyspaceId) -> Vec<ZoneId> {
    // A keyspace that is not open yet is still being filled, so it has no useful cut.
    let record = catalog.keyspaces.get(&keyspace);
    let open = record.filter(|record| record.is_open());
    open.into_iter().flat_map(zones_to_mirror).collect()
}
