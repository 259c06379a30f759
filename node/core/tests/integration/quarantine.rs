//! Tests for a zone of one node that restarts from an old copy of its store, in a cluster of three
//! zones.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use meridian_core::ids::NodeId;
use meridian_core::{Error, Input};

use crate::three_zones::{TICK_MS, World};

/// Returns a cluster in which zone 1 is isolated and has restarted from an old copy of its store.
/// The copy is missing writes that zone 1 had already replicated to the other zones.
fn restored() -> World {
    let mut world = World::new(1);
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
    world.cut[0] = true;
    world.restore(0, image);
    world.run(200);
    assert_eq!(world.siblings(0, "lost0"), []);
    world
}

#[test]
fn nothing_is_lost_that_was_acknowledged_since_or_that_other_zones_have() {
    for writes in [0, 3, 6, 20] {
        let mut world = restored();
        let former = world.incarnation(0);
        for n in 0..writes {
            world.write(0, &format!("new{n}"), "since").unwrap();
        }
        world.write(0, "both", "since").unwrap();
        world.write(1, "elsewhere", "meanwhile").unwrap();
        world.cut[0] = false;
        world.run(20_000);
        assert_ne!(world.incarnation(0), former);
        for n in 0..5 {
            assert_eq!(world.everywhere(&format!("old{n}")), ["before"]);
            assert_eq!(world.everywhere(&format!("lost{n}")), ["shipped"]);
        }
        for n in 0..writes {
            assert_eq!(world.everywhere(&format!("new{n}")), ["since"]);
        }
        assert_eq!(world.everywhere("both"), ["shipped", "since"]);
        assert_eq!(world.everywhere("elsewhere"), ["meanwhile"]);
        world.same_digests();
        let receipt = world.write(0, "after", "all").unwrap();
        assert_eq!(receipt.dot.incarnation, world.incarnation(0));
        world.run(1_000);
        assert_eq!(world.everywhere("after"), ["all"]);
    }
}

/// The copy has all of the zone's own writes, so the group does not need a new incarnation.
#[test]
fn a_copy_that_lacks_only_what_others_have_sent_gets_it_again() {
    for kept in [0, 200] {
        let mut world = World::new(1);
        world.write(1, "old", "before").unwrap();
        world.run(1_000);
        let image = world.nodes[0].engine.durable_copy();
        // Beyond a certain number of effects, the other zones discard those that every zone has
        // received.
        for n in 0..5 + kept {
            world.write(1, &format!("sent{n}"), "since").unwrap();
        }
        world.run(1_000 + 100 * kept);
        world.restore(0, image);
        world.run(3_000);
        assert_eq!(world.everywhere("sent0"), ["since"]);
        world.write(1, "after", "all").unwrap();
        world.run(1_000);
        assert_eq!(world.everywhere("after"), ["all"]);
        world.same_digests();
    }
}

#[test]
fn writes_are_refused_and_reads_go_on_until_the_control_group_has_answered() {
    let mut world = restored();
    world.write(0, "new", "since").unwrap();
    world.cut[0] = false;
    // The first tick makes the other zones send their messages. The control group cannot commit
    // anything within that tick.
    world.ms += TICK_MS;
    world.input(1, Input::Tick);
    let heard: Vec<_> = world.messages.drain(..).collect();
    for (from, to, message) in heard {
        let from = NodeId(u64::try_from(from).unwrap() + 1);
        world.input(to, Input::Peer { from, message });
    }
    while world.damage.is_empty() {
        world.ms += TICK_MS;
        for (from, to, message) in std::mem::take(&mut world.messages) {
            let from = NodeId(u64::try_from(from).unwrap() + 1);
            world.input(to, Input::Peer { from, message });
        }
        world.input(1, Input::Tick);
    }
    let refused = world.write(0, "more", "refused").unwrap_err();
    assert_eq!(refused, Error::Quarantined);
    assert!(refused.is_retryable());
    assert_eq!(world.siblings(0, "new").len(), 1);
    world.run(20_000);
    world.write(0, "more", "taken").unwrap();
    world.run(1_000);
    assert_eq!(world.everywhere("more"), ["taken"]);
    assert_eq!(world.everywhere("new"), ["since"]);
}

#[test]
fn a_quarantine_outlives_a_restart() {
    let mut world = restored();
    world.write(0, "new", "since").unwrap();
    world.cut[0] = false;
    while world.damage.is_empty() {
        world.ms += TICK_MS;
        world.input(1, Input::Tick);
        for (from, to, message) in std::mem::take(&mut world.messages) {
            let from = NodeId(u64::try_from(from).unwrap() + 1);
            world.input(to, Input::Peer { from, message });
        }
    }
    let image = world.nodes[0].engine.durable_copy();
    world.cut[0] = true;
    world.restore(0, image);
    world.run(200);
    assert_eq!(world.write(0, "more", "refused"), Err(Error::Quarantined));
    world.cut[0] = false;
    world.run(20_000);
    assert_eq!(world.everywhere("new"), ["since"]);
    assert_eq!(world.everywhere("lost0"), ["shipped"]);
    world.same_digests();
}

#[test]
fn a_store_that_was_merely_restarted_is_not_quarantined() {
    let mut world = World::new(1);
    world.write(0, "k", "1").unwrap();
    world.cut[0] = true;
    world.write(0, "k", "2").unwrap();
    let image = world.nodes[0].engine.durable_copy();
    world.restore(0, image);
    world.run(200);
    world.write(0, "k", "3").unwrap();
    let former = world.incarnation(0);
    world.cut[0] = false;
    world.run(20_000);
    assert_eq!(world.damage, Vec::<String>::new());
    assert_eq!(world.incarnation(0), former);
    assert_eq!(world.everywhere("k"), ["3"]);
}

#[test]
fn one_zone_that_is_away_does_not_hold_up_the_others_for_long() {
    let mut world = World::new(1);
    world.cut[2] = true;
    let image = world.nodes[0].engine.durable_copy();
    world.restore(0, image);
    world.run(200);
    world.write(0, "k", "1").unwrap();
    world.run(6_000);
    assert_eq!(world.siblings(1, "k").len(), 1);
    world.cut[2] = false;
    world.run(20_000);
    assert_eq!(world.everywhere("k"), ["1"]);
    assert_eq!(world.damage, Vec::<String>::new());
}
