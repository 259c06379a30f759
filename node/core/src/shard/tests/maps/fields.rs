//! Tests of writes to map fields, and of their interaction with puts and deletes of the entire key.

use meridian_causal::UpdateError;

use super::*;
use crate::api::write::KeyLimitExceeded;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::limits::{SMALL_MAP_BYTES_MAX, SMALL_MAP_FIELDS_MAX};

const WRONG_TYPE: WriteOutcome = WriteOutcome::UpdateFailed(UpdateError::WrongType);

#[test]
fn writes_to_different_fields_do_not_conflict_and_increments_are_summed() {
    let mut zones = zones_with_map();
    assert_eq!(
        zones[0].write_fields(&[("a", put("2")), ("n", FieldChange::Add(2))]),
        2
    );
    assert_eq!(
        zones[1].write_fields(&[("b", put("3")), ("n", FieldChange::Add(3))]),
        3
    );
    expect_everywhere(&mut zones, &[r#"{"a":"2","b":"3","n":"5"}"#]);
    assert_eq!((zones[0].meta().keys, zones[0].meta().conflicts), (1, 0));
}

#[test]
fn newest_write_of_a_field_wins_and_the_loser_outlives_the_next_write() {
    let mut zones = zones_with_map();
    zones[0].write_fields(&[("a", put("older"))]);
    zones[1].clock_ms = 9_000;
    zones[1].write_fields(&[("a", put("newer"))]);
    expect_everywhere(&mut zones, &[r#"{"a":"newer","b":"1"}"#]);
    assert_eq!(
        zones[0].load_with_map().map().unwrap().losers()[0].value,
        "older"
    );
    zones[0].write_fields(&[("a", put("by a slow clock"))]);
    expect_everywhere(&mut zones, &[r#"{"a":"by a slow clock","b":"1"}"#]);
    assert_eq!(
        zones[1].load_with_map().map().unwrap().losers()[0].value,
        "older"
    );
}

#[test]
fn field_write_wins_over_a_concurrent_delete() {
    for deletes_key in [false, true] {
        let mut zones = zones_with_map();
        zones[0].write_fields(&[("a", put("2"))]);
        zones[1].clock_ms = 9_000;
        if deletes_key {
            zones[1].delete("k");
        } else {
            zones[1].write_fields(&[("a", FieldChange::Delete), ("b", FieldChange::Delete)]);
        }
        assert_eq!(zones[1].meta().keys, 0);
        expect_everywhere(&mut zones, &[r#"{"a":"2"}"#]);
        assert!(!zones[1].load_with_map().is_conflict());
    }
}

#[test]
fn plain_write_replaces_all_fields_and_gc_removes_their_records() {
    let mut zones = zones_with_map();
    zones[1].write_fields(&[("c", put("of the other zone"))]);
    replicate(&mut zones);
    zones[0].put("k", "plain");
    expect_everywhere(&mut zones, &["plain"]);
    run_full_gc(&mut zones);
    assert_eq!(
        (zones[0].record_count(), zones[1].visible_texts()),
        (1, vec!["plain".to_owned()])
    );
    zones[0].delete("k");
    run_full_gc(&mut zones);
    assert_eq!(zones[0].record_count(), 0);
}

#[test]
fn context_replaces_only_the_fields_read_and_a_condition_detects_any_change() {
    let [mut zone, _] = zones_with_map();
    let read = zone.load_with_map().read_context();
    zone.write_fields(&[("a", FieldChange::Delete)]);
    let rejected = zone.write("k", value("x"), WriteIntent::IfContext(read.clone()));
    assert!(matches!(rejected, WriteOutcome::VersionMismatch { .. }));
    zone.write_fields(&[("c", put("unread"))]);
    let (_, write_context) = zone.write_ok("k", value("x"), WriteIntent::Context(read));
    zone.write_ok("k", value("y"), WriteIntent::Context(write_context));
    assert_eq!(zone.visible_texts(), ["y", r#"{"c":"unread"}"#]);
}

#[test]
fn concurrent_value_and_map_conflict_until_a_write_resolves_them() {
    let mut zones = zones_with_map();
    zones[0].put("k", "plain");
    zones[1].write_fields(&[("c", put("1"))]);
    expect_everywhere(&mut zones, &["plain", r#"{"c":"1"}"#]);
    assert_eq!((zones[0].meta().keys, zones[0].meta().conflicts), (1, 1));
    assert_eq!(
        zones[0].write("k", field_changes(&[("d", put("1"))]), WriteIntent::Blind),
        WRONG_TYPE
    );
    zones[1].put("k", "decided");
    expect_everywhere(&mut zones, &["decided"]);
    zones[0].write_ok(
        "k",
        field_changes(&[("d", put("1"))]),
        WriteIntent::Overwrite,
    );
    expect_everywhere(&mut zones, &[r#"{"d":"1"}"#]);
}

#[test]
fn under_lww_updating_the_winner_removes_the_loser_of_the_other_type() {
    for map_is_newer in [false, true] {
        let mut zones = zones_with_map();
        for zone in &mut zones {
            zone.apply(vec![Op::SetConflictPolicy(ConflictPolicy::Newest {
                keep_ms: 1,
            })]);
        }
        zones[usize::from(map_is_newer)].clock_ms = 9_000;
        zones[0].put("k", "7");
        zones[1].write_fields(&[("c", put("1"))]);
        if map_is_newer {
            expect_everywhere(&mut zones, &[r#"{"c":"1"}"#]);
            assert_eq!(
                zones[0].write("k", Content::Add(1), WriteIntent::Blind),
                WRONG_TYPE
            );
            zones[0].write_fields(&[("c", FieldChange::Delete)]);
            expect_everywhere(&mut zones, &[]);
        } else {
            expect_everywhere(&mut zones, &["7"]);
            assert_eq!(zones[1].increment("k", 1), 8);
            assert!(zones[1].load_with_map().map().is_none());
        }
    }
}

#[test]
fn write_changes_no_field_if_one_change_is_rejected() {
    let [mut zone, _] = zones_with_map();
    zone.write_fields(&[("text", put("x")), ("top", put(&i64::MAX.to_string()))]);
    let before = zone.visible_texts();
    let mut try_write = |name, change| {
        zone.write(
            "k",
            field_changes(&[("new", put("1")), (name, change)]),
            WriteIntent::Blind,
        )
    };
    let invalid_update = WriteOutcome::UpdateFailed;
    assert_eq!(
        try_write("text", FieldChange::Add(1)),
        invalid_update(UpdateError::NotANumber)
    );
    assert_eq!(
        try_write("top", FieldChange::Add(1)),
        invalid_update(UpdateError::OutOfRange)
    );
    assert!(matches!(
        try_write("a", FieldChange::PutIfAbsent(bytes("2"))),
        WriteOutcome::VersionMismatch { .. }
    ));
    assert_eq!(zone.visible_texts(), before);
}

#[test]
fn during_an_upgrade_a_map_merged_past_its_limit_accepts_only_writes_that_do_not_grow_it() {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    for zone in &mut zones {
        zone.apply(vec![Op::RaiseLevel {
            level: FeatureLevel::MAPS,
        }]);
    }
    let big = field_changes(&[("big", put(&"x".repeat(SMALL_MAP_BYTES_MAX)))]);
    assert!(matches!(
        zones[0].write("k", big, WriteIntent::Blind),
        WriteOutcome::SiblingOverflow(KeyLimitExceeded::FieldBytes(_))
    ));
    for (zone, letter) in zones.iter_mut().zip(["a", "b"]) {
        let names: Vec<_> = (0..SMALL_MAP_FIELDS_MAX)
            .map(|n| format!("{letter}{n}"))
            .collect();
        zone.write_fields(
            &names
                .iter()
                .map(|name| (name.as_str(), put("1")))
                .collect::<Vec<_>>(),
        );
    }
    replicate(&mut zones);
    let one_more = zones[0].write("k", field_changes(&[("c", put("1"))]), WriteIntent::Blind);
    assert_eq!(
        one_more,
        WriteOutcome::SiblingOverflow(KeyLimitExceeded::Fields(2 * SMALL_MAP_FIELDS_MAX + 1))
    );
    let own = zones[0].meta().incarnation;
    let before = zones[0].received().get(own);
    assert_eq!(zones[0].write_fields(&[("b7", put("2"))]), 0);
    zones[0].set_expiry("k", 90_000);
    assert_eq!(zones[0].received().get(own), before + 2, "one effect each");
    zones[0].apply(vec![Op::RaiseLevel {
        level: FeatureLevel::LARGE_COLLECTIONS,
    }]);
    assert_eq!(zones[0].write_fields(&[("c", put("1"))]), 1);
    zones[0].check();
}

#[test]
fn retry_returns_the_first_result_and_has_no_effect() {
    let [mut zone, _] = zones_with_map();
    for (fields, expected) in [
        ([("a", put("2")), ("c", put("2"))], 1),
        ([("n", FieldChange::Add(4)), ("d", put("2"))], 4),
    ] {
        let op_id = zone.new_op_id();
        for is_retry in [false, true] {
            let outcome =
                zone.write_with_op_id(op_id, "k", field_changes(&fields), WriteIntent::Blind);
            assert!(
                matches!(outcome, WriteOutcome::Written { repeated, number, .. } if repeated == is_retry && number == Some(expected)),
                "{outcome:?}"
            );
        }
        assert_eq!(
            zone.write_with_op_id(op_id, "other", field_changes(&fields), WriteIntent::Blind),
            WriteOutcome::OpIdReused
        );
    }
}

#[test]
fn anti_entropy_transfers_fields_and_field_deletes() {
    let [mut first, mut second] = zones_with_map();
    first.write_fields(&[("a", FieldChange::Delete), ("c", put("1"))]);
    second.write_fields(&[("d", put("1"))]);
    second.run_anti_entropy(&first, |_, _| {});
    assert_eq!(second.visible_texts(), [r#"{"b":"1","c":"1","d":"1"}"#]);
}

#[test]
fn fields_written_after_a_restore_get_new_dots_and_are_replicated() {
    let mut zones = zones_with_map();
    let (old, new) = (incarnation(1), Incarnation::new(ZoneId(1), 99));
    let resume = zones[0].received().get(old);
    zones[0].write_fields(&[("a", put("2")), ("n", FieldChange::Add(3))]);
    zones[0].apply(vec![
        Op::Quarantine {
            incarnation: old,
            resume,
        },
        Op::TakeIncarnation { old, new },
    ]);
    let fields = zones[0].load_with_map().map().unwrap().fields().to_vec();
    assert_eq!(
        fields
            .iter()
            .map(|field| field.dot.incarnation)
            .collect::<Vec<_>>(),
        [new, old, new]
    );
    assert_eq!(zones[0].write_fields(&[("n", FieldChange::Add(1))]), 4);
    expect_everywhere(&mut zones, &[r#"{"a":"2","b":"1","n":"4"}"#]);
}
