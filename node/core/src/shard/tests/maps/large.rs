//! Tests of maps that have a member index, and of their deletion by clears.

use std::cell::Cell;

use meridian_storage::{Read, ScanCallback, StorageError};

use super::*;
use crate::api::field_selection::FieldSelection;
use crate::limits::{SMALL_UPDATE_FIELDS_MAX, SUBKEYS_SWEPT_MAX, WHOLE_MAP_FIELDS_MAX};

/// More fields than one log entry deletes or counts.
const FIELDS: usize = SUBKEYS_SWEPT_MAX + 100;

/// Counts the records that are read.
struct CountingRead<'e>(&'e MemoryEngine, Cell<usize>);

impl Read for CountingRead<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.1.set(self.1.get() + 1);
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.0.scan(from, to, &mut |key, record| {
            self.1.set(self.1.get() + 1);
            visit(key, record)
        })
    }

    fn scan_back(&self, _: &[u8], _: &[u8], _: &mut ScanCallback<'_>) -> Result<(), StorageError> {
        unreachable!("maps are read forward")
    }
}

impl TestZone {
    fn change_all(&mut self, numbers: std::ops::Range<usize>, change: &FieldChange) {
        let names: Vec<String> = numbers.map(|number| format!("f{number:05}")).collect();
        for names in names.chunks(SMALL_UPDATE_FIELDS_MAX) {
            self.write_fields(
                &names
                    .iter()
                    .map(|name| (name.as_str(), change.clone()))
                    .collect::<Vec<_>>(),
            );
        }
    }

    /// Returns the result of a read of `k`, and the number of records that it has visited.
    fn read(&self, selection: Option<&FieldSelection>) -> (SiblingSet, usize) {
        let read = CountingRead(&self.engine, Cell::new(0));
        let (_, set) = LogicalKeyReader::as_logged(&read, SHARD_PREFIX)
            .load_stamped(b"k", selection)
            .unwrap();
        (set, read.1.get())
    }

    fn field_count(&self) -> u64 {
        self.read(Some(&FieldSelection::NONE))
            .0
            .map_extent()
            .map_or(0, |extent| extent.fields)
    }

    fn own_writes(&self) -> u64 {
        self.received().get(self.meta().incarnation)
    }

    /// Continues a recount until it is finished, as the leader's expiry scan does.
    fn finish_recount(&mut self) {
        for _ in 0..3 {
            self.run_expiry(self.clock_ms);
        }
    }
}

fn zones_with_fields(count: usize) -> [TestZone; 2] {
    let mut zones = [TestZone::with_counters(1), TestZone::with_counters(2)];
    zones[0].change_all(0..count, &put("1"));
    replicate(&mut zones);
    zones
}

/// Collects all garbage, and asserts that each zone keeps `records` records and returns `expected`.
#[track_caller]
fn expect_after_gc(zones: &mut [TestZone; 2], records: usize, expected: &[&str]) {
    replicate(zones);
    for zone in zones.iter_mut() {
        zone.finish_recount();
    }
    expect_everywhere(zones, expected);
    for _ in 0..FIELDS / 500 + 2 {
        run_full_gc(zones);
    }
    expect_everywhere(zones, expected);
    assert_eq!(zones.each_ref().map(TestZone::record_count), [records; 2]);
}

#[test]
fn reads_do_not_visit_other_fields_or_deleted_ones() {
    let [mut zone, _] = zones_with_fields(FIELDS);
    let named = FieldSelection::Named(vec![bytes("f00007"), bytes("missing")]);
    let (set, visits) = zone.read(Some(&named));
    assert_eq!(
        (
            set.map().unwrap().fields().len(),
            zone.field_count(),
            visits
        ),
        (1, FIELDS as u64, 3)
    );
    zone.change_all(0..FIELDS - 1, &FieldChange::Delete);
    let (set, visits) = zone.read(None);
    assert_eq!((set.map().unwrap().fields().len(), visits), (1, 4));
}

