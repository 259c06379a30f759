//! Tests that a zone's old copy stays usable until an alter has given the zone a new one.

use std::collections::BTreeSet;

use meridian_core::Error;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{AlterAction, KeyspaceAlter, ReadLevel, Request, Response};
use meridian_core::catalog::{Keyspace, Mode, PolicyChange};
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::quorum_recovery::RecoveryPlan;
use meridian_core::scripted::Envelope;
use meridian_core::store::keys::{MirrorShardKey, ShardMetaKey, ShardPrefix};
use meridian_sim::node::zone_id;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;
use meridian_storage::Read as _;

use crate::scripted_recovery::recover_without_first_two_zones;

const KEYS: usize = 24;

/// The zone that is slow or down during the alter.
const LAST: usize = 2;

/// A cluster of three zones, whose keyspace `data` has the same keys in all of them.
struct Fixture {
    cluster: WanCluster,
    topology: Topology,
    original: KeyspaceId,
}

impl Fixture {
    fn new(topology: Topology, mode: Mode) -> Self {
        Self::with_bugs(topology, mode, InjectedBugs::default())
    }

    fn with_bugs(topology: Topology, mode: Mode, bugs: InjectedBugs) -> Self {
        let mut cluster = WanCluster::new(topology, benchmark_delay_ms, bugs);
        let home = (mode != Mode::Async).then_some(0);
        let spec = KeyspaceSpec {
            mode,
            home,
            shards: 2,
            ..KeyspaceSpec::SYNC
        };
        let original = spec.create(&mut cluster, "data").unwrap();
        for key in 0..KEYS {
            let write = put(&mut cluster, original, &format!("k{key}"), vec![7; 8_000]);
            cluster.call(0, Request::from(write)).unwrap();
        }

        let mut fixture = Self {
            cluster,
            topology,
            original,
        };
        fixture.await_all_keys(LAST);
        fixture.cluster.run(1_000);
        fixture
    }

    fn node_in(&self, zone: usize) -> usize {
        self.topology.nodes_of(zone).start
    }

    fn keyspace(&self) -> Keyspace {
        self.cluster
            .catalog()
            .keyspace_named("data")
            .unwrap()
            .clone()
    }

    fn incomplete_zones(&self) -> BTreeSet<usize> {
        let zones = self
            .cluster
            .catalog()
            .copies
            .incomplete_zones(self.keyspace().id);
        (0..3)
            .filter(|zone| zones.contains(&zone_id(*zone)))
            .collect()
    }

    fn run_until(&mut self, what: &str, is_done: impl Fn(&mut Self) -> bool) {
        let deadline_ms = self.cluster.now_ms + 60_000;
        while !is_done(self) {
            assert!(
                self.cluster.now_ms < deadline_ms,
                "{what}: {:?}",
                self.cluster.catalog().copies
            );
            self.cluster.run(100);
        }
        assert!(
            self.cluster.script.violation.is_none(),
            "{:?}",
            self.cluster.script.violation
        );
    }

    fn request(&mut self, zone: usize, request: AlterAction) -> Result<Response, Error> {
        let alter = KeyspaceAlter {
            name: "data".to_owned(),
            request,
            local_zone: zone_id(zone),
        };
        let node = self.node_in(zone);
        self.cluster.call(node, Request::from(alter))
    }

    /// Runs an alter or a promotion until its switchover.
    fn switch_over(&mut self, zone: usize, request: AlterAction) {
        let old = self.keyspace().id;
        self.run_until("the request", |fixture| {
            fixture.request(zone, request.clone()).is_ok()
        });
        self.run_until("the switchover", |fixture| fixture.keyspace().id != old);
        self.cluster.run(2_000);
    }

    fn stop(&mut self, zone: usize) {
        self.topology
            .nodes_of(zone)
            .for_each(|node| self.cluster.stop(node));
    }

    fn restart(&mut self, zone: usize) {
        self.topology
            .nodes_of(zone)
            .for_each(|node| self.cluster.start(node));
        self.cluster.run(5_000);
    }

