//! Tests of a map's expiry time, which applies to all of its fields.

use super::*;

fn run_expiry(zones: &mut [TestZone; 2], now_ms: u64) {
    for zone in zones {
        zone.run_expiry(now_ms);
    }
}

#[test]
fn expiry_applies_to_concurrently_written_fields_and_leaves_no_records() {
    let mut zones = zones_with_map();
    zones[0].set_expiry("k", 5_000);
    zones[1].write_fields(&[("c", put("1"))]);
    replicate(&mut zones);
    assert_eq!(
        zones[1].load_with_map().siblings()[0].expires_at_ms,
        Some(5_000)
    );
    run_expiry(&mut zones, 5_000);
    expect_everywhere(&mut zones, &[]);
    run_full_gc(&mut zones);
    assert_eq!(
        zones.map(|zone| (zone.record_count(), zone.meta().keys)),
        [(0, 0); 2]
    );
}

#[test]
fn expired_map_reappears_with_all_fields_if_another_zone_extended_its_ttl() {
    let mut zones = zones_with_map();
    zones[0].set_expiry("k", 5_000);
    replicate(&mut zones);
    zones[1].set_expiry("k", 9_000);
    run_expiry(&mut zones, 6_000);
    for _ in 0..4 {
        zones[0].run_gc(&[1, 2]);
    }
    assert_eq!(zones[0].visible_texts(), [""; 0]);
    expect_everywhere(&mut zones, &[r#"{"a":"1","b":"1"}"#]);
    run_full_gc(&mut zones);
    expect_everywhere(&mut zones, &[r#"{"a":"1","b":"1"}"#]);
}

#[test]
fn write_after_the_expiry_time_starts_a_new_map_before_the_expiry_is_logged() {
    let mut zones = zones_with_map();
    zones[0].set_expiry("k", 5_000);
    zones[0].agreed_ms = Some(5_000);
    assert_eq!(zones[0].write_fields(&[("a", FieldChange::Add(7))]), 7);
    expect_everywhere(&mut zones, &[r#"{"a":"7"}"#]);
    assert_eq!(zones[1].load_with_map().siblings()[0].expires_at_ms, None);
}

#[test]
fn fields_written_after_an_unseen_expiry_survive_except_for_older_counters() {
    let mut zones = zones_with_map();
    zones[0].write_fields(&[("n", FieldChange::Add(1))]);
    replicate(&mut zones);
    zones[0].set_expiry("k", 5_000);
    run_expiry(&mut zones, 6_000);
    zones[1].write_fields(&[("late", put("1")), ("n", FieldChange::Add(1))]);
    replicate(&mut zones);
    run_expiry(&mut zones, 7_000);
    run_full_gc(&mut zones);
    expect_everywhere(&mut zones, &[r#"{"late":"1"}"#]);
}

#[test]
fn field_with_a_far_future_timestamp_expires_with_the_map() {
    let mut zones = zones_with_map();
    zones[1].agreed_ms = Some(9_000_000);
    zones[1].write_fields(&[("c", put("1"))]);
    replicate(&mut zones);
    zones[0].set_expiry("k", 5_000);
    zones[0].write_fields(&[("c", put("2"))]);
    zones[0].run_expiry(5_000);
    assert_eq!(zones[0].visible_texts(), [""; 0]);
}

#[test]
fn deleting_the_last_field_clears_the_ttl_and_persist_overrides_a_concurrent_ttl() {
    let mut zones = zones_with_map();
    zones[0].set_expiry("k", 5_000);
    zones[0].write_fields(&[("a", FieldChange::Delete), ("b", FieldChange::Delete)]);
    zones[0].write_fields(&[("c", put("1"))]);
    assert_eq!(zones[0].load_with_map().siblings()[0].expires_at_ms, None);
    replicate(&mut zones);
    zones[0].set_expiry("k", 6_000);
    zones[1].write_ok("k", Content::SetExpiry, WriteIntent::Blind);
    replicate(&mut zones);
    run_expiry(&mut zones, 7_000);
    expect_everywhere(&mut zones, &[r#"{"c":"1"}"#]);
}
