//! Where a keyspace is mirrored.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::policy::Mode;
use crate::catalog::{Catalog, Keyspace};
use crate::ids::{KeyspaceId, NodeId, ShardId};

/// The mirror of a keyspace in a zone.
///
/// Which nodes hold it is on record, and does not follow from which nodes there are. *Else:* a node comes, half of the mirrors are to be
/// on other nodes than they are, the home zone is lost, and no zone has a whole one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// The node of each shard.
    pub nodes: Vec<NodeId>,
    /// Where it is moving to.
    pub next: Option<MirrorMove>,
}

/// A mirror on its way to other nodes. The present ones show it until the others have what they show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorMove {
    /// The node of each shard, also of those that stay.
    pub nodes: Vec<NodeId>,
    /// The revision of the catalog that began it, or took it up again. What is told of an earlier one counts for nothing.
    pub round: u64,
    /// The next nodes have what is shown: until they show it, no other cut is taken.
    pub is_sealed: bool,
}

impl Mirror {
    /// Where it is to be.
    pub fn wanted(&self) -> &[NodeId] {
        self.next.as_ref().map_or(&self.nodes, |next| &next.nodes)
    }

    /// How many shards a node has of it, or is to have.
    pub fn shards_on(&self, node: NodeId) -> usize {
        let both = self.nodes.iter().zip(self.wanted());
        both.filter(|(now, next)| [*now, *next].contains(&&node))
            .count()
    }

    /// The shards that move, each with the node that is to have it.
    pub fn moving(&self) -> impl Iterator<Item = (ShardId, NodeId)> {
        let next = self.next.iter().flat_map(|next| &next.nodes);
        let places = (0..).map(ShardId).zip(self.nodes.iter().zip(next));
        let moving = places.filter(|(_, (now, next))| now != next);
        moving.map(|(shard, (_, next))| (shard, *next))
    }
}

/// The node that mirrors a shard in a zone. Where that is not on record yet, the zone's nodes take turns over the shards.
pub fn mirror_node(
    catalog: &Catalog,
    (keyspace, shard): (KeyspaceId, ShardId),
    zone: ZoneId,
) -> Option<NodeId> {
    let of = |nodes: &[NodeId], place: usize| nodes.get(place).copied();
    if let Some(mirror) = catalog.members.mirrors.get(&(keyspace, zone)) {
        return of(&mirror.nodes, usize::from(shard.0));
    }
    let nodes = catalog.nodes.iter();
    let own = nodes.filter(|(_, record)| record.zone == zone);
    let nodes: Vec<NodeId> = own.map(|(id, _)| *id).collect();
    of(&nodes, usize::from(shard.0).checked_rem(nodes.len())?)
}

/// Whether a node holds a shard's mirror, or is being given it.
pub(crate) fn has_mirror(
    catalog: &Catalog,
    place: (KeyspaceId, ShardId),
    zone: ZoneId,
    node: NodeId,
) -> bool {
    let mirror = catalog.members.mirrors.get(&(place.0, zone));
    let next = mirror.and_then(|mirror| mirror.wanted().get(usize::from(place.1.0)));
    mirror_node(catalog, place, zone) == Some(node) || next == Some(&node)
}

/// The zones that are not home to a keyspace of mode `snapshot`, whether or not they show it yet.
pub(crate) fn zones_to_mirror(keyspace: &Keyspace) -> impl Iterator<Item = ZoneId> {
    let policy = &keyspace.policy;
    let is_mirrored = policy.mode == Mode::Snapshot;
    let zones = policy.zones.iter().copied();
    zones.filter(move |zone| is_mirrored && Some(*zone) != policy.home)
}

/// The zones that mirror a keyspace.
pub(crate) fn mirror_zones(catalog: &Catalog, keyspace: KeyspaceId) -> Vec<ZoneId> {
    // Of one that is not open yet there is no cut worth having: it is being filled.
    let found = catalog.keyspaces.get(&keyspace);
    let open = found.filter(|found| found.is_open());
    open.into_iter().flat_map(zones_to_mirror).collect()
}
