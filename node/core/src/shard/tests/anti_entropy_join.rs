//! Tests that catching up by anti-entropy has the same result as receiving every replicated write
//! in order.

use super::*;
use crate::catalog::shard_split::KeyFilter;

/// Returns a receiver and a source. The receiver has only the source's first six writes, and the
/// source has discarded its entire replication backlog.
fn lagging_pair() -> (TestZone, TestZone) {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    for n in 0..6 {
        b.put(&format!("k{n}"), "old");
    }
    a.pull_all(&b);
    b.delete("k1");
    b.put("k2", "new");
    b.put("k9", "new");
    b.put("k0", "gone");
    b.delete("k0");
    b.trim_outbox();
    (a, b)
}

fn contents(zone: &TestZone) -> Vec<(String, Vec<String>)> {
    (0..10)
        .map(|n| format!("k{n}"))
        .map(|key| (key.clone(), zone.values(&key)))
        .collect()
}

#[test]
fn anti_entropy_transfers_writes_trimmed_from_the_outbox() {
    let (mut a, b) = lagging_pair();
    assert_eq!(b.outbox(incarnation(2), 6), []);
    a.run_anti_entropy(&b, |_, _| {});
    assert_eq!(contents(&a), contents(&b));
    assert_eq!(a.received(), b.received());
    assert!(a.meta().anti_entropy.is_none());
    a.check();
}

#[test]
fn outbox_floor_skips_writes_received_by_anti_entropy() {
    let (mut a, mut b) = lagging_pair();
    a.run_anti_entropy(&b, |_, _| {});
    let end = b.received().get(incarnation(2));
    assert_eq!(a.meta().outbox_floor.get(incarnation(2)), end);
    assert_eq!(a.outbox(incarnation(2), 0), []);
    assert_eq!(a.meta().outbox_bytes, 0);
    b.put("k5", "later");
    a.pull_all(&b);
    assert_eq!(a.outbox(incarnation(2), end).len(), 1);
    a.check();
}

#[test]
fn running_round_blocks_effects_of_incarnations_in_which_it_is_ahead() {
    let (mut a, mut b, mut c) = (TestZone::new(1), TestZone::new(2), TestZone::new(3));
    b.put("k1", "old");
    a.pull_all(&b);
    b.put("k1", "new");
    b.put("k2", "new");
    c.pull_all(&b);
    c.put("other", "c");
    a.run_anti_entropy(&b, |a, _| {
        let rejected = a.pull(&c, incarnation(2));
        assert_eq!(
            rejected,
            EntryResults {
                rewind_incarnations: vec![incarnation(2)],
                ..EntryResults::default()
            }
        );
        a.pull(&c, incarnation(3));
    });
    assert_eq!(
        a.values("other"),
        ["c"],
        "what the comparison is not ahead of goes on"
    );
    assert_eq!(a.pull(&c, incarnation(2)), EntryResults::default());
    assert_eq!(contents(&a), contents(&b));
    a.check();
}

#[test]
fn key_emptied_by_anti_entropy_still_supersedes_a_write_in_flight() {
    let (mut a, mut c) = (TestZone::new(1), TestZone::new(3));
    let (_, seen) = c.put("k", "c");
    a.write_ok("k", value("a"), WriteIntent::Context(seen));
    let snapshot = VersionVector::from_iter([(incarnation(1), 1), (incarnation(3), 1)]);
    let empty = VersionVector::new();
    let (from, to) = (Bytes::new(), Bytes::new());
    a.apply(vec![Op::AntiEntropyBegin {
        source: ZoneId(2),
        snapshot: snapshot.clone(),
    }]);
    a.apply(vec![Op::AntiEntropyJoin {
        snapshot,
        from,
        to,
        states: vec![],
    }]);
    a.apply(vec![Op::AntiEntropyBegin {
        source: ZoneId(2),
        snapshot: empty.clone(),
    }]);
    a.apply(vec![Op::AntiEntropyEnd { snapshot: empty }]);
    assert_eq!(a.values("k"), ["-"]);
    a.pull_all(&c);
    assert_eq!(a.values("k"), ["-"]);
    a.check();
}

