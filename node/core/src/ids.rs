//! Identifiers of nodes, keyspaces, shards, groups, replicas and requests.
//!
//! All identifiers are numeric. The corresponding names are stored in the catalog.

use std::fmt;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

/// Identifies a node, which is a process that stores data. The id is unique in the cluster, is
/// below 2^32, and is never reused for another machine.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

/// Numbers the successive stores (data directories) of one node. It starts at 0 and increases by
/// one whenever the node rejoins with a wiped disk.
pub type StoreGeneration = u32;

/// Identifies a member of a Raft group by its node and that node's store generation, which
/// increases when its disk is wiped. A wiped node rejoins with a new id, because with the old one
/// it could vote twice in a term (protocol rule 6).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ReplicaId(pub u64);

impl ReplicaId {
    /// Returns the id of the replica on `node` for the given store generation, a number that
    /// increases when the node's disk is wiped.
    pub const fn new(node: NodeId, generation: StoreGeneration) -> Self {
        Self(((generation as u64) << 32) | (node.0 & 0xffff_ffff))
    }

    /// Returns the node that this replica runs on.
    pub const fn node(self) -> NodeId {
        NodeId(self.0 & 0xffff_ffff)
    }

    /// Returns the store generation in this id, which distinguishes the replica from those that its
    /// node had before a disk wipe.
    pub const fn generation(self) -> StoreGeneration {
        (self.0 >> 32) as u32
    }
}

/// Identifies a keyspace, which is a set of keys with one replication mode. Id 0 is reserved for
/// the control group, which stores the cluster's metadata.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct KeyspaceId(pub u32);

impl KeyspaceId {
    /// The keyspace id under which the control group stores the cluster's metadata.
    pub const CONTROL: Self = Self(0);
    /// The keyspace `default`, which is created at bootstrap.
    pub const DEFAULT: Self = Self(1);
}

/// Identifies a shard within a keyspace. The hash of a key selects its shard.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ShardId(pub u16);

/// Identifies a Raft group by its shard and its scope, which is zone-local or multi-zone.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct GroupId {
    /// The keyspace that the group stores a shard of.
    pub keyspace: KeyspaceId,
    /// The shard within that keyspace.
    pub shard: ShardId,
    /// The zone of the group's voters, or [`ZoneId::GLOBAL`](meridian_causal::ZoneId) for a
    /// multi-zone group.
    pub zone: ZoneId,
    /// Increases whenever a new group is created for the same shard and zone, after the loss of all
    /// replicas or a mode change.
    pub epoch: u32,
}

impl GroupId {
    /// The id of the control group.
    pub const CONTROL: Self = Self {
        keyspace: KeyspaceId::CONTROL,
        shard: ShardId(0),
        zone: ZoneId(0),
        epoch: 0,
    };

    /// Returns the zone of a zone-local group. The iterator is empty for a multi-zone group.
    pub(crate) fn local_zone(self) -> impl Iterator<Item = ZoneId> {
        std::iter::once(self.zone).filter(move |_| !self.spans_zones())
    }
}

/// One endpoint of replication: the Raft group of one shard in one zone.
///
/// In replication between zones, both endpoints have the same keyspace. While a keyspace is
/// altered, its groups also replicate to those of the successor keyspace that replaces it. The
/// shards differ only if that alter is a split.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ReplicationEndpoint {
    /// The keyspace of the group.
    pub keyspace: KeyspaceId,
    /// The zone of the group.
    pub zone: ZoneId,
    /// The shard of the group.
    pub shard: ShardId,
}

impl From<GroupId> for ReplicationEndpoint {
    fn from(group: GroupId) -> Self {
        Self {
            keyspace: group.keyspace,
            zone: group.zone,
            shard: group.shard,
        }
    }
}

/// Identifies a request at the driver (the server or the simulator) that submitted it. Unique while
/// the request is in flight.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct RequestId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node(), self.generation())
    }
}

impl fmt::Display for KeyspaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}@{}.{}",
            self.keyspace.0, self.shard.0, self.zone.0, self.epoch
        )
    }
}
