//! Simulator tests for scrubs, and for the rebuild of damaged nodes.

use meridian_core::Input;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{ReadLevel, Request, Response, ShardRequest};
use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::scrub::rebuild_policy::{is_handed_over, sole_groups};
use meridian_sim::node::node_id;
use meridian_sim::run::run;
use meridian_sim::scenario::{RunOptions, ScenarioKind, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::wan::requests::{benchmark_delay_ms, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;

use crate::node_deaths::run_seed;

#[test]
fn guarantees_hold_in_each_mode_when_damaged_nodes_are_rebuilt() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let has_rebuild = |seed| {
            let report = run_seed(
                seed,
                mode,
                Topology::THREE_BY_THREE,
                InjectedBugs::default(),
            );
            assert_eq!(report.failure_line(), None);
            report.stats.rebuilds > 0 && report.stats.pages_compared > 0
        };
        assert!((1..=20).any(has_rebuild), "{mode:?}");
    }
}

/// In some of these runs, two replicas of a shard are damaged while the third needs a Raft snapshot.
#[test]
fn damaged_replicas_that_block_all_rebuilds_are_repaired_in_place() {
    let options = |seed| RunOptions {
        seed,
        seconds: 60,
        topology: Some(Topology::THREE_BY_THREE),
        mode: Mode::Sync,
        alters: ScenarioToggle::BySeed,
        members: ScenarioToggle::BySeed,
        backups: ScenarioToggle::BySeed,
        retires: ScenarioToggle::BySeed,
        caches: ScenarioToggle::BySeed,
        corruption: ScenarioToggle::Always,
        deaths: ScenarioToggle::Always,
        splits: ScenarioToggle::Never,
        wan: ScenarioToggle::BySeed,
        steady: ScenarioToggle::Never,
        early_end: ScenarioToggle::Never,
        get_rounds: ScenarioToggle::Never,
        features: ScenarioToggle::Never,
        kind: ScenarioKind::Ordinary,
        injected_bugs: InjectedBugs::default(),
    };
    let has_repair = |seed| {
        let report = run(options(seed), TraceWriter::default());
        assert_eq!(report.failure_line(), None);
        report.stats.values_repaired > 0
    };
    assert!((35..=80).any(has_repair));
}

/// Returns the first failure of a zone of five nodes with `bugs`.
fn first_failure(bugs: InjectedBugs) -> String {
    let failure = |seed| run_seed(seed, Mode::Async, Topology::ONE_BY_FIVE, bugs).failure_line();
    (1..=100).find_map(failure).unwrap()
}

#[test]
fn two_concurrent_rebuilds_are_detected() {
    let line = first_failure(InjectedBugs {
        rebuild_two_at_once: BugSwitch::ON,
        ..InjectedBugs::default()
    });
    assert!(line.contains("check=liveness"), "{line}");
}

#[test]
fn comparison_with_a_replica_that_is_behind_is_detected() {
    let line = first_failure(InjectedBugs {
        check_at_wrong_index: BugSwitch::ON,
        ..InjectedBugs::default()
    });
    assert!(line.contains("check=scrub"), "{line}");
}

/// Rebuilds the only node of a zone while one of its writes has not been replicated, and returns
/// whether that write survives.
fn write_survives_rebuild(waits_for_handover: bool) -> bool {
    let (keyspace, shard) = (KeyspaceId::DEFAULT, ShardId(0));
    let mut cluster = WanCluster::new(
        Topology::THREE_BY_ONE,
        benchmark_delay_ms,
        InjectedBugs::default(),
    );
    let group = sole_groups(&cluster.catalog(), node_id(0))[0];
    let is_done = |cluster: &mut WanCluster| {
        let lags = cluster.call(0, Request::Shard(ShardRequest::Lag { keyspace, shard }));
        matches!(lags, Ok(Response::Lag(lags)) if is_handed_over(&*cluster.nodes[0].engine, group, &lags).unwrap())
    };
    cluster.intercept(|sent| {
        sent.from == 0 && matches!(sent.message, PeerMessage::Replication { .. })
    });
    let write = put(&mut cluster, keyspace, "key", "value");
    cluster.call(0, Request::from(write)).unwrap();
    cluster.input(
        0,
        Input::StoreValidity(StoreValidity::Rejected(StoreRejection::Rebuilding)),
    );
    let late = put(&mut cluster, keyspace, "late", "value");
    assert!(cluster.call(0, Request::from(late)).is_err());
    cluster.run(1_000);
    assert!(!is_done(&mut cluster));
    if waits_for_handover {
        cluster.intercept(|_| false);
    }
    let deadline_ms = cluster.now_ms + 10_000;
    while waits_for_handover && !is_done(&mut cluster) {
        assert!(cluster.now_ms < deadline_ms, "the handover did not finish");
        cluster.run(10);
    }
    cluster.wipe(0);
    // Loses the batches that the old process still had in flight.
    cluster.run(500);
    cluster.intercept(|_| false);
    cluster.run(15_000);
    let response = cluster.call(0, get(keyspace, "key", ReadLevel::Linearizable));
    value_of(&response.unwrap()).is_some()
}

#[test]
fn write_of_a_sole_replica_survives_only_if_the_rebuild_waits_for_the_handover() {
    assert!(write_survives_rebuild(true));
    assert!(!write_survives_rebuild(false));
}
