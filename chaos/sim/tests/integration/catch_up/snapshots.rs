//! Tests that a replica has a usable copy at every point of a Raft snapshot's transfer.

use std::ops::ControlFlow;

use meridian_core::api::catch_up::{CatchUp, CatchUpMethod};
use meridian_core::api::inputs_outputs::Input;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::{PeerMessage, RaftSnapshotMessage};
use meridian_core::ids::{NodeId, ShardId};
use meridian_core::limits::{VIEW_IDLE_MS_MAX, VIEW_LINGER_MS_MAX};
use meridian_core::store::keys::StagedSnapshotKey;
use meridian_storage::{Batch, Durability, Engine as _, Read as _};

use super::*;
use crate::scripted_recovery::recover_without_first_two_zones;

const LAST: usize = 2;
const OLD_KEYS: u64 = 100;
const NEW_KEYS: u64 = 300;

/// Returns a cluster whose last replica is stopped, has the old keys, and needs a snapshot for the new ones.
fn stopped_fixture() -> Fixture {
    let bounds = ConfigurableLimits {
        log_entries_max: 48,
        catch_up_bytes: 0,
        watch_bytes: 0,
        snapshot_page_bytes: 50_000,
        ..WanCluster::default_bounds()
    };
    let mut fixture = Fixture::new(3, Mode::Sync, bounds);
    fixture.run(Load::new(OLD_KEYS, 2_000), 1);
    fixture.cluster.run(1_000);
    fixture.cluster.stop(LAST);
    fixture.run(Load::new(NEW_KEYS, 2_000), 1);
    fixture.cluster.run(1_000);
    fixture
}

/// Returns a cluster whose last replica has the old keys, and all pages of a snapshot but the last.
fn fixture() -> Fixture {
    let mut fixture = stopped_fixture();
    let keyspace = fixture.keyspace;
    fixture.cluster.intercept(move |envelope| {
        matches!(&envelope.message, PeerMessage::RaftSnapshot { group, body: RaftSnapshotMessage::Page { done: true, .. } }
            if group.keyspace == keyspace)
    });
    fixture.cluster.start(LAST);
    fixture.cluster.run(4_000);
    assert!(staged_pages(&mut fixture).len() > 10);
    fixture
}

fn staged_pages(fixture: &mut Fixture) -> Vec<Vec<u8>> {
    let (from, to) = StagedSnapshotKey::all(fixture.status(LAST).group);
    let mut keys = Vec::new();
    let mut collect = |key: &[u8], _: &[u8]| {
        keys.push(key.to_vec());
        ControlFlow::Continue(())
    };
    fixture.cluster.nodes[LAST]
        .engine
        .scan(&from, &to, &mut collect)
        .unwrap();
    keys
}

fn stored_writes(fixture: &mut Fixture) -> u64 {
    let place = fixture.status(LAST).group.into();
    let store = &*fixture.cluster.nodes[LAST].engine;
    let load = |number| {
        meridian_core::shard::records::versions::load(store, place, key(number).as_bytes())
    };
    (0..fixture.writes)
        .map(|number| u64::from(load(number).unwrap().has_live()))
        .sum()
}

fn finish(fixture: &mut Fixture) {
    fixture.cluster.intercept(|_| false);
    fixture.cluster.run(15_000);
    assert!(fixture.has_write(LAST, OLD_KEYS + NEW_KEYS - 1));
    assert_eq!(stored_writes(fixture), OLD_KEYS + NEW_KEYS);
    assert!(staged_pages(fixture).is_empty() && !fixture.status(LAST).backlogs.has_erased_copy);
}

/// Ends the transfer, and returns whether that took more than the last pages.
fn is_sent_again(fixture: &mut Fixture) -> bool {
    let before = fixture.bytes_sent_to(LAST);
    finish(fixture);
    fixture.bytes_sent_to(LAST) - before > 600_000
}

#[test]
fn follower_that_stalls_on_the_last_page_continues_unless_the_view_has_expired() {
    for (silent_ms, has_expired) in [(VIEW_LINGER_MS_MAX, false), (VIEW_IDLE_MS_MAX, true)] {
        let mut fixture = fixture();
        fixture
            .cluster
            .intercept(|envelope| (envelope.from == LAST) != (envelope.to == LAST));
        fixture.cluster.run(silent_ms + 1_000);

        assert_eq!(is_sent_again(&mut fixture), has_expired);
    }
}

#[test]
fn view_closes_early_if_a_responsive_follower_no_longer_fetches_it() {
    let mut fixture = fixture();
    fixture
        .cluster
        .intercept(|envelope| matches!(envelope.message, PeerMessage::RaftSnapshot { .. }));
    fixture.cluster.run(VIEW_LINGER_MS_MAX + 1_000);

    assert!(is_sent_again(&mut fixture));
}

#[test]
fn follower_that_restarts_before_its_first_request_is_soon_offered_another_snapshot() {
    let mut fixture = stopped_fixture();
    fixture
        .cluster
        .intercept(|envelope| matches!(envelope.message, PeerMessage::RaftSnapshot { .. }));
    fixture.cluster.start(LAST);
    fixture.cluster.run(2_000);
    assert!(!fixture.cluster.intercepted.is_empty());

    fixture.cluster.start(LAST);
    fixture.cluster.intercepted.clear();
    finish(&mut fixture);
}

