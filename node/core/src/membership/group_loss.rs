//! Detects groups that have lost the disks of all their replicas. Such a group cannot elect a
//! leader, although another zone may still have all its data.
//!
//! A replica whose log has no Raft configuration reports this to the control group's leader. Once
//! all replicas in the catalog have reported, the group is recreated and fetches its data from
//! other zones.
//!
//! All reports must be for the current catalog revision. Suppose that A reports being empty, and B
//! then fills A and loses its own disk. B's return changes the catalog, so A's earlier report no
//! longer counts. If all replicas are empty at the same revision, no replica is left that could
//! fill another.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{Catalog, GroupReport};
use crate::consensus::Group;
use crate::ids::{GroupId, ReplicaId};

/// The replicas that have reported being empty at catalog revision `revision`. Tracked on the
/// control group's leader.
#[derive(Debug, Default)]
pub(super) struct EmptyReplicaReports {
    revision: u64,
    replicas: BTreeMap<GroupId, BTreeSet<ReplicaId>>,
}

impl EmptyReplicaReports {
    /// Records that `replica` is empty. Returns `true` once every replica of the group has reported
    /// this or is known to have lost its disk.
    pub(super) fn record_report(
        &mut self,
        catalog: &Catalog,
        group: GroupId,
        replica: ReplicaId,
    ) -> bool {
        if self.revision != catalog.revision {
            self.revision = catalog.revision;
            self.replicas.clear();
        }
        let reported = self.replicas.entry(group).or_default();
        reported.insert(replica);
        let record = catalog.group_of(group.keyspace, group.shard, group.zone);
        let Some(record) = record.filter(|record| record.id == group) else {
            return false;
        };
        let mut members = record
            .voters
            .iter()
            .copied()
            .chain(catalog.leaving_replicas(group));
        members.all(|member| reported.contains(&member) || catalog.is_on_lost_disk(member))
    }
}

/// Returns a report that this replica is empty, if it has no leader and its log has no Raft
/// configuration. The control group's leader uses such reports to detect groups that have lost all
/// their disks.
pub(super) fn empty_report(group: &Group, catalog: &Catalog) -> Option<GroupReport> {
    let is_empty = group.leader().is_none() && group.has_no_members();
    is_empty.then_some(GroupReport::EmptyReplica {
        replica: group.replica,
        revision: catalog.revision,
    })
}

#[cfg(test)]
mod tests {
    use meridian_causal::ZoneId;

    use super::*;
    use crate::catalog::Policy;
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::initial_catalog;
    use crate::ids::NodeId;

    fn catalog() -> Catalog {
        let node = |id| NodeSeed {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: ZoneId(1),
            addr: String::new(),
            peer_addr: String::new(),
        };
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: vec![ZoneSeed {
                is_witness: false,
                id: ZoneId(1),
                name: "a".to_owned(),
            }],
            nodes: (1..=3).map(node).collect(),
        };
        initial_catalog(&seed, 1, Policy::default(), 7, [0; 32], 9).unwrap()
    }

    fn first_group_and_voters(catalog: &Catalog) -> (GroupId, Vec<ReplicaId>) {
        let keyspace = catalog.keyspaces.values().next().unwrap();
        (keyspace.groups[0].id, keyspace.groups[0].voters.clone())
    }

    #[test]
    fn group_is_lost_once_all_replicas_report_empty() {
        let catalog = catalog();
        let (group, voters) = first_group_and_voters(&catalog);
        let mut empty = EmptyReplicaReports::default();
        let is_lost = [0, 1, 0, 2].map(|voter| empty.record_report(&catalog, group, voters[voter]));
        assert_eq!(is_lost, [false, false, false, true]);
    }

    #[test]
    fn reports_from_before_a_catalog_change_are_ignored() {
        let mut catalog = catalog();
        let (group, voters) = first_group_and_voters(&catalog);
        let mut empty = EmptyReplicaReports::default();
        assert!(!empty.record_report(&catalog, group, voters[0]));
        assert!(!empty.record_report(&catalog, group, voters[1]));
        catalog.revision += 1;
        assert!(!empty.record_report(&catalog, group, voters[2]));
    }
}
