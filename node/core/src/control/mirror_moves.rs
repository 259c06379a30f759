//! Plans and records the moves of mirrors: off draining and dead nodes, and onto nodes that mirror
//! fewer shards than others.
//!
//! ```text
//! control group leader         mirror coordinator              target nodes
//! MoveMirror
//!   next = nodes         --->  sends them each cut too   --->  receive the visible
//!                                                              generation, then changes
//! Filled                 <---  they have the generation
//!   sealed               --->  accepts no further cut
//! HandedOver             <---  no write is in progress,
//!                              and they still have it
//!   nodes = next         ----------------------------------->  serve it; the old nodes
//!                                                              erase their copies
//! ```
//!
//! The move is sealed because the target nodes must have the latest visible generation when they
//! take over, and a report can arrive late. The seal is stored in the catalog, so a coordinator
//! that restarts in the meantime also accepts no further cut.
//!
//! The data itself is copied by [`crate::mirror`].

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::AbsentNodes;
use crate::catalog::mirror_placement::{MirrorMove, MirrorPlacement, zones_to_mirror};
use crate::catalog::node_failures::MIRROR_REPLICAS;
use crate::catalog::{Catalog, Keyspace, MirrorMoveStep};
use crate::ids::{KeyspaceId, NodeId};
use crate::limits::MIRRORS_MOVING_MAX;

/// A plan to move a mirror to other nodes. It lists one node for each shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorMovePlan {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) zone: ZoneId,
    /// The mirror's target nodes when the plan was made.
    pub(crate) expected: Vec<NodeId>,
    pub(crate) nodes: Vec<NodeId>,
}

/// Returns plans for the mirrors that should start to move now, or whose move in progress should
/// get a different target.
pub(crate) fn next_mirrors(catalog: &Catalog, absent: &AbsentNodes) -> Vec<MirrorMovePlan> {
    let mut loads = shards_per_node(catalog);
    let mirrors = &catalog.members.mirrors;
    let moving = mirrors.values().filter(|mirror| mirror.next.is_some());
    let mut moves_left = MIRRORS_MOVING_MAX.saturating_sub(moving.count());
    let mut plans = Vec::new();
    for ((keyspace, zone), mirror) in mirrors {
        let record = catalog.keyspaces.get(keyspace);
        let is_sealed = mirror.next.as_ref().is_some_and(|next| next.is_sealed);
        if is_sealed || !record.is_some_and(Keyspace::is_stable) {
            continue;
        }
        let eligible: Vec<NodeId> = catalog.live_nodes(*zone).collect();
        let current = mirror.target_nodes();
        if waits_for_dead_node(catalog, absent, mirror, eligible.len()) {
            continue;
        }
        let mut new_loads = loads.clone();
        let nodes = spread_shards(current, &eligible, &mut new_loads);
        if nodes == current || (mirror.next.is_none() && moves_left == 0) {
            continue;
        }
        let is_optional = current.iter().all(|node| eligible.contains(node));
        let mut targets = nodes.iter().zip(current).filter(|(to, from)| to != from);
        if is_optional && targets.any(|(to, _)| absent.short_of_space.contains(to)) {
            continue;
        }
        moves_left = moves_left.saturating_sub(usize::from(mirror.next.is_none()));
        loads = new_loads;
        plans.push(MirrorMovePlan {
            keyspace: *keyspace,
            zone: *zone,
            expected: current.to_vec(),
            nodes,
        });
    }
    plans
}

/// Returns whether a mirror keeps its shards on a dead node, because that node is back or under
/// maintenance, or because the zone's `live` nodes are too few for both replicas of each shard. A
/// drain overrides this, and a move in progress never waits.
fn waits_for_dead_node(
    catalog: &Catalog,
    absent: &AbsentNodes,
    mirror: &MirrorPlacement,
    live: usize,
) -> bool {
    let nodes = || mirror.nodes.iter().copied();
    let stays = |node: NodeId| live < MIRROR_REPLICAS || !absent.is_abandoned(catalog, node);
    mirror.next.is_none()
        && nodes().any(|node| catalog.is_dead(node) && stays(node))
        && !nodes().any(|node| catalog.members.draining.contains(&node))
}

