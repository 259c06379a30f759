//! The catalog's state for adding, draining and removing nodes, and for the group reconfigurations
//! that follow from it.
//!
//! The catalog has the target members of each group, and the group's own log has the actual
//! members. The group's leader reports to the control group when the two match
//! ([`GroupReport::MembersSettled`](super::GroupReport::MembersSettled)). Until then, every former
//! member keeps its replica.
//!
//! Invariants:
//! * a node id is never reused, and a replica id never returns to a group after it was erased;
//! * a replica that is neither a target member nor leaving belongs to no group, and may be erased.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::{Catalog, GroupRecord, NodeRecord};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::mirror_placement::MirrorPlacement;
use crate::catalog::{AckRequirement, OnZoneLoss};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId, StoreGeneration};

/// The part of the catalog that changes when nodes join or leave, such as the nodes that are being
/// drained and the nodes that store each mirror. It is stored only once the cluster has reached
/// [`FeatureLevel::MEMBERS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChanges {
    /// Prevents the reuse of a removed node's id. A new node gets an id above both this value and
    /// the ids of all current nodes.
    pub last_node: NodeId,
    /// The nodes that are being drained. They lead no groups and get no new replicas, and their
    /// replicas move to other nodes.
    pub draining: BTreeSet<NodeId>,
    /// For each node, the highest generation number in the id of any replica placed on it. A
    /// replica id consists of the node and this number, so a higher number gives an unused id.
    pub last_placed_generation: BTreeMap<NodeId, StoreGeneration>,
    /// The groups that have not yet reported that they have their target members.
    pub reconfigurations: BTreeMap<GroupId, GroupReconfiguration>,
    /// The mirror placement for each keyspace and each zone that mirrors it or will mirror it.
    pub mirrors: BTreeMap<(KeyspaceId, ZoneId), MirrorPlacement>,
}

/// A change of a group's members that is in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupReconfiguration {
    /// The replicas that must leave the group.
    pub leaving: BTreeSet<ReplicaId>,
    /// The catalog revision that set the target members.
    pub since: u64,
}

impl Catalog {
    /// Returns whether the cluster's feature level allows adding and removing nodes.
    pub fn supports_membership_changes(&self) -> bool {
        self.level >= FeatureLevel::MEMBERS
    }

    /// Returns the groups that reject writes while `node` is down, because they need the
    /// acknowledgment of every zone and have their replica for its zone there. A replica that is
    /// leaving counts until the move is complete.
    pub fn groups_requiring(&self, node: NodeId) -> impl Iterator<Item = &GroupRecord> {
        let keyspaces = self.keyspaces.values().filter(|keyspace| {
            let policy = &keyspace.policy;
            !keyspace.moved
                && policy.ack == AckRequirement::All
                && policy.on_zone_loss == OnZoneLoss::Refuse
        });
        let groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
        let stores_keys = !self.is_witness_node(node);
        groups.filter(move |group| {
            let mut replicas = group
                .voters
                .iter()
                .copied()
                .chain(self.leaving_replicas(group.id));
            stores_keys && group.id.spans_zones() && replicas.any(|replica| replica.node() == node)
        })
    }

    /// Returns whether a node has been removed from the cluster. This follows from its id, because
    /// ids are assigned in ascending order and never reused.
    pub fn has_removed(&self, node: NodeId) -> bool {
        let highest = self.nodes.keys().next_back().copied();
        let last = highest.unwrap_or_default().max(self.members.last_node);
        self.revision > 0 && !self.nodes.contains_key(&node) && node <= last
    }

    /// Returns the nodes of a zone on which replicas and mirrors may be placed: those that have
    /// joined and are not draining.
    pub fn eligible_nodes(&self, zone: ZoneId) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        let nodes = self.nodes.iter().map(|(id, record)| (*id, record));
        nodes.filter(move |(id, record)| {
            record.zone == zone && !record.is_pending_join() && !self.members.draining.contains(id)
        })
    }

    /// Returns the zones that can store data: those that are not vote-only witnesses, and have a
    /// node that has joined and is not draining.
    pub fn data_zones(&self) -> impl Iterator<Item = ZoneId> {
        let zones = self.zones.keys().copied();
        let zones = zones.filter(|zone| !self.zone_states.witnesses.contains(zone));
        zones.filter(|zone| self.nodes.is_empty() || self.eligible_nodes(*zone).next().is_some())
    }

    /// Returns the mirrors that hold data, each with its keyspace and zone. A keyspace that has been
    /// replaced keeps its placements, but its mirrors are erased, or retained without ever moving.
    pub fn stored_mirrors(
        &self,
    ) -> impl Iterator<Item = (&(KeyspaceId, ZoneId), &MirrorPlacement)> {
        self.members.mirrors.iter().filter(|((keyspace, _), _)| {
            let record = self.keyspaces.get(keyspace);
            record.is_some_and(|record| !record.moved)
        })
    }

    /// Returns the number of groups and mirrors that have not reached their target placement yet.
    pub fn pending_moves(&self) -> usize {
        let mirrors = self.members.mirrors.values();
        let moving = mirrors.filter(|mirror| mirror.next.is_some()).count();
        self.members.reconfigurations.len().saturating_add(moving)
    }

    /// Returns whether the replica was on a disk that its node has since lost. Returns `false` for
    /// a node that is not in this catalog, because that node may be new.
    pub(crate) fn is_on_lost_disk(&self, replica: ReplicaId) -> bool {
        let record = self.nodes.get(&replica.node());
        record.is_some_and(|record| replica.generation() < record.generation)
    }

    /// Returns the replicas that must leave a group, according to this catalog.
    pub fn leaving_replicas(&self, group: GroupId) -> impl Iterator<Item = ReplicaId> {
        let change = self.members.reconfigurations.get(&group).into_iter();
        change.flat_map(|change| &change.leaving).copied()
    }

    /// Returns the newest replica that `node` has in a group, as a target voter or as a leaving
    /// member. Replicas with a store generation below `generation`, such as those on a disk that
    /// was since wiped, are ignored.
    pub fn member_on(
        &self,
        group: &GroupRecord,
        node: NodeId,
        generation: StoreGeneration,
    ) -> Option<ReplicaId> {
        let members = group
            .voters
            .iter()
            .copied()
            .chain(self.leaving_replicas(group.id));
        let on_node =
            members.filter(|member| member.node() == node && member.generation() >= generation);
        on_node.max()
    }

    /// Allocates the id for a new replica on `node`. No group has seen this id before.
    pub(crate) fn allocate_replica_id(&mut self, node: NodeId) -> Option<ReplicaId> {
        let generation = self.nodes.get(&node)?.generation;
        let placed = self.members.last_placed_generation.entry(node).or_default();
        *placed = generation.max(*placed).saturating_add(1);
        Some(ReplicaId::new(node, *placed))
    }
}

impl NodeRecord {
    /// Returns whether the node was added to an existing cluster and has not joined yet.
    pub const fn is_pending_join(&self) -> bool {
        self.generation > 0 && self.store.is_none()
    }
}
