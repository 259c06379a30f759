//! Groups that have lost the disks of all their replicas: in another zone everything may still be there, and nobody here can lead.
//!
//! A replica that is a member in no log says so to the leader of the control group. Once all have that the catalog knows of, the group is
//! founded anew and fetches what others have.
//!
//! *Why all go by one revision of the catalog, the present one:* A is empty, B fills it and loses its disk. What A has said before does
//! not count any more, as the catalog has changed by B's return. And where all are empty at the same revision, there is nobody left
//! who could fill one of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::level::Level;
use crate::catalog::{AlterReport, Catalog};
use crate::consensus::Group;
use crate::ids::{GroupId, ReplicaId};

/// The replicas that have said that they are empty, at the leader of the control group.
#[derive(Debug, Default)]
pub(super) struct Empty {
    revision: u64,
    replicas: BTreeMap<GroupId, BTreeSet<ReplicaId>>,
}

impl Empty {
    /// True when nobody has anything of the group.
    pub(super) fn hear(&mut self, catalog: &Catalog, group: GroupId, replica: ReplicaId) -> bool {
        if self.revision != catalog.revision {
            self.revision = catalog.revision;
            self.replicas.clear();
        }
        let said = self.replicas.entry(group).or_default();
        said.insert(replica);
        let record = catalog.group_of(group.keyspace, group.shard, group.zone);
        let Some(record) = record.filter(|record| record.id == group) else {
            return false;
        };
        let mut members = record.voters.iter().copied().chain(catalog.leaving(group));
        members.all(|member| said.contains(&member) || catalog.is_of_former_disk(member))
    }
}

/// Of a replica that nobody leads and that no log has as a member.
pub(super) fn empty_report(group: &Group, catalog: &Catalog) -> Option<AlterReport> {
    let is_empty = group.leader().is_none() && group.is_empty();
    let is_known = catalog.level >= Level::LOST_GROUPS;
    (is_empty && is_known).then_some(AlterReport::Empty {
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
    use crate::control::found;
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
                id: ZoneId(1),
                name: "a".to_owned(),
            }],
            nodes: (1..=3).map(node).collect(),
        };
        found(&seed, 1, Policy::default(), 7, [0; 32], 9).unwrap()
    }

    fn of_first_group(catalog: &Catalog) -> (GroupId, Vec<ReplicaId>) {
        let keyspace = catalog.keyspaces.values().next().unwrap();
        (keyspace.groups[0].id, keyspace.groups[0].voters.clone())
    }

    #[test]
    fn a_group_is_lost_once_all_have_said_so() {
        let catalog = catalog();
        let (group, voters) = of_first_group(&catalog);
        let mut empty = Empty::default();
        let heard = [0, 1, 0, 2].map(|voter| empty.hear(&catalog, group, voters[voter]));
        assert_eq!(heard, [false, false, false, true]);
    }

    #[test]
    fn what_was_said_before_the_catalog_changed_does_not_count() {
        let mut catalog = catalog();
        let (group, voters) = of_first_group(&catalog);
        let mut empty = Empty::default();
        assert!(!empty.hear(&catalog, group, voters[0]));
        assert!(!empty.hear(&catalog, group, voters[1]));
        catalog.revision += 1;
        assert!(!empty.hear(&catalog, group, voters[2]));
    }
}
