//! Tests that a damaged record causes an error that names its key.
//!
//! This module also has the checks, used by the other shard tests, that the indexes and totals
//! match the records.

use crate::catalog::shard_split::KeyFilter;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use meridian_causal::SiblingDedup;
use meridian_storage::{Batch, Read};

use meridian_causal::{Map, MapBuilder, Subkey};

use super::*;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::replication::backlog;
use crate::store::keys::{
    self, ConflictKey, ExpiryKey, LocalChangeKey, LogEntryOpsKey, OpIdRecord, OutboxKey,
    RecordKind, ShardMetaKey, TombstoneKey, VersionKey,
};

/// Returns all of the shard's records of one kind, with their store keys.
fn records(zone: &TestZone, kind: RecordKind) -> Vec<(Vec<u8>, Bytes)> {
    let mut all = Vec::new();
    let from = [
        &[kind.number()][..],
        &1_u32.to_be_bytes(),
        &0_u16.to_be_bytes(),
    ]
    .concat();
    zone.engine
        .scan(
            &from,
            &meridian_storage::prefix_end(&from),
            &mut |key, value| {
                all.push((key.to_vec(), Bytes::copy_from_slice(value)));
                ControlFlow::Continue(())
            },
        )
        .unwrap();
    all
}

fn count(records: &[(Vec<u8>, Bytes)]) -> u64 {
    u64::try_from(records.len()).unwrap()
}

pub(super) fn check_indexes(zone: &TestZone) {
    let versions = records(zone, RecordKind::Version);
    let (mut live, mut conflicts, mut tombstones) = (0, Vec::new(), Vec::new());
    let mut expiries = BTreeSet::new();
    for (store_key, record) in &versions {
        let (_, set) = VersionKey::decode_record(store_key, record).unwrap();
        let key = VersionKey::user_key(store_key).unwrap();
        let (is_key, is_map) = (
            Subkey::parse(key).is_none(),
            check_subkey_summary(zone, store_key, record),
        );
        live += u64::from(is_key && (set.has_live() || is_map));
        let live_siblings = set.siblings().iter().filter(|sibling| sibling.is_live());
        let times = live_siblings.filter_map(|sibling| sibling.expires_at_ms);
        expiries.extend(times.map(|time| ExpiryKey::encode(SHARD_PREFIX, time, key)));
        if is_key && (set.is_conflict_by(SiblingDedup::Operation) || (is_map && set.has_live())) {
            conflicts.push(ConflictKey::encode(SHARD_PREFIX, key));
        }
        if set.has_only_tombstones() {
            tombstones.extend(
                set.siblings()
                    .iter()
                    .map(|s| (TombstoneKey::encode(SHARD_PREFIX, s.dot), key.to_vec())),
            );
        }
    }
    tombstones.sort();
    let meta = zone.meta();
    let stored_conflicts: Vec<_> = records(zone, RecordKind::Conflict)
        .into_iter()
        .map(|(store_key, _)| store_key)
        .collect();
    let stored_tombstones: Vec<_> = records(zone, RecordKind::Tombstone)
        .into_iter()
        .map(|(store_key, record)| {
            (
                store_key.clone(),
                TombstoneKey::decode_record(&store_key, &record)
                    .unwrap()
                    .to_vec(),
            )
        })
        .collect();
    assert_eq!(
        (meta.keys, meta.conflicts),
        (live, count(&records(zone, RecordKind::Conflict)))
    );
    assert_eq!(stored_conflicts, conflicts);
    assert_eq!(
        (stored_tombstones, meta.tombstones),
        (tombstones.clone(), u64::try_from(tombstones.len()).unwrap())
    );
    let stored_expiries: Vec<_> = records(zone, RecordKind::Expiry)
        .into_iter()
        .map(|(store_key, _)| store_key)
        .collect();
    assert_eq!(stored_expiries, expiries.into_iter().collect::<Vec<_>>());
    check_op_ids(zone);
    check_outbox(zone);
    assert!(meta.received.includes(&meta.dropped) && meta.received.includes(&meta.outbox_floor));
    assert_eq!(
        load_meta(&zone.engine, zone.shard.group())
            .unwrap()
            .as_ref(),
        Some(meta)
    );
}

fn check_op_ids(zone: &TestZone) {
    let mut ordered = Vec::new();
    for (store_key, record) in records(zone, RecordKind::OpOrder) {
        assert!(LogEntryOpsKey::index(&store_key).unwrap() >= zone.meta().op_first_index);
        let (_, order) = LogEntryOpsKey::decode_record(&store_key, &record).unwrap();
        let stamps = order
            .operations
            .iter()
            .map(|(_, operation)| operation.stamp_ms);
        assert_eq!(stamps.max(), Some(order.stamp_ms_max));
        ordered.extend(order.operations);
    }
    let op_count = usize::try_from(zone.meta().op_count).unwrap();
    assert_eq!(ordered.len(), op_count);
    for (id, OpIdRecord { stamp_ms, .. }) in &ordered {
        let op_id = OpId {
            stamp_ms: *stamp_ms,
            id: *id,
        };
        assert!(zone.shard.has_op_id(&zone.engine, op_id).unwrap());
    }
    // A result that arrives after its write is a second record.
    let identity = |(id, record): &(u128, OpIdRecord)| (*id, record.result.is_some());
    ordered.sort_unstable_by_key(identity);
    ordered.dedup_by_key(|operation| identity(operation));
    assert_eq!(ordered.len(), op_count, "each is entered once");
}

