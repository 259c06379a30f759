//! Tests that a replica has a usable copy at every point of a Raft snapshot's transfer.

use std::ops::ControlFlow;

use meridian_core::api::catch_up::{CatchUp, CatchUpMethod};
use meridian_core::api::inputs_outputs::Input;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::{PeerMessage, RaftSnapshotMessage};
use meridian_core::api::request::{AlterAction, KeyspaceAlter};
use meridian_core::config::BugSwitch;
use meridian_core::ids::{NodeId, ShardId};
use meridian_core::limits::{VIEW_IDLE_MS_MAX, VIEW_LINGER_MS_MAX};
use meridian_core::store::keys::StagedSnapshotKey;
use meridian_sim::node::{node_id, zone_id};
use meridian_storage::{Batch, Durability, Engine as _, Read as _};

use super::*;
use crate::scripted_recovery::recover_without_first_two_zones;

const LAST: usize = 2;
const OLD_KEYS: u64 = 100;
const NEW_KEYS: u64 = 300;

/// Returns a cluster whose last replica is stopped, has the old keys, and needs a snapshot for the new ones.
fn stopped_fixture(bugs: InjectedBugs) -> Fixture {
    let bounds = ConfigurableLimits {
        log_entries_max: 48,
        catch_up_bytes: 0,
        watch_bytes: 0,
        snapshot_page_bytes: 50_000,
        ..WanCluster::default_bounds()
    };
    let mut fixture = Fixture::with_bugs(3, Mode::Sync, bounds, bugs);
    fixture.run(Load::new(OLD_KEYS, 2_000), 1);
    fixture.cluster.run(1_000);
    fixture.cluster.stop(LAST);
    fixture.run(Load::new(NEW_KEYS, 2_000), 1);
    fixture.cluster.run(1_000);
    fixture
}

/// Returns a cluster whose last replica has the old keys, and all pages of a snapshot but the last.
fn fixture() -> Fixture {
    fixture_with(InjectedBugs::default())
}

fn fixture_with(bugs: InjectedBugs) -> Fixture {
    let mut fixture = stopped_fixture(bugs);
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
    let mut fixture = stopped_fixture(InjectedBugs::default());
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

fn take_last_page(fixture: &mut Fixture) -> Input {
    let envelope = fixture.cluster.intercepted.remove(0);
    Input::Peer {
        from: node_id(envelope.from),
        message: envelope.message,
    }
}

#[test]
fn split_keeps_the_copy_of_a_replica_that_is_installing_a_snapshot() {
    let mut fixture = fixture();
    let page = take_last_page(&mut fixture);
    fixture.cluster.drive(LAST, 0, vec![page], 2);
    let paused = fixture.cluster.nodes[LAST].core.take();

    let original = fixture.keyspace;
    let split = KeyspaceAlter {
        name: "data".to_owned(),
        request: AlterAction::Split { shards: 2 },
        local_zone: zone_id(0),
    };
    fixture.cluster.intercept(|_| false);
    fixture.cluster.run(5_000);
    fixture.cluster.call(0, Request::from(split)).unwrap();
    fixture.cluster.run(20_000);
    fixture.keyspace = fixture.cluster.catalog().keyspace_named("data").unwrap().id;
    assert_ne!(fixture.keyspace, original);

    // The replica learns of the split before it has installed another page, and its successors get no data.
    let catalog = fixture.cluster.catalog();
    fixture.cluster.intercept(move |envelope| {
        matches!(&envelope.message, PeerMessage::Raft { group, .. } if envelope.to == LAST && group.keyspace > original)
    });
    fixture.cluster.nodes[LAST].core = paused;
    fixture.cluster.input(LAST, Input::Catalog(catalog));
    fixture.cluster.run(5_000);

    assert_eq!(recover_from_last_zone(&mut fixture), []);
    assert!((0..OLD_KEYS + NEW_KEYS).all(|number| fixture.has_write(LAST, number)));
}

/// Returns whether a read finds an old key, if it is admitted in the turn that erases the old state.
fn finds_old_key_at_installation(read_after_erase: BugSwitch) -> bool {
    let mut fixture = fixture_with(InjectedBugs {
        read_after_erase,
        ..InjectedBugs::default()
    });
    let page = take_last_page(&mut fixture);
    let read = get(fixture.keyspace, &key(OLD_KEYS - 1), ReadLevel::Eventual);
    let (id, read) = fixture.cluster.next_request(LAST, read, 1_000);

    fixture.cluster.drive(LAST, 0, vec![read, page], 1);

    let response = fixture.cluster.take_response(id).unwrap().unwrap();
    value_of(&response).is_some()
}

#[test]
fn read_that_is_admitted_as_the_installation_begins_sees_the_old_keys() {
    assert!(finds_old_key_at_installation(BugSwitch::default()));
    assert!(!finds_old_key_at_installation(BugSwitch::ON));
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
