//! Tests that a replica of a `sync` shard catches up under load.

use meridian_core::ids::ShardId;

use super::*;

const LOAD: Load = Load::new(100, 2_000);

/// The zone whose replica falls behind.
const LAST: usize = 2;

/// Returns a cluster whose Raft logs keep half a second of the load in memory.
fn fixture(catch_up_bytes: u64) -> Fixture {
    let bounds = ConfigurableLimits {
        log_entries_max: 48,
        catch_up_bytes,
        ..WanCluster::default_bounds()
    };
    Fixture::new(3, Mode::Sync, bounds)
}

fn snapshots(fixture: &Fixture) -> usize {
    fixture.count_notices(|notice| {
        matches!(notice, OperatorNotice::SnapshotInstalled { group, .. } if group.keyspace == fixture.keyspace)
    })
}

#[test]
fn absent_replica_catches_up_from_the_log_unless_the_disk_budget_is_exceeded() {
    for (catch_up_bytes, needs_snapshot) in [(8 << 20, false), (1 << 20, true)] {
        let mut fixture = fixture(catch_up_bytes);
        fixture.cluster.stop(LAST);
        fixture.run(LOAD, 15);
        assert!(fixture.status(0).log_entries < 100);

        fixture.cluster.start(LAST);
        assert!(fixture.catches_up(LAST, LOAD, 15));
        assert_eq!(snapshots(&fixture), usize::from(needs_snapshot));
    }
}

#[test]
fn stalled_reads_of_the_leader_delay_a_catch_up_but_no_write() {
    for (catch_up_bytes, needs_snapshot) in [(8 << 20, false), (2 << 20, true)] {
        let mut fixture = fixture(catch_up_bytes);
        fixture.cluster.stop(LAST);
        fixture.run(LOAD, 15);

        fixture.cluster.nodes[0].engine.hold_background_reads(true);
        fixture.cluster.start(LAST);
        let start = fixture.bytes_sent_to(LAST);
        fixture.run(LOAD, 4);
        assert!(fixture.catches_up(1, LOAD, 1));
        let sent = fixture.bytes_sent_to(LAST) - start;
        assert!(sent < 200_000, "{sent}");

        fixture.cluster.nodes[0].engine.hold_background_reads(false);
        assert!(fixture.catches_up(LAST, LOAD, 5));
        assert_eq!(snapshots(&fixture), usize::from(needs_snapshot));
    }
}

/// Each read outlasts the retry of a page request, and several more chunks of the log are due to spill meanwhile.
#[test]
fn replica_catches_up_although_each_read_takes_a_second() {
    let load = Load::new(100, 7_000);
    for is_wiped in [false, true] {
        let mut fixture = fixture(64 << 20);
        fixture.cluster.stop(LAST);
        fixture.run(load, 5);
        if is_wiped {
            fixture.cluster.wipe(LAST);
        } else {
            fixture.cluster.start(LAST);
        }

        assert!((0..40).any(|_| {
            fixture.cluster.nodes[0].engine.hold_background_reads(true);
            fixture.catches_up(LAST, load, 1)
        }));
        assert_eq!(snapshots(&fixture), usize::from(is_wiped));
    }
}

