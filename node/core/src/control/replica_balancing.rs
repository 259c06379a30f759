//! Plans replica moves: off draining nodes, off stopping nodes whose absence would block writes, and
//! onto nodes that have fewer replicas than others.
//!
//! The planner is a pure function of the catalog and the nodes' availability. The leader of the control group runs it after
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
pub(super) const REPLICAS_PER_ZONE: usize = 3;

/// A plan to move a group's replicas to a given set of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupMovePlan {
    pub(crate) group: GroupId,
    /// The group's voters when the plan was made.
    pub(crate) expected: Vec<ReplicaId>,
    pub(crate) nodes: Vec<NodeId>,
}

/// Returns how many replicas a group should have in a zone with `nodes` eligible nodes, given that
/// it has `current` replicas there.
///
/// The result is normally one or three, because a group of two becomes unavailable when either
/// replica fails. A group that already has two replicas keeps them until a node is added or
/// removed.
pub(super) const fn replica_count(nodes: usize, current: usize) -> usize {
    match (nodes, current) {
        (0, _) => 0,
        (2, 2) => 2,
        (1 | 2, _) => 1,
        (_, _) => REPLICAS_PER_ZONE,
    }
}

/// The nodes that are absent or about to be, as far as the control group's leader knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AbsentNodes {
    /// The nodes that are slow, or have announced a restart or a shutdown and have not started again.
    pub(crate) stopping: BTreeSet<NodeId>,
    /// The nodes that no message reaches.
    pub(crate) down: BTreeSet<NodeId>,
    /// The nodes that are stopping, are low on disk space, or have damaged data.
    pub(crate) unhealthy: BTreeSet<NodeId>,
    /// The nodes on which a planned move would pause for lack of disk space.
    pub(crate) short_of_space: BTreeSet<NodeId>,
}

impl AbsentNodes {
    /// Returns whether the replicas of `node` are to be replaced: it is marked as dead, is still
    /// down, and is not under maintenance.
    pub(super) fn is_abandoned(&self, catalog: &Catalog, node: NodeId) -> bool {
        self.down.contains(&node)
            && catalog.is_dead(node)
            && !catalog.failures.holds.contains_key(&node)
    }

    /// Returns whether a move to `node` makes no progress, because it is down or short of disk space.
    pub(super) fn is_stalled(&self, node: NodeId) -> bool {
        self.down.contains(&node) || self.short_of_space.contains(&node)
    }

    /// Returns whether an operator is draining `node` while moves to it make no progress.
    pub(super) fn is_drained_while_stalled(&self, catalog: &Catalog, node: NodeId) -> bool {
        self.is_stalled(node) && catalog.members.draining.contains(&node)
    }

    /// Returns whether `node` can store a new replica now.
    pub(super) fn can_receive(&self, node: NodeId) -> bool {
        !self.down.contains(&node) && !self.unhealthy.contains(&node)
    }
}

/// Returns plans for the groups whose replicas should start to move to other nodes now.
pub(crate) fn next_moves(catalog: &Catalog, absent: &AbsentNodes) -> Vec<GroupMovePlan> {
    let is_data = |group: &&GroupId| **group != GroupId::CONTROL;
    let moving = catalog
        .members
        .reconfigurations
        .keys()
        .filter(is_data)
        .count();
    let mut planner = ReplicaMovePlanner {
        catalog,
        absent,
        loads: replicas_per_node(catalog),
        moves_left: GROUPS_MOVING_MAX.saturating_sub(moving),
        plans: Vec::new(),
    };
    planner.plan_repairs();
    if planner.plans.is_empty() {
        planner.plan_restarts();
    }
    if planner.plans.is_empty() {
        planner.plan_balancing();
    }
    planner.plans
}

/// Returns the number of groups and mirrors that are moving, plus the groups that must move but have
/// not started yet, because they have the wrong number of replicas or one on a draining node.
///
/// Only a few groups move at a time, so the catalog can list no move at all between two rounds of
/// the planner. A group that still has a single replica must not look safe at that moment.
pub fn remaining_moves(catalog: &Catalog) -> usize {
    let required = required_moves(catalog, &AbsentNodes::default());
    catalog.pending_moves().saturating_add(required.len())
}

