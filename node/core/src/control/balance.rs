//! Plans replica moves: off draining nodes, and onto nodes that have fewer replicas than others.
//!
//! The planner is a pure function of the catalog. The leader of the control group runs it after
//! each catalog change and proposes the resulting moves. It counts replicas at their target
//! placement rather than their current one, so a move in progress is not planned again. It moves a
//! replica only from a node that has at least two more than the receiving node, which minimizes the
//! number of moves.
//!
//! `nodes` applies a plan to the catalog, and `consensus::conf_change` changes the group's Raft
//! configuration.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use crate::catalog::{Catalog, GroupRecord, Keyspace};
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::limits::GROUPS_MOVING_MAX;

/// Number of replicas of a shard within a zone. Three replicas stay available when one fails.
pub(super) const REPLICAS: usize = 3;

/// The target placement of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) group: GroupId,
    /// The group's voters when the plan was made.
    pub(crate) was: Vec<ReplicaId>,
    pub(crate) nodes: Vec<NodeId>,
}

/// Returns how many replicas a group should have in a zone with `nodes` eligible nodes, given that
/// it has `current` replicas there.
///
/// The result is normally one or three, because a group of two becomes unavailable when either
/// replica fails. A group that already has two replicas keeps them until a node is added or
/// removed.
pub(super) const fn replicas_in(nodes: usize, present: usize) -> usize {
    match (nodes, present) {
        (0, _) => 0,
        (2, 2) => 2,
        (1 | 2, _) => 1,
        (_, _) => REPLICAS,
    }
}

/// Returns the group moves that should start now.
pub(crate) fn next(catalog: &Catalog) -> Vec<Plan> {
    if !catalog.has_members() {
        return Vec::new();
    }
    let is_data = |group: &&GroupId| **group != GroupId::CONTROL;
    let moving = catalog.members.moving.keys().filter(is_data).count();
    let mut planner = Planner {
        catalog,
        loads: loads(catalog),
        left: GROUPS_MOVING_MAX.saturating_sub(moving),
        plans: Vec::new(),
    };
    planner.mend();
    if planner.plans.is_empty() {
        planner.level();
    }
    planner.plans
}

/// Returns the number of replicas that the catalog assigns to each node.
fn loads(catalog: &Catalog) -> BTreeMap<NodeId, usize> {
    let mut loads: BTreeMap<NodeId, usize> = catalog.nodes.keys().map(|node| (*node, 0)).collect();
    let groups = catalog.keyspaces.values().flat_map(|found| &found.groups);
    for voter in groups.flat_map(|group| &group.voters) {
        if let Some(load) = loads.get_mut(&voter.node()) {
            *load = load.saturating_add(1);
        }
    }
    loads
}

struct Planner<'a> {
    catalog: &'a Catalog,
    loads: BTreeMap<NodeId, usize>,
    /// How many more groups may start to move.
    left: usize,
    plans: Vec<Plan>,
}

impl<'a> Planner<'a> {
    /// Returns the groups that may be moved. Excludes groups that are already moving, and those of
    /// a keyspace that is being altered or promoted.
    fn groups(&self) -> impl Iterator<Item = &'a GroupRecord> + use<'a> {
        let catalog = self.catalog;
        let keyspaces = catalog
            .keyspaces
            .values()
            .filter(|found| found.is_at_rest());
        let groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
        groups.filter(|group| !catalog.members.moving.contains_key(&group.id))
    }

    /// Plans moves for groups that have a replica on an ineligible node, or the wrong number of
    /// replicas.
    fn mend(&mut self) {
        for group in self.groups() {
            let nodes: BTreeSet<NodeId> = group.voters.iter().map(|voter| voter.node()).collect();
            let spans = group.id.spans_zones();
            let zones = self.zones_of(group);
            let changed = zones
                .iter()
                .find_map(|zone| self.mended(&nodes, *zone, spans));
            if let Some(nodes) = changed {
                self.plan(group, nodes);
            }
        }
    }

    fn zones_of(&self, group: &GroupRecord) -> Vec<ZoneId> {
        if group.id.zone != ZoneId::GLOBAL {
            return vec![group.id.zone];
        }
        let keyspace = self.catalog.keyspaces.get(&group.id.keyspace);
        keyspace.map_or_else(Vec::new, |found| found.policy.zones.clone())
    }

