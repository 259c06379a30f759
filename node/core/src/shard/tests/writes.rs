//! Tests of applying a client's puts and deletes.

use super::*;
use crate::api::write::KeyLimitExceeded;
use crate::catalog::feature_level::FeatureLevel;
use crate::limits::{SIBLINGS_MAX, VALUE_SIZE_BYTES_MAX};
use crate::shard::replication::backlog::{BacklogReader, PeerPosition};

#[test]
fn blind_write_replaces_the_current_version() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let (dot, context) = zone.put("k", "2");
    assert_eq!(dot.counter, 2);
    assert!(context.covers(dot));
    assert_eq!(zone.values("k"), ["2"]);
    assert_eq!(zone.meta().keys, 1);
    zone.check();
}

#[test]
fn write_with_a_stale_context_creates_a_sibling_and_a_conflict() {
    let mut zone = TestZone::new(1);
    let (_, first) = zone.put("k", "1");
    zone.put("k", "2");
    zone.write_ok("k", value("3"), WriteIntent::Context(first));
    assert_eq!(zone.values("k"), ["2", "3"]);
    assert_eq!(zone.meta().conflicts, 1);
    zone.check();
    let seen = zone.sibling_set("k").read_context();
    zone.write_ok("k", value("4"), WriteIntent::Context(seen));
    assert_eq!(zone.values("k"), ["4"]);
    assert_eq!(zone.meta().conflicts, 0);
    zone.check();
}

#[test]
fn returned_context_does_not_cover_versions_the_writer_has_not_read() {
    let mut zone = TestZone::new(1);
    let (_, first) = zone.put("k", "1");
    zone.put("k", "2");
    let (_, own) = zone.write_ok("k", value("3"), WriteIntent::Context(first));
    zone.write_ok("k", value("4"), WriteIntent::Context(own));
    assert_eq!(zone.values("k"), ["2", "4"]);
}

#[test]
fn blind_write_in_a_conflict_replaces_only_the_newest_sibling_of_its_zone() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.put("k", "a1");
    b.put("k", "b1");
    a.pull_all(&b);
    a.put("k", "a2");
    assert_eq!(a.values("k"), ["a2", "b1"]);
    a.write_ok("k", value("all"), WriteIntent::Overwrite);
    assert_eq!(a.values("k"), ["all"]);
}

#[test]
fn delete_concurrent_with_a_put_is_kept_as_a_conflicting_sibling() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.delete("k");
    b.put("k", "b1");
    a.pull_all(&b);
    assert_eq!(a.values("k"), ["-", "b1"]);
    assert_eq!(
        (a.meta().keys, a.meta().conflicts, a.meta().tombstones),
        (1, 1, 0)
    );
    a.check();
}

#[test]
fn if_absent_holds_only_for_a_missing_or_deleted_key() {
    let mut zone = TestZone::new(1);
    zone.write_ok("k", value("1"), WriteIntent::IfAbsent);
    let rejected = zone.write("k", value("2"), WriteIntent::IfAbsent);
    assert_eq!(
        rejected,
        WriteOutcome::VersionMismatch {
            found: zone.sibling_set("k").read_context()
        }
    );
    assert_eq!(
        zone.received().get(incarnation(1)),
        1,
        "a refused write takes no counter"
    );
    zone.delete("k");
    zone.write_ok("k", value("3"), WriteIntent::IfAbsent);
    assert_eq!(zone.values("k"), ["3"]);
}

#[test]
fn if_context_requires_a_context_that_covers_every_sibling() {
    let mut zone = TestZone::new(1);
    let (_, first) = zone.put("k", "1");
    zone.write_ok("k", value("2"), WriteIntent::IfContext(first.clone()));
    let rejected = zone.write("k", value("3"), WriteIntent::IfContext(first));
    assert!(
        matches!(rejected, WriteOutcome::VersionMismatch { .. }),
        "{rejected:?}"
    );
    assert_eq!(zone.values("k"), ["2"]);
}