    /// Keeps new mirrors and new `sync` replicas in the last zone from getting any data.
    fn starve_last_zone(&mut self) {
        let (topology, original) = (self.topology, self.original);
        self.cluster.intercept(move |Envelope { from, to, message }| {
            let zones = (topology.zone_of(*from), topology.zone_of(*to));
            if let PeerMessage::Raft { group, .. } = message {
                return zones.1 == LAST && group.spans_zones() && group.keyspace > original;
            }
            let is_internal = matches!(message, PeerMessage::Forward { request, .. } if matches!(**request, Request::Internal(_)));
            zones.0 == LAST && zones.1 != LAST && is_internal
        });
    }

    /// Returns the numbers of keys that `eventual` reads in `zone` find, and report as absent.
    fn read_keys(&mut self, zone: usize) -> (usize, usize) {
        let (node, keyspace) = (self.node_in(zone), self.keyspace().id);
        let reads = (0..KEYS).map(|key| get(keyspace, &format!("k{key}"), ReadLevel::Eventual));
        let ids: Vec<_> = reads.map(|read| self.cluster.submit(node, read)).collect();
        self.cluster.run(500);

        let responses = ids
            .into_iter()
            .filter_map(|id| self.cluster.take_response(id)?.ok());
        let (found, absent): (Vec<_>, Vec<_>) =
            responses.partition(|response| value_of(response).is_some());
        (found.len(), absent.len())
    }

    fn await_all_keys(&mut self, zone: usize) {
        self.run_until("all keys", |fixture| fixture.read_keys(zone).0 == KEYS);
    }

    /// Loses the home zone, promotes the last zone, and expects every key there.
    fn expect_promotable(&mut self) {
        let home = self.keyspace().policy.home.unwrap();
        self.stop((0..3).find(|zone| zone_id(*zone) == home).unwrap());
        self.cluster.intercept(|_| false);

        self.switch_over(LAST, promotion());

        assert_eq!(self.read_keys(LAST), (KEYS, 0));
    }

    fn recover(&mut self, accepted_plan: Option<String>) -> RecoveryPlan {
        let node = self.node_in(LAST);
        recover_without_first_two_zones(&mut self.cluster, node, accepted_plan)
    }

    fn lose_first_two_zones(&mut self) {
        self.stop(0);
        self.stop(1);
        self.cluster.intercept(|_| false);
        self.cluster.run(35_000);
    }

    fn stores_original(&self, zone: usize) -> bool {
        let prefix = ShardPrefix {
            keyspace: self.original,
            shard: ShardId(0),
        };
        self.topology.nodes_of(zone).any(|node| {
            let engine = &*self.cluster.nodes[node].engine;
            ShardMetaKey::load_latest(engine, prefix).unwrap().is_some()
                || engine
                    .get(&MirrorShardKey::encode(prefix))
                    .unwrap()
                    .is_some()
        })
    }
}

const fn split(shards: u16) -> AlterAction {
    AlterAction::Split { shards }
}

fn promotion() -> AlterAction {
    AlterAction::Promote {
        zone: zone_id(LAST),
        force: true,
    }
}

fn change(mode: Mode, home: usize) -> AlterAction {
    AlterAction::Change(PolicyChange {
        mode: Some(mode),
        home: Some(zone_id(home)),
        ..PolicyChange::default()
    })
}

#[test]
fn zone_without_its_new_mirror_is_promoted_from_its_old_copy() {
    let cases = [
        (Topology::THREE_BY_ONE, Mode::Snapshot, split(6)),
        (
            Topology::THREE_BY_ONE,
            Mode::Snapshot,
            change(Mode::Snapshot, 1),
        ),
        (
            Topology::THREE_BY_ONE,
            Mode::Sync,
            change(Mode::Snapshot, 0),
        ),
        (Topology::THREE_BY_THREE, Mode::Snapshot, split(4)),
        (
            Topology::THREE_BY_THREE,
            Mode::Async,
            change(Mode::Snapshot, 0),
        ),
    ];
    for (topology, mode, alter) in cases {
        let mut fixture = Fixture::new(topology, mode);
        fixture.starve_last_zone();
        fixture.switch_over(0, alter);
        fixture.run_until("the other mirror", |fixture| {
            fixture.incomplete_zones() == [LAST].into()
        });

        fixture.restart(LAST);

        fixture.expect_promotable();
    }
}