    /// Returns the group's nodes with its placement in `zone` corrected, or `None` if that
    /// placement is already correct or cannot be corrected. A group that spans zones has one
    /// replica in each zone.
    fn mended(
        &self,
        nodes: &BTreeSet<NodeId>,
        zone: ZoneId,
        spans: bool,
    ) -> Option<BTreeSet<NodeId>> {
        let takers: BTreeSet<NodeId> = self.catalog.takers(zone).map(|(node, _)| node).collect();
        let in_zone = |node: &&NodeId| {
            let record = self.catalog.nodes.get(*node);
            record.is_none_or(|record| record.zone == zone)
        };
        let present: BTreeSet<NodeId> = nodes.iter().filter(in_zone).copied().collect();
        let mut kept: BTreeSet<NodeId> = present.intersection(&takers).copied().collect();
        let wanted = if spans {
            takers.len().min(1)
        } else {
            replicas_in(takers.len(), present.len())
        };
        if wanted == 0 {
            return None;
        }
        while kept.len() > wanted {
            let most = kept.iter().copied().max_by_key(|node| self.load(*node))?;
            kept.remove(&most);
        }
        while kept.len() < wanted {
            let free = takers.difference(&kept).copied();
            kept.insert(free.min_by_key(|node| self.load(*node))?);
        }
        let others = nodes.difference(&present).copied();
        (kept != present).then(|| others.chain(kept.iter().copied()).collect())
    }

    /// Plans moves that even out the replica counts of the nodes in each zone.
    fn level(&mut self) {
        for zone in self.catalog.zones.keys() {
            while let Some((group, nodes)) = self.leveled(*zone) {
                if !self.plan(group, nodes) {
                    return;
                }
            }
        }
    }

    /// Finds a group that can move from the most loaded node of `zone` to the least loaded one, and
    /// returns the group with its new nodes.
    fn leveled(&self, zone: ZoneId) -> Option<(&'a GroupRecord, BTreeSet<NodeId>)> {
        let nodes = || self.catalog.takers(zone).map(|(node, _)| node);
        let least = nodes().min_by_key(|node| self.load(*node))?;
        let most = nodes().max_by_key(|node| self.load(*node))?;
        if self.load(most) < self.load(least).saturating_add(2) {
            return None;
        }
        let planned = |group: &GroupRecord| self.plans.iter().any(|plan| plan.group == group.id);
        self.groups().find_map(|group| {
            let mut nodes: BTreeSet<NodeId> =
                group.voters.iter().map(|voter| voter.node()).collect();
            let fits = !planned(group) && nodes.remove(&most) && nodes.insert(least);
            fits.then_some((group, nodes))
        })
    }

    fn load(&self, node: NodeId) -> usize {
        self.loads.get(&node).copied().unwrap_or(0)
    }

    /// Adds a plan to move `group` to `nodes`. Returns `false` if the limit on concurrent moves is
    /// reached.
    fn plan(&mut self, group: &GroupRecord, nodes: BTreeSet<NodeId>) -> bool {
        if self.left == 0 {
            return false;
        }
        self.left = self.left.saturating_sub(1);
        for voter in &group.voters {
            let load = self.loads.entry(voter.node()).or_default();
            *load = load.saturating_sub(1);
        }
        for node in &nodes {
            let load = self.loads.entry(*node).or_default();
            *load = load.saturating_add(1);
        }
        self.plans.push(Plan {
            group: group.id,
            was: group.voters.clone(),
            nodes: nodes.into_iter().collect(),
        });
        true
    }
}

impl Keyspace {
    /// Returns whether the keyspace is neither being replaced by a successor nor waiting for a
    /// predecessor to hand over data.
    pub(crate) const fn is_at_rest(&self) -> bool {
        let has_name = self.is_open() || self.restores().is_some();
        has_name && self.alter.is_none() && self.before.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::level::Level;
    use crate::catalog::{Mode, NodeRecord, Policy};
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::{found, nodes};
    use crate::ids::KeyspaceId;

    /// Builds a catalog with three zones and one keyspace of 32 shards. The tens digit of a node id
    /// is its zone.
    fn catalog(nodes_per_zone: u64, mode: Mode) -> Catalog {
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: (1..=3)
                .map(|id| ZoneSeed {
                    id: ZoneId(id),
                    name: format!("z{id}"),
                })
                .collect(),
            nodes: (1..=3)
                .flat_map(|zone| (0..nodes_per_zone).map(move |rank| (zone, rank)))
                .map(|(zone, rank)| NodeSeed {
                    id: NodeId(u64::from(zone) * 10 + rank),
                    name: format!("n{zone}{rank}"),
                    zone: ZoneId(zone),
                    addr: String::new(),
                    peer_addr: String::new(),
                })
                .collect(),
        };
        let policy = Policy {
            mode,
            ..Policy::default()
        };
        let mut catalog = found(&seed, 32, policy, 7, [0; 32], 9).unwrap();
        catalog.level = Level::MEMBERS;
        catalog
    }

