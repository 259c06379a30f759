//! Tests of tombstone garbage collection: when a deleted key may be dropped, and that it stays
//! deleted afterwards.

use super::*;

fn zones_with_unreplicated_delete() -> (TestZone, TestZone) {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.put("k", "1");
    b.pull_all(&a);
    a.delete("k");
    (a, b)
}

#[test]
fn tombstone_is_kept_until_every_zone_is_known_to_have_it() {
    let (mut a, mut b) = zones_with_unreplicated_delete();
    assert_eq!((a.run_gc(&[1, 2]), a.run_gc(&[1, 2])), (0, 0));
    b.pull_all(&a);
    a.pull_all(&b);
    assert_eq!((a.run_gc(&[1, 2]), a.run_gc(&[1, 2])), (0, 1));
    assert!(a.sibling_set("k").context().is_empty());
    assert_eq!(a.meta().tombstones, 0);
    a.check();
}

#[test]
fn old_effects_do_not_resurrect_a_dropped_key() {
    let (mut a, mut b) = zones_with_unreplicated_delete();
    let mut c = TestZone::new(3);
    b.pull_all(&a);
    c.pull_all(&b);
    for from in [&b, &c] {
        a.pull_all(from);
    }
    a.run_gc(&[1, 2, 3]);
    assert_eq!(a.run_gc(&[1, 2, 3]), 1);
    for incarnation in [incarnation(1), incarnation(2)] {
        let effects = b.outbox(incarnation, 0);
        a.apply(vec![Op::Merge {
            incarnation,
            first: 1,
            effects,
        }]);
    }
    a.run_anti_entropy(&c, |_, _| {});
    assert_eq!(a.values("k"), Vec::<String>::new());
    assert_eq!(c.values("k"), ["-"]);
    a.check();
}

#[test]
fn tombstone_is_kept_while_a_concurrent_write_is_in_flight() {
    let (mut a, mut b) = zones_with_unreplicated_delete();
    let before = b.received().clone();
    b.put("k", "2");
    let in_flight = b.outbox(incarnation(2), 0);
    b.pull_all(&a);
    assert!(!before.includes(a.received()));
    // The received vector of `b` reaches `a` before the write of `b` does.
    a.peer_received.insert(incarnation(2), b.received().clone());
    assert_eq!(
        (a.run_gc(&[1, 2]), a.run_gc(&[1, 2]), a.run_gc(&[1, 2])),
        (0, 0, 0)
    );
    a.apply(vec![Op::Merge {
        incarnation: incarnation(2),
        first: 1,
        effects: in_flight,
    }]);
    assert_eq!(a.values("k"), b.values("k"));
    assert_eq!(a.values("k"), ["-", "2"]);
    assert_eq!((a.run_gc(&[1, 2]), a.run_gc(&[1, 2])), (0, 0));
}

#[test]
fn write_after_gc_replaces_the_tombstone_in_zones_that_still_have_it() {
    let (mut a, mut b) = zones_with_unreplicated_delete();
    b.pull_all(&a);
    a.pull_all(&b);
    a.run_gc(&[1, 2]);
    assert_eq!(a.run_gc(&[1, 2]), 1);
    a.write_ok("k", value("2"), WriteIntent::Context(CausalContext::new()));
    b.pull_all(&a);
    assert_eq!(
        (a.values("k"), b.values("k")),
        (vec!["2".to_owned()], vec!["2".to_owned()])
    );
}

#[test]
fn write_with_a_stale_context_replaces_a_tombstone_without_live_siblings() {
    let (mut a, mut b) = zones_with_unreplicated_delete();
    b.pull_all(&a);
    a.pull_all(&b);
    a.run_gc(&[1, 2]);
    assert_eq!(a.run_gc(&[1, 2]), 1);
    b.write_ok("k", value("2"), WriteIntent::Context(CausalContext::new()));
    a.pull_all(&b);
    assert_eq!(
        (a.values("k"), b.values("k")),
        (vec!["2".to_owned()], vec!["2".to_owned()])
    );
}

#[test]
fn tombstone_whose_context_covers_unreceived_writes_is_kept() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    let (_, ahead) = b.put("k", "b");
    let (dot, _) = a.write_ok("k", Content::Tombstone, WriteIntent::Context(ahead));
    a.apply(vec![Op::DropTombstones {
        keys: vec![(bytes("k"), vec![dot])],
    }]);
    a.pull_all(&b);
    assert_eq!(
        a.values("k"),
        ["-"],
        "the value that was deleted elsewhere does not appear"
    );
    a.apply(vec![Op::DropTombstones {
        keys: vec![(bytes("k"), vec![dot])],
    }]);
    assert_eq!(a.values("k"), Vec::<String>::new());
}

#[test]
fn tombstone_drop_with_wrong_dots_or_a_live_key_has_no_effect() {
    let mut zone = TestZone::new(1);
    let (live, _) = zone.put("live", "1");
    let (dead, _) = zone.delete("dead");
    let key_with_dots = |key: &str, dots: &[Dot]| (bytes(key), dots.to_vec());
    let keys = vec![
        key_with_dots("live", &[live]),
        key_with_dots("dead", &[live]),
        key_with_dots("dead", &[dead, live]),
        key_with_dots("none", &[dead]),
    ];
    zone.apply(vec![Op::DropTombstones { keys }]);
    assert_eq!(
        (zone.values("live").len(), zone.values("dead").len()),
        (1, 1)
    );
    zone.check();
}

#[test]
fn stability_tracker_restarts_when_a_peer_changes_its_incarnation() {
    let mut stability = StabilityTracker::default();
    let vector = |counter| VersionVector::from_iter([(incarnation(1), counter)]);
    let mut stable = |peer, counter| {
        let report_of = |_| GcReport {
            received: vector(counter),
            no_expiry_until_ms: 0,
        };
        let stable = stability.observe(&vector(9), [incarnation(peer)], report_of);
        stable.received.get(incarnation(1))
    };
    assert_eq!((stable(2, 5), stable(2, 7), stable(2, 8)), (0, 5, 7));
    assert_eq!((stable(3, 6), stable(3, 6)), (0, 6));
    assert_eq!(stable(3, 2), 0);
}

#[test]
fn version_that_is_stored_or_not_received_is_not_removed_as_stranded() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    let (live, _) = a.put("k", "1");
    let (stored, _) = b.delete("k");
    a.pull_all(&b);
    let (not_received, _) = b.delete("k");
    let before = (a.sibling_set("k"), a.received().clone());

    let tombstones = [live, stored, not_received]
        .map(|dot| (bytes("k"), dot))
        .into();
    a.apply(vec![Op::RemoveStrandedTombstones { tombstones }]);
    assert_eq!((a.sibling_set("k"), a.received().clone()), before);
}