#[test]
fn map_that_is_too_large_for_one_value_is_read_in_pages_and_equals_no_value() {
    let [mut zone, _] = zones_with_fields(WHOLE_MAP_FIELDS_MAX + 1);
    assert!(zone.read(None).0.has_oversized_map());
    let (mut from, mut names) = (Some(Bytes::new()), Vec::new());
    while let Some(first) = from {
        let (set, _) = zone.read(Some(&FieldSelection::Page {
            from: first,
            limit: 999,
        }));
        names.extend(
            set.map()
                .unwrap()
                .fields()
                .iter()
                .map(|field| field.name.clone()),
        );
        from = set.map_extent().unwrap().next.clone();
    }
    assert!(names.len() == WHOLE_MAP_FIELDS_MAX + 1 && names.is_sorted_by(|a, b| a < b));
    let outcome = zone.write("k", value("v"), WriteIntent::IfValue(Bytes::new()));
    assert!(matches!(outcome, WriteOutcome::VersionMismatch { .. }));
}

#[test]
fn delete_is_two_writes_and_leaves_no_records() {
    let mut zones = zones_with_fields(FIELDS);
    let before = zones[0].own_writes();
    zones[0].delete("k");
    assert_eq!(
        (zones[0].own_writes() - before, zones[0].meta().keys),
        (2, 0)
    );
    expect_after_gc(&mut zones, 0, &[]);
}

#[test]
fn delete_keeps_concurrent_and_later_writes() {
    let mut zones = zones_with_fields(FIELDS);
    zones[0].delete("k");
    assert_eq!(zones[0].write_fields(&[("f00001", put("later"))]), 1);
    assert_eq!(zones[0].write_fields(&[("f00002", FieldChange::Add(5))]), 5);
    assert_eq!(zones[0].write_fields(&[("f00003", FieldChange::Delete)]), 0);
    zones[1].write_fields(&[("f02100", put("concurrent"))]);
    expect_after_gc(
        &mut zones,
        4,
        &[r#"{"f00001":"later","f00002":"5","f02100":"concurrent"}"#],
    );
    assert_eq!(zones.each_ref().map(TestZone::field_count), [3; 2]);
}

#[test]
fn counter_that_is_incremented_concurrently_with_a_clear_keeps_its_whole_value() {
    let mut zones = zones_with_fields(FIELDS);
    zones[0].write_fields(&[("n", FieldChange::Add(5))]);
    replicate(&mut zones);
    zones[0].delete("k");
    zones[1].write_fields(&[("n", FieldChange::Add(1))]);
    expect_after_gc(&mut zones, 2, &[r#"{"n":"6"}"#]);
}

#[test]
fn clear_arrives_through_anti_entropy() {
    let [mut deleter, mut other] = zones_with_fields(1001);
    deleter.delete("k");
    other.run_anti_entropy(&deleter, |_, _| {});
    assert_eq!((other.visible_texts(), other.meta().keys), (vec![], 0));
}

#[test]
fn expired_map_is_cleared_by_the_next_write_and_a_new_ttl_does_not_revive_it() {
    let mut zones = zones_with_fields(FIELDS);
    zones[0].set_expiry("k", 5_000);
    zones[0].agreed_ms = Some(5_000);
    let before = zones[0].own_writes();
    zones[0].write_fields(&[("new", put("1"))]);
    assert_eq!(zones[0].own_writes() - before, 3);
    zones[0].set_expiry("k", 900_000);
    expect_after_gc(&mut zones, 3, &[r#"{"new":"1"}"#]);
}

#[test]
fn expired_map_returns_with_all_fields_if_another_zone_has_extended_its_ttl() {
    let mut zones = zones_with_fields(FIELDS);
    zones[0].set_expiry("k", 5_000);
    replicate(&mut zones);
    zones[1].set_expiry("k", 900_000);
    zones[0].run_expiry(6_000);
    assert_eq!(zones[0].field_count(), 0);
    replicate(&mut zones);
    // These writes fall on both sides of the recount's cursor.
    zones[0].write_fields(&[
        ("f00000", FieldChange::Delete),
        ("f02100", FieldChange::Delete),
    ]);
    assert_eq!(
        zones[0].load_with_map().map().unwrap().fields().len(),
        FIELDS - 2
    );
    zones[0].finish_recount();
    assert_eq!(zones[0].field_count(), FIELDS as u64 - 2);
}

#[test]
fn counter_that_starts_after_the_cutoff_survives_although_its_timestamp_is_earlier() {
    let [mut zone, _] = zones_with_fields(100);
    zone.set_expiry("k", 5_000);
    zone.clock_ms = 6_000;
    zone.write_fields(&[("n", FieldChange::Add(1))]);
    zone.run_expiry(6_000);
    assert_eq!(zone.visible_texts(), [r#"{"n":"1"}"#]);
}