fn check_outbox(zone: &TestZone) {
    let mut bytes = 0;
    let mut entries = 0;
    for (store_key, record) in records(zone, RecordKind::Outbox) {
        let dot = OutboxKey::dot(&store_key).unwrap();
        assert!(dot.counter > zone.meta().outbox_floor.get(dot.incarnation));
        assert!(zone.meta().received.covers(dot));
        let record = OutboxKey::decode_record(&store_key, &record).unwrap();
        bytes += record.bytes_through - record.bytes_before;
        entries += 1;
    }
    let floor = &zone.meta().outbox_floor;
    let expected_entries: u64 = zone
        .meta()
        .received
        .iter()
        .map(|(origin, counter)| counter - floor.get(origin))
        .sum();
    assert_eq!(
        (bytes, entries),
        (zone.meta().outbox_bytes, expected_entries)
    );
    check_changes(zone);
}

/// Asserts that each change number that watchers can still read appears in exactly one record, and
/// that no record of a local change remains among the compacted numbers.
fn check_changes(zone: &TestZone) {
    let change_number = |(store_key, record): (Vec<u8>, Bytes)| {
        OutboxKey::decode_record(&store_key, &record)
            .unwrap()
            .change
    };
    let floor = zone.meta().changes_floor;
    let mut changes: Vec<u64> = records(zone, RecordKind::Outbox)
        .into_iter()
        .map(change_number)
        .filter(|change| *change > floor)
        .collect();
    let local = records(zone, RecordKind::Change);
    changes.extend(
        local
            .iter()
            .map(|(store_key, _)| LocalChangeKey::number(store_key).unwrap()),
    );
    changes.sort_unstable();
    assert!(
        changes.iter().copied().eq(floor + 1..=zone.meta().changes),
        "{changes:?} are not all above {floor}"
    );
}

/// Returns a zone that has version, conflict, tombstone, op id and outbox records.
fn populated_zone() -> TestZone {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.put("conflict", "a");
    b.put("conflict", "b");
    a.delete("dead");
    a.pull_all(&b);
    a
}

/// Runs operations that together read every record of the shard.
fn read_all_records(zone: &mut TestZone) -> Result<(), Error> {
    let group = zone.shard.group();
    let stable = zone.received().clone();
    Shard::load(group, &zone.engine, InjectedBugs::default())?;
    for origin in [1, 2] {
        outbox::read_effects(&zone.engine, group, incarnation(origin), 0, usize::MAX)?;
    }
    let (peer, acked) = (incarnation(2), Some(0));
    backlog::BacklogReader::load(&zone.engine, zone.meta(), group.into())?
        .backlog(backlog::PeerPosition { peer, acked })?;
    let horizon = tombstone_gc::GcHorizon {
        aged_index: u64::MAX,
        stable: &stable,
        peer_report: &tombstone_gc::GcReport::default(),
        mirrored_index: u64::MAX,
    };
    zone.shard.find_droppable_keys(&zone.engine, horizon, 9)?;
    anti_entropy::range_hashes(&zone.engine, group, KeyFilter::All, b"", 9, 9)?;
    zone.try_apply(vec![Op::EvictOpIds {
        through_index: u64::MAX,
        floor_ms: 0,
    }])?;
    for key in ["conflict", "dead"] {
        let op_id = OpId {
            stamp_ms: u64::MAX,
            id: (1 << 64) + 1,
        };
        let op = WriteOp {
            key: bytes(key),
            content: value("x"),
            intent: WriteIntent::Blind,
            op_id,
            expires_at_ms: None,
            waiter: ProposalWaiter::default(),
        };
        zone.try_apply(vec![Op::Write(op)])?;
    }
    Ok(())
}

#[test]
fn damaged_record_causes_an_error_instead_of_a_panic() {
    for kind in [
        RecordKind::Version,
        RecordKind::Tombstone,
        RecordKind::OpOrder,
        RecordKind::Outbox,
    ] {
        let found = records(&populated_zone(), kind);
        assert!(!found.is_empty());
        for (store_key, record) in found {
            for damaged in [
                Bytes::new(),
                bytes("\u{7f}junk"),
                record.slice(..record.len() - 1),
            ] {
                // A tombstone index record contains a user key, and a truncated key is just another
                // valid key.
                if kind == RecordKind::Tombstone && damaged.len() + 1 == record.len() {
                    continue;
                }
                let mut zone = populated_zone();
                let mut batch = Batch::new();
                batch.put(store_key.clone(), damaged.clone());
                zone.engine.write(&batch, Durability::Buffered).unwrap();
                let error = read_all_records(&mut zone).unwrap_err();
                let Error::Corruption { detail } = &error else {
                    panic!("{error:?}")
                };
                assert!(detail.starts_with(&format!("{kind:?} ")), "{detail}");
            }
        }
    }
}