/// Returns plans for all groups that must move but have not started yet.
pub(super) fn required_moves(catalog: &Catalog, absent: &AbsentNodes) -> Vec<GroupMovePlan> {
    let mut planner = ReplicaMovePlanner {
        catalog,
        absent,
        loads: replicas_per_node(catalog),
        moves_left: usize::MAX,
        plans: Vec::new(),
    };
    planner.plan_repairs();
    planner.plans
}

/// Returns the number of replicas that the catalog assigns to each node.
pub(super) fn replicas_per_node(catalog: &Catalog) -> BTreeMap<NodeId, usize> {
    let mut loads: BTreeMap<NodeId, usize> = catalog.nodes.keys().map(|node| (*node, 0)).collect();
    let groups = catalog
        .keyspaces
        .values()
        .flat_map(|keyspace| &keyspace.groups);
    for voter in groups.flat_map(|group| &group.voters) {
        if let Some(load) = loads.get_mut(&voter.node()) {
            *load = load.saturating_add(1);
        }
    }
    loads
}

struct ReplicaMovePlanner<'a> {
    catalog: &'a Catalog,
    absent: &'a AbsentNodes,
    loads: BTreeMap<NodeId, usize>,
    /// How many more groups may start to move.
    moves_left: usize,
    plans: Vec<GroupMovePlan>,
}

impl<'a> ReplicaMovePlanner<'a> {
    /// Returns the groups of the keyspaces that are not being altered or promoted.
    fn stable_groups(&self) -> impl Iterator<Item = &'a GroupRecord> + use<'a> {
        let keyspaces = self.catalog.keyspaces.values();
        let stable = keyspaces.filter(|record| record.is_stable());
        stable.flat_map(|keyspace| &keyspace.groups)
    }

    /// Returns the groups that may be moved: the stable groups that are not already moving.
    fn movable_groups(&self) -> impl Iterator<Item = &'a GroupRecord> + use<'a> {
        let moving = &self.catalog.members.reconfigurations;
        self.stable_groups()
            .filter(|group| !moving.contains_key(&group.id))
    }

    /// Plans moves for groups that have the wrong number of replicas, or a replica on a node that
    /// may not host any, such as a draining node. A move in progress is changed only if it waits
    /// for a draining node that is down or short of disk space.
    fn plan_repairs(&mut self) {
        let (catalog, absent) = (self.catalog, self.absent);
        for group in self.stable_groups() {
            let nodes: BTreeSet<NodeId> = group.voters.iter().map(|voter| voter.node()).collect();
            let is_stuck = |node: &NodeId| absent.is_drained_while_stalled(catalog, *node);
            if self.is_moving(group) && !nodes.iter().any(is_stuck) {
                continue;
            }
            let spans_zones = group.id.spans_zones();
            let zones = self.zones_of(group);
            let changed = zones
                .iter()
                .find_map(|zone| self.repaired_nodes(&nodes, *zone, spans_zones));
            // `start_move` ignores a plan that returns to a leaving replica. That is the job of
            // `replica_replacement`.
            let is_new = |nodes: &BTreeSet<NodeId>| {
                let mut leaving = catalog.leaving_replicas(group.id);
                !leaving.any(|replica| nodes.contains(&replica.node()))
            };
            if let Some(nodes) = changed.filter(is_new) {
                self.add_plan(group, nodes);
            }
        }
    }

    fn is_moving(&self, group: &GroupRecord) -> bool {
        self.catalog
            .members
            .reconfigurations
            .contains_key(&group.id)
    }

    fn zones_of(&self, group: &GroupRecord) -> Vec<ZoneId> {
        if group.id.zone != ZoneId::GLOBAL {
            return vec![group.id.zone];
        }
        let keyspace = self.catalog.keyspaces.get(&group.id.keyspace);
        keyspace.map_or_else(Vec::new, |record| record.policy.voting_zones().collect())
    }

