//! Plans and records mirror moves: off draining nodes, and onto nodes that mirror fewer shards than
//! others.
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

use crate::catalog::mirrors::{Mirror, MirrorMove, zones_to_mirror};
use crate::catalog::{Catalog, Keyspace, MirrorStep};
use crate::ids::{KeyspaceId, NodeId};
use crate::limits::MIRRORS_MOVING_MAX;

/// The target placement of a mirror: one node for each shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorPlan {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) zone: ZoneId,
    /// The mirror's target nodes when the plan was made.
    pub(crate) was: Vec<NodeId>,
    pub(crate) nodes: Vec<NodeId>,
}

/// Returns plans for the mirrors that should start to move now, or whose move in progress should
/// get a different target.
pub(crate) fn next(catalog: &Catalog) -> Vec<MirrorPlan> {
    let mut loads = loads(catalog);
    let mirrors = &catalog.members.mirrors;
    let moving = mirrors.values().filter(|mirror| mirror.next.is_some());
    let mut left = MIRRORS_MOVING_MAX.saturating_sub(moving.count());
    let mut plans = Vec::new();
    for ((keyspace, zone), mirror) in mirrors {
        let found = catalog.keyspaces.get(keyspace);
        let is_sealed = mirror.next.as_ref().is_some_and(|next| next.is_sealed);
        if is_sealed || !found.is_some_and(Keyspace::is_at_rest) {
            continue;
        }
        let takers: Vec<NodeId> = catalog.takers(*zone).map(|(node, _)| node).collect();
        let was = mirror.wanted();
        let mut then = loads.clone();
        let nodes = spread(was, &takers, &mut then);
        if nodes == was || (mirror.next.is_none() && left == 0) {
            continue;
        }
        left = left.saturating_sub(usize::from(mirror.next.is_none()));
        loads = then;
        plans.push(MirrorPlan {
            keyspace: *keyspace,
            zone: *zone,
            was: was.to_vec(),
            nodes,
        });
    }
    plans
}

/// Returns the number of mirror shards that the catalog assigns to each node.
fn loads(catalog: &Catalog) -> BTreeMap<NodeId, usize> {
    let mut loads = BTreeMap::new();
    let mirrors = catalog.members.mirrors.values();
    for node in mirrors.flat_map(Mirror::wanted) {
        let load: &mut usize = loads.entry(*node).or_default();
        *load = load.saturating_add(1);
    }
    loads
}

/// Reassigns as few shards as possible so that all are on `eligible` nodes and those nodes are
/// evenly loaded. Returns the node of each shard, and updates `loads`.
fn spread(was: &[NodeId], takers: &[NodeId], loads: &mut BTreeMap<NodeId, usize>) -> Vec<NodeId> {
    let mut nodes = was.to_vec();
    let load_of = |loads: &BTreeMap<NodeId, usize>, node| loads.get(&node).copied().unwrap_or(0);
    loop {
        let least = takers
            .iter()
            .copied()
            .min_by_key(|node| load_of(loads, *node));
        let Some(least) = least else {
            return nodes;
        };
        let enough = load_of(loads, least).saturating_add(2);
        let is_misplaced = |node: &NodeId| !takers.contains(node);
        let is_crowded = |node: &NodeId| load_of(loads, *node) >= enough;
        let most = nodes
            .iter_mut()
            .filter(|node| is_misplaced(node) || is_crowded(node))
            .max_by_key(|node| (is_misplaced(node), load_of(loads, **node)));
        let Some(place) = most else {
            return nodes;
        };
        let before = std::mem::replace(place, least);
        if let Some(load) = loads.get_mut(&before) {
            *load = load.saturating_sub(1);
        }
        let load = loads.entry(least).or_default();
        *load = load.saturating_add(1);
    }
}