#[test]
fn op_id_or_metadata_record_with_an_unknown_format_is_rejected() {
    let zone = populated_zone();
    let group = zone.shard.group();
    let (order, _) = records(&zone, RecordKind::OpOrder).swap_remove(0);
    for (store_key, expected_format) in [(ShardMetaKey::encode(group), 15), (order.clone(), 2)] {
        let zone = populated_zone();
        let mut batch = Batch::new();
        batch.put(store_key.clone(), bytes("\u{63}"));
        zone.engine.write(&batch, Durability::Buffered).unwrap();
        let loaded = Shard::load(group, &zone.engine, InjectedBugs::default()).map(|_| ());
        let reason = format!("unsupported format 99 (expected {expected_format})");
        assert_eq!(
            loaded.unwrap_err(),
            keys::corruption_error(&store_key, &reason)
        );
    }
}

#[test]
fn retry_reports_a_missing_op_id_record_as_corruption() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    let mut batch = Batch::new();
    for (store_key, _) in records(&zone, RecordKind::OpOrder) {
        batch.delete(store_key);
    }
    zone.engine.write(&batch, Durability::Buffered).unwrap();
    let op = WriteOp {
        key: bytes("k"),
        content: value("1"),
        intent: WriteIntent::Blind,
        op_id,
        expires_at_ms: None,
        waiter: ProposalWaiter::default(),
    };
    let error = zone.try_apply(vec![Op::Write(op)]).unwrap_err();
    assert!(matches!(error, Error::Corruption { .. }), "{error:?}");
}

#[test]
fn corruption_detected_by_the_engine_is_propagated() {
    let mut zone = populated_zone();
    zone.engine
        .corrupt(&VersionKey::encode(SHARD_PREFIX, b"conflict"));
    let error = read_all_records(&mut zone).unwrap_err();
    assert!(matches!(error, Error::Corruption { .. }), "{error:?}");
}

#[test]
fn effect_missing_from_the_outbox_is_reported_as_corruption() {
    let mut zone = populated_zone();
    let mut batch = Batch::new();
    batch.delete(OutboxKey::encode(SHARD_PREFIX, Dot::new(incarnation(1), 1)));
    zone.engine.write(&batch, Durability::Buffered).unwrap();
    let through = VersionVector::from_iter([(incarnation(1), 1)]);
    let error = zone
        .try_apply(vec![Op::TrimOutbox { through }])
        .unwrap_err();
    assert!(matches!(error, Error::Corruption { .. }), "{error:?}");
}

/// Asserts that the map summary in a key's record matches the stored fields and expiry time (the
/// subkeys). Returns whether the key has a map with visible fields.
fn check_subkey_summary(zone: &TestZone, store_key: &[u8], record: &[u8]) -> bool {
    let (key, mut records) = (VersionKey::user_key(store_key).unwrap(), 0);
    let (reader, mut builder) = (
        LogicalKeyReader::as_logged(&zone.engine, SHARD_PREFIX),
        MapBuilder::default(),
    );
    let collection = VersionKey::collection_state(store_key, record).unwrap();
    let visited = reader.scan_subkeys(key, &mut |kind, set| {
        records += 1;
        match (kind, &collection) {
            (meridian_causal::SubkeyKind::Field(_), Some(collection)) => {
                builder.add_subkey(kind, &collection.visible(set));
            }
            _ => builder.add_subkey(kind, &set),
        }
    });
    visited.unwrap();
    let set = builder.finish(SiblingSet::new());
    let fields = set.map().map_or(&[][..], Map::fields);
    let bytes = fields
        .iter()
        .map(|field| field.name.len() + field.value.len());
    let actual = [records, fields.len(), bytes.sum()].map(|n| u64::try_from(n).unwrap());
    let summary = VersionKey::subkey_summary(store_key, record)
        .unwrap()
        .unwrap_or_default();
    assert_eq!(
        [summary.records, summary.fields, summary.bytes],
        actual,
        "{key:?}"
    );
    let (index, mut indexed) = (
        crate::store::member_index::MemberIndex::new(SHARD_PREFIX, key),
        Vec::new(),
    );
    let visited = index.visit(&zone.engine, &[], &mut |name| {
        indexed.push(name.clone());
        Ok(ControlFlow::Continue(()))
    });
    assert_eq!(visited.unwrap(), collection.is_some() && !fields.is_empty());
    assert!(collection.is_none() || indexed.iter().eq(fields.iter().map(|field| &field.name)));
    !fields.is_empty()
}
