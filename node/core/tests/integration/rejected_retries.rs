//! Tests that a limit does not make a group report "no effect" for a write that it has applied.

use bytes::Bytes;
use meridian_causal::Content;
use meridian_core::Error;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::Write;
use meridian_core::config::BugSwitch;

use crate::copy_pauses::set_condition;
use crate::three_zones::SimulatedZones;

/// Returns a cluster whose first zone has applied the returned write, and then run out of space.
fn full_after_write(skips_check: BugSwitch) -> (SimulatedZones, Write) {
    let mut world = SimulatedZones::new(1);
    world.connect();
    world.script.injected_bugs.reject_without_op_id_check = skips_check;
    world.restart(0);
    world.run(5_000);

    let write = world.build_write(0, "k", Content::Value(Bytes::from_static(b"v")));
    world.send_write(0, write.clone()).unwrap();
    set_condition(&mut world, 0, NodeCondition::DiskLow);
    (world, write)
}

#[test]
fn retry_of_an_applied_write_succeeds_although_new_writes_are_rejected() {
    let (mut world, write) = full_after_write(BugSwitch::default());

    assert!(world.send_write(0, write).unwrap().repeated);
    assert_eq!(world.write(0, "k", "v"), Err(Error::DiskFull));
}

#[test]
fn retry_of_a_forgotten_write_has_an_unknown_outcome() {
    let (mut world, write) = full_after_write(BugSwitch::default());
    for _ in 0..4 {
        world.now_ms += world.script.bounds.op_id_age_ms;
        world.delete(0, "other").unwrap();
        world.run(10_000);
    }

    let op_id = write.op_id;
    assert_eq!(
        world.send_write(0, write),
        Err(Error::OutcomeUnknown { op_id })
    );
}

#[test]
fn injected_bug_reports_no_effect_for_an_applied_write() {
    let (mut world, write) = full_after_write(BugSwitch::ON);

    assert_eq!(world.send_write(0, write), Err(Error::DiskFull));
}