/// Anti-entropy with a zone that has already dropped a tombstone must not remove the local
/// tombstone. Otherwise, this zone's mirrors that have not received the delete yet would serve the
/// key forever.
#[test]
fn tombstone_dropped_by_the_source_is_kept_until_local_gc() {
    let (mut home, mut other) = (TestZone::new(1), TestZone::new(2));
    home.put("k", "1");
    home.delete("k");
    other.pull_all(&home);
    assert_eq!((other.run_gc(&[1, 2]), other.run_gc(&[1, 2])), (0, 1));
    home.run_anti_entropy(&other, |_, _| {});
    assert_eq!(home.values("k"), ["-"]);
    assert_eq!(home.meta().tombstones, 1);
    home.check();
    home.pull_all(&other);
    assert_eq!((home.run_gc(&[1, 2]), home.run_gc(&[1, 2])), (0, 1));
    home.check();
}

#[test]
fn version_deleted_and_collected_by_the_source_becomes_a_tombstone() {
    let (mut home, mut other) = (TestZone::new(1), TestZone::new(2));
    let (_, seen) = home.put("k", "1");
    other.pull_all(&home);
    other.write_ok("k", Content::Tombstone, WriteIntent::Context(seen));
    other.trim_outbox();
    // Simulate that `other` mistook an earlier report for the current state of `home`, and so
    // assumes that `home` has received the delete.
    let claimed = other.received().clone();
    other.peer_received.insert(incarnation(1), claimed);
    assert_eq!((other.run_gc(&[1, 2]), other.run_gc(&[1, 2])), (0, 1));
    home.run_anti_entropy(&other, |_, _| {});
    assert_eq!(home.values("k"), ["-"]);
    home.put("k", "2");
    other.pull_all(&home);
    assert_eq!(
        (home.values("k"), other.values("k")),
        (vec!["2".into()], vec!["2".into()])
    );
    home.check();
}

/// A mirror drops a tombstone without waiting for a concurrent write of a former home zone.
#[test]
fn group_filled_from_a_mirror_takes_over_the_tombstones_that_the_mirror_dropped() {
    let [mut former_home, mut home, mut mirror, mut filled] = [1, 2, 3, 4].map(TestZone::new);
    former_home.put("k", "concurrent");
    home.delete("k");
    mirror.pull_all(&home);
    let claimed = home.received().clone();
    mirror.peer_received.insert(incarnation(2), claimed);
    assert_eq!((mirror.run_gc(&[2, 3]), mirror.run_gc(&[2, 3])), (0, 1));
    home.pull_all(&former_home);
    mirror.pull_all(&former_home);

    filled.run_anti_entropy(&mirror, |_, _| {});
    assert_eq!(filled.values("k"), ["concurrent"]);

    filled.run_anti_entropy(&home, |_, _| {});
    assert_eq!(filled.values("k"), home.values("k"));
    assert_eq!(filled.values("k").len(), 2);
}

#[test]
fn writes_made_during_anti_entropy_are_preserved() {
    let (mut a, mut b) = lagging_pair();
    a.run_anti_entropy(&b, |a, range| {
        a.put(&format!("k{range}"), "mine");
        a.put("k9", "mine too");
    });
    a.check();
    b.pull_all(&a);
    assert_eq!(contents(&a), contents(&b));
    assert!(a.values("k9").contains(&"mine too".to_owned()));
}

#[test]
fn ordered_effects_converge_after_an_abandoned_round() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    for n in 0..4 {
        b.put(&format!("k{n}"), "1");
    }
    a.pull_all(&b);
    b.put("k0", "2");
    b.delete("k1");
    b.put("k1", "3");
    let snapshot = b.received().clone();
    let (states, to) = anti_entropy::read_states(
        &b.engine,
        b.shard.group(),
        KeyFilter::All,
        b"",
        b"k2",
        usize::MAX,
    )
    .unwrap();
    a.apply(vec![Op::AntiEntropyBegin {
        source: ZoneId(2),
        snapshot: snapshot.clone(),
    }]);
    a.apply(vec![Op::AntiEntropyJoin {
        snapshot,
        from: Bytes::new(),
        to,
        states,
    }]);
    a.apply(vec![Op::AntiEntropyBegin {
        source: ZoneId(3),
        snapshot: VersionVector::new(),
    }]);
    a.apply(vec![Op::AntiEntropyEnd {
        snapshot: VersionVector::new(),
    }]);
    a.pull_all(&b);
    assert_eq!(contents(&a), contents(&b));
    a.check();
}