    /// Returns the group's nodes with its placement in `zone` corrected, or `None` if that
    /// placement is already correct or cannot be corrected. A group that spans zones has one
    /// replica in each zone.
    fn repaired_nodes(
        &self,
        nodes: &BTreeSet<NodeId>,
        zone: ZoneId,
        spans_zones: bool,
    ) -> Option<BTreeSet<NodeId>> {
        let eligible: BTreeSet<NodeId> = self
            .catalog
            .eligible_nodes(zone)
            .map(|(node, _)| node)
            .collect();
        let in_zone = |node: &&NodeId| {
            let record = self.catalog.nodes.get(*node);
            // In a group that spans zones, a node without a record was in a lost zone.
            record.map_or(!spans_zones, |record| record.zone == zone)
        };
        let current: BTreeSet<NodeId> = nodes.iter().filter(in_zone).copied().collect();
        let mut kept: BTreeSet<NodeId> = current.intersection(&eligible).copied().collect();
        let target = if spans_zones {
            eligible.len().min(1)
        } else {
            // A zone that has lost a node keeps every copy that it still has.
            let mut removed = current.difference(&eligible);
            let has_lost_node =
                removed.any(|node| self.absent.down.contains(node) || self.catalog.is_dead(*node));
            let surviving = if has_lost_node { kept.len() } else { 0 };
            replica_count(eligible.len(), current.len()).max(surviving)
        };
        if target == 0 {
            return None;
        }
        while kept.len() > target {
            let busiest = kept
                .iter()
                .copied()
                .max_by_key(|node| (self.catalog.is_dead(*node), self.load(*node)))?;
            kept.remove(&busiest);
        }
        while kept.len() < target {
            let free = self
                .catalog
                .live_nodes(zone)
                .filter(|node| !kept.contains(node));
            let short = &self.absent.short_of_space;
            kept.insert(free.min_by_key(|node| (short.contains(node), self.load(*node)))?);
        }
        let others = nodes.difference(&current).copied();
        (kept != current).then(|| others.chain(kept.iter().copied()).collect())
    }

    /// Plans to move the replicas that groups with `ack = all` have on stopping nodes to other nodes
    /// of the same zone. Such a group rejects writes until the node is back.
    fn plan_restarts(&mut self) {
        let (catalog, absent) = (self.catalog, self.absent);
        let movable: BTreeSet<GroupId> = self.movable_groups().map(|group| group.id).collect();
        for stopping in &absent.stopping {
            let Some(record) = catalog.nodes.get(stopping) else {
                continue;
            };
            for group in catalog.groups_requiring(*stopping) {
                let is_planned = self.plans.iter().any(|plan| plan.group == group.id);
                let others = catalog.live_nodes(record.zone);
                let present = others
                    .filter(|node| !absent.stopping.contains(node) && !absent.down.contains(node));
                let target = present.min_by_key(|node| self.load(*node));
                if let Some(target) = target.filter(|_| movable.contains(&group.id) && !is_planned)
                {
                    let kept = group.voters.iter().map(|voter| voter.node());
                    let nodes = kept.filter(|node| node != stopping).chain([target]);
                    self.add_plan(group, nodes.collect());
                }
            }
        }
    }

    /// Plans moves that even out the replica counts of the nodes in each zone. A zone with a stopping
    /// node is skipped, because replicas would move back onto that node.
    fn plan_balancing(&mut self) {
        for zone in self.catalog.zones.keys() {
            let mut nodes = self.catalog.live_nodes(*zone);
            if nodes.any(|node| self.absent.stopping.contains(&node)) {
                continue;
            }
            while let Some((group, nodes)) = self.next_balancing_move(*zone) {
                if !self.add_plan(group, nodes) {
                    return;
                }
            }
        }
    }