/// Returns the number of mirror shards that the catalog assigns to each node.
fn shards_per_node(catalog: &Catalog) -> BTreeMap<NodeId, usize> {
    let mut loads = BTreeMap::new();
    let mirrors = catalog.members.mirrors.values();
    for node in mirrors.flat_map(MirrorPlacement::target_nodes) {
        let load: &mut usize = loads.entry(*node).or_default();
        *load = load.saturating_add(1);
    }
    loads
}

/// Reassigns as few shards as possible so that all are on `eligible` nodes and those nodes are
/// evenly loaded. Returns the node of each shard, and updates `loads`.
fn spread_shards(
    current: &[NodeId],
    eligible: &[NodeId],
    loads: &mut BTreeMap<NodeId, usize>,
) -> Vec<NodeId> {
    let mut nodes = current.to_vec();
    let load_of = |loads: &BTreeMap<NodeId, usize>, node| loads.get(&node).copied().unwrap_or(0);
    loop {
        let idlest = eligible
            .iter()
            .copied()
            .min_by_key(|node| load_of(loads, *node));
        let Some(idlest) = idlest else {
            return nodes;
        };
        let threshold = load_of(loads, idlest).saturating_add(2);
        let is_misplaced = |node: &NodeId| !eligible.contains(node);
        let is_overloaded = |node: &NodeId| load_of(loads, *node) >= threshold;
        let candidate = nodes
            .iter_mut()
            .filter(|node| is_misplaced(node) || is_overloaded(node))
            .max_by_key(|node| (is_misplaced(node), load_of(loads, **node)));
        let Some(slot) = candidate else {
            return nodes;
        };
        let before = std::mem::replace(slot, idlest);
        if let Some(load) = loads.get_mut(&before) {
            *load = load.saturating_sub(1);
        }
        let load = loads.entry(idlest).or_default();
        *load = load.saturating_add(1);
    }
}

/// Starts a mirror move, provided that the mirror's target nodes have not changed since the plan
/// was made.
pub(super) fn start_move(catalog: &mut Catalog, plan: MirrorMovePlan) {
    let round = catalog.revision.saturating_add(1);
    let is_known = |node: &NodeId| {
        let record = catalog.nodes.get(node);
        record.is_some_and(|record| record.zone == plan.zone)
    };
    let all_known = plan.nodes.iter().all(is_known);
    let Some(mirror) = movable_mirror(catalog, plan.keyspace, plan.zone) else {
        return;
    };
    let is_sealed = mirror.next.as_ref().is_some_and(|next| next.is_sealed);
    if is_sealed
        || !all_known
        || mirror.target_nodes() != plan.expected
        || plan.nodes.len() != plan.expected.len()
    {
        return;
    }
    mirror.next = (plan.nodes != mirror.nodes).then_some(MirrorMove {
        nodes: plan.nodes,
        round,
        is_sealed: false,
    });
}

/// Returns the keyspace's mirror in `zone`, unless the keyspace is being altered or promoted.
fn movable_mirror(
    catalog: &mut Catalog,
    keyspace: KeyspaceId,
    zone: ZoneId,
) -> Option<&mut MirrorPlacement> {
    let record = catalog.keyspaces.get(&keyspace);
    record.filter(|record| record.is_stable())?;
    catalog.members.mirrors.get_mut(&(keyspace, zone))
}

