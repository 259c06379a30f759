//! Tests of how maps appear to scans, watchers, transactions and multi-zone reads.

use meridian_causal::{PARTS_TO, Sibling};

use super::*;
use crate::api::request::{Answer, Filter, Query};
use crate::reads::changes::{self, Changes, PageLimits, Selection};

#[test]
fn a_scan_shows_the_map_as_one_key_and_keys_behind_all_parts() {
    let [mut zone, _] = two_zones();
    let op = WriteOp {
        key: Bytes::from_static(PARTS_TO),
        content: value("last"),
        intent: WriteIntent::Blind,
        op_id: zone.new_op_id(),
        expires_at_ms: None,
        waiter: Waiter::default(),
    };
    zone.entry(vec![Op::Write(op)]);
    let query = Query::Scan {
        shard: PLACE.shard,
        from: Bytes::new(),
        to: None,
        limit: 10,
        filter: Filter::Live,
        keys_only: false,
    };
    let Ok(Answer::Page { keys, .. }) =
        crate::reads::serve(&zone.engine, PLACE.keyspace, 8, &query)
    else {
        panic!("no page")
    };
    assert_eq!(
        keys.iter().map(|(key, _)| &key[..]).collect::<Vec<_>>(),
        [b"k", PARTS_TO]
    );
    assert_eq!(keys[0].1, zone.whole());
}

#[test]
fn the_stamp_of_a_key_changes_with_a_field_and_not_with_its_tombstone() {
    let mut zones = two_zones();
    let stamp = |zone: &Zone| versions::stamp(&zone.engine, PLACE, b"k").unwrap();
    let before = stamp(&zones[0]);
    zones[0].change(&[("a", FieldChange::Delete)]);
    let after = stamp(&zones[0]);
    zones[0].change(&[("none", FieldChange::Delete)]);
    collect_all(&mut zones);
    assert_ne!(before, after);
    assert_eq!((stamp(&zones[0]), zones[0].records()), (after, 2));
}

#[test]
fn a_watcher_is_told_the_whole_map_once_and_then_that_it_is_gone() {
    let [mut zone, _] = two_zones();
    let told = |zone: &mut Zone, act: fn(&mut Zone)| {
        let (group, all) = (zone.shard.group, Selection::Key(bytes("k")));
        let from = changes::present(&zone.engine, group).unwrap().unwrap();
        act(zone);
        let limits = PageLimits {
            changes: 100,
            bytes: 1 << 20,
        };
        let Ok(Changes::Page { changes, .. }) =
            changes::page(&zone.engine, group, from, &all, limits)
        else {
            panic!("no page")
        };
        changes
            .into_iter()
            .map(|one| (one.key, one.content.shown()))
            .collect::<Vec<_>>()
    };
    let changed = told(&mut zone, |zone| {
        assert_eq!(zone.change(&[("b", to("2")), ("c", to("3"))]), 1);
    });
    assert_eq!(
        changed,
        [(bytes("k"), Some(bytes(r#"{"a":"1","b":"2","c":"3"}"#)))]
    );
    assert_eq!(
        told(&mut zone, |zone| drop(zone.delete("k"))),
        [(bytes("k"), None)]
    );
}

#[test]
fn what_two_zones_show_travels_and_is_joined_field_by_field() {
    let mut zones = two_zones();
    zones[0].change(&[("a", FieldChange::Delete), ("c", to("1"))]);
    zones[1].change(&[("b", to("2"))]);
    let travelled = |zone: &Zone| {
        let mut bytes = Vec::new();
        zone.whole().encode(&mut bytes);
        SiblingSet::decode(&bytes).unwrap()
    };
    let mut joined = travelled(&zones[0]);
    assert_eq!(joined, zones[0].whole());
    joined.merge(&travelled(&zones[1]));
    let shown: Vec<_> = joined
        .siblings()
        .iter()
        .map(|one: &Sibling| one.content.shown())
        .collect();
    assert_eq!(shown, [Some(bytes(r#"{"b":"2","c":"1"}"#))]);
}

#[test]
fn a_delete_with_the_context_of_a_scan_of_keys_alone_takes_all_fields() {
    let [mut zone, _] = two_zones();
    let query = Query::Scan {
        shard: PLACE.shard,
        from: Bytes::new(),
        to: None,
        limit: 10,
        filter: Filter::Live,
        keys_only: true,
    };
    let Ok(Answer::Page { keys, .. }) =
        crate::reads::serve(&zone.engine, PLACE.keyspace, 8, &query)
    else {
        panic!("no page")
    };
    let mut travelled = Vec::new();
    keys[0].1.encode(&mut travelled);
    let bare = SiblingSet::decode(&travelled).unwrap();
    assert_eq!(bare.map().unwrap().fields(), []);
    zone.written(
        "k",
        Content::Tombstone,
        WriteIntent::Context(bare.read_context()),
    );
    assert_eq!(zone.texts(), [""; 0]);
}