#[test]
fn join_or_end_of_a_round_that_is_not_running_has_no_effect() {
    let (mut a, b) = lagging_pair();
    let before = contents(&a);
    let snapshot = b.received().clone();
    let (states, to) = anti_entropy::read_states(
        &b.engine,
        b.shard.group(),
        KeyFilter::All,
        b"",
        b"",
        usize::MAX,
    )
    .unwrap();
    a.apply(vec![Op::AntiEntropyJoin {
        snapshot: snapshot.clone(),
        from: Bytes::new(),
        to,
        states,
    }]);
    a.apply(vec![Op::AntiEntropyEnd { snapshot }]);
    assert_eq!(contents(&a), before);
    assert_eq!(a.received().get(incarnation(2)), 6);
}

#[test]
fn round_does_not_start_if_the_source_has_writes_this_group_never_made() {
    let mut zone = TestZone::new(1);
    let snapshot = VersionVector::from_iter([(incarnation(1), 3)]);
    assert!(
        !zone
            .apply(vec![Op::AntiEntropyBegin {
                source: ZoneId(2),
                snapshot
            }])
            .anti_entropy_changed
    );
    assert!(zone.meta().anti_entropy.is_none());
}

#[test]
fn malformed_states_abort_the_round_without_advancing_the_vector() {
    let (mut a, b) = lagging_pair();
    let snapshot = b.received().clone();
    let states = vec![(bytes("k1"), bytes("junk"))];
    assert!(!anti_entropy::are_states_valid(&states));
    a.apply(vec![Op::AntiEntropyBegin {
        source: ZoneId(2),
        snapshot: snapshot.clone(),
    }]);
    let join = Op::AntiEntropyJoin {
        snapshot: snapshot.clone(),
        from: Bytes::new(),
        to: Bytes::new(),
        states,
    };
    assert!(a.apply(vec![join]).anti_entropy_changed);
    a.apply(vec![Op::AntiEntropyEnd { snapshot }]);
    assert_eq!(a.received().get(incarnation(2)), 6);
    assert_eq!(a.values("k1"), ["old"]);
}

#[test]
fn tombstone_that_covers_a_write_in_flight_changes_the_range_hash() {
    let (mut a, mut b, mut c) = (TestZone::new(1), TestZone::new(2), TestZone::new(3));
    let (_, seen) = c.put("k", "c");
    b.write_ok("k", Content::Tombstone, WriteIntent::Context(seen));
    b.trim_outbox();
    a.run_anti_entropy(&b, |_, _| {});
    a.pull_all(&c);
    b.pull_all(&c);
    assert_eq!(
        (a.values("k"), b.values("k")),
        (vec!["-".to_owned()], vec!["-".to_owned()])
    );
}

#[test]
fn range_hashes_and_state_pages_are_contiguous() {
    let mut zone = TestZone::new(1);
    let group = zone.shard.group();
    for n in 0..5 {
        zone.put(&format!("k{n}"), "value");
    }
    let ranges = anti_entropy::range_hashes(&zone.engine, group, KeyFilter::All, b"k1", 10, 2)
        .unwrap()
        .ranges;
    let ends: Vec<_> = ranges.iter().map(|(end, _)| end.clone()).collect();
    assert_eq!(ends, [bytes("k3"), Bytes::new()]);
    for ((end, hash), from) in ranges.iter().zip([&b"k1"[..], b"k3"]) {
        assert_eq!(
            anti_entropy::range_hash(&zone.engine, group, from, end).unwrap(),
            *hash
        );
    }
    assert_eq!(
        anti_entropy::range_hashes(&zone.engine, group, KeyFilter::All, b"", 1, 2)
            .unwrap()
            .ranges[0]
            .0,
        bytes("k2")
    );
    assert_eq!(
        anti_entropy::range_hashes(&zone.engine, group, KeyFilter::All, b"x", 1, 2)
            .unwrap()
            .ranges,
        [(Bytes::new(), 0)]
    );

    let (states, end) =
        anti_entropy::read_states(&zone.engine, group, KeyFilter::All, b"k1", b"k4", 0).unwrap();
    assert_eq!((states.len(), end), (1, bytes("k1\0")));
    let (states, end) = anti_entropy::read_states(
        &zone.engine,
        group,
        KeyFilter::All,
        b"k1",
        b"k4",
        usize::MAX,
    )
    .unwrap();
    assert_eq!((states.len(), end), (3, bytes("k4")));
}

#[test]
fn retry_of_a_write_received_by_anti_entropy_is_deduplicated() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    let op_id = b.new_op_id();
    b.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    b.trim_outbox();
    a.run_anti_entropy(&b, |_, _| {});
    let retry = a.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    assert!(
        matches!(retry, WriteOutcome::Written { repeated: true, .. }),
        "{retry:?}"
    );
    a.check();
}
