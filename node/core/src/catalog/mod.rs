//! The catalog: the cluster's metadata about zones, nodes, keyspaces and replica placement. A
//! dedicated Raft group, the control group, commits it.
//!
//! Every node has a copy, and most nodes receive it as Raft learners. The data plane reads the
//! catalog but never waits for it.

pub mod conflict_policy;
pub mod feature_level;
pub mod grant_policy;
pub mod indexes;
mod keyspace_alter;
pub mod keyspace_settings;
mod leader_balance;
mod leader_gathering;
pub mod leader_layout;
pub mod lease_grace_period;
pub mod lease_transfer;
pub mod lock_policy;
pub mod losses;
pub mod membership;
pub mod mirror_placement;
pub mod node_failures;
mod planned_copies;
pub mod pop_policy;
pub mod quorum_recovery;
pub mod quotas;
pub mod rebuilds;
pub(crate) mod replication_peers;
pub mod replication_policy;
pub mod setting_values;
pub mod shard_split;
mod sharding;
pub mod users;
pub mod wan_settings;
pub mod zone_copies;
pub mod zones;

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, ZoneId};
use serde::{Deserialize, Serialize};

use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::keyspace_settings::Lineages;
use crate::catalog::lease_grace_period::LeaseGraceState;
use crate::catalog::losses::KeyspaceLosses;
use crate::catalog::membership::MembershipChanges;
use crate::catalog::node_failures::NodeFailures;
use crate::catalog::quorum_recovery::RecoveryState;
use crate::catalog::rebuilds::Rebuilds;
use crate::catalog::wan_settings::WanSettings;
use crate::catalog::zone_copies::ZoneCopies;
use crate::catalog::zones::ZoneStates;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId, ShardId, StoreGeneration};

pub use keyspace_alter::{
    GroupReport, KeyspaceReplacement, LeaseGraceReport, MirrorMoveStep, MirrorPromotion,
    PromotionDivergence, PromotionPoint, WriteRecoveryStatus,
};
pub use sharding::{Sharding, key_hash, shard_of};

pub use crate::catalog::replication_policy::{
    AckRequirement, DefaultReadLevel, Mode, OnLagExceeded, OnZoneLoss, Policy, PolicyChange,
};

/// The cluster's metadata: zones, nodes, keyspaces and replica placement.
///
/// Invariants:
/// * a keyspace id is never reused;
/// * the incarnations of all past and present groups are distinct;
/// * `revision` increases with each change;
/// * a field keeps its default until the feature level is reached that stores it (`format::catalog`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// Increases with each change. 0 before the cluster is bootstrapped.
    pub revision: u64,
    /// The random identity of the cluster.
    pub cluster_id: u128,
    /// The name of the cluster.
    pub cluster: String,
    /// The secret key that authenticates the causal context tokens that clients hold.
    pub token_key: [u8; 32],
    /// The name of each zone.
    pub zones: BTreeMap<ZoneId, String>,
    /// The record of each node.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The record of each keyspace.
    pub keyspaces: BTreeMap<KeyspaceId, Keyspace>,
    /// The id for the next new keyspace.
    pub next_keyspace: KeyspaceId,
    /// The voters that the control group should have. All other nodes are learners.
    pub control_voters: Vec<ReplicaId>,
    /// The cluster's feature level.
    pub level: FeatureLevel,
    /// The state of membership changes and the placement of mirrors.
    pub members: MembershipChanges,
    /// The settings of the keyspaces, by lineage (the id that a keyspace keeps across alters).
    pub lineages: Lineages,
    /// Tracks the groups that have lost their lease records.
    pub lease_grace: LeaseGraceState,
    /// The witness zones and the zones that are being retired.
    pub zone_states: ZoneStates,
    /// Regions and bandwidth caps.
    pub wan: WanSettings,
    /// The dead nodes and the maintenance holds.
    pub failures: NodeFailures,
    /// The rebuild in progress.
    pub rebuilds: Rebuilds,
    /// The results of recoveries from the loss of a quorum.
    pub recovery: RecoveryState,
    /// The incomplete copies of keyspaces, and the old copies that are retained in their place.
    pub copies: ZoneCopies,
    /// Whether every node denies a certificate that has no grant, whatever its own configuration.
    pub grants_required: bool,
    /// Whether every node denies a certificate whose name is not a user. Unlike `grants_required`, it leaves
    /// callers without TLS alone.
    pub denies_unknown_names: bool,
    /// The groups of `async` keyspaces that have lost writes, by lineage.
    pub losses: BTreeMap<KeyspaceId, KeyspaceLosses>,
    /// The requests per second that each node accepts from a user, by the user's name.
    pub user_rates: BTreeMap<String, u32>,
    /// The highest epoch that a group of a deleted keyspace has had.
    pub deleted_epoch: u32,
    /// The nodes whose load keeps the leaders in their zones spread.
    pub busy_nodes: std::collections::BTreeSet<NodeId>,
    /// The secondary indexes, by lineage.
    pub indexes: BTreeMap<KeyspaceId, indexes::NamedIndexes>,
}