/// Applies a progress report on moving a mirror to other nodes, sent by the node that coordinates
/// that mirror.
pub(super) fn apply_report(
    catalog: &mut Catalog,
    (keyspace, zone): (KeyspaceId, ZoneId),
    round: u64,
    step: MirrorMoveStep,
) {
    let revision = catalog.revision.saturating_add(1);
    let Some(mirror) = movable_mirror(catalog, keyspace, zone) else {
        return;
    };
    let Some(next) = mirror.next.as_mut().filter(|next| next.round == round) else {
        return;
    };
    match (step, next.is_sealed) {
        (MirrorMoveStep::Filled, _) => next.is_sealed = true,
        (MirrorMoveStep::Behind, true) => {
            next.is_sealed = false;
            next.round = revision;
        }
        (MirrorMoveStep::HandedOver, true) => {
            mirror.nodes = std::mem::take(&mut next.nodes);
            mirror.next = None;
        }
        (MirrorMoveStep::Behind | MirrorMoveStep::HandedOver, false) => {}
    }
}

/// Brings the catalog's mirror placements in line with its keyspaces, after any catalog change.
///
/// Adds the mirrors of new keyspaces and removes those of deleted keyspaces. While a keyspace is
/// being altered, its mirror moves are unsealed, so that the mirrors accept new snapshots again.
/// The moves are cancelled once another keyspace has replaced it.
pub(super) fn reconcile(catalog: &mut Catalog) {
    let round = catalog.revision.saturating_add(1);
    let keyspaces = &catalog.keyspaces;
    let mirrors = &mut catalog.members.mirrors;
    mirrors.retain(|(keyspace, _), _| keyspaces.contains_key(keyspace));
    for ((keyspace, _), mirror) in mirrors {
        let record = keyspaces.get(keyspace);
        if record.is_some_and(|record| record.moved) {
            mirror.next = None;
        }
        let is_altering = !record.is_some_and(Keyspace::is_stable);
        let sealed = mirror
            .next
            .as_mut()
            .filter(|next| next.is_sealed && is_altering);
        if let Some(next) = sealed {
            next.is_sealed = false;
            next.round = round;
        }
    }
    for keyspace in catalog.keyspaces.values() {
        for zone in zones_to_mirror(keyspace) {
            if catalog.members.mirrors.contains_key(&(keyspace.id, zone)) {
                continue;
            }
            let mut eligible: Vec<NodeId> = catalog.live_nodes(zone).collect();
            if eligible.is_empty() {
                eligible.extend(catalog.eligible_nodes(zone).map(|(node, _)| node));
            }
            let round_robin = eligible.iter().cycle().take(usize::from(keyspace.shards));
            let nodes: Vec<NodeId> = round_robin.copied().collect();
            if !nodes.is_empty() {
                let mirror = MirrorPlacement { nodes, next: None };
                catalog.members.mirrors.insert((keyspace.id, zone), mirror);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::feature_level::FeatureLevel;
    use crate::catalog::{Mode, NodeRecord, Policy};

    const MIRROR: (KeyspaceId, ZoneId) = (KeyspaceId(1), ZoneId(2));

    fn join(catalog: &mut Catalog, node: u64) {
        let record = NodeRecord {
            name: format!("n{node}"),
            zone: MIRROR.1,
            addr: String::new(),
            peer_addr: String::new(),
            store: Some(u128::from(node)),
            generation: 0,
        };
        catalog.nodes.insert(NodeId(node), record);
    }

    /// Builds a catalog with a keyspace of twelve shards, mirrored by a zone of three nodes.
    fn catalog() -> Catalog {
        let policy = Policy {
            mode: Mode::Snapshot,
            zones: vec![ZoneId(1), MIRROR.1],
            home: Some(ZoneId(1)),
            ..Policy::default()
        };
        let keyspace = Keyspace::new(MIRROR.0, "default", 12, policy);
        let mut catalog = Catalog {
            revision: 1,
            keyspaces: [(MIRROR.0, keyspace)].into(),
            level: FeatureLevel::MEMBERS,
            ..Catalog::default()
        };
        (1..=3).for_each(|node| join(&mut catalog, node));
        reconcile(&mut catalog);
        catalog
    }

    fn mirror_nodes(catalog: &Catalog) -> &[NodeId] {
        &catalog.members.mirrors[&MIRROR].nodes
    }

    fn shard_count(catalog: &Catalog, node: u64) -> usize {
        let nodes = mirror_nodes(catalog).iter();
        nodes.filter(|host| **host == NodeId(node)).count()
    }

    /// Starts the planned mirror moves, then applies a progress report for each of `steps`, as if
    /// the mirror's coordinating node had sent it.
    fn run_moves(catalog: &mut Catalog, steps: &[MirrorMoveStep]) {
        for plan in next_mirrors(catalog, &AbsentNodes::default()) {
            start_move(catalog, plan);
            catalog.revision += 1;
        }
        for step in steps {
            let mirror = &catalog.members.mirrors[&MIRROR];
            let Some(round) = mirror.next.as_ref().map(|next| next.round) else {
                return;
            };
            apply_report(catalog, MIRROR, round, *step);
            catalog.revision += 1;
        }
    }

    const ALL_STEPS: [MirrorMoveStep; 2] = [MirrorMoveStep::Filled, MirrorMoveStep::HandedOver];

    #[test]
    fn new_node_gets_its_share_of_a_mirror_and_no_other_shard_moves() {
        let mut catalog = catalog();
        let before = mirror_nodes(&catalog).to_vec();
        run_moves(&mut catalog, &ALL_STEPS);
        assert_eq!(mirror_nodes(&catalog), before, "what is level stays");
        join(&mut catalog, 4);
        run_moves(&mut catalog, &ALL_STEPS);
        assert_eq!(shard_count(&catalog, 4), 3);
        let both = before.iter().zip(mirror_nodes(&catalog));
        assert_eq!(both.filter(|(old, new)| old != new).count(), 3);
        assert_eq!(next_mirrors(&catalog, &AbsentNodes::default()), []);
    }

    #[test]
    fn draining_node_keeps_its_mirror_shards_until_the_targets_have_them() {
        let mut catalog = catalog();
        catalog.members.draining.insert(NodeId(2));
        run_moves(&mut catalog, &[]);
        assert_eq!(shard_count(&catalog, 2), 4);
        run_moves(&mut catalog, &[MirrorMoveStep::HandedOver]);
        assert_eq!(
            shard_count(&catalog, 2),
            4,
            "nobody has said that others have them"
        );
        run_moves(&mut catalog, &ALL_STEPS);
        assert_eq!((shard_count(&catalog, 1), shard_count(&catalog, 2)), (6, 0));
    }

    #[test]
    fn report_from_an_earlier_round_is_ignored() {
        let mut catalog = catalog();
        join(&mut catalog, 4);
        run_moves(&mut catalog, &[MirrorMoveStep::Filled]);
        let round = catalog.members.mirrors[&MIRROR]
            .next
            .as_ref()
            .unwrap()
            .round;
        run_moves(
            &mut catalog,
            &[MirrorMoveStep::Behind, MirrorMoveStep::Filled],
        );
        apply_report(&mut catalog, MIRROR, round, MirrorMoveStep::HandedOver);
        assert_eq!(shard_count(&catalog, 4), 0);
    }

    #[test]
    fn mirrors_do_not_move_while_their_keyspace_is_altered() {
        let mut catalog = catalog();
        join(&mut catalog, 4);
        run_moves(&mut catalog, &[MirrorMoveStep::Filled]);
        let keyspace = catalog.keyspaces.get_mut(&MIRROR.0).unwrap();
        keyspace.predecessor = Some(KeyspaceId(9));
        reconcile(&mut catalog);
        let mirror = &catalog.members.mirrors[&MIRROR];
        assert!(!mirror.next.as_ref().unwrap().is_sealed);
        run_moves(&mut catalog, &ALL_STEPS);
        assert_eq!(shard_count(&catalog, 4), 0);
    }
}
