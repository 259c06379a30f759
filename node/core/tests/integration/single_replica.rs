//! Tests for Raft groups with a single replica.
//!
//! Such a group applies a write in the same turn that persists it. After a crash, either all of
//! that turn's changes are on disk or none are.

use std::ops::ControlFlow;

use meridian_core::api::inputs_outputs::OperatorNotice;
use meridian_core::store::keys::raft_log::{RaftEntryKey, RaftStateKey};
use meridian_core::{Input, Outputs};
use meridian_storage::{Durability, Engine, Op, Read};

use crate::three_zones::SimulatedZones;

/// Returns the number of Raft log entries that a node stores for its zone's group.
fn log_entry_count(world: &SimulatedZones, node: usize) -> usize {
    let (from, to) = RaftEntryKey::all(world.group(node));
    let mut count = 0;
    let engine = &world.nodes[node].engine;
    engine
        .scan(&from, &to, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
    count
}

#[test]
fn write_takes_one_synced_turn_and_stores_no_log_entry() {
    let mut world = SimulatedZones::new(1);
    for n in 0..50 {
        world.write(0, &format!("k{n}"), "v").unwrap();
    }
    assert_eq!(log_entry_count(&world, 0), 0);
    let turn = world.begin_write(0, "k", "v");
    assert_eq!(turn.durability, Durability::Synced);
    let state = RaftStateKey::encode(world.group(0));
    let is_state = |op: &Op| matches!(op, Op::Put { key, .. } if *key == state);
    assert!(!turn.batch.iter().any(is_state));
    let now = world.now();
    let node = &mut world.nodes[0];
    node.engine.write(&turn.batch, turn.durability).unwrap();
    let core = node.core.as_mut().unwrap();
    let mut out = Outputs::default();
    core.on_batch_written(now, &mut out);
    assert_eq!(out.replies.len(), 1);
    assert!(core.turn(now, &mut out).is_none());
}

#[test]
fn write_that_is_not_persisted_before_a_crash_leaves_no_trace() {
    let mut world = SimulatedZones::new(1);
    let before = world.write(0, "k", "first").unwrap().dot;
    world.begin_write(0, "k", "lost");
    world.restart(0);
    world.run(10_000);
    assert_eq!(world.converged_values("k"), ["first"]);
    let after = world.write(0, "k", "second").unwrap().dot;
    assert_eq!(after.counter, before.counter + 1);
    world.run(10_000);
    assert_eq!(world.converged_values("k"), ["second"]);
    assert!(
        world.script.damage_reports.is_empty(),
        "{:?}",
        world.script.damage_reports
    );
}

#[test]
fn persisted_write_survives_a_crash_even_if_it_was_not_acknowledged() {
    let mut world = SimulatedZones::new(1);
    let before = world.write(0, "k", "first").unwrap().dot;
    let turn = world.begin_write(0, "k", "untold");
    let engine = &world.nodes[0].engine;
    engine.write(&turn.batch, turn.durability).unwrap();
    world.restart(0);
    world.run(10_000);
    assert_eq!(world.converged_values("k"), ["untold"]);
    let after = world.write(0, "k", "second").unwrap().dot;
    assert_eq!(after.counter, before.counter + 2);
    world.run(10_000);
    assert_eq!(world.converged_values("k"), ["second"]);
    assert!(
        world.script.damage_reports.is_empty(),
        "{:?}",
        world.script.damage_reports
    );
}

#[test]
fn group_continues_its_dot_counter_across_many_restarts() {
    let mut world = SimulatedZones::new(1);
    let mut last = 0;
    for n in 0..5 {
        for _ in 0..3 {
            let counter = world.write(1, "k", &n.to_string()).unwrap().dot.counter;
            assert!(counter > last);
            last = counter;
        }
        world.restart(1);
        world.run(10_000);
    }
    assert_eq!(log_entry_count(&world, 1), 0);
    assert_eq!(world.converged_values("k"), ["4"]);
}

#[test]
fn failed_disk_write_is_neither_acknowledged_nor_replicated() {
    let mut world = SimulatedZones::new(1);
    world.begin_write(0, "k", "failed");
    let now = world.now();
    let core = world.nodes[0].core.as_mut().unwrap();
    let mut out = Outputs::default();
    core.on_write_failed(now, &mut out);
    assert!(out.replies.iter().all(|(_, result)| result.is_err()));
    core.step(now, Input::Tick, &mut out);
    assert!(out.messages.is_empty());
    let is_damaged = |notice: &OperatorNotice| matches!(notice, OperatorNotice::Damaged { .. });
    assert!(!out.notices.iter().any(is_damaged));
}