/// The catalog's record of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The node's name.
    pub name: String,
    /// The node's zone.
    pub zone: ZoneId,
    /// The address for clients.
    pub addr: String,
    /// The address for other nodes.
    pub peer_addr: String,
    /// The identity of the node's store. `None` until the node has reported it.
    pub store: Option<u128>,
    /// The generation of the node's store, which increases by one whenever the node rejoins with a
    /// wiped disk.
    pub generation: StoreGeneration,
}

/// The catalog's record of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyspace {
    /// The keyspace's id.
    pub id: KeyspaceId,
    /// The keyspace's name, which is unique among existing keyspaces.
    pub name: String,
    /// The replication policy.
    pub policy: Policy,
    /// The number of shards. A split creates a successor with a multiple of it.
    pub shards: u16,
    /// The keyspace's Raft groups, ordered by zone and then by shard.
    ///
    /// An `async` keyspace has one group per shard and zone, a `sync` keyspace one per shard, and a
    /// `snapshot` keyspace one per shard in the home zone.
    pub groups: Vec<GroupRecord>,
    /// The id that this keyspace had at creation. An alter may replace a keyspace with a successor
    /// that has a new `id`, but this id stays the same. Contexts and tokens are bound to it.
    pub lineage: KeyspaceId,
    /// The keyspace that this one replaces in an alter or a failover, as long as this one has not
    /// received all its data.
    pub predecessor: Option<KeyspaceId>,
    /// The progress of this keyspace's replacement by a successor. Set while the keyspace is being
    /// altered, and after a failover while it still has to deliver its last writes.
    pub alter: Option<KeyspaceReplacement>,
    /// Whether a successor keyspace, created by an alter or a failover, has taken over the name and
    /// the data of this keyspace.
    pub moved: bool,
    /// If this keyspace was created by promoting a mirror, a description of the writes that the
    /// mirror was missing.
    pub divergence: Option<PromotionDivergence>,
}

/// The catalog's record of a Raft group: its identity and the placement of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// The group.
    pub id: GroupId,
    /// The id under which the group numbers its writes: its actor id in version vectors and dots.
    pub incarnation: Incarnation,
    /// The initial members of the group. Each of them starts with this list as its voters.
    pub initial_voters: Vec<ReplicaId>,
    /// The voters that the group should have. Its actual voters may differ during a membership
    /// change.
    pub voters: Vec<ReplicaId>,
    /// Whether the group was recreated after its only replica lost its disk, and is still missing
    /// acknowledged writes that other zones have. Such a group serves no reads (see
    /// `docs/internals/failure-recovery.md`).
    pub disk_lost: bool,
}

/// The first byte of a keyspace's name while the keyspace is being restored.
const RESTORE_PREFIX: u8 = b'~';

impl Catalog {
    /// Returns how `keyspace` assigns keys to shards.
    pub fn sharding(&self, keyspace: &Keyspace) -> Sharding {
        Sharding {
            shards: keyspace.shards,
            has_hash_tags: self.lineages.get(keyspace.lineage).has_hash_tags,
        }
    }

    /// Returns the sharding of the keyspace `id`, or `None` if it does not exist.
    pub fn sharding_of(&self, id: KeyspaceId) -> Option<Sharding> {
        self.keyspaces
            .get(&id)
            .map(|keyspace| self.sharding(keyspace))
    }

    /// Returns the keyspace with the given name, if it is visible to clients.
    pub fn keyspace_named(&self, name: &str) -> Option<&Keyspace> {
        self.keyspaces
            .values()
            .find(|keyspace| keyspace.is_open() && keyspace.name == name)
    }

    /// Returns the secondary indexes of a keyspace.
    pub fn indexes_of(&self, keyspace: &Keyspace) -> &indexes::NamedIndexes {
        static NONE: indexes::NamedIndexes = indexes::NamedIndexes::new();
        self.indexes.get(&keyspace.lineage).unwrap_or(&NONE)
    }

