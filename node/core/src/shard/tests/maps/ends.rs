//! Tests of a map's expiry time, which applies to all of its fields.

use super::*;

fn pass(zones: &mut [Zone; 2], now_ms: u64) {
    for zone in zones {
        zone.pass(now_ms);
    }
}

#[test]
fn an_end_holds_for_what_another_zone_writes_meanwhile_and_leaves_no_record() {
    let mut zones = two_zones();
    zones[0].end_at("k", 5_000);
    zones[1].change(&[("c", to("1"))]);
    replicate(&mut zones);
    assert_eq!(zones[1].whole().siblings()[0].expires_at_ms, Some(5_000));
    pass(&mut zones, 5_000);
    expect_everywhere(&mut zones, &[]);
    collect_all(&mut zones);
    assert_eq!(
        zones.map(|zone| (zone.records(), zone.meta().keys)),
        [(0, 0); 2]
    );
}

#[test]
fn a_map_that_another_zone_has_prolonged_comes_back_whole() {
    let mut zones = two_zones();
    zones[0].end_at("k", 5_000);
    replicate(&mut zones);
    zones[1].end_at("k", 9_000);
    pass(&mut zones, 6_000);
    for _ in 0..4 {
        zones[0].collect(&[1, 2]);
    }
    assert_eq!(zones[0].texts(), [""; 0]);
    expect_everywhere(&mut zones, &[r#"{"a":"1","b":"1"}"#]);
    collect_all(&mut zones);
    expect_everywhere(&mut zones, &[r#"{"a":"1","b":"1"}"#]);
}

#[test]
fn whoever_writes_after_the_end_begins_another_map_though_that_is_not_logged_yet() {
    let mut zones = two_zones();
    zones[0].end_at("k", 5_000);
    zones[0].agreed_ms = Some(5_000);
    assert_eq!(zones[0].change(&[("a", FieldChange::Add(7))]), 7);
    expect_everywhere(&mut zones, &[r#"{"a":"7"}"#]);
    assert_eq!(zones[1].whole().siblings()[0].expires_at_ms, None);
}

#[test]
fn what_a_zone_writes_after_an_end_that_it_never_knew_stays_but_for_a_count_from_before() {
    let mut zones = two_zones();
    zones[0].change(&[("n", FieldChange::Add(1))]);
    replicate(&mut zones);
    zones[0].end_at("k", 5_000);
    pass(&mut zones, 6_000);
    zones[1].change(&[("late", to("1")), ("n", FieldChange::Add(1))]);
    replicate(&mut zones);
    pass(&mut zones, 7_000);
    collect_all(&mut zones);
    expect_everywhere(&mut zones, &[r#"{"late":"1"}"#]);
}

#[test]
fn a_field_that_a_clock_far_ahead_has_written_ends_with_the_others() {
    let mut zones = two_zones();
    zones[1].agreed_ms = Some(9_000_000);
    zones[1].change(&[("c", to("1"))]);
    replicate(&mut zones);
    zones[0].end_at("k", 5_000);
    zones[0].change(&[("c", to("2"))]);
    zones[0].pass(5_000);
    assert_eq!(zones[0].texts(), [""; 0]);
}

#[test]
fn the_end_goes_with_the_last_field_and_a_map_that_is_told_to_stay_outlasts_an_end_given_meanwhile()
{
    let mut zones = two_zones();
    zones[0].end_at("k", 5_000);
    zones[0].change(&[("a", FieldChange::Delete), ("b", FieldChange::Delete)]);
    zones[0].change(&[("c", to("1"))]);
    assert_eq!(zones[0].whole().siblings()[0].expires_at_ms, None);
    replicate(&mut zones);
    zones[0].end_at("k", 6_000);
    zones[1].written("k", Content::Same, WriteIntent::Blind);
    replicate(&mut zones);
    pass(&mut zones, 7_000);
    expect_everywhere(&mut zones, &[r#"{"c":"1"}"#]);
}