#[test]
fn if_context_fails_after_the_version_was_deleted_and_collected() {
    let mut zone = TestZone::new(1);
    let (_, read) = zone.put("k", "1");
    zone.delete("k");
    assert_eq!(zone.run_gc(&[1]), 1);
    let rejected = zone.write("k", value("2"), WriteIntent::IfContext(read));
    assert!(
        matches!(rejected, WriteOutcome::VersionMismatch { .. }),
        "{rejected:?}"
    );
    zone.write_ok(
        "k",
        value("3"),
        WriteIntent::IfContext(CausalContext::new()),
    );
}

#[test]
fn sibling_limit_rejects_a_new_sibling_but_allows_a_replacement() {
    let mut zone = TestZone::new(1);
    for n in 0..SIBLINGS_MAX {
        zone.write_ok(
            "k",
            value(&n.to_string()),
            WriteIntent::Context(CausalContext::new()),
        );
    }
    let rejected = zone.write("k", value("x"), WriteIntent::Context(CausalContext::new()));
    assert_eq!(
        rejected,
        WriteOutcome::SiblingOverflow(KeyLimitExceeded::SiblingCount(SIBLINGS_MAX))
    );
    zone.put("k", "y");
    assert_eq!(zone.sibling_set("k").siblings().len(), SIBLINGS_MAX);
}

#[test]
fn reapplying_an_entry_has_no_effect() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let before = zone.meta().clone();
    let op = Op::TrimOutbox {
        through: before.received.clone(),
    };
    let command = Command {
        hlc: Hlc::new(9_999, 0),
        agreed_ms: None,
        ops: vec![op],
    };
    let mut work = WriteWorkspace::new(&zone.engine, false);
    for index in 0..=zone.index {
        assert_eq!(
            zone.shard.apply(index, command.clone(), &mut work),
            Ok(EntryResults::default())
        );
    }
    assert!(work.is_empty());
    assert_eq!(*zone.meta(), before);
}

#[test]
fn empty_entry_only_advances_the_applied_index() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let before = zone.meta().clone();
    zone.shard.apply_empty(9);
    assert_eq!(
        *zone.meta(),
        ShardMeta {
            applied: 9,
            ..before
        }
    );
}

#[test]
fn outbox_size_and_backlog_are_computed_without_a_scan() {
    let mut zone = TestZone::new(1);
    let own = incarnation(1);
    let group = zone.shard.group();
    for n in 0..5 {
        zone.put("k", &n.to_string());
    }
    let backlog = |zone: &TestZone, acked| {
        let reader = BacklogReader::load(&zone.engine, zone.meta(), group.into()).unwrap();
        let (peer, acked) = (incarnation(2), Some(acked));
        let found = reader.backlog(PeerPosition { peer, acked }).unwrap();
        (found.entries, found.bytes, found.oldest_ms)
    };
    let (entries, bytes, oldest) = backlog(&zone, 0);
    assert_eq!(
        (entries, bytes, oldest),
        (5, zone.meta().outbox_bytes, Some(1_001))
    );
    let (entries, remaining_bytes, oldest) = backlog(&zone, 3);
    assert_eq!((entries, oldest), (2, Some(1_004)));
    assert!(remaining_bytes < bytes);
    assert_eq!(backlog(&zone, 5), (0, 0, None));

    zone.apply(vec![Op::TrimOutbox {
        through: [(own, 3)].into_iter().collect(),
    }]);
    assert_eq!(zone.meta().outbox_bytes, remaining_bytes);
    assert_eq!(backlog(&zone, 1), (4, remaining_bytes, Some(1_004)));
    assert_eq!(zone.outbox(own, 1), [], "what follows is no longer kept");
    assert_eq!(zone.outbox(own, 3).len(), 2);
    zone.apply(vec![Op::TrimOutbox {
        through: [(own, 2)].into_iter().collect(),
    }]);
    assert_eq!(
        zone.meta().outbox_floor.get(own),
        3,
        "a floor never goes back"
    );
    zone.apply(vec![Op::TrimOutbox {
        through: [(own, 99), (incarnation(9), 4)].into_iter().collect(),
    }]);
    assert_eq!(
        (zone.meta().outbox_floor.get(own), zone.meta().outbox_bytes),
        (5, 0)
    );
    assert_eq!(zone.meta().outbox_floor.get(incarnation(9)), 0);
}