#[test]
fn zone_that_was_down_for_two_alters_is_promoted_from_its_old_copy() {
    let mut fixture = Fixture::new(Topology::THREE_BY_ONE, Mode::Sync);
    fixture.stop(LAST);
    fixture.switch_over(0, split(4));
    fixture.switch_over(0, change(Mode::Snapshot, 0));

    fixture.starve_last_zone();
    fixture.restart(LAST);

    fixture.expect_promotable();
}

#[test]
fn zone_that_has_left_can_be_promoted_until_the_other_copies_are_complete() {
    let mut fixture = Fixture::new(Topology::THREE_BY_ONE, Mode::Snapshot);
    let without_last = PolicyChange {
        zones: Some(vec![zone_id(0), zone_id(1)]),
        ..PolicyChange::default()
    };
    fixture.stop(1);
    fixture.switch_over(0, AlterAction::Change(without_last));
    assert_eq!(fixture.incomplete_zones(), [1].into());

    fixture.stop(0);
    fixture.restart(1);

    fixture.expect_promotable();
}

#[test]
fn promotion_of_a_zone_that_has_lost_its_old_copy_is_abandoned() {
    let mut fixture = Fixture::new(Topology::THREE_BY_ONE, Mode::Snapshot);
    fixture.starve_last_zone();
    fixture.switch_over(0, split(4));
    let before = fixture.keyspace().id;
    fixture.cluster.wipe(LAST);
    fixture.cluster.run(10_000);

    fixture.request(0, promotion()).unwrap();
    fixture.run_until("the end of the promotion", |fixture| {
        fixture.keyspace().alter.is_none()
    });

    assert_eq!(fixture.keyspace().id, before);
}

#[test]
fn recovery_from_an_unfilled_replica_keeps_the_keys_of_the_old_copy() {
    let cases = [
        (Topology::THREE_BY_ONE, Mode::Sync, split(6)),
        (
            Topology::THREE_BY_ONE,
            Mode::Snapshot,
            change(Mode::Sync, 0),
        ),
        (Topology::THREE_BY_THREE, Mode::Sync, split(4)),
    ];
    for (topology, mode, alter) in cases {
        let mut fixture = Fixture::new(topology, mode);
        fixture.stop(LAST);
        fixture.switch_over(0, alter);
        let switched_ms = fixture.cluster.clock(0).wall_ms;
        fixture.starve_last_zone();
        fixture.restart(LAST);
        assert_eq!(
            fixture.read_keys(LAST).1,
            0,
            "an unfilled replica has served a read"
        );

        let is_unfilled = fixture.incomplete_zones().contains(&LAST);
        fixture.lose_first_two_zones();
        let plan = fixture.recover(None);
        let outlook = plan
            .keyspaces
            .iter()
            .find(|keyspace| keyspace.name == "data")
            .unwrap();
        assert_eq!(outlook.lost_shards, []);
        assert!(outlook.complete_at_ms.unwrap() < switched_ms);

        let report = fixture.recover(Some(plan.id));
        let outlook = report.keyspaces.iter().find(|found| found.name == "data");
        assert_eq!(outlook.unwrap().has_unexamined_transactions, is_unfilled);
        fixture.cluster.run(1_000);
        assert_eq!(fixture.read_keys(LAST), (KEYS, 0), "{mode:?}");
    }
}