    /// Returns the keyspaces that are visible to clients.
    pub fn open_keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        self.keyspaces
            .values()
            .filter(|keyspace| keyspace.is_open())
    }

    /// Returns the group of a shard in a zone.
    pub fn group_of(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
        zone: ZoneId,
    ) -> Option<&GroupRecord> {
        let mut groups = self.keyspaces.get(&keyspace)?.groups_of(shard);
        groups.find(|group| group.id.zone == zone)
    }

    /// Returns the group that serves a shard to the clients in `zone`. Its location depends on the
    /// keyspace's mode.
    pub fn serving_group(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
        zone: ZoneId,
    ) -> Option<&GroupRecord> {
        let policy = &self.keyspaces.get(&keyspace)?.policy;
        self.group_of(keyspace, shard, policy.serving_zone(zone))
    }

    /// Returns the replica id of `node` for its current store. The id changes whenever the node's
    /// disk is wiped.
    pub fn replica_of(&self, node: NodeId) -> Option<ReplicaId> {
        self.nodes
            .get(&node)
            .map(|record| ReplicaId::new(node, record.generation))
    }

    /// Returns an error that explains why no group in `zone` serves a shard, and lists the zones that do.
    pub fn not_served_error(&self, keyspace: KeyspaceId, shard: ShardId, zone: ZoneId) -> Error {
        let zone_names = &self.zones;
        let record = self.keyspaces.get(&keyspace);
        let Some(record) = record.filter(|record| shard.0 < record.shards) else {
            let message = format!("the keyspace with id {keyspace} has no shard {}", shard.0);
            return Error::InvalidArgument { message };
        };
        let zones = record
            .policy
            .zones
            .iter()
            .filter_map(|zone| zone_names.get(zone));
        let zones: Vec<&str> = zones.map(String::as_str).collect();
        let message = format!(
            "zone {} does not store keyspace {}; connect to a node in one of its zones: {}",
            zone_names.get(&zone).map_or("", String::as_str),
            record.name,
            zones.join(", ")
        );
        Error::ZoneNotServed { message }
    }
}

impl Keyspace {
    /// Returns the highest epoch of the keyspace's groups, which bounds its fencing tokens.
    pub fn token_epoch(&self) -> u32 {
        let epochs = self.groups.iter().map(|group| group.id.epoch);
        epochs.max().unwrap_or(0)
    }

    /// Creates a keyspace record that replaces no other keyspace and has no Raft groups yet.
    pub fn new(id: KeyspaceId, name: &str, shards: u16, policy: Policy) -> Self {
        Self {
            id,
            name: name.to_owned(),
            policy,
            shards,
            groups: Vec::new(),
            lineage: id,
            predecessor: None,
            alter: None,
            moved: false,
            divergence: None,
        }
    }

    /// Returns the groups of a shard: one for each zone that has its own group.
    pub fn groups_of(&self, shard: ShardId) -> impl Iterator<Item = &GroupRecord> {
        let groups = self.groups.iter().skip(usize::from(shard.0));
        let groups = groups.step_by(usize::from(self.shards).max(1));
        // A sender that knows of a split may name a shard that this keyspace does not have.
        let groups = groups.take_while(move |_| shard.0 < self.shards);
        groups.inspect(move |group| {
            assert!(
                group.id.shard == shard,
                "internal error: the Raft groups of a keyspace are not ordered by shard"
            );
        })
    }

    /// Returns whether the keyspace is visible to clients: it has a name, and serves requests or
    /// soon will.
    pub const fn is_open(&self) -> bool {
        !self.name.is_empty() && !self.moved && self.restore_target().is_none()
    }

    /// If the keyspace is being restored from a backup, returns the name that it gets when the
    /// restore completes. Regular keyspace names contain no `~`.
    pub const fn restore_target(&self) -> Option<&str> {
        match self.name.as_bytes() {
            [RESTORE_PREFIX, name @ ..] => match std::str::from_utf8(name) {
                Ok(name) => Some(name),
                Err(_) => None,
            },
            _ => None,
        }
    }

    /// Returns whether a mirror was promoted without the cooperation of this keyspace's home zone.
    /// A deposed keyspace serves no clients, and only delivers its last writes to its successor.
    pub const fn is_deposed(&self) -> bool {
        self.moved && self.alter.is_some()
    }

    /// Returns the promotion of one of the keyspace's mirrors, if one is in progress.
    pub fn promotion(&self) -> Option<&MirrorPromotion> {
        self.alter.as_ref()?.promotion.as_ref()
    }
}
