//! Reports on whether every shard has all its replicas, and the check that combines the reports of
//! all nodes.
//!
//! A replica counts as present when the leader of its group reports that it is a voter with all
//! data. A mirror counts as present when its node has a complete snapshot copy. An unreachable node
//! reports nothing, so the groups that it leads and the mirrors that it stores are not known to be
//! present.
//!
//! The target placement is in `catalog::membership`. It cannot replace these reports, because it
//! does not change when a node restarts with an empty disk.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::ids::{GroupId, KeyspaceId, NodeId};

/// A report on the state of replicas, from one core or from all cores of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaHealth {
    /// The catalog revision on which the report is based, or 0 if there is no catalog yet.
    pub revision: u64,
    /// The number of groups that the reporter leads.
    pub led: usize,
    /// The number of groups that the reporter leads and that have all their replicas.
    pub complete: usize,
    /// The number of missing replicas by keyspace and node, in the groups that the reporter leads
    /// and the mirrors that it coordinates.
    pub missing: BTreeMap<(KeyspaceId, NodeId), usize>,
    /// The number of led groups that have all their replicas but would not survive the loss of one
    /// more disk (see `consensus::two_voter_recovery`). These groups serve requests, and their
    /// nodes may be restarted.
    pub fragile: usize,
}

impl ReplicaHealth {
    /// Combines the reports of two cores of one node. The result has the older of the two catalog
    /// revisions.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.revision = self.revision.min(other.revision);
        self.led = self.led.saturating_add(other.led);
        self.complete = self.complete.saturating_add(other.complete);
        self.fragile = self.fragile.saturating_add(other.fragile);
        for ((keyspace, node), count) in other.missing {
            self.add_missing(keyspace, node, count);
        }
        self
    }

    /// Records that `count` more replicas of `keyspace` are missing on `node`.
    pub(crate) fn add_missing(&mut self, keyspace: KeyspaceId, node: NodeId, count: usize) {
        let missing = self.missing.entry((keyspace, node)).or_default();
        *missing = missing.saturating_add(count);
    }
}

/// Returns the number of groups whose leaders must report that they are fully replicated.
///
/// These are the control group and all data groups, including those of keyspaces that are being
/// altered.
pub fn expected_groups(catalog: &Catalog) -> usize {
    let keyspaces = catalog.keyspaces.values();
    let groups = keyspaces.map(|keyspace| keyspace.groups.len());
    groups.sum::<usize>().saturating_add(1)
}

/// Returns whether the group is one of those that `expected_groups` counts.
pub(crate) fn is_expected_group(catalog: &Catalog, id: GroupId) -> bool {
    let placed = catalog.group_of(id.keyspace, id.shard, id.zone);
    id == GroupId::CONTROL || placed.is_some_and(|group| group.id == id)
}

/// Returns whether every replica of every shard is present and any one disk may be replaced.
///
/// All nodes must have reported, based on the revision of `catalog`.
pub fn is_fully_replicated(catalog: &Catalog, reports: &BTreeMap<NodeId, ReplicaHealth>) -> bool {
    let joined = catalog.nodes.iter();
    let joined = joined.filter(|(_, record)| !record.is_pending_join());
    let nodes: BTreeSet<NodeId> = joined.map(|(node, _)| *node).collect();
    let all_reported = nodes.iter().all(|node| {
        let report = reports.get(node);
        report.is_some_and(|report| report.revision == catalog.revision)
    });
    let complete = reports.values().map(|report| report.complete);
    let is_healthy = |report: &ReplicaHealth| report.missing.is_empty() && report.fragile == 0;
    let none_missing = reports.values().all(is_healthy);
    all_reported
        && none_missing
        && catalog.pending_moves() == 0
        && complete.sum::<usize>() == expected_groups(catalog)
}
