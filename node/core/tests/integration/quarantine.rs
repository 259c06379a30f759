//! Tests for a zone of one node that restarts from an old copy of its store, in a cluster of three
//! zones.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use meridian_core::{Error, Input};

use crate::three_zones::{SimulatedZones, TICK_MS};

/// Returns a cluster in which zone 1 is isolated and has restarted from an old copy of its store.
/// The copy is missing writes that zone 1 had already replicated to the other zones.
fn rolled_back_cluster() -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    for n in 0..5 {
        world.write(0, &format!("old{n}"), "before").unwrap();
    }
    world.run(1_000);
    let image = world.nodes[0].engine.durable_copy();
    for n in 0..5 {
        world.write(0, &format!("lost{n}"), "shipped").unwrap();
    }
    world.write(0, "both", "shipped").unwrap();
    world.run(1_000);
    world.isolated[0] = true;
    world.replace_disk(0, image);
    world.run(200);
    assert_eq!(world.siblings(0, "lost0"), []);
    world
}

#[test]
fn rollback_loses_neither_replicated_writes_nor_writes_acknowledged_afterwards() {
    for writes in [0, 3, 6, 20] {
        let mut world = rolled_back_cluster();
        let old_incarnation = world.incarnation(0);
        for n in 0..writes {
            world.write(0, &format!("new{n}"), "since").unwrap();
        }
        world.write(0, "both", "since").unwrap();
        world.write(1, "elsewhere", "meanwhile").unwrap();
        world.isolated[0] = false;
        world.run(20_000);
        assert_ne!(world.incarnation(0), old_incarnation);
        for n in 0..5 {
            assert_eq!(world.converged_values(&format!("old{n}")), ["before"]);
            assert_eq!(world.converged_values(&format!("lost{n}")), ["shipped"]);
        }
        for n in 0..writes {
            assert_eq!(world.converged_values(&format!("new{n}")), ["since"]);
        }
        assert_eq!(world.converged_values("both"), ["shipped", "since"]);
        assert_eq!(world.converged_values("elsewhere"), ["meanwhile"]);
        world.assert_equal_digests();
        let receipt = world.write(0, "after", "all").unwrap();
        assert_eq!(receipt.dot.incarnation, world.incarnation(0));
        world.run(1_000);
        assert_eq!(world.converged_values("after"), ["all"]);
    }
}

/// The restored copy of the store has all of the zone's own writes, so its group can keep numbering
/// writes under the same incarnation.
#[test]
fn old_copy_that_is_missing_only_remote_writes_receives_them_again() {
    for extra_writes in [0, 200] {
        let mut world = SimulatedZones::new(1);
        world.write(1, "old", "before").unwrap();
        world.run(1_000);
        let image = world.nodes[0].engine.durable_copy();
        // Beyond a certain number of effects, the other zones discard those that every zone has
        // received.
        for n in 0..5 + extra_writes {
            world.write(1, &format!("sent{n}"), "since").unwrap();
        }
        world.run(1_000 + 100 * extra_writes);
        world.replace_disk(0, image);
        world.run(3_000);
        assert_eq!(world.converged_values("sent0"), ["since"]);
        world.write(1, "after", "all").unwrap();
        world.run(1_000);
        assert_eq!(world.converged_values("after"), ["all"]);
        world.assert_equal_digests();
    }
}

#[test]
fn quarantine_rejects_writes_but_keeps_data_readable_until_the_control_group_responds() {
    let mut world = rolled_back_cluster();
    world.write(0, "new", "since").unwrap();
    world.isolated[0] = false;
    // The first tick makes the other zones send their messages. The control group cannot commit
    // anything within that tick.
    world.now_ms += TICK_MS;
    world.input(1, Input::Tick);
    let messages: Vec<_> = world.messages.drain(..).collect();
    for envelope in messages {
        world.deliver(envelope);
    }
    while world.script.damage_reports.is_empty() {
        world.now_ms += TICK_MS;
        for envelope in std::mem::take(&mut world.messages) {
            world.deliver(envelope);
        }
        world.input(1, Input::Tick);
    }
    let rejected = world.write(0, "more", "refused").unwrap_err();
    assert_eq!(rejected, Error::Quarantined);
    assert!(rejected.is_retryable());
    assert_eq!(world.siblings(0, "new").len(), 1);
    world.run(20_000);
    world.write(0, "more", "taken").unwrap();
    world.run(1_000);
    assert_eq!(world.converged_values("more"), ["taken"]);
    assert_eq!(world.converged_values("new"), ["since"]);
}

#[test]
fn quarantine_survives_a_restart() {
    let mut world = rolled_back_cluster();
    world.write(0, "new", "since").unwrap();
    world.isolated[0] = false;
    while world.script.damage_reports.is_empty() {
        world.now_ms += TICK_MS;
        world.input(1, Input::Tick);
        for envelope in std::mem::take(&mut world.messages) {
            world.deliver(envelope);
        }
    }
    let image = world.nodes[0].engine.durable_copy();
    world.isolated[0] = true;
    world.replace_disk(0, image);
    world.run(200);
    assert_eq!(world.write(0, "more", "refused"), Err(Error::Quarantined));
    world.isolated[0] = false;
    world.run(20_000);
    assert_eq!(world.converged_values("new"), ["since"]);
    assert_eq!(world.converged_values("lost0"), ["shipped"]);
    world.assert_equal_digests();
}

#[test]
fn ordinary_restart_does_not_cause_a_quarantine() {
    let mut world = SimulatedZones::new(1);
    world.write(0, "k", "1").unwrap();
    world.isolated[0] = true;
    world.write(0, "k", "2").unwrap();
    let image = world.nodes[0].engine.durable_copy();
    world.replace_disk(0, image);
    world.run(200);
    world.write(0, "k", "3").unwrap();
    let old_incarnation = world.incarnation(0);
    world.isolated[0] = false;
    world.run(20_000);
    assert_eq!(world.script.damage_reports, Vec::<String>::new());
    assert_eq!(world.incarnation(0), old_incarnation);
    assert_eq!(world.converged_values("k"), ["3"]);
}

#[test]
fn unreachable_zone_delays_replication_after_a_restart_only_briefly() {
    let mut world = SimulatedZones::new(1);
    world.isolated[2] = true;
    let image = world.nodes[0].engine.durable_copy();
    world.replace_disk(0, image);
    world.run(200);
    world.write(0, "k", "1").unwrap();
    world.run(6_000);
    assert_eq!(world.siblings(1, "k").len(), 1);
    world.isolated[2] = false;
    world.run(20_000);
    assert_eq!(world.converged_values("k"), ["1"]);
    assert_eq!(world.script.damage_reports, Vec::<String>::new());
}