    /// Finds a group that can move from the most loaded node of `zone` to the least loaded one, and
    /// returns the group with its new nodes.
    fn next_balancing_move(&self, zone: ZoneId) -> Option<(&'a GroupRecord, BTreeSet<NodeId>)> {
        let nodes = || self.catalog.live_nodes(zone);
        let with_space = nodes().filter(|node| !self.absent.short_of_space.contains(node));
        let idlest = with_space.min_by_key(|node| self.load(*node))?;
        let busiest = nodes().max_by_key(|node| self.load(*node))?;
        if self.load(busiest) < self.load(idlest).saturating_add(2) {
            return None;
        }
        let planned = |group: &GroupRecord| self.plans.iter().any(|plan| plan.group == group.id);
        // A group without a quorum could not finish its move, which would count toward the limit.
        let is_up = |node: NodeId| !self.absent.down.contains(&node);
        let has_quorum = |group: &&GroupRecord| self.catalog.has_quorum(group, is_up);
        self.movable_groups().filter(has_quorum).find_map(|group| {
            let mut nodes: BTreeSet<NodeId> =
                group.voters.iter().map(|voter| voter.node()).collect();
            let can_move = !planned(group) && nodes.remove(&busiest) && nodes.insert(idlest);
            can_move.then_some((group, nodes))
        })
    }

    fn load(&self, node: NodeId) -> usize {
        self.loads.get(&node).copied().unwrap_or(0)
    }

    /// Adds a plan to move `group` to `nodes`. Returns `false` if the limit on concurrent moves is
    /// reached.
    fn add_plan(&mut self, group: &GroupRecord, nodes: BTreeSet<NodeId>) -> bool {
        if !self.is_moving(group) {
            let Some(moves_left) = self.moves_left.checked_sub(1) else {
                return false;
            };
            self.moves_left = moves_left;
        }
        for voter in &group.voters {
            let load = self.loads.entry(voter.node()).or_default();
            *load = load.saturating_sub(1);
        }
        for node in &nodes {
            let load = self.loads.entry(*node).or_default();
            *load = load.saturating_add(1);
        }
        self.plans.push(GroupMovePlan {
            group: group.id,
            expected: group.voters.clone(),
            nodes: nodes.into_iter().collect(),
        });
        true
    }
}

impl Keyspace {
    /// Returns whether no alter or promotion is in progress: the keyspace is neither being
    /// replaced, nor waiting for data from a keyspace that it replaces.
    pub(crate) const fn is_stable(&self) -> bool {
        let has_name = self.is_open() || self.restore_target().is_some();
        has_name && self.alter.is_none() && self.predecessor.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Mode, NodeRecord, Policy};
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::{initial_catalog, nodes};
    use crate::ids::KeyspaceId;