#[test]
fn member_with_a_round_trip_of_entries_in_flight_has_caught_up_but_a_slow_one_has_not() {
    let load = Load::new(1_000, 100);
    let mut fixture = Fixture::new(3, Mode::Sync, WanCluster::default_bounds());
    let missing_replicas = |fixture: &mut Fixture| {
        fixture.run(load, 3);
        match fixture
            .cluster
            .call(0, Request::Local(LocalRequest::ReplicaHealth))
        {
            Ok(Response::ReplicaHealth(health)) => health.missing.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(missing_replicas(&mut fixture), 0);

    fixture.limit_links_to(LAST, 1_000_000);
    assert_eq!(missing_replicas(&mut fixture), 1);
}

#[test]
fn log_is_sent_once_at_the_pace_of_a_slow_link_and_again_after_a_loss() {
    for log_entries_max in [48, 4_096] {
        let bounds = ConfigurableLimits {
            log_entries_max,
            ..WanCluster::default_bounds()
        };
        let mut fixture = Fixture::new(3, Mode::Sync, bounds);
        fixture.cluster.stop(LAST);
        fixture.run(Load::new(300, 50_000), 2);
        fixture.limit_links_to(LAST, 8_000_000);
        fixture.cluster.run(2_000);

        let start = fixture.bytes_sent_to(LAST);
        fixture.cluster.start(LAST);
        fixture.cluster.run(8_000);
        let sent = fixture.bytes_sent_to(LAST) - start;
        assert!((8_000_000..19_000_000).contains(&sent), "{sent}");

        fixture.cluster.intercept(|envelope| {
            meridian_core::api::message_size::estimate_size(&envelope.message) > 50_000
        });
        fixture.cluster.run(12_000);
        fixture.cluster.intercept(|_| false);
        fixture.cluster.run(45_000);
        assert!(fixture.has_write(LAST, 599));
        assert_eq!(snapshots(&fixture), 0);
    }
}

#[test]
fn retained_log_survives_restarts_and_a_change_of_leader() {
    let mut fixture = fixture(8 << 20);
    fixture.cluster.stop(LAST);
    fixture.run(LOAD, 10);
    fixture.cluster.start(1);
    fixture.run(LOAD, 3);

    fixture.cluster.stop(0);
    fixture.cluster.start(LAST);
    fixture.cluster.run(10_000);
    assert!(fixture.has_write(LAST, 900));
    assert_eq!(snapshots(&fixture), 0);
}

#[test]
fn snapshot_that_outlasts_the_log_in_memory_is_sent_once() {
    for (catch_up_bytes, is_sent_once) in [(8 << 20, true), (0, false)] {
        let mut fixture = fixture(catch_up_bytes);
        fixture.run(Load::new(100, 50_000), 1);
        fixture.limit_links_to(LAST, 16_000_000);
        fixture.cluster.wipe(LAST);

        fixture.run(LOAD, 30);
        assert_eq!(
            snapshots(&fixture) == 1,
            is_sent_once,
            "{}",
            snapshots(&fixture)
        );
        assert!(!is_sent_once || fixture.catches_up(LAST, LOAD, 1));
    }
}

#[test]
fn snapshot_has_several_pages_in_flight_and_sends_each_once() {
    let mut fixture = fixture(8 << 20);
    fixture.run(Load::new(100, 100_000), 2);
    fixture.cluster.run(3_000);
    fixture.cluster.wipe(LAST);

    let (start, mut largest_burst) = (fixture.bytes_sent_to(LAST), 0);
    for _ in 0..200 {
        let before = fixture.bytes_sent_to(LAST);
        fixture.cluster.run(100);
        largest_burst = largest_burst.max(fixture.bytes_sent_to(LAST) - before);
    }
    assert!(fixture.has_write(LAST, 199));
    assert!(
        (4 << 20..10 << 20).contains(&largest_burst),
        "{largest_burst}"
    );
    // The shard has each value twice: in its key, and in the history for watches.
    let sent = fixture.bytes_sent_to(LAST) - start;
    assert!(sent < 42_000_000, "{sent}");
}

#[test]
fn snapshot_slows_down_while_compactions_are_behind_but_is_sent_once() {
    let mut fixture = fixture(8 << 20);
    fixture.run(Load::new(100, 100_000), 2);
    fixture.cluster.run(3_000);
    fixture.cluster.wipe(LAST);
    fixture.cluster.nodes[LAST]
        .engine
        .set_compaction_behind(true);

    let (start, load) = (fixture.bytes_sent_to(LAST), Load::new(10, 100));
    fixture.run(load, 20);
    assert_eq!(snapshots(&fixture), 0);

    assert!(fixture.catches_up(LAST, load, 200));
    assert_eq!(snapshots(&fixture), 1);
    let sent = fixture.bytes_sent_to(LAST) - start;
    assert!(sent < 48_000_000, "{sent}");
}

#[test]
fn leader_follows_its_clients_only_after_it_has_sent_a_snapshot() {
    let mut fixture = fixture(8 << 20);
    let spec = KeyspaceSpec {
        home: None,
        ..KeyspaceSpec::SYNC
    };
    // Between close zones, the leader moves to the one that writes most.
    fixture.cluster.script.delay_ms = |_, _| 1;
    fixture.keyspace = spec.create(&mut fixture.cluster, "roaming").unwrap();
    let leader = |fixture: &Fixture| fixture.cluster.leader(1, fixture.keyspace, ShardId(0));
    fixture.run(Load::new(10, 20_000), 40);
    assert_eq!(leader(&fixture), Some(0));

    fixture.limit_links_to(LAST, 2_000_000);
    fixture.cluster.wipe(LAST);
    fixture.cluster.run(10_000);
    fixture.client = 1;
    fixture.run(Load::new(20, 100), 30);
    assert_eq!((snapshots(&fixture), leader(&fixture)), (0, Some(0)));

    fixture.run(Load::new(20, 100), 90);
    assert_eq!((snapshots(&fixture), leader(&fixture)), (1, Some(1)));
}
