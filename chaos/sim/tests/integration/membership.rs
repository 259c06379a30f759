//! Simulator tests for nodes that are added, drained, moved and removed during a run.
//!
//! They check that all guarantees hold in each mode, and that the checkers detect injected
//! membership bugs.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --members always` runs hundreds.

use std::collections::BTreeSet;

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::Request;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::scripted::Envelope;
use meridian_sim::nemesis::FaultKind;
use meridian_sim::node::node_id;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::wan::requests::{KeyspaceSpec, put};
use meridian_sim::wan_cluster::WanCluster;

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: usize = 60;

fn run_seed(seed: u64, mode: Mode, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        members: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
}

/// Runs `seeds`, asserts that none violates a guarantee, and returns the number of requested
/// membership changes.
fn run_and_count_changes(seeds: &[u64], mode: Mode, topology: Topology) -> u64 {
    let reports = seeds
        .iter()
        .map(|seed| run_seed(*seed, mode, topology, InjectedBugs::default()));
    let changes = reports.map(|report| {
        assert_eq!(report.failure_line(), None);
        let faults = &report.stats.faults;
        faults.get(&FaultKind::ChangeMembers).copied().unwrap_or(0)
    });
    changes.sum()
}

/// Asserts that one of the `SEEDS_MAX` seeds starting at `first_seed` detects `injected_bugs`.
fn assert_bug_detected(injected_bugs: InjectedBugs, first_seed: u64) {
    let mut seeds = (first_seed..).take(SEEDS_MAX);
    let detects_bug = |seed| {
        let report = run_seed(seed, Mode::Async, Topology::ONE_BY_FIVE, injected_bugs);
        report.violation.is_some()
    };
    assert!(seeds.any(detects_bug), "{SEEDS_MAX} seeds did not find it");
}

#[test]
fn guarantees_hold_while_one_zone_grows_and_shrinks() {
    assert!(run_and_count_changes(&[1, 2, 3], Mode::Async, Topology::ONE_BY_FIVE) > 10);
}

#[test]
fn guarantees_hold_in_each_mode_while_zones_grow_and_shrink() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        assert!(run_and_count_changes(&[1], mode, Topology::THREE_BY_THREE) > 3);
    }
}

#[test]
fn replica_erased_too_early_is_detected() {
    let injected_bugs = InjectedBugs {
        erase_before_removal: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert_bug_detected(injected_bugs, 1);
}

/// Drains and resumes a node repeatedly. Returns whether a replica joins a group with an id that has left it.
/// Fewer than one random schedule in a hundred suffers from that.
fn replica_id_returns(reuse_replica_ids: BugSwitch) -> bool {
    let bugs = InjectedBugs {
        reuse_replica_ids,
        ..InjectedBugs::default()
    };
    let mut cluster = WanCluster::new(Topology::ONE_BY_FIVE, |_, _| 0, bugs);
    let spec = KeyspaceSpec {
        mode: Mode::Async,
        home: None,
        shards: 5,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "data").unwrap();
    let name = cluster.catalog().nodes[&node_id(1)].name.clone();
    let mut voters_after = |request: NodeRequest| -> BTreeSet<_> {
        cluster.call(0, Request::from(request)).unwrap();
        cluster.run(20_000);
        let groups = &cluster.catalog().keyspaces[&keyspace].groups;
        let voters = groups
            .iter()
            .flat_map(|group| group.voters.iter().map(|id| (group.id, *id)));
        voters.filter(|(_, id)| id.node() == node_id(1)).collect()
    };

    let mut seen = BTreeSet::new();
    (0..4).any(|_| {
        assert!(voters_after(NodeRequest::Drain { name: name.clone() }).is_empty());
        let voters = voters_after(NodeRequest::Resume { name: name.clone() });
        assert!(!voters.is_empty());
        !voters.into_iter().all(|voter| seen.insert(voter))
    })
}

#[test]
fn replica_that_rejoins_its_group_gets_a_new_id() {
    assert!(!replica_id_returns(BugSwitch::default()));
    assert!(replica_id_returns(BugSwitch::ON));
}

#[test]
fn replica_that_opens_before_its_load_has_finished_is_detected() {
    let injected_bugs = InjectedBugs {
        open_before_load_finishes: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert_bug_detected(injected_bugs, 1);
}

#[test]
fn group_recreated_while_other_replicas_have_its_data_is_detected() {
    let injected_bugs = InjectedBugs {
        recreate_group_early: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let mut seeds = (1..).take(SEEDS_MAX);
    let run = |seed| run_seed(seed, Mode::Async, Topology::THREE_BY_THREE, injected_bugs);
    assert!(seeds.any(|seed| run(seed).violation.is_some()));
}

#[test]
fn mirror_relocated_to_nodes_without_its_data_is_detected() {
    let injected_bugs = InjectedBugs {
        mirror_moves_empty: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let mut seeds = (3..).take(SEEDS_MAX);
    let run = |seed| {
        run_seed(
            seed,
            Mode::Snapshot,
            Topology::THREE_BY_THREE,
            injected_bugs,
        )
    };
    let line = seeds
        .find_map(|seed| run(seed).failure_line())
        .unwrap_or_default();
    assert!(line.contains("check=mirrors"), "not found: {line:?}");
}

/// Returns whether a write is acknowledged that only the leader and a learner can store. Fewer than one
/// random schedule in a hundred loses such a write.
fn is_acknowledged_with_a_learner(count_learners: BugSwitch) -> bool {
    let bugs = InjectedBugs {
        count_learners,
        ..InjectedBugs::default()
    };
    let mut cluster = WanCluster::new(Topology::ONE_BY_THREE, |_, _| 0, bugs);
    let keyspace = KeyspaceId::DEFAULT;
    let leader = cluster.leader(0, keyspace, ShardId(0)).unwrap();
    let (voter, learner) = ((leader + 1) % 3, (leader + 2) % 3);
    let cut_off = move |node| {
        move |envelope: &Envelope| {
            envelope.to == node
                && matches!(&envelope.message, PeerMessage::Raft { group, .. } if group.keyspace == keyspace)
        }
    };

    cluster.intercept(cut_off(learner));
    cluster.wipe(learner);
    cluster.run(10_000);
    cluster.intercept(cut_off(voter));

    let write = put(&mut cluster, keyspace, "k", "v");
    let id = cluster.submit(leader, Request::from(write));
    matches!(cluster.await_response(id, 3_000), Some(Ok(_)))
}

#[test]
fn learner_does_not_count_toward_a_quorum() {
    assert!(!is_acknowledged_with_a_learner(BugSwitch::default()));
    assert!(is_acknowledged_with_a_learner(BugSwitch::ON));
}
