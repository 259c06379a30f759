//! Tests of the planners on catalogs with dead nodes. The tens digit of a node id is its zone.

use meridian_causal::ZoneId;

use super::*;
use crate::api::node_requests::NodeRequest;
use crate::api::request::Response;
use crate::catalog::node_failures::{MaintenanceHold, ReplacementProgress};
use crate::catalog::{Mode, Policy};
use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
use crate::control::copy_forecast::forecast_drain;
use crate::control::replica_balancing::{GroupMovePlan, next_moves};
use crate::control::replica_placement::new_keyspace;
use crate::control::{FailureVerdict, initial_catalog, next_mirrors, node_failures, nodes};
use crate::error::Error;
use crate::ids::KeyspaceId;

const SHARDS: u16 = 12;

const HOLD: MaintenanceHold = MaintenanceHold {
    until_ms: 1,
    ends_after_restart: false,
};

fn catalog(nodes_per_zone: u64, mode: Mode) -> Catalog {
    let zone = |id| ZoneSeed {
        is_witness: false,
        id: ZoneId(id),
        name: format!("z{id}"),
    };
    let node = |(zone, rank): (u16, u64)| NodeSeed {
        id: NodeId(u64::from(zone) * 10 + rank),
        name: format!("n{zone}{rank}"),
        zone: ZoneId(zone),
        addr: String::new(),
        peer_addr: String::new(),
    };
    let places = (1..=3).flat_map(|zone| (0..nodes_per_zone).map(move |rank| (zone, rank)));
    let seed = ClusterSeed {
        cluster: "test".to_owned(),
        zones: (1..=3).map(zone).collect(),
        nodes: places.map(node).collect(),
    };
    let policy = Policy {
        mode,
        ..Policy::default()
    };
    let mut catalog = initial_catalog(&seed, SHARDS, policy, 7, [0; 32], 9).unwrap();
    nodes::reconcile(&mut catalog);
    catalog
}

fn down(nodes: &[u64]) -> AbsentNodes {
    AbsentNodes {
        down: nodes.iter().copied().map(NodeId).collect(),
        ..AbsentNodes::default()
    }
}

fn mark(catalog: &mut Catalog, node: u64) -> bool {
    let verdict = FailureVerdict::Dead {
        node: NodeId(node),
        generation: 0,
    };
    node_failures::apply_verdict(catalog, verdict);
    catalog.is_dead(NodeId(node))
}

fn drain(catalog: &mut Catalog, node: u64) -> Result<Response, Error> {
    let name = format!("n{node}");
    nodes::apply_request(catalog, NodeRequest::Drain { name })
}

fn plans(catalog: &Catalog, absent: &AbsentNodes) -> Vec<ReplacementPlan> {
    next_replacements(catalog, absent, InjectedBugs::default())
}

/// Applies the plans of both planners until there are none, as if every move finished immediately.
fn settle(catalog: &mut Catalog, absent: &AbsentNodes) {
    for _round in 0..100 {
        let (replacements, moves) = (plans(catalog, absent), next_moves(catalog, absent));
        assert!(replacements.len() <= GROUPS_MOVING_MAX);
        if replacements.is_empty() && moves.is_empty() {
            return;
        }
        for plan in &replacements {
            start_replacement(catalog, *plan);
        }
        for plan in moves.iter().filter(|_| replacements.is_empty()) {
            nodes::start_move(catalog, plan);
        }
        catalog.members.reconfigurations.clear();
    }
    panic!("the replicas never stop moving");
}

fn loads(catalog: &Catalog, zone: u64) -> Vec<usize> {
    let loads = replicas_per_node(catalog).into_iter();
    let in_zone = loads.filter(|(node, _)| node.0 / 10 == zone);
    in_zone.map(|(_, load)| load).collect()
}

fn first_group(catalog: &Catalog) -> GroupRecord {
    catalog.keyspaces[&KeyspaceId::DEFAULT].groups[0].clone()
}

