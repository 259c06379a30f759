//! Simulator tests for the automatic replacement of dead nodes: exact schedules on a scripted
//! cluster, and whole runs in which outages are combined with the other faults.

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{ReadLevel, Request};
use meridian_core::catalog::Mode;
use meridian_core::catalog::node_failures::MaintenanceHold;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::ids::{GroupId, KeyspaceId};
use meridian_sim::node::node_id;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;

const DEAD_AFTER_MS: u64 = 10_000;

/// Time in which a node that is down gets marked and replaced.
const REPAIR_MS: u64 = 2 * DEAD_AFTER_MS;

const KEYS: usize = 12;

fn change(cluster: &mut WanCluster, request: NodeRequest) {
    cluster.call(0, Request::from(request)).unwrap();
}

/// Starts a cluster with a keyspace of five shards that holds `KEYS` keys.
fn start(topology: Topology, mode: Mode, bugs: InjectedBugs) -> (WanCluster, KeyspaceId) {
    let mut cluster = WanCluster::new(topology, benchmark_delay_ms, bugs);
    let spec = KeyspaceSpec {
        mode,
        home: (mode == Mode::Snapshot).then_some(0),
        shards: 5,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "data").unwrap();
    change(&mut cluster, NodeRequest::DeadAfter { ms: DEAD_AFTER_MS });
    for key in 0..KEYS {
        let write = put(&mut cluster, keyspace, &format!("k{key}"), "value");
        cluster.call(0, Request::from(write)).unwrap();
    }
    (cluster, keyspace)
}

fn replicas_on(cluster: &WanCluster, node: usize) -> usize {
    let (catalog, node) = (cluster.catalog(), node_id(node));
    let groups = catalog.keyspaces.values().flat_map(|one| &one.groups);
    let replicas = groups.filter(|group| catalog.member_on(group, node, 0).is_some());
    let mirrors = catalog.members.mirrors.values();
    replicas.count() + mirrors.map(|one| one.shards_on(node)).sum::<usize>()
}

/// Runs for `ms`, and returns whether a node was marked as dead at any time.
fn marks_within(cluster: &mut WanCluster, ms: u64) -> bool {
    let mut is_marked = false;
    for _ in 0..ms / 100 {
        cluster.run(100);
        is_marked |= !cluster.catalog().failures.dead.is_empty();
    }
    is_marked
}

#[test]
fn zone_survives_a_second_failure_after_the_first_node_was_replaced() {
    for mode in [Mode::Async, Mode::Sync] {
        let (mut cluster, keyspace) = start(Topology::THREE_BY_FOUR, mode, InjectedBugs::default());
        cluster.stop(1);
        cluster.run(REPAIR_MS);
        assert_eq!(replicas_on(&cluster, 1), 0, "{mode:?}");
        assert_eq!(cluster.catalog().pending_moves(), 0);
        // A `sync` shard now needs its replica in the first zone.
        let second_failure = if mode == Mode::Sync { 8..12 } else { 2..3 };
        second_failure.for_each(|node| cluster.stop(node));
        cluster.run(5_000);
        for key in 0..KEYS {
            let read = get(keyspace, &format!("k{key}"), ReadLevel::Linearizable);
            let response = cluster.call(0, read).unwrap();
            assert_eq!(value_of(&response).unwrap(), "value");
        }
        check(&cluster).unwrap();
    }
}

#[test]
fn returning_node_gets_replicas_again_after_its_probation() {
    let (mut cluster, _) = start(Topology::ONE_BY_FIVE, Mode::Async, InjectedBugs::default());
    cluster.stop(2);
    cluster.run(REPAIR_MS);
    cluster.start(2);
    cluster.run(DEAD_AFTER_MS / 2);
    assert_eq!(replicas_on(&cluster, 2), 0);
    cluster.run(REPAIR_MS);
    assert!(replicas_on(&cluster, 2) > 0);
    check(&cluster).unwrap();
}

#[test]
fn rolling_restart_that_outlasts_the_timeout_marks_no_node() {
    let (mut cluster, _) = start(Topology::ONE_BY_FIVE, Mode::Async, InjectedBugs::default());
    for node in (0..5).chain(0..5) {
        cluster.stop(node);
        assert!(!marks_within(&mut cluster, DEAD_AFTER_MS * 8 / 10));
        cluster.start(node);
        assert!(!marks_within(&mut cluster, 1_000));
    }
}

#[test]
fn node_is_replaced_only_after_its_hold_has_expired() {
    let (mut cluster, _) = start(Topology::ONE_BY_FIVE, Mode::Async, InjectedBugs::default());
    let hold = Some(MaintenanceHold {
        until_ms: cluster.clock(0).wall_ms + 3 * DEAD_AFTER_MS,
        ends_after_restart: false,
    });
    let name = cluster.catalog().nodes[&node_id(3)].name.clone();
    change(&mut cluster, NodeRequest::Hold { name, hold });
    cluster.stop(3);
    assert!(!marks_within(&mut cluster, 3 * DEAD_AFTER_MS + 5_000));
    cluster.run(REPAIR_MS);
    assert_eq!(replicas_on(&cluster, 3), 0);
}