    /// Builds a catalog with three zones and one keyspace of 32 shards. The tens digit of a node id
    /// is its zone.
    fn catalog(nodes_per_zone: u64, mode: Mode) -> Catalog {
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: (1..=3)
                .map(|id| ZoneSeed {
                    is_witness: false,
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
        initial_catalog(&seed, 32, policy, 7, [0; 32], 9).unwrap()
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

    /// Plans and applies replica moves until none is needed, as if every move finished immediately.
    /// Returns the number of replicas created.
    fn apply_all_plans(catalog: &mut Catalog) -> usize {
        let mut created = 0;
        for _round in 0..1_000 {
            let plans = next_moves(catalog, &AbsentNodes::default());
            if plans.is_empty() {
                return created;
            }
            assert!(plans.len() <= GROUPS_MOVING_MAX);
            for plan in plans {
                created += plan
                    .nodes
                    .iter()
                    .filter(|node| !plan.expected.iter().any(|voter| voter.node() == **node))
                    .count();
                nodes::start_move(catalog, &plan);
            }
            catalog.members.reconfigurations.clear();
        }
        panic!("replicas move for ever");
    }

    fn zone_loads(catalog: &Catalog, zone: u64) -> Vec<usize> {
        let loads = replicas_per_node(catalog);
        let in_zone = loads.iter().filter(|(node, _)| node.0 / 10 == zone);
        in_zone.map(|(_, load)| *load).collect()
    }

    #[test]
    fn doubling_a_zone_moves_exactly_half_of_its_replicas() {
        let mut catalog = catalog(3, Mode::Async);
        assert_eq!(apply_all_plans(&mut catalog), 0, "what is level stays");
        (13..16).for_each(|node| join(&mut catalog, node));
        assert_eq!(apply_all_plans(&mut catalog), 48);
        assert_eq!(zone_loads(&catalog, 1), [16; 6]);
        assert_eq!(zone_loads(&catalog, 2), [32; 3]);
    }

    #[test]
    fn replica_count_goes_from_one_to_three_and_back_without_settling_at_two() {
        let mut catalog = catalog(1, Mode::Async);
        join(&mut catalog, 11);
        apply_all_plans(&mut catalog);
        assert_eq!(zone_loads(&catalog, 1), [16, 16]);
        join(&mut catalog, 12);
        apply_all_plans(&mut catalog);
        assert_eq!(zone_loads(&catalog, 1), [32; 3]);
        catalog.members.draining.insert(NodeId(10));
        apply_all_plans(&mut catalog);
        assert_eq!(zone_loads(&catalog, 1), [0, 16, 16]);
        catalog.members.draining.insert(NodeId(11));
        apply_all_plans(&mut catalog);
        assert_eq!(zone_loads(&catalog, 1), [0, 0, 32]);
        catalog.members.draining.insert(NodeId(12));
        assert_eq!(
            apply_all_plans(&mut catalog),
            0,
            "the last copy has nowhere to go"
        );
    }

    #[test]
    fn groups_that_lack_replicas_count_as_remaining_between_planner_rounds() {
        let mut catalog = catalog(1, Mode::Async);
        assert_eq!(remaining_moves(&catalog), 0);
        (11..13).for_each(|node| join(&mut catalog, node));
        for moved in (0..32).step_by(GROUPS_MOVING_MAX) {
            assert_eq!(catalog.pending_moves(), 0);
            assert_eq!(remaining_moves(&catalog), 32 - moved);
            for plan in next_moves(&catalog, &AbsentNodes::default()) {
                nodes::start_move(&mut catalog, &plan);
            }
            assert_eq!(remaining_moves(&catalog), 32 - moved);
            catalog.members.reconfigurations.clear();
        }
        assert_eq!(remaining_moves(&catalog), 0);
    }

    #[test]
    fn groups_that_cannot_move_do_not_count_as_remaining() {
        let mut last_node = catalog(1, Mode::Async);
        last_node.members.draining.insert(NodeId(10));
        assert_eq!(remaining_moves(&last_node), 0);
    }

    #[test]
    fn multi_zone_group_keeps_one_replica_in_each_zone() {
        let mut catalog = catalog(1, Mode::Sync);
        join(&mut catalog, 21);
        apply_all_plans(&mut catalog);
        assert_eq!(zone_loads(&catalog, 2), [16, 16]);
        catalog.members.draining.insert(NodeId(20));
        apply_all_plans(&mut catalog);
        assert_eq!(zone_loads(&catalog, 2), [0, 32]);
        for group in &catalog.keyspaces[&KeyspaceId::DEFAULT].groups {
            let zones: BTreeSet<u64> = group.voters.iter().map(|id| id.node().0 / 10).collect();
            assert_eq!((zones.len(), group.voters.len()), (3, 3));
        }
    }

    #[test]
    fn nothing_moves_during_an_alter() {
        let mut old = catalog(1, Mode::Async);
        join(&mut old, 11);
        assert!(!next_moves(&old, &AbsentNodes::default()).is_empty());
        let mut altered = old.clone();
        let keyspace = altered.keyspaces.get_mut(&KeyspaceId::DEFAULT).unwrap();
        keyspace.predecessor = Some(KeyspaceId(9));
        assert_eq!(next_moves(&altered, &AbsentNodes::default()), []);
    }
}