/// Starts moving the first group from the nodes 10, 11 and 12 to the nodes 11, 12 and 13.
fn start_move_to_fourth_node(catalog: &mut Catalog) -> GroupRecord {
    let group = first_group(catalog);
    let plan = GroupMovePlan {
        group: group.id,
        expected: group.voters.clone(),
        nodes: [11, 12, 13].map(NodeId).into(),
    };
    nodes::start_move(catalog, &plan);
    group
}

#[test]
fn replicas_of_a_dead_node_are_replaced_within_its_zone() {
    let mut catalog = catalog(4, Mode::Async);
    assert_eq!(plans(&catalog, &down(&[10])), [], "it is not marked yet");
    assert!(mark(&mut catalog, 10));
    assert_eq!(catalog.replacement_progress(NodeId(10)).pending, 9);
    settle(&mut catalog, &down(&[10]));
    assert_eq!(loads(&catalog, 1), [0, 12, 12, 12]);
    assert_eq!(loads(&catalog, 2), [9; 4]);
    let progress = catalog.replacement_progress(NodeId(10));
    assert_eq!(progress, ReplacementProgress::default());
}

#[test]
fn zone_without_a_spare_node_keeps_its_replicas_and_reports_that() {
    let mut catalog = catalog(3, Mode::Async);
    assert!(mark(&mut catalog, 10));
    settle(&mut catalog, &down(&[10]));
    assert_eq!(loads(&catalog, 1), [12; 3]);
    assert_eq!(catalog.replacement_progress(NodeId(10)).without_spare, 12);
}

#[test]
fn sync_shards_need_only_a_second_node() {
    let mut catalog = catalog(2, Mode::Sync);
    assert!(mark(&mut catalog, 20));
    settle(&mut catalog, &down(&[20]));
    assert_eq!(loads(&catalog, 2), [0, 12]);
}

#[test]
fn dead_control_voter_is_replaced_within_its_zone() {
    let mut catalog = catalog(3, Mode::Async);
    assert!(mark(&mut catalog, 10));
    let voters = catalog.control_voters.iter().map(|voter| voter.node().0);
    assert_eq!(voters.collect::<BTreeSet<_>>(), [11, 12, 20, 21, 30].into());
}

#[test]
fn no_replacement_starts_for_a_node_that_is_back_or_held() {
    let mut catalog = catalog(4, Mode::Async);
    assert!(mark(&mut catalog, 10));
    assert_eq!(plans(&catalog, &down(&[30])), []);
    let planned = plans(&catalog, &down(&[10]))[0];
    node_failures::set_hold(&mut catalog, NodeId(10), Some(HOLD));
    assert_eq!(plans(&catalog, &down(&[10])), []);
    start_replacement(&mut catalog, planned);
    assert_eq!(loads(&catalog, 1), [9; 4]);
}

#[test]
fn mark_is_ignored_under_a_hold_for_another_store_and_beyond_a_third_of_the_zone() {
    let mut catalog = catalog(6, Mode::Async);
    node_failures::set_hold(&mut catalog, NodeId(10), Some(HOLD));
    catalog.nodes.get_mut(&NodeId(11)).unwrap().store = Some(1);
    catalog.nodes.get_mut(&NodeId(11)).unwrap().generation = 1;
    let marked = [10, 11, 12, 13, 14, 20, 99].map(|node| mark(&mut catalog, node));
    assert_eq!(marked, [false, false, true, true, false, true, false]);
}

#[test]
fn restart_does_not_replace_the_hold_of_an_operator() {
    let mut catalog = catalog(1, Mode::Async);
    let restart = MaintenanceHold {
        ends_after_restart: true,
        ..HOLD
    };
    node_failures::set_hold(&mut catalog, NodeId(10), Some(HOLD));
    node_failures::set_hold(&mut catalog, NodeId(10), Some(restart));
    let (node, hold) = (NodeId(10), restart);
    node_failures::apply_verdict(&mut catalog, FailureVerdict::HoldEnded { node, hold });
    assert_eq!(catalog.failures.holds[&node], HOLD);
}