/// Returns the control group's leader, which is the only node that sends its messages unprompted.
fn control_leader(cluster: &mut WanCluster) -> usize {
    cluster.intercept(
        |sent| matches!(sent.message, PeerMessage::Raft { group, .. } if group == GroupId::CONTROL),
    );
    cluster.run(400);
    cluster.intercept(|_| false);
    cluster.intercepted.last().unwrap().from
}

#[test]
fn node_behind_two_relays_is_replaced_only_while_it_is_down() {
    let topology = Topology::THREE_BY_FOUR;
    let (mut cluster, _) = start(topology, Mode::Async, InjectedBugs::default());
    let leader = control_leader(&mut cluster);
    let remote_zone = if topology.zone_of(leader) == 1 { 2 } else { 1 };
    let remote = topology.nodes_of(remote_zone).last().unwrap();
    // Losing only the hellos switches both nodes to relays, without an election in between.
    cluster.intercept(move |sent| {
        let is_cut_off = |node| node == leader || node == remote;
        let is_remote = topology.zone_of(sent.from) != topology.zone_of(sent.to);
        let is_hello = matches!(sent.message, PeerMessage::Admission(_));
        is_hello && is_remote && (is_cut_off(sent.from) || is_cut_off(sent.to))
    });
    assert!(!marks_within(&mut cluster, REPAIR_MS));
    cluster.stop(remote);
    cluster.run(REPAIR_MS);
    assert_eq!(replicas_on(&cluster, remote), 0);
    cluster.start(remote);
    cluster.run(REPAIR_MS);
    assert!(cluster.catalog().failures.dead.is_empty());
    assert_eq!(control_leader(&mut cluster), leader);
    check(&cluster).unwrap();
}

fn zone_partition_marks_a_node(bugs: InjectedBugs) -> bool {
    let topology = Topology::THREE_BY_THREE;
    let (mut cluster, _) = start(topology, Mode::Async, bugs);
    let is_isolated = move |node| topology.zone_of(node) == 2;
    cluster.intercept(move |sent| is_isolated(sent.from) != is_isolated(sent.to));
    let during = marks_within(&mut cluster, REPAIR_MS);
    cluster.intercept(|_| false);
    during || marks_within(&mut cluster, DEAD_AFTER_MS)
}

#[test]
fn partition_between_zones_marks_no_node_unless_the_bug_is_injected() {
    assert!(!zone_partition_marks_a_node(InjectedBugs::default()));
    assert!(zone_partition_marks_a_node(InjectedBugs {
        dead_during_partition: BugSwitch::ON,
        ..InjectedBugs::default()
    }));
}

/// Stops two of five nodes, and returns the number of moves that cannot finish.
fn stuck_moves_after_two_deaths(bugs: InjectedBugs) -> usize {
    let (mut cluster, _) = start(Topology::ONE_BY_FIVE, Mode::Async, bugs);
    let before = replicas_on(&cluster, 3);
    cluster.stop(3);
    cluster.stop(4);
    cluster.run(REPAIR_MS);
    assert!((1..before).contains(&replicas_on(&cluster, 3)));
    cluster.catalog().pending_moves()
}

#[test]
fn group_without_a_quorum_starts_no_move_unless_the_bug_is_injected() {
    assert_eq!(stuck_moves_after_two_deaths(InjectedBugs::default()), 0);
    let bugs = InjectedBugs {
        repair_without_quorum: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert!(stuck_moves_after_two_deaths(bugs) > 0);
}

pub(crate) fn run_seed(
    seed: u64,
    mode: Mode,
    topology: Topology,
    injected_bugs: InjectedBugs,
) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        alters: ScenarioToggle::BySeed,
        deaths: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
}

#[test]
fn guarantees_hold_in_each_mode_when_a_node_dies_permanently() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let has_death = |seed| {
            let report = run_seed(seed, mode, Topology::THREE_BY_FOUR, InjectedBugs::default());
            assert_eq!(report.failure_line(), None);
            report.stats.permanent_deaths > 0 && report.stats.nodes_marked_dead > 0
        };
        assert!((1..=20).any(has_death), "{mode:?}");
    }
}

#[test]
fn dead_node_that_is_drained_instead_of_replaced_is_detected() {
    let bugs = InjectedBugs {
        dead_as_draining: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let run = |seed| run_seed(seed, Mode::Async, Topology::THREE_BY_THREE, bugs);
    let line = (1..=30).find_map(|seed| run(seed).failure_line()).unwrap();
    assert!(line.contains("check=replacement"), "{line}");
}
