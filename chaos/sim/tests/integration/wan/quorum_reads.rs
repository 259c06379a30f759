//! Schedules for linearizable reads at followers.

use meridian_core::Error;
use meridian_core::api::request::{AlterAction, KeyspaceAlter, Request};
use meridian_core::catalog::wan_settings::ReadLeases::Off;
use meridian_core::catalog::{Mode, PolicyChange};
use meridian_core::config::InjectedBugs;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::node::zone_id;
use meridian_sim::wan::requests::put;

use super::schedule::{KEY, Kind, Schedule, check, kind};

#[test]
fn read_waits_for_a_committed_entry_that_only_its_own_log_reveals() {
    check(InjectedBug::PollIgnoresOwnLog, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        run.cluster.intercept(|message| {
            message.from == 0 && (message.to == 2 || kind(message) != Kind::Append)
        });
        assert!(run.is_put_acked(0, 60));
        run.stays_fresh(1, 200)
    });
}

#[test]
fn read_does_not_use_a_poll_that_was_sent_before_it() {
    check(InjectedBug::ReadJoinsRunningPoll, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        run.cluster.intercept(|message| message.to == 2);
        run.start_get(2);
        run.cluster.run(100);
        assert!(run.is_put_acked(0, 60));
        let id = run.start_get(2);
        run.cluster
            .release(|message| kind(message) == Kind::PollResponse);
        !run.returns(id, "old", 10)
    });
}

#[test]
fn poll_response_from_before_a_restart_is_ignored() {
    check(InjectedBug::PollIdReused, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        run.cluster.intercept(|message| {
            message.to == 2 && matches!(kind(message), Kind::PollResponse | Kind::Append)
        });
        run.cluster.start(2);
        assert!(run.stays_fresh(2, 500));
        assert!(run.is_put_acked(0, 60));
        run.cluster.start(2);
        run.cluster.run(400);
        let id = run.start_get(2);
        run.cluster
            .release(|message| kind(message) == Kind::PollResponse);
        !run.returns(id, "old", 10)
    });
}

#[test]
fn sealed_shard_serves_no_read_at_a_follower() {
    check(InjectedBug::ReadPastSeal, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        let request = AlterAction::Change(PolicyChange {
            mode: Some(Mode::Async),
            ..PolicyChange::default()
        });
        let alter = KeyspaceAlter {
            name: "orders".to_owned(),
            request,
            local_zone: zone_id(0),
        };
        run.cluster.call(0, Request::from(alter)).unwrap();
        let is_sealed = (0..10_000).any(|_| {
            let id = run.start_get(0);
            run.cluster.await_response(id, 1) == Some(Err(Error::KeyspaceMoving))
        });
        assert!(is_sealed);
        !run.reads(1, "old", 200)
    });
}

#[test]
fn key_does_not_expire_earlier_at_a_follower_whose_clock_is_ahead() {
    check(InjectedBug::FollowerJudgesExpiry, |bugs| {
        let mut run = Schedule::new(Off, bugs);
        let mut write = put(&mut run.cluster, run.keyspace, KEY, "new");
        write.expires_at_ms = Some(run.cluster.clock(0).wall_ms + 800);
        run.cluster.call(0, Request::from(write)).unwrap();
        run.cluster.nodes[1].wall_ahead_ms = 1_000;
        run.reads(1, "new", 300)
    });
}

#[test]
fn requests_complete_through_the_leader_if_reports_and_polls_are_lost() {
    let mut run = Schedule::new(Off, InjectedBugs::default());
    run.cluster
        .intercept(|message| matches!(kind(message), Kind::Stored | Kind::Poll));
    assert!(run.is_put_acked(2, 200));
    assert!(run.reads(2, "new", 700));
}