#[test]
fn timeout_below_the_minimum_is_rejected_and_zero_disables_marking() {
    let mut catalog = catalog(4, Mode::Async);
    assert!(node_failures::set_dead_after(&mut catalog, 4_999).is_err());
    node_failures::set_dead_after(&mut catalog, 0).unwrap();
    assert!(!mark(&mut catalog, 10));
}

#[test]
fn group_without_a_quorum_is_left_alone() {
    let mut catalog = catalog(5, Mode::Async);
    let before = first_group(&catalog);
    assert!(mark(&mut catalog, 10) && mark(&mut catalog, 11));
    settle(&mut catalog, &down(&[10, 11]));
    assert_eq!(first_group(&catalog), before);
    let progress = catalog.replacement_progress(NodeId(10));
    assert_eq!((progress.pending, progress.without_spare), (0, 0));
    assert_eq!(progress.without_quorum, loads(&catalog, 1)[0]);
}

#[test]
fn node_that_is_low_on_disk_receives_no_replacement() {
    let mut catalog = catalog(4, Mode::Async);
    assert!(mark(&mut catalog, 10));
    let absent = AbsentNodes {
        unhealthy: [11, 12, 13].map(NodeId).into(),
        ..down(&[10])
    };
    assert_eq!(plans(&catalog, &absent), []);
}

fn short_of_space(nodes: &[u64]) -> AbsentNodes {
    AbsentNodes {
        short_of_space: nodes.iter().copied().map(NodeId).collect(),
        ..AbsentNodes::default()
    }
}

#[test]
fn paused_move_returns_to_the_leaving_replica_once_its_target_is_drained() {
    let mut catalog = catalog(4, Mode::Async);
    let before = start_move_to_fourth_node(&mut catalog);
    let (id, absent) = (before.id, short_of_space(&[13]));
    assert!(catalog.is_planned_move(id, &absent.down));
    assert!(!catalog.is_planned_move(id, &[10, 11, 12].map(NodeId).into()));
    assert_eq!(plans(&catalog, &absent), []);

    drain(&mut catalog, 13).unwrap();
    let plan = plans(&catalog, &absent)[0];
    start_replacement(&mut catalog, plan);

    let voters = |group: GroupRecord| group.voters.into_iter().collect::<BTreeSet<_>>();
    assert_eq!(voters(first_group(&catalog)), voters(before));
}

#[test]
fn balancing_moves_no_replica_to_a_node_that_is_short_of_space() {
    let mut catalog = catalog(4, Mode::Async);
    drain(&mut catalog, 13).unwrap();
    settle(&mut catalog, &down(&[]));
    catalog.members.draining.clear();

    assert_ne!(next_moves(&catalog, &down(&[])), []);
    assert_eq!(next_moves(&catalog, &short_of_space(&[13])), []);
}

#[test]
fn forecast_of_a_drain_covers_the_replicas_and_mirrors_of_the_node() {
    let catalog = catalog(4, Mode::Snapshot);
    let forecast = |name| forecast_drain(&catalog, name, BTreeSet::new());

    let replicas: u64 = forecast("n10").iter().map(|copy| copy.shards).sum();
    assert_eq!(replicas, loads(&catalog, 1)[0] as u64);
    let mirrors = forecast("n20");
    assert!(!mirrors.is_empty() && mirrors.iter().all(|copy| (21..24).contains(&copy.node.0)));
    assert_eq!(forecast("unknown"), []);
}

