//! Decides which disks a run may still lose. No fault may destroy the last copy of acknowledged data.

use meridian_causal::ZoneId;
use meridian_core::catalog::{Catalog, Mode};
use meridian_core::ids::ReplicaId;

use super::nodes::Nodes;
use crate::keyspace_history::KeyspaceLineage;
use crate::nemesis::FaultAction;
use crate::scenario::Scenario;

/// The disks and machines that a run has lost.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// The nodes that lost their disks.
    pub(crate) wiped: Vec<usize>,
    /// The one of them that has lost only the end of its journal.
    pub(crate) node_with_lost_tail: Option<usize>,
    /// The machine that never returns.
    pub(crate) dead_node: Option<usize>,
    /// Whether the operator has begun to drain it.
    pub(crate) is_removing_dead_node: bool,
}

/// What the cluster can survive in addition to its losses.
pub(crate) struct LossBudget<'a> {
    pub(crate) losses: &'a Losses,
    pub(crate) scenario: &'a Scenario,
    pub(crate) nodes: &'a Nodes,
    pub(crate) lineage: &'a KeyspaceLineage,
    pub(crate) latest_catalog: &'a Catalog,
}

impl LossBudget<'_> {
    /// Returns whether all data survives `fault`.
    pub(crate) fn allows(&self, fault: &FaultAction) -> bool {
        if let FaultAction::WipeZone { nodes } = fault {
            !self.has_lost_disk() && self.can_lose_zone_disks(nodes.first().map(|(node, _)| *node))
        } else if let FaultAction::Wipe { node, .. } | FaultAction::StaleDisk { node, .. } = fault {
            !self.has_lost_disk() && self.can_members_lose_disk(*node)
        } else {
            true
        }
    }

    /// Returns whether the run has already used up the one loss of data that every group survives.
    pub(crate) fn has_lost_disk(&self) -> bool {
        !self.losses.wiped.is_empty()
            || self.losses.dead_node.is_some()
            || self.scenario.has_rebuilds()
    }

    /// Returns whether the data survives the loss of all disks in the zone of `node`.
    ///
    /// This requires that every write is stored in two zones, and that no policy change in progress
    /// makes this zone the home of a `snapshot` keyspace. The newest cluster metadata is enough to
    /// decide this, because no client writes to the keyspace which that change creates until some
    /// node has newer metadata.
    fn can_lose_zone_disks(&self, node: Option<usize>) -> bool {
        let keyspaces = self.lineage;
        let zone = node
            .and_then(|node| self.nodes.get(node))
            .map(|machine| machine.zone);
        let successor = keyspaces.current_alter().map(|alter| alter.successor);
        let home = successor.and_then(|successor| {
            let policy = keyspaces.policy(successor)?;
            policy.home.filter(|_| policy.mode == Mode::Snapshot)
        });
        keyspaces.serving_policy().mode == Mode::Sync
            && (home.is_none() || home != zone)
            && zone.is_none_or(|zone| self.can_members_lose_zone(zone))
    }

    /// Returns whether the cluster can survive the loss of `zone` despite membership changes: no
    /// Raft group is being reconfigured, and a majority of the group that stores the cluster
    /// metadata is in other zones.
    fn can_members_lose_zone(&self, zone: ZoneId) -> bool {
        let voters = &self.latest_catalog.control_voters;
        let is_in_other_zone = |voter: &&ReplicaId| {
            let record = self.latest_catalog.nodes.get(&voter.node());
            record.is_some_and(|record| record.zone != zone)
        };
        let surviving = voters.iter().filter(is_in_other_zone).count();
        !self.scenario.changes_members
            || self.latest_catalog.members.reconfigurations.is_empty()
                && 2 * surviving > voters.len()
    }

    /// Returns whether the cluster can survive the loss of the disk of `node` despite membership
    /// changes: other nodes have all of its data, and no replica is being moved.
    pub(crate) fn can_members_lose_disk(&self, node: usize) -> bool {
        let (newest, id) = (self.latest_catalog, self.nodes.id_of(node));
        let is_local = |voter: &&ReplicaId| voter.node() == id;
        let local_voters = newest.control_voters.iter().filter(is_local).count();
        let keyspaces = newest.keyspaces.values();
        let mut groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
        let is_sole_voter = groups.any(|group| {
            group.voters.len() == 1 && group.voters.iter().any(|voter| is_local(&voter))
        });
        !self.scenario.changes_members
            || !is_sole_voter
                && newest.pending_moves() == 0
                && 2 * local_voters < newest.control_voters.len()
    }
}