#[test]
fn outbox_read_respects_the_byte_limit_but_returns_at_least_one_effect() {
    let mut zone = TestZone::new(1);
    for n in 0..4 {
        zone.put("k", &format!("{n:0>100}"));
    }
    let read = |max| {
        outbox::read_effects(&zone.engine, zone.shard.group(), incarnation(1), 1, max)
            .unwrap()
            .len()
    };
    assert_eq!((read(0), read(400), read(usize::MAX)), (1, 2, 3));
}

/// Returns a zone at the feature level `level` in which one key has two siblings of 1 MiB each.
fn zone_with_large_siblings(level: FeatureLevel) -> TestZone {
    let mut zone = TestZone::new(1);
    zone.apply(vec![Op::RaiseLevel { level }]);
    for _ in 0..2 {
        add_large_sibling(&mut zone);
    }
    zone
}

fn add_large_sibling(zone: &mut TestZone) -> WriteOutcome {
    let large = Content::Value(vec![7; VALUE_SIZE_BYTES_MAX].into());
    zone.write("k", large, WriteIntent::Context(CausalContext::new()))
}

#[test]
fn sibling_size_limit_rejects_a_growing_write_but_allows_a_shrinking_one() {
    let mut zone = zone_with_large_siblings(FeatureLevel::SIBLING_BYTES);
    add_large_sibling(&mut zone);
    let overflow =
        WriteOutcome::SiblingOverflow(KeyLimitExceeded::SiblingBytes(4 * VALUE_SIZE_BYTES_MAX));
    assert_eq!(add_large_sibling(&mut zone), overflow);
    zone.put("k", "small");
    assert_eq!(zone.sibling_set("k").siblings().len(), 3);
}

#[test]
fn sibling_size_is_unlimited_below_the_sibling_bytes_feature_level() {
    let mut zone = zone_with_large_siblings(FeatureLevel::FIRST);
    for _ in 0..3 {
        let outcome = add_large_sibling(&mut zone);
        assert!(
            matches!(outcome, WriteOutcome::Written { .. }),
            "{outcome:?}"
        );
    }
}

/// Returns the first of two zones that concurrently wrote the same value to a key, after it has
/// received the other zone's write.
fn zone_with_equal_siblings(level: FeatureLevel) -> TestZone {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.apply(vec![Op::RaiseLevel { level }]);
    a.put("k", "same");
    b.put("k", "same");
    a.pull_all(&b);
    assert_eq!(a.sibling_set("k").siblings().len(), 2);
    a
}

#[test]
fn plain_write_replaces_all_equal_siblings() {
    let mut zone = zone_with_equal_siblings(FeatureLevel::EQUAL_SIBLINGS);
    let condition = WriteIntent::IfValue(bytes("same"));
    zone.write_ok("k", value("next"), condition);
    assert_eq!(zone.values("k"), ["next"]);
    let mut zone = zone_with_equal_siblings(FeatureLevel::EQUAL_SIBLINGS);
    zone.put("k", "next");
    assert_eq!(zone.values("k"), ["next"]);
    zone.check();
}

#[test]
fn plain_write_replaces_only_the_local_sibling_below_the_equal_siblings_feature_level() {
    let mut zone = zone_with_equal_siblings(FeatureLevel::SIBLING_BYTES);
    zone.put("k", "next");
    assert_eq!(zone.values("k").len(), 2);
    zone.check();
}

#[test]
fn raising_to_an_unknown_feature_level_fails() {
    let mut zone = TestZone::new(1);
    let level = FeatureLevel(FeatureLevel::NEWEST.0 + 1);
    assert!(zone.try_apply(vec![Op::RaiseLevel { level }]).is_err());
}
