//! Tests of how maps appear to scans, watchers, transactions and multi-zone reads.

use meridian_causal::{SUBKEY_RANGE_END, Sibling};

use super::*;
use crate::api::request::{Query, ReadResult, ScanFilter};
use crate::catalog::Sharding;
use crate::reads::watch::{self, WatchPageLimits, WatchResult, WatchSelection};

#[test]
fn scan_returns_a_map_as_one_key_and_continues_after_the_subkey_range() {
    let [mut zone, _] = zones_with_map();
    let op = WriteOp {
        key: Bytes::from_static(SUBKEY_RANGE_END),
        content: value("last"),
        intent: WriteIntent::Blind,
        op_id: zone.new_op_id(),
        expires_at_ms: None,
        waiter: ProposalWaiter::default(),
    };
    zone.apply(vec![Op::Write(op)]);
    let query = Query::Scan {
        shard: SHARD_PREFIX.shard,
        from: Bytes::new(),
        to: None,
        limit: 10,
        filter: ScanFilter::Live,
        keys_only: false,
    };
    let Ok(ReadResult::Page { keys, .. }) = crate::reads::serve(
        &zone.engine,
        SHARD_PREFIX.keyspace,
        Sharding::by_key(8),
        &query,
    ) else {
        panic!("no page")
    };
    assert_eq!(
        keys.iter().map(|(key, _)| &key[..]).collect::<Vec<_>>(),
        [b"k", SUBKEY_RANGE_END]
    );
    assert_eq!(keys[0].1, zone.load_with_map());
}

#[test]
fn key_stamp_changes_with_a_visible_field_but_not_with_a_field_tombstone() {
    let mut zones = zones_with_map();
    let stamp =
        |zone: &TestZone| versions::last_change_index(&zone.engine, SHARD_PREFIX, b"k").unwrap();
    let before = stamp(&zones[0]);
    zones[0].write_fields(&[("a", FieldChange::Delete)]);
    let after = stamp(&zones[0]);
    zones[0].write_fields(&[("none", FieldChange::Delete)]);
    run_full_gc(&mut zones);
    assert_ne!(before, after);
    assert_eq!((stamp(&zones[0]), zones[0].record_count()), (after, 2));
}

#[test]
fn watcher_receives_the_complete_map_once_and_then_its_deletion() {
    let [mut zone, _] = zones_with_map();
    let events_of = |zone: &mut TestZone, action: fn(&mut TestZone)| {
        let (group, selection) = (zone.shard.group, WatchSelection::Key(bytes("k")));
        let from = watch::current_position(&zone.engine, group)
            .unwrap()
            .unwrap();
        action(zone);
        let limits = WatchPageLimits {
            changes: 100,
            bytes: 1 << 20,
        };
        let Ok(WatchResult::Page { changes, .. }) =
            watch::read_page(&zone.engine, group, from, &selection, limits)
        else {
            panic!("no page")
        };
        changes
            .into_iter()
            .map(|change| (change.key, change.content.visible_value()))
            .collect::<Vec<_>>()
    };
    let changed = events_of(&mut zone, |zone| {
        assert_eq!(zone.write_fields(&[("b", put("2")), ("c", put("3"))]), 1);
    });
    assert_eq!(
        changed,
        [(bytes("k"), Some(bytes(r#"{"a":"1","b":"2","c":"3"}"#)))]
    );
    assert_eq!(
        events_of(&mut zone, |zone| drop(zone.delete("k"))),
        [(bytes("k"), None)]
    );
}

#[test]
fn maps_read_in_two_zones_survive_encoding_and_merge_field_by_field() {
    let mut zones = zones_with_map();
    zones[0].write_fields(&[("a", FieldChange::Delete), ("c", put("1"))]);
    zones[1].write_fields(&[("b", put("2"))]);
    let round_trip = |zone: &TestZone| {
        let mut bytes = Vec::new();
        zone.load_with_map().encode(&mut bytes);
        SiblingSet::decode(&bytes).unwrap()
    };
    let mut joined = round_trip(&zones[0]);
    assert_eq!(joined, zones[0].load_with_map());
    joined.merge(&round_trip(&zones[1]));
    let visible: Vec<_> = joined
        .siblings()
        .iter()
        .map(|sibling: &Sibling| sibling.content.visible_value())
        .collect();
    assert_eq!(visible, [Some(bytes(r#"{"b":"2","c":"1"}"#))]);
}

#[test]
fn delete_with_the_context_of_a_keys_only_scan_removes_all_fields() {
    let [mut zone, _] = zones_with_map();
    let query = Query::Scan {
        shard: SHARD_PREFIX.shard,
        from: Bytes::new(),
        to: None,
        limit: 10,
        filter: ScanFilter::Live,
        keys_only: true,
    };
    let Ok(ReadResult::Page { keys, .. }) = crate::reads::serve(
        &zone.engine,
        SHARD_PREFIX.keyspace,
        Sharding::by_key(8),
        &query,
    ) else {
        panic!("no page")
    };
    let mut encoded = Vec::new();
    keys[0].1.encode(&mut encoded);
    let decoded = SiblingSet::decode(&encoded).unwrap();
    assert_eq!(decoded.map().unwrap().fields(), []);
    zone.write_ok(
        "k",
        Content::Tombstone,
        WriteIntent::Context(decoded.read_context()),
    );
    assert_eq!(zone.visible_texts(), [""; 0]);
}