    fn join(catalog: &mut Catalog, node: u64) {
        let record = NodeRecord {
            name: format!("n{node}"),
            zone: ZoneId(u16::try_from(node / 10).unwrap()),
            addr: String::new(),
            peer_addr: String::new(),
            store: Some(u128::from(node)),
            generation: 2,
        };
        catalog.nodes.insert(NodeId(node), record);
    }

    /// Applies plans until there are no more, as if every move finished immediately. Returns the
    /// number of replicas created.
    fn settle(catalog: &mut Catalog) -> usize {
        let mut made = 0;
        for _round in 0..1_000 {
            let plans = next(catalog);
            if plans.is_empty() {
                return made;
            }
            assert!(plans.len() <= GROUPS_MOVING_MAX);
            for plan in plans {
                made += plan
                    .nodes
                    .iter()
                    .filter(|node| !plan.was.iter().any(|voter| voter.node() == **node))
                    .count();
                nodes::place(catalog, &plan);
            }
            catalog.members.moving.clear();
        }
        panic!("replicas move for ever");
    }

    fn loads_of(catalog: &Catalog, zone: u64) -> Vec<usize> {
        let loads = loads(catalog);
        let own = loads.iter().filter(|(node, _)| node.0 / 10 == zone);
        own.map(|(_, load)| *load).collect()
    }

    #[test]
    fn half_of_the_replicas_move_when_a_zone_doubles_and_no_more() {
        let mut catalog = catalog(3, Mode::Async);
        assert_eq!(settle(&mut catalog), 0, "what is level stays");
        (13..16).for_each(|node| join(&mut catalog, node));
        assert_eq!(settle(&mut catalog), 48);
        assert_eq!(loads_of(&catalog, 1), [16; 6]);
        assert_eq!(loads_of(&catalog, 2), [32; 3]);
    }

    #[test]
    fn a_zone_grows_from_one_replica_to_three_and_shrinks_back_without_two_at_rest() {
        let mut catalog = catalog(1, Mode::Async);
        join(&mut catalog, 11);
        settle(&mut catalog);
        assert_eq!(loads_of(&catalog, 1), [16, 16]);
        join(&mut catalog, 12);
        settle(&mut catalog);
        assert_eq!(loads_of(&catalog, 1), [32; 3]);
        catalog.members.draining.insert(NodeId(10));
        settle(&mut catalog);
        assert_eq!(loads_of(&catalog, 1), [0, 16, 16]);
        catalog.members.draining.insert(NodeId(11));
        settle(&mut catalog);
        assert_eq!(loads_of(&catalog, 1), [0, 0, 32]);
        catalog.members.draining.insert(NodeId(12));
        assert_eq!(settle(&mut catalog), 0, "the last copy has nowhere to go");
    }

    #[test]
    fn a_group_that_spans_zones_keeps_one_replica_in_each() {
        let mut catalog = catalog(1, Mode::Sync);
        join(&mut catalog, 21);
        settle(&mut catalog);
        assert_eq!(loads_of(&catalog, 2), [16, 16]);
        catalog.members.draining.insert(NodeId(20));
        settle(&mut catalog);
        assert_eq!(loads_of(&catalog, 2), [0, 32]);
        for group in &catalog.keyspaces[&KeyspaceId::DEFAULT].groups {
            let zones: BTreeSet<u64> = group.voters.iter().map(|id| id.node().0 / 10).collect();
            assert_eq!((zones.len(), group.voters.len()), (3, 3));
        }
    }

    #[test]
    fn nothing_moves_below_the_level_nor_while_a_keyspace_is_altered() {
        let mut old = catalog(1, Mode::Async);
        join(&mut old, 11);
        assert!(!next(&old).is_empty());
        let mut altered = old.clone();
        let keyspace = altered.keyspaces.get_mut(&KeyspaceId::DEFAULT).unwrap();
        keyspace.before = Some(KeyspaceId(9));
        assert_eq!(next(&altered), []);
        old.level = Level::EQUAL_SIBLINGS;
        assert_eq!(next(&old), []);
    }
}
