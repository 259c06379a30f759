//! Schedules for read leases.

use meridian_core::Input;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::catalog::wan_settings::ReadLeases::{All, Leader};
use meridian_core::config::InjectedBugs;
use meridian_core::scripted::Envelope;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::node::node_id;

use super::schedule::{Kind, Schedule, check, is_raft, kind};

#[test]
fn lease_read_waits_for_an_unapplied_write_to_its_key() {
    check(InjectedBug::LeaseIgnoresPending, |bugs| {
        let mut run = Schedule::new(Leader, bugs);
        run.acquire_lease(0);
        assert!(run.is_put_acked(1, 60));
        run.reads(0, "new", 30)
    });
}

#[test]
fn lease_read_waits_for_an_unapplied_prepare_of_its_key() {
    check(InjectedBug::PrepareTouchesNothing, |bugs| {
        let mut run = Schedule::new(All, bugs);
        run.cluster.script.delay_ms = |_, _| 10;
        run.acquire_lease(2);
        run.cluster.intercept(|message| {
            message.to == 2 && matches!(kind(message), Kind::Stored | Kind::OtherRaft)
        });
        let id = run.start_transaction();
        run.cluster.await_response(id, 100).unwrap().unwrap();
        !run.reads(2, "old", 0)
    });
}

/// Gives the leader a lease from the third node only, and makes it transfer leadership without
/// learning of the new term.
fn with_deposed_holder(bugs: InjectedBugs) -> Schedule {
    let is_poll_of_second = |message: &Envelope| message.to == 1 && kind(message) == Kind::Poll;
    let mut run = Schedule::new(Leader, bugs);
    run.cluster.intercept(is_poll_of_second);
    run.acquire_lease(0);
    run.cluster.intercept(move |message| {
        is_poll_of_second(message) || (message.to == 0 && is_raft(message))
    });
    run.cluster.input(
        0,
        Input::NodeCondition {
            node: node_id(0),
            condition: NodeCondition::Stopping,
        },
    );
    run
}

#[test]
fn new_leader_commits_nothing_without_the_old_one_until_its_lease_ends() {
    check(InjectedBug::PromiseEndsWithTerm, |bugs| {
        with_deposed_holder(bugs).stays_fresh(0, 1_000)
    });
}

#[test]
fn restarted_grantor_respects_the_leases_that_it_has_forgotten() {
    check(InjectedBug::PromiseLostInRestart, |bugs| {
        let mut run = with_deposed_holder(bugs);
        run.cluster.run(150);
        run.cluster.start(2);
        run.stays_fresh(0, 1_000)
    });
}

#[test]
fn lease_is_valid_only_once_the_holder_has_the_grantors_log() {
    check(InjectedBug::LeaseWithoutFloor, |bugs| {
        let mut run = Schedule::new(All, bugs);
        run.cluster
            .intercept(|message| message.to == 2 && kind(message) == Kind::Append);
        assert!(run.is_put_acked(0, 60));
        run.stays_fresh(2, 300)
    });
}

#[test]
fn delayed_grant_does_not_extend_the_lease() {
    check(InjectedBug::LeaseTimedFromReply, |bugs| {
        let mut run = Schedule::new(All, bugs);
        run.start_get(2);
        run.cluster.run(75);
        run.cluster.intercept(|message| {
            kind(message) == Kind::Poll || (message.to == 2 && kind(message) != Kind::OtherRaft)
        });
        assert!(run.is_put_acked(0, 700));
        run.cluster
            .release(|message| kind(message) == Kind::PollResponse);
        run.stays_fresh(2, 10)
    });
}

#[test]
fn lease_of_a_slow_clock_ends_before_the_promise_of_a_fast_one() {
    check(InjectedBug::LeaseWithoutMargin, |bugs| {
        let mut run = Schedule::new(All, bugs);
        run.cluster.script.delay_ms = |_, _| 1;
        (
            run.cluster.nodes[0].clock_percent,
            run.cluster.nodes[2].clock_percent,
        ) = (105, 95);
        run.acquire_lease(2);
        run.cluster.intercept(|message| {
            message.from == 2 || (message.to == 2 && kind(message) != Kind::OtherRaft)
        });
        run.start_put(0);
        run.stays_fresh(2, 700)
    });
}

#[test]
fn follower_commits_nothing_that_a_lease_holder_is_missing() {
    check(InjectedBug::FollowerIgnoresHolders, |bugs| {
        let mut run = Schedule::new(All, bugs);
        run.acquire_lease(2);
        run.cluster.intercept(|message| message.to == 2);
        run.start_put(1);
        run.stays_fresh(2, 700)
    });
}

#[test]
fn grant_of_a_removed_voter_is_not_a_lease() {
    check(InjectedBug::PollSurvivesConfChange, |bugs| {
        let mut run = Schedule::with_nodes(2, Leader, bugs);
        let [leader, _, leaving] = run.replicas()[..] else {
            panic!("not three replicas")
        };
        let is_other_poll =
            move |message: &Envelope| kind(message) == Kind::Poll && message.to != leaving;
        run.cluster.intercept(is_other_poll);
        run.acquire_lease(leader);
        run.drain_until(leaving, 3, is_other_poll);
        run.cluster.run(30);
        !run.reads(leader, "old", 0)
    });
}

#[test]
fn holder_that_receives_nothing_stalls_writes_only_once() {
    let mut run = Schedule::new(All, InjectedBugs::default());
    run.acquire_lease(2);
    run.cluster.intercept(|message| message.to == 2);
    assert!(run.is_put_acked(0, 850));
    assert!((0..150).all(|_| run.is_put_acked(0, 60)));
}