/// Starts a mirror move, provided that the mirror's target nodes have not changed since the plan
/// was made.
pub(super) fn place(catalog: &mut Catalog, plan: MirrorPlan) {
    let round = catalog.revision.saturating_add(1);
    let is_known = |node: &NodeId| {
        let record = catalog.nodes.get(node);
        record.is_some_and(|record| record.zone == plan.zone)
    };
    let all_known = plan.nodes.iter().all(is_known);
    let Some(mirror) = at_rest(catalog, plan.keyspace, plan.zone) else {
        return;
    };
    let is_sealed = mirror.next.as_ref().is_some_and(|next| next.is_sealed);
    if is_sealed || !all_known || mirror.wanted() != plan.was || plan.nodes.len() != plan.was.len()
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
fn at_rest(catalog: &mut Catalog, keyspace: KeyspaceId, zone: ZoneId) -> Option<&mut Mirror> {
    let found = catalog.keyspaces.get(&keyspace);
    found.filter(|found| found.is_at_rest())?;
    catalog.members.mirrors.get_mut(&(keyspace, zone))
}

/// Applies the mirror coordinator's report on the progress of a move.
pub(super) fn report(
    catalog: &mut Catalog,
    (keyspace, zone): (KeyspaceId, ZoneId),
    round: u64,
    step: MirrorStep,
) {
    let revision = catalog.revision.saturating_add(1);
    let Some(mirror) = at_rest(catalog, keyspace, zone) else {
        return;
    };
    let Some(next) = mirror.next.as_mut().filter(|next| next.round == round) else {
        return;
    };
    match (step, next.is_sealed) {
        (MirrorStep::Filled, _) => next.is_sealed = true,
        (MirrorStep::Behind, true) => {
            next.is_sealed = false;
            next.round = revision;
        }
        (MirrorStep::HandedOver, true) => {
            mirror.nodes = std::mem::take(&mut next.nodes);
            mirror.next = None;
        }
        (MirrorStep::Behind | MirrorStep::HandedOver, false) => {}
    }
}

/// Reconciles the mirror records after any catalog change.
///
/// Adds the mirrors of new keyspaces and removes those of deleted keyspaces. Unseals mirror moves
/// while their keyspace is being altered, and cancels them once a successor has replaced the
/// keyspace.
pub(super) fn tidy(catalog: &mut Catalog) {
    let round = catalog.revision.saturating_add(1);
    let keyspaces = &catalog.keyspaces;
    let mirrors = &mut catalog.members.mirrors;
    mirrors.retain(|(keyspace, _), _| keyspaces.contains_key(keyspace));
    for ((keyspace, _), mirror) in mirrors {
        let found = keyspaces.get(keyspace);
        if found.is_some_and(|found| found.moved) {
            mirror.next = None;
        }
        let moves = !found.is_some_and(Keyspace::is_at_rest);
        let sealed = mirror.next.as_mut().filter(|next| next.is_sealed && moves);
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
            let takers = catalog.takers(zone).map(|(node, _)| node);
            let takers: Vec<NodeId> = takers.collect();
            let turns = takers.iter().cycle().take(usize::from(keyspace.shards));
            let nodes: Vec<NodeId> = turns.copied().collect();
            if !nodes.is_empty() {
                let mirror = Mirror { nodes, next: None };
                catalog.members.mirrors.insert((keyspace.id, zone), mirror);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::level::Level;
    use crate::catalog::{Mode, NodeRecord, Policy};

    const PLACE: (KeyspaceId, ZoneId) = (KeyspaceId(1), ZoneId(2));

    fn join(catalog: &mut Catalog, node: u64) {
        let record = NodeRecord {
            name: format!("n{node}"),
            zone: PLACE.1,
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
            zones: vec![ZoneId(1), PLACE.1],
            home: Some(ZoneId(1)),
            ..Policy::default()
        };
        let keyspace = Keyspace::new(PLACE.0, "default", 12, policy);
        let mut catalog = Catalog {
            revision: 1,
            keyspaces: [(PLACE.0, keyspace)].into(),
            level: Level::MEMBERS,
            ..Catalog::default()
        };
        (1..=3).for_each(|node| join(&mut catalog, node));
        tidy(&mut catalog);
        catalog
    }

    fn nodes_of(catalog: &Catalog) -> &[NodeId] {
        &catalog.members.mirrors[&PLACE].nodes
    }

    fn count(catalog: &Catalog, node: u64) -> usize {
        let nodes = nodes_of(catalog).iter();
        nodes.filter(|of| **of == NodeId(node)).count()
    }

    /// Applies the planned moves, then reports `steps` as the mirror coordinator would.
    fn go(catalog: &mut Catalog, steps: &[MirrorStep]) {
        for plan in next(catalog) {
            place(catalog, plan);
            catalog.revision += 1;
        }
        for step in steps {
            let mirror = &catalog.members.mirrors[&PLACE];
            let Some(round) = mirror.next.as_ref().map(|next| next.round) else {
                return;
            };
            report(catalog, PLACE, round, *step);
            catalog.revision += 1;
        }
    }

    const WHOLE: [MirrorStep; 2] = [MirrorStep::Filled, MirrorStep::HandedOver];

    #[test]
    fn a_new_node_takes_its_part_of_a_mirror_and_no_other_shard_moves() {
        let mut catalog = catalog();
        let before = nodes_of(&catalog).to_vec();
        go(&mut catalog, &WHOLE);
        assert_eq!(nodes_of(&catalog), before, "what is level stays");
        join(&mut catalog, 4);
        go(&mut catalog, &WHOLE);
        assert_eq!(count(&catalog, 4), 3);
        let both = before.iter().zip(nodes_of(&catalog));
        assert_eq!(both.filter(|(was, is)| was != is).count(), 3);
        assert_eq!(next(&catalog), []);
    }

    #[test]
    fn a_node_that_drains_keeps_its_mirrors_until_others_have_them() {
        let mut catalog = catalog();
        catalog.members.draining.insert(NodeId(2));
        go(&mut catalog, &[]);
        assert_eq!(count(&catalog, 2), 4);
        go(&mut catalog, &[MirrorStep::HandedOver]);
        assert_eq!(
            count(&catalog, 2),
            4,
            "nobody has said that others have them"
        );
        go(&mut catalog, &WHOLE);
        assert_eq!((count(&catalog, 1), count(&catalog, 2)), (6, 0));
    }

    #[test]
    fn what_is_told_of_an_earlier_round_counts_for_nothing() {
        let mut catalog = catalog();
        join(&mut catalog, 4);
        go(&mut catalog, &[MirrorStep::Filled]);
        let round = catalog.members.mirrors[&PLACE].next.as_ref().unwrap().round;
        go(&mut catalog, &[MirrorStep::Behind, MirrorStep::Filled]);
        report(&mut catalog, PLACE, round, MirrorStep::HandedOver);
        assert_eq!(count(&catalog, 4), 0);
    }

    #[test]
    fn a_keyspace_that_is_altered_keeps_its_mirrors_where_they_are() {
        let mut catalog = catalog();
        join(&mut catalog, 4);
        go(&mut catalog, &[MirrorStep::Filled]);
        let keyspace = catalog.keyspaces.get_mut(&PLACE.0).unwrap();
        keyspace.before = Some(KeyspaceId(9));
        tidy(&mut catalog);
        let mirror = &catalog.members.mirrors[&PLACE];
        assert!(!mirror.next.as_ref().unwrap().is_sealed);
        go(&mut catalog, &WHOLE);
        assert_eq!(count(&catalog, 4), 0);
    }
}