#[test]
fn old_copy_survives_a_download_and_a_restart_during_it() {
    let mut fixture = fixture();
    assert!(fixture.has_write(LAST, 0) && !fixture.has_write(LAST, OLD_KEYS));

    fixture.cluster.start(LAST);
    assert!(staged_pages(&mut fixture).is_empty());
    assert_eq!(stored_writes(&mut fixture), OLD_KEYS);
    finish(&mut fixture);
}

/// Loses the other two zones, and recovers from the last. Returns the shards that the plan lists as lost.
fn recover_from_last_zone(fixture: &mut Fixture) -> Vec<ShardId> {
    let cluster = &mut fixture.cluster;
    cluster.stop(0);
    cluster.stop(1);
    cluster.intercepted.clear();
    cluster.intercept(|_| false);
    cluster.run(35_000);

    let plan = recover_without_first_two_zones(cluster, LAST, None);
    recover_without_first_two_zones(cluster, LAST, Some(plan.id));
    cluster.run(2_000);

    let mut outlooks = plan.keyspaces.into_iter();
    let outlook = outlooks.find(|keyspace| keyspace.name == "data");
    outlook.unwrap().lost_shards
}

#[test]
fn recovery_from_a_zone_that_is_downloading_a_snapshot_keeps_its_old_keys() {
    let mut fixture = fixture();

    assert_eq!(recover_from_last_zone(&mut fixture), []);

    assert!((0..OLD_KEYS).all(|number| fixture.has_write(LAST, number)));
}

#[test]
fn recovery_plan_lists_a_shard_whose_copy_was_erased_for_a_snapshot_as_lost() {
    let mut fixture = fixture();
    erase_for_lack_of_space(&mut fixture);

    assert_eq!(recover_from_last_zone(&mut fixture), [ShardId(0)]);
}

#[test]
fn installation_resumes_after_any_crash_without_the_leader() {
    for fsyncs in [1, 2, 9] {
        let mut fixture = fixture();
        fixture.cluster.nodes[LAST].fsyncs_before_crash = Some(fsyncs);
        fixture.cluster.release(|_| true);
        fixture.cluster.intercept(|envelope| envelope.to == LAST);

        fixture.cluster.start(LAST);
        assert_eq!(fixture.cluster.nodes[LAST].fsyncs_before_crash, None);
        assert_eq!(stored_writes(&mut fixture), OLD_KEYS + NEW_KEYS);
        finish(&mut fixture);
    }
}

#[test]
fn lost_page_is_reported_and_replaced_by_another_snapshot() {
    let mut fixture = fixture();
    let mut batch = Batch::new();
    batch.delete(staged_pages(&mut fixture).remove(3));
    fixture.cluster.nodes[LAST]
        .engine
        .write(&batch, Durability::Synced)
        .unwrap();

    fixture.cluster.release(|_| true);
    assert_eq!(
        fixture.cluster.script.violation.take().unwrap().check,
        "damage"
    );
    finish(&mut fixture);
}

fn erase_for_lack_of_space(fixture: &mut Fixture) {
    fixture.cluster.start(LAST);
    let (node, condition) = (NodeId(3), NodeCondition::DiskTight);
    fixture
        .cluster
        .input(LAST, Input::NodeCondition { node, condition });
    fixture.cluster.run(9_000);
}

#[test]
fn replica_that_is_short_of_space_erases_its_copy_first_and_reports_it() {
    let mut fixture = fixture();
    erase_for_lack_of_space(&mut fixture);

    assert!(staged_pages(&mut fixture).is_empty());
    assert!(fixture.status(LAST).backlogs.has_erased_copy);
    finish(&mut fixture);
}

#[test]
fn leader_reports_the_progress_of_a_snapshot_and_then_of_the_log() {
    let bounds = ConfigurableLimits {
        snapshot_page_bytes: 50_000,
        watch_bytes: 0,
        ..WanCluster::default_bounds()
    };
    let mut fixture = Fixture::new(3, Mode::Sync, bounds);
    fixture.run(Load::new(500, 2_000), 4);
    fixture.limit_links_to(LAST, 4_000_000);
    fixture.cluster.wipe(LAST);

    let mut samples: Vec<CatchUp> = Vec::new();
    for _ in 0..40 {
        fixture.run(Load::new(100, 2_000), 1);
        samples.extend(fixture.status(0).backlogs.catch_ups);
    }
    let of = |method| samples.iter().filter(move |sample| sample.method == method);
    let copied: Vec<u64> = of(CatchUpMethod::Snapshot)
        .map(|sample| sample.copy.copied_bytes)
        .collect();
    assert!(
        copied.is_sorted() && copied.last() > Some(&3_000_000),
        "{copied:?}"
    );
    let queued: Vec<u64> = of(CatchUpMethod::Log)
        .map(|sample| sample.queued_bytes)
        .collect();
    assert!(queued.first() > queued.last(), "{queued:?}");
    assert_eq!(fixture.status(0).backlogs.catch_ups, []);
}
