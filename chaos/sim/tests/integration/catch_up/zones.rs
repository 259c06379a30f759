//! Tests that a zone of an `async` keyspace catches up under load.

use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};

use super::*;

fn rounds(fixture: &Fixture) -> usize {
    fixture.count_notices(|notice| {
        matches!(notice, OperatorNotice::AntiEntropyStarted { group } if group.keyspace == fixture.keyspace)
    })
}

#[test]
fn backlog_drains_although_each_round_trip_adds_more_than_the_initial_window() {
    let load = Load::new(200, 15_000);
    let mut fixture = Fixture::new(2, Mode::Async, WanCluster::default_bounds());
    fixture.run(load, 1);

    fixture.partition(1, load, 4);
    assert!(fixture.catches_up(1, load, 4));
    assert_eq!(rounds(&fixture), 0);
}

/// Returns a cluster whose second zone has missed writes to every hundredth of 20,000 keys, and needs
/// anti-entropy for them.
fn with_scattered_changes(bugs: InjectedBugs) -> Fixture {
    let bounds = ConfigurableLimits {
        outbox_bytes_max: 10_000,
        watch_bytes: 0,
        is_outbox_elastic: false,
        ..WanCluster::default_bounds()
    };
    let mut fixture = Fixture::with_bugs(2, Mode::Async, bounds, bugs);
    fixture.run(Load::new(5_000, 100), 4);
    fixture.cluster.run(5_000);

    fixture
        .cluster
        .intercept(|envelope| envelope.from != envelope.to);
    for number in (0..20_000).step_by(100) {
        let write = put(
            &mut fixture.cluster,
            fixture.keyspace,
            &key(number),
            vec![1; 100],
        );
        fixture.cluster.submit(0, Request::from(write));
    }
    fixture.cluster.run(8_000);
    fixture.cluster.intercept(|_| false);
    fixture
}

fn received_changes(fixture: &mut Fixture) -> usize {
    let is_changed = |number: &u64| {
        let read = get(fixture.keyspace, &key(*number), ReadLevel::Eventual);
        value_of(&fixture.cluster.call(1, read).unwrap()).unwrap()[0] == 1
    };
    (0..20_000).step_by(100).filter(is_changed).count()
}

#[test]
fn anti_entropy_sends_only_the_keys_that_differ() {
    let mut fixture = with_scattered_changes(InjectedBugs::default());
    let traffic = |fixture: &Fixture| fixture.bytes_sent_to(0) + fixture.bytes_sent_to(1);
    let before = traffic(&fixture);
    fixture.cluster.run(4_000);

    assert_eq!((received_changes(&mut fixture), rounds(&fixture)), (200, 1));
    let sent = traffic(&fixture) - before;
    assert!(sent < 500_000, "{sent}");
}

#[test]
fn request_for_anti_entropy_is_ignored_only_right_after_a_round() {
    let mut fixture = with_scattered_changes(InjectedBugs::default());
    fixture.cluster.intercepted.clear();
    fixture.cluster.intercept(|envelope| {
        matches!(&envelope.message, PeerMessage::Replication { body, .. } if *body == ReplicationMessage::NeedsAntiEntropy)
    });
    fixture.cluster.run(3_000);
    let request = fixture.cluster.intercepted.pop().unwrap();

    fixture.cluster.deliver(request.clone());
    assert!((0..100).any(|_| {
        fixture.cluster.run(50);
        fixture.count_notices(|notice| matches!(notice, OperatorNotice::AntiEntropyFinished { .. }))
            > 0
    }));

    for expected in [1, 2] {
        fixture.cluster.deliver(request.clone());
        fixture.cluster.run(3_000);
        assert_eq!(rounds(&fixture), expected);
    }
}

#[test]
fn difference_that_anti_entropy_omits_is_never_repaired() {
    let mut fixture = with_scattered_changes(
        meridian_sim::injected_bugs::InjectedBug::OmitLastDifference.switches(),
    );
    fixture.cluster.run(10_000);
    assert!(received_changes(&mut fixture) < 200);
}

#[test]
fn sender_reports_a_backlog_only_while_the_zone_is_connected_and_behind() {
    let load = Load::new(100, 2_000);
    let mut fixture = Fixture::new(2, Mode::Async, WanCluster::default_bounds());
    fixture.limit_links_to(1, 4_000_000);
    fixture.run(load, 2);
    assert_eq!(fixture.status(0).backlogs.catch_ups, []);
    fixture.partition(1, load, 15);
    assert_eq!(fixture.status(0).backlogs.catch_ups, []);

    let mut queued_after = |seconds| {
        fixture.run(load, seconds);
        fixture
            .status(0)
            .backlogs
            .catch_ups
            .first()
            .map(|catch_up| catch_up.queued_bytes)
    };
    let (first, second, last) = (queued_after(2), queued_after(3), queued_after(20));
    assert!(
        first > second && second > last && last.is_none(),
        "{first:?} {second:?} {last:?}"
    );
}

#[test]
fn zone_needs_one_round_of_anti_entropy_and_none_if_the_outbox_is_elastic() {
    let load = Load::new(100, 6_000);
    for (is_outbox_elastic, catch_up_bytes, expected) in [
        (true, 64 << 20, 0..=0),
        (false, 64 << 20, 1..=1),
        (false, 0, 2..=usize::MAX),
    ] {
        let bounds = ConfigurableLimits {
            outbox_bytes_max: 1 << 20,
            watch_bytes: 0,
            is_outbox_elastic,
            catch_up_bytes,
            ..WanCluster::default_bounds()
        };
        let mut fixture = Fixture::new(2, Mode::Async, bounds);
        fixture.limit_links_to(1, 8_000_000);
        fixture.run(load, 1);

        fixture.partition(1, load, 12);
        let has_caught_up = fixture.catches_up(1, load, 50);
        assert!(
            expected.contains(&rounds(&fixture)),
            "{expected:?}: {}",
            rounds(&fixture)
        );
        assert!(has_caught_up || catch_up_bytes == 0);
    }
}