#[test]
fn move_to_a_node_that_dies_or_is_drained_returns_to_the_leaving_replica() {
    for is_drained in [false, true] {
        let mut catalog = catalog(4, Mode::Async);
        let before = start_move_to_fourth_node(&mut catalog);
        assert!(if is_drained {
            drain(&mut catalog, 13).is_ok()
        } else {
            mark(&mut catalog, 13)
        });
        let plan = plans(&catalog, &down(&[13]))[0];
        start_replacement(&mut catalog, plan);
        let voters = BTreeSet::from_iter(first_group(&catalog).voters);
        assert_eq!(voters, BTreeSet::from_iter(before.voters));
        let leaving: Vec<_> = catalog.leaving_replicas(before.id).collect();
        assert_eq!(leaving, [plan.lost]);
    }
}

#[test]
fn leaving_replica_on_a_lost_disk_does_not_return() {
    let mut catalog = catalog(4, Mode::Async);
    let before = start_move_to_fourth_node(&mut catalog);
    crate::control::lost_stores::admit(&mut catalog, NodeId(10), 5, true, 1);
    assert!(mark(&mut catalog, 13));
    let plan = plans(&catalog, &down(&[13]))[0];
    start_replacement(&mut catalog, plan);
    assert_eq!(plan.spare, NodeId(10));
    assert!(!first_group(&catalog).voters.contains(&before.voters[0]));
}

#[test]
fn draining_a_dead_node_deletes_no_surviving_replica() {
    for is_marked in [false, true] {
        let mut catalog = catalog(3, Mode::Async);
        assert!(!is_marked || mark(&mut catalog, 10));
        drain(&mut catalog, 10).unwrap();
        settle(&mut catalog, &down(&[10]));
        assert_eq!(loads(&catalog, 1), [0, 12, 12]);
    }
}

#[test]
fn drain_is_rejected_if_only_a_dead_node_could_take_over() {
    let mut catalog = catalog(4, Mode::Async);
    assert!(mark(&mut catalog, 10));
    settle(&mut catalog, &down(&[10]));
    let error = drain(&mut catalog, 11).unwrap_err().to_string();
    assert!(error.contains("kv node drain n10"), "{error}");
}

#[test]
fn node_gets_replicas_again_only_after_it_is_marked_alive() {
    let mut catalog = catalog(4, Mode::Async);
    assert!(mark(&mut catalog, 10));
    settle(&mut catalog, &down(&[10]));
    settle(&mut catalog, &down(&[]));
    assert_eq!(loads(&catalog, 1)[0], 0);
    node_failures::apply_verdict(&mut catalog, FailureVerdict::Alive { node: NodeId(10) });
    settle(&mut catalog, &down(&[]));
    assert_eq!(loads(&catalog, 1), [9; 4]);
}

#[test]
fn new_keyspace_avoids_a_dead_node_without_getting_fewer_replicas() {
    for (nodes_per_zone, mode, on_dead) in [
        (4, Mode::Async, 0),
        (3, Mode::Sync, 0),
        (3, Mode::Async, SHARDS),
    ] {
        let mut catalog = catalog(nodes_per_zone, mode);
        assert!(mark(&mut catalog, 10));
        let policy = catalog.keyspaces[&KeyspaceId::DEFAULT].policy.clone();
        let groups = new_keyspace(&catalog, KeyspaceId(9), "new", SHARDS, policy, 1).groups;
        assert!(groups.iter().all(|group| group.voters.len() == 3));
        let voters = groups.iter().flat_map(|group| &group.voters);
        let found = voters.filter(|voter| voter.node() == NodeId(10)).count();
        assert_eq!(found, usize::from(on_dead));
    }
}

#[test]
fn mirror_moves_off_a_dead_node_only_if_two_nodes_remain() {
    for (nodes_per_zone, moves) in [(3, 1), (2, 0)] {
        let mut catalog = catalog(nodes_per_zone, Mode::Snapshot);
        assert!(mark(&mut catalog, 20));
        assert_eq!(next_mirrors(&catalog, &down(&[])), [], "the node is back");
        let plans = next_mirrors(&catalog, &down(&[20]));
        assert_eq!(plans.len(), moves);
        assert!(plans.iter().all(|plan| !plan.nodes.contains(&NodeId(20))));
    }
}
