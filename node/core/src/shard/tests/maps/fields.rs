//! Tests of writes to map fields, and of their interaction with puts and deletes of the entire key.

use meridian_causal::NotCounted;

use super::*;
use crate::api::write::Crowding;
use crate::catalog::conflicts::Conflicts;
use crate::limits::{MAP_BYTES_MAX, MAP_FIELDS_MAX};

const OTHER_KIND: WriteOutcome = WriteOutcome::NotCounted(NotCounted::OtherKind);

#[test]
fn zones_write_different_fields_without_a_conflict_and_adds_add_up() {
    let mut zones = two_zones();
    assert_eq!(
        zones[0].change(&[("a", to("2")), ("n", FieldChange::Add(2))]),
        2
    );
    assert_eq!(
        zones[1].change(&[("b", to("3")), ("n", FieldChange::Add(3))]),
        3
    );
    expect_everywhere(&mut zones, &[r#"{"a":"2","b":"3","n":"5"}"#]);
    assert_eq!((zones[0].meta().keys, zones[0].meta().conflicts), (1, 0));
}

#[test]
fn of_two_writes_of_a_field_the_newest_shows_and_the_other_is_kept_until_the_next() {
    let mut zones = two_zones();
    zones[0].change(&[("a", to("older"))]);
    zones[1].clock_ms = 9_000;
    zones[1].change(&[("a", to("newer"))]);
    expect_everywhere(&mut zones, &[r#"{"a":"newer","b":"1"}"#]);
    assert_eq!(zones[0].whole().map().unwrap().lost()[0].value, "older");
    zones[0].change(&[("a", to("by a slow clock"))]);
    expect_everywhere(&mut zones, &[r#"{"a":"by a slow clock","b":"1"}"#]);
    assert_eq!(zones[1].whole().map().unwrap().lost(), []);
}

#[test]
fn a_write_wins_over_a_delete_that_had_not_seen_it() {
    for deletes_key in [false, true] {
        let mut zones = two_zones();
        zones[0].change(&[("a", to("2"))]);
        zones[1].clock_ms = 9_000;
        if deletes_key {
            zones[1].delete("k");
        } else {
            zones[1].change(&[("a", FieldChange::Delete), ("b", FieldChange::Delete)]);
        }
        assert_eq!(zones[1].meta().keys, 0);
        expect_everywhere(&mut zones, &[r#"{"a":"2"}"#]);
        assert!(!zones[1].whole().is_conflict());
    }
}

#[test]
fn a_plain_write_replaces_all_fields_and_nothing_of_them_is_left_in_the_end() {
    let mut zones = two_zones();
    zones[1].change(&[("c", to("of the other zone"))]);
    replicate(&mut zones);
    zones[0].put("k", "plain");
    expect_everywhere(&mut zones, &["plain"]);
    collect_all(&mut zones);
    assert_eq!(
        (zones[0].records(), zones[1].texts()),
        (1, vec!["plain".to_owned()])
    );
    zones[0].delete("k");
    collect_all(&mut zones);
    assert_eq!(zones[0].records(), 0);
}

#[test]
fn a_context_replaces_the_fields_that_were_read_and_a_condition_sees_every_change() {
    let [mut zone, _] = two_zones();
    let read = zone.whole().read_context();
    zone.change(&[("a", FieldChange::Delete)]);
    let refused = zone.write("k", value("x"), WriteIntent::IfContext(read.clone()));
    assert!(matches!(refused, WriteOutcome::VersionMismatch { .. }));
    zone.change(&[("c", to("unread"))]);
    let (_, written) = zone.written("k", value("x"), WriteIntent::Context(read));
    zone.written("k", value("y"), WriteIntent::Context(written));
    assert_eq!(zone.texts(), ["y", r#"{"c":"unread"}"#]);
}

#[test]
fn a_value_and_a_map_written_at_once_are_a_conflict_that_a_write_ends() {
    let mut zones = two_zones();
    zones[0].put("k", "plain");
    zones[1].change(&[("c", to("1"))]);
    expect_everywhere(&mut zones, &["plain", r#"{"c":"1"}"#]);
    assert_eq!((zones[0].meta().keys, zones[0].meta().conflicts), (1, 1));
    assert_eq!(
        zones[0].write("k", asked(&[("d", to("1"))]), WriteIntent::Blind),
        OTHER_KIND
    );
    zones[1].put("k", "decided");
    expect_everywhere(&mut zones, &["decided"]);
    zones[0].written("k", asked(&[("d", to("1"))]), WriteIntent::Overwrite);
    expect_everywhere(&mut zones, &[r#"{"d":"1"}"#]);
}

#[test]
fn where_the_newest_shows_a_write_of_what_shows_ends_the_other_kind() {
    for map_is_newer in [false, true] {
        let mut zones = two_zones();
        for zone in &mut zones {
            zone.entry(vec![Op::Conflicts(Conflicts::Newest { keep_ms: 1 })]);
        }
        zones[usize::from(map_is_newer)].clock_ms = 9_000;
        zones[0].put("k", "7");
        zones[1].change(&[("c", to("1"))]);
        if map_is_newer {
            expect_everywhere(&mut zones, &[r#"{"c":"1"}"#]);
            assert_eq!(
                zones[0].write("k", Content::Add(1), WriteIntent::Blind),
                OTHER_KIND
            );
            zones[0].change(&[("c", FieldChange::Delete)]);
            expect_everywhere(&mut zones, &[]);
        } else {
            expect_everywhere(&mut zones, &["7"]);
            assert_eq!(zones[1].add("k", 1), 8);
            assert!(zones[1].whole().map().is_none());
        }
    }
}

#[test]
fn what_cannot_be_done_to_one_field_is_done_to_none() {
    let [mut zone, _] = two_zones();
    zone.change(&[("text", to("x")), ("top", to(&i64::MAX.to_string()))]);
    let before = zone.texts();
    let mut refused = |name, change| {
        zone.write(
            "k",
            asked(&[("new", to("1")), (name, change)]),
            WriteIntent::Blind,
        )
    };
    let not_counted = WriteOutcome::NotCounted;
    assert_eq!(
        refused("text", FieldChange::Add(1)),
        not_counted(NotCounted::NotANumber)
    );
    assert_eq!(
        refused("top", FieldChange::Add(1)),
        not_counted(NotCounted::OutOfRange)
    );
    assert!(matches!(
        refused("a", FieldChange::PutIfAbsent(bytes("2"))),
        WriteOutcome::VersionMismatch { .. }
    ));
    assert!(matches!(
        refused("big", to(&"x".repeat(MAP_BYTES_MAX))),
        WriteOutcome::Crowded(Crowding::FieldBytes(_))
    ));
    assert_eq!(zone.texts(), before);
}

#[test]
fn a_map_that_zones_have_brought_past_its_limit_takes_what_does_not_add_to_it() {
    let mut zones = [Zone::counting(1), Zone::counting(2)];
    for (zone, letter) in zones.iter_mut().zip(["a", "b"]) {
        let names: Vec<_> = (0..MAP_FIELDS_MAX)
            .map(|n| format!("{letter}{n}"))
            .collect();
        zone.change(
            &names
                .iter()
                .map(|name| (name.as_str(), to("1")))
                .collect::<Vec<_>>(),
        );
    }
    replicate(&mut zones);
    let one_more = zones[0].write("k", asked(&[("c", to("1"))]), WriteIntent::Blind);
    assert_eq!(
        one_more,
        WriteOutcome::Crowded(Crowding::Fields(2 * MAP_FIELDS_MAX + 1))
    );
    let own = zones[0].meta().incarnation;
    let before = zones[0].received().get(own);
    assert_eq!(zones[0].change(&[("b7", to("2"))]), 0);
    zones[0].end_at("k", 90_000);
    assert_eq!(zones[0].received().get(own), before + 2, "one effect each");
}

#[test]
fn a_retry_is_told_what_the_first_attempt_was_and_does_nothing() {
    let [mut zone, _] = two_zones();
    for (fields, told) in [
        ([("a", to("2")), ("c", to("2"))], 1),
        ([("n", FieldChange::Add(4)), ("d", to("2"))], 4),
    ] {
        let op_id = zone.new_op_id();
        for repeats in [false, true] {
            let outcome = zone.write_as(op_id, "k", asked(&fields), WriteIntent::Blind);
            assert!(
                matches!(outcome, WriteOutcome::Written { repeated, number, .. } if repeated == repeats && number == Some(told)),
                "{outcome:?}"
            );
        }
        assert_eq!(
            zone.write_as(op_id, "other", asked(&fields), WriteIntent::Blind),
            WriteOutcome::OpIdReused
        );
    }
}

#[test]
fn comparing_brings_fields_and_their_deletes() {
    let [mut first, mut second] = two_zones();
    first.change(&[("a", FieldChange::Delete), ("c", to("1"))]);
    second.change(&[("d", to("1"))]);
    second.compare(&first, |_, _| {});
    assert_eq!(second.texts(), [r#"{"b":"1","c":"1","d":"1"}"#]);
}

#[test]
fn fields_that_an_old_copy_wrote_are_renamed_and_reach_other_zones() {
    let mut zones = two_zones();
    let (old, new) = (incarnation(1), Incarnation::new(ZoneId(1), 99));
    let resume = zones[0].received().get(old);
    zones[0].change(&[("a", to("2")), ("n", FieldChange::Add(3))]);
    zones[0].entry(vec![
        Op::Quarantine {
            incarnation: old,
            resume,
        },
        Op::TakeIncarnation { old, new },
    ]);
    let fields = zones[0].whole().map().unwrap().fields().to_vec();
    assert_eq!(
        fields
            .iter()
            .map(|one| one.dot.incarnation)
            .collect::<Vec<_>>(),
        [new, old, new]
    );
    assert_eq!(zones[0].change(&[("n", FieldChange::Add(1))]), 4);
    expect_everywhere(&mut zones, &[r#"{"a":"2","b":"1","n":"4"}"#]);
}
