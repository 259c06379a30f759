//! Schedules for follower commit, and for views that open while followers acknowledge writes.

use meridian_core::api::request::{LocalRequest, ReadLevel, Request, Response};
use meridian_core::catalog::shard_of;
use meridian_core::catalog::wan_settings::ReadLeases::Off;
use meridian_core::config::InjectedBugs;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::wan::requests::get;

use super::schedule::{KEY, Kind, Schedule, check, kind};

#[test]
fn follower_does_not_acknowledge_a_write_that_the_leader_has_not_stored() {
    check(InjectedBug::ReportBeforeFsync, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        run.cluster.intercept(|message| message.to == 2);
        run.cluster.nodes[0].fsyncs_before_crash = Some(0);
        !run.is_put_acked(1, 300)
    });
}

#[test]
fn report_of_an_earlier_leader_commits_nothing() {
    check(InjectedBug::ReportOfOldTerm, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        run.cluster
            .intercept(|message| message.from == 0 || message.to == 0);
        for _ in 0..10 {
            run.start_put(0);
        }
        run.cluster.run(4_000);
        let leader = run
            .cluster
            .leader(1, run.keyspace, shard_of(KEY.as_bytes(), 2))
            .unwrap();
        let follower = 3 - leader;
        let before = run.commit_index(follower);
        run.cluster.nodes[leader].fsyncs_before_crash = Some(0);
        run.start_put(leader);
        run.cluster.run(100);
        run.cluster.release(|message| kind(message) == Kind::Stored);
        run.commit_index(follower) == before
    });
}

#[test]
fn read_at_the_leader_includes_a_write_that_only_a_follower_has_acknowledged() {
    check(InjectedBug::ReadIndexAtCommit, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        run.cluster.intercept(|message| kind(message) == Kind::Ack);
        assert!(run.is_put_acked(1, 60));
        run.stays_fresh(0, 200)
    });
}

#[test]
fn follower_does_not_commit_a_membership_change() {
    check(InjectedBug::CommitAcrossConfChange, |bugs| {
        let mut run = Schedule::with_nodes(2, Off, bugs);
        let replicas = run.replicas();
        run.drain_until(replicas[2], 3, |_| false);
        run.cluster.intercept(|message| kind(message) == Kind::Ack);
        run.cluster.run(100);
        run.commit_index(replicas[1]) <= run.commit_index(replicas[0])
    });
}

#[test]
fn write_to_a_locked_key_succeeds_after_the_transaction() {
    check(InjectedBug::FollowerAnswersLocked, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        run.start_transaction();
        run.is_put_acked(1, 800)
    });
}

#[test]
fn view_includes_a_write_that_only_a_follower_has_acknowledged() {
    check(InjectedBug::ViewPinsEarly, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        assert!(run.is_put_acked(1, 60));
        let keyspace = run.keyspace;
        let Ok(Response::ViewOpened(view)) = run
            .cluster
            .call(0, Request::Local(LocalRequest::ViewOpen { keyspace }))
        else {
            panic!("no view")
        };
        let id = run.cluster.submit(
            0,
            get(
                keyspace,
                KEY,
                ReadLevel::View {
                    id: view.id,
                    node: view.pins[0],
                },
            ),
        );
        run.returns(id, "new", 10)
    });
}

/// Pins a view at the leaders, and intercepts its confirmation.
fn with_unconfirmed_view(bugs: InjectedBugs) -> Schedule {
    let mut run = Schedule::new(Off, bugs);
    run.cluster.submit(
        2,
        Request::Local(LocalRequest::ViewOpen {
            keyspace: run.keyspace,
        }),
    );
    run.cluster.run(80);
    run.cluster
        .intercept(|message| message.from == 2 && kind(message) == Kind::Forward);
    run
}

#[test]
fn follower_acknowledges_no_write_while_a_view_opens() {
    check(InjectedBug::ViewWithoutFence, |bugs| {
        !with_unconfirmed_view(bugs).is_put_acked(1, 300)
    });
}

#[test]
fn follower_returns_no_later_write_while_a_view_opens() {
    check(InjectedBug::FenceLeaksCommit, |bugs| {
        let mut run = with_unconfirmed_view(bugs);
        run.start_put(0);
        run.cluster.run(100);
        !run.reads(1, "new", 250)
    });
}
