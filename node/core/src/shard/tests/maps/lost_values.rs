//! Tests of the values that fields lose to concurrent writes.

use super::*;
use crate::api::request::{Query, ReadResult, ScanFilter};
use crate::shard::tests::concurrent_zones::zones;

/// Returns the values of each field that every zone lists after replication, starting with the visible one.
fn listed(zones: &mut [TestZone; 2]) -> Vec<Vec<Bytes>> {
    replicate(zones);
    let query = Query::Scan {
        shard: SHARD_PREFIX.shard,
        from: Bytes::new(),
        to: None,
        limit: 10,
        filter: ScanFilter::FieldConflicts,
        keys_only: true,
    };
    let [first, second] = zones.each_ref().map(|zone| {
        let page = crate::reads::serve(
            &zone.engine,
            SHARD_PREFIX.keyspace,
            crate::catalog::Sharding::by_key(1),
            &query,
        );
        let Ok(ReadResult::Page { keys, .. }) = page else {
            panic!("no page: {page:?}")
        };
        let conflicts = keys
            .iter()
            .flat_map(|(_, set)| set.map().unwrap().conflicts());
        let values = conflicts.map(|field| field.iter().map(|one| one.value.clone()).collect());
        values.collect::<Vec<Vec<Bytes>>>()
    });
    assert_eq!(first, second);
    first
}

/// The second write is the newer one.
fn write_in_both(zones: &mut [TestZone; 2], changes: [FieldChange; 2]) {
    zones[1].clock_ms = zones[0].clock_ms + 2_000;
    for (zone, change) in zones.iter_mut().zip(changes) {
        zone.write_fields(&[("f", change)]);
    }
}

#[test]
fn lost_value_is_listed_and_survives_puts_until_it_is_resolved() {
    let mut zones = zones();
    write_in_both(&mut zones, [put("a"), put("b")]);
    assert_eq!(listed(&mut zones), [["b", "a"]]);

    zones[0].write_fields(&[("f", put("c"))]);
    assert_eq!(listed(&mut zones), [["c", "a"]]);

    zones[0].write_fields(&[("f", FieldChange::Resolve(bytes("c")))]);
    assert!(listed(&mut zones).is_empty());
    expect_everywhere(&mut zones, &[r#"{"f":"c"}"#]);
}

#[test]
fn contended_field_keeps_a_bounded_number_of_values() {
    let mut zones = zones();
    for round in 0..20 {
        write_in_both(&mut zones, [put(&format!("a{round}")), put("b")]);
        assert!(listed(&mut zones)[0].len() <= 4);
    }
}

#[test]
fn equal_values_are_listed_only_if_both_are_derived() {
    let derived = || FieldChange::PutDerived(bytes("99"));
    for (changes, conflicts) in [
        ([put("a"), put("a")], 0),
        ([FieldChange::Add(1), FieldChange::Add(2)], 0),
        ([put("a"), FieldChange::Delete], 0),
        ([derived(), derived()], 1),
    ] {
        let mut zones = zones();
        write_in_both(&mut zones, changes);
        assert_eq!(listed(&mut zones).len(), conflicts);
    }
}