#[test]
fn recovery_plan_lists_the_shards_without_a_filled_replica_or_an_old_copy() {
    let mut fixture = Fixture::new(Topology::THREE_BY_ONE, Mode::Snapshot);
    let in_zones = |mode, zones: &[usize]| {
        let zones = Some(zones.iter().copied().map(zone_id).collect());
        AlterAction::Change(PolicyChange {
            mode: Some(mode),
            zones,
            ..PolicyChange::default()
        })
    };
    fixture.switch_over(0, in_zones(Mode::Async, &[0, 1]));
    fixture.starve_last_zone();
    fixture.switch_over(0, in_zones(Mode::Sync, &[0, 1, LAST]));

    fixture.lose_first_two_zones();
    let plan = fixture.recover(None);

    let outlook = plan
        .keyspaces
        .iter()
        .find(|keyspace| keyspace.name == "data")
        .unwrap();
    assert_eq!(outlook.lost_shards, [ShardId(0), ShardId(1)]);
    assert_eq!(outlook.complete_at_ms, None);
}

#[test]
fn unfilled_replica_reports_no_old_key_as_absent() {
    let absent_keys = |unfilled_replica_serves| {
        let bugs = InjectedBugs {
            unfilled_replica_serves,
            ..InjectedBugs::default()
        };
        let mut fixture = Fixture::with_bugs(Topology::THREE_BY_ONE, Mode::Sync, bugs);
        fixture.starve_last_zone();
        fixture.switch_over(0, split(4));
        fixture.read_keys(LAST).1
    };

    assert_eq!(absent_keys(BugSwitch::default()), 0);
    assert_eq!(absent_keys(BugSwitch::ON), KEYS);
}

#[test]
fn sync_split_waits_for_a_slow_zone_and_names_it() {
    let mut fixture = Fixture::new(Topology::THREE_BY_ONE, Mode::Sync);
    for zone in [0, 1] {
        fixture
            .cluster
            .script
            .bandwidth
            .limit(zone, LAST, 200_000, u64::MAX);
    }

    fixture.request(0, split(4)).unwrap();
    fixture.cluster.run(4_000);
    let successor = fixture.keyspace().alter.unwrap().successor;
    assert_eq!(
        fixture.cluster.catalog().copies.incomplete_zones(successor),
        [zone_id(LAST)].into()
    );

    fixture.run_until("the switchover", |fixture| {
        fixture.keyspace().id == successor
    });
    fixture.run_until("the last copy", |fixture| {
        fixture.incomplete_zones().is_empty()
    });
    assert_eq!(fixture.read_keys(LAST), (KEYS, 0));
}

#[test]
fn old_copy_is_erased_once_the_new_one_is_complete() {
    for mode in [Mode::Sync, Mode::Snapshot] {
        let mut fixture = Fixture::new(Topology::THREE_BY_ONE, mode);
        fixture.starve_last_zone();
        fixture.switch_over(0, split(4));
        fixture.restart(LAST);
        assert_eq!(
            [0, 1, LAST].map(|zone| fixture.stores_original(zone)),
            [false, false, true]
        );

        fixture.cluster.intercept(|_| false);

        fixture.run_until("the erasure", |fixture| !fixture.stores_original(LAST));
        assert_eq!(fixture.read_keys(LAST), (KEYS, 0));
        assert!(fixture.cluster.catalog().copies.retained.is_empty());
    }
}

fn run_seed(seed: u64, mode: Mode, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        splits: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
}

/// Asserts that `checker` fails some seed with the bug that `plant` turns on, and passes it without.
fn expect_detected(mode: Mode, checker: &str, plant: impl Fn(&mut InjectedBugs) -> &mut BugSwitch) {
    let mut bugs = InjectedBugs::default();
    *plant(&mut bugs) = BugSwitch::ON;
    let is_detected = |seed: &u64| {
        run_seed(*seed, mode, bugs)
            .violation
            .is_some_and(|violation| violation.check == checker)
    };

    let seed = (1..=60).find(is_detected).unwrap();

    assert_eq!(
        run_seed(seed, mode, InjectedBugs::default()).failure_line(),
        None
    );
}

#[test]
fn early_erasure_of_an_old_mirror_is_detected() {
    expect_detected(Mode::Snapshot, "copies", |bugs| {
        &mut bugs.erase_retained_copies
    });
}

#[test]
fn early_erasure_of_an_old_replica_is_detected() {
    expect_detected(Mode::Sync, "copies", |bugs| &mut bugs.erase_retained_copies);
}
