//! The placement of a `snapshot` keyspace's mirrors on zones and nodes.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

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
    /// The node that stores each shard.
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

/// Returns the node that mirrors a shard in a zone. If no placement is recorded yet, the shards are
/// assigned to the zone's nodes round-robin.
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

/// Returns whether a node stores the mirror of a shard, or is the target of its move.
pub(crate) fn has_mirror(
    catalog: &Catalog,
    place: (KeyspaceId, ShardId),
    zone: ZoneId,
    node: NodeId,
) -> bool {
    let mirror = catalog.members.mirrors.get(&(place.0, zone));
    let next = mirror.and_then(|mirror| mirror.target_nodes().get(usize::from(place.1.0)));
    mirror_node(catalog, place, zone) == Some(node) || next == Some(&node)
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
