//! Tests that pages round-trip, that corrupt pages are rejected, and that the encoding overhead
//! stays small.

use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, Sibling, SiblingSet, TransactionTag,
    VersionVector, ZoneId,
};
use proptest::prelude::*;

use super::*;
use crate::api::mirror::PAGE_OVERHEAD_BYTES;
use crate::store::keys::VersionKey;
use crate::store::record::RecordHeader;

fn incarnation(number: u64) -> Incarnation {
    Incarnation::new(ZoneId(1), number)
}

fn sibling(counter: u64, value: &[u8]) -> Sibling {
    Sibling {
        dot: Dot::new(incarnation(1), counter),
        content: Content::Value(Bytes::copy_from_slice(value)),
        written_at: Hlc::new(1_700_000_000_000 + counter, 0),
        expires_at_ms: None,
        op_id: None,
        transaction: None,
        ttl_change: None,
    }
}

/// Builds a record that one log entry wrote, for a key whose context also contains `others`.
fn record(sibling: Sibling, others: &[(Incarnation, u64)]) -> Bytes {
    let (mut replaced, mut seen) = (VersionVector::new(), VersionVector::new());
    for (other, counter) in others {
        replaced.advance(*other, *counter);
    }
    seen.advance(sibling.dot.incarnation, sibling.dot.counter);
    let header = RecordHeader {
        index: sibling.dot.counter + 7,
        hlc: sibling.written_at,
    };
    let mut set = SiblingSet::new();
    set.apply(sibling, &CausalContext::from_vector(replaced), &seen);
    VersionKey::encode_record(header, &set)
}

fn conflict_record() -> Bytes {
    let mut set = SiblingSet::new();
    for counter in [3, 9] {
        set.apply(
            sibling(counter, b"v"),
            &CausalContext::new(),
            &VersionVector::new(),
        );
    }
    assert_eq!(set.siblings().len(), 2);
    VersionKey::encode_record(RecordHeader::default(), &set)
}

fn assert_round_trip(records: &[(Bytes, Bytes)]) {
    let encoded = encode_page(records);
    assert_eq!(decode_page(&encoded).as_deref(), Ok(records));
}

fn any_sibling() -> impl Strategy<Value = Sibling> {
    let times = (0..1_u64 << 50, any::<bool>(), any::<u64>());
    let op_id = prop_oneof![
        Just(None),
        (0..3_u128, 0..9_u64).prop_map(|(client, number)| Some((client << 48 | 7, number))),
        any::<(u128, u64)>().prop_map(Some),
    ];
    let transaction = prop::option::of((0..2_u128, any::<u16>()));
    let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..5));
    (
        (0..3_u64, 1..40_u64),
        times,
        op_id,
        transaction,
        value,
        prop::option::of(any::<u64>()),
    )
        .prop_map(
            |(
                (incarnation_id, counter),
                (time, near, far),
                op_id,
                transaction,
                value,
                expires_at_ms,
            )| {
                Sibling {
                    dot: Dot::new(incarnation(incarnation_id), counter),
                    content: value.map_or(Content::Tombstone, |value| Content::Value(value.into())),
                    written_at: Hlc(if near { time } else { far }),
                    expires_at_ms,
                    op_id: op_id.map(|(id, stamp_ms)| OpId { stamp_ms, id }),
                    transaction: transaction.map(|(id, parts)| TransactionTag { id, parts }),
                    ttl_change: None,
                }
            },
        )
}

fn any_record() -> impl Strategy<Value = Bytes> {
    let header = (any::<u64>(), prop_oneof![0..1_u64 << 40, any::<u64>()]);
    let siblings = prop::collection::vec((any_sibling(), any::<bool>()), 0..3);
    (header, siblings).prop_map(|((index, hlc), siblings)| {
        let mut set = SiblingSet::new();
        for (sibling, folded) in siblings {
            let mut seen = VersionVector::new();
            if folded {
                seen.advance(sibling.dot.incarnation, sibling.dot.counter);
            }
            let replaced = set.read_context();
            set.apply(sibling, &replaced, &seen);
        }
        let header = RecordHeader {
            index,
            hlc: Hlc(hlc),
        };
        VersionKey::encode_record(header, &set)
    })
}

fn any_records() -> impl Strategy<Value = Vec<(Bytes, Bytes)>> {
    let key = prop::collection::vec(0..3_u8, 1..90);
    prop::collection::btree_map(key, any_record(), 0..12).prop_map(|records| {
        let records = records.into_iter();
        records.map(|(key, record)| (key.into(), record)).collect()
    })
}

proptest! {
    #[test]
    fn arbitrary_records_round_trip(records in any_records()) {
        let packed = encode_page(&records);
        prop_assert_eq!(decode_page(&packed), Ok(records));
    }

    #[test]
    fn truncated_page_is_rejected(records in any_records()) {
        let packed = encode_page(&records);
        for end in 0..packed.len() {
            prop_assert!(decode_page(&packed[..end]).is_err());
        }
    }

    #[test]
    fn corrupt_page_never_panics(records in any_records(), at: prop::sample::Index, byte: u8) {
        let mut packed = encode_page(&records).to_vec();
        let at = at.index(packed.len());
        packed[at] = byte;
        let _refused_or_other_records = decode_page(&packed).is_ok();
    }

    #[test]
    fn arbitrary_bytes_never_panic(mut bytes: Vec<u8>) {
        bytes.insert(0, FORMAT);
        let _refused_or_records = decode_page(&bytes).is_ok();
    }
}

#[test]
fn page_with_every_kind_of_record_round_trips() {
    let mut expired = sibling(4, b"");
    expired.content = Content::Tombstone;
    expired.expires_at_ms = Some(1_800_000_000_000);
    let mut in_transaction = sibling(6, b"t");
    in_transaction.transaction = Some(TransactionTag { id: 5, parts: 2 });
    let seen_before = [(incarnation(0), 3), (incarnation(9), 8)];
    let records = [
        ("a", record(sibling(5, b"one"), &[])),
        ("ab", record(expired, &[])),
        ("b", conflict_record()),
        (
            "b\0",
            VersionKey::encode_record(RecordHeader::default(), &SiblingSet::new()),
        ),
        ("c", record(in_transaction, &seen_before)),
    ];
    assert_round_trip(&records.map(|(key, record)| (Bytes::from_static(key.as_bytes()), record)));
    assert_round_trip(&[]);
}

#[test]
fn single_version_is_a_simple_record_and_conflict_is_not() {
    assert!(SimpleRecord::parse(&conflict_record()).is_none());
    assert!(SimpleRecord::parse(&record(sibling(5, b"one"), &[])).is_some());
}

#[test]
fn page_with_unknown_format_or_trailing_bytes_is_rejected() {
    let good = encode_page(&[(Bytes::from_static(b"k"), record(sibling(1, b"v"), &[]))]);
    assert!(decode_page(&good).is_ok());
    assert!(decode_page(&[good.as_ref(), &[0]].concat()).is_err());
    assert!(decode_page(&[&[FORMAT + 1], &good[1..]].concat()).is_err());
    assert!(decode_page(&[]).is_err());
}

#[test]
fn page_whose_decoded_keys_exceed_the_size_limit_is_rejected() {
    let mut key = vec![b'k'; KEY_BYTES];
    let records: Vec<(Bytes, Bytes)> = (0..2_000_u64)
        .map(|number| {
            key.truncate(KEY_BYTES - 8);
            key.extend_from_slice(&number.to_be_bytes());
            (
                Bytes::copy_from_slice(&key),
                record(sibling(number + 1, b""), &[]),
            )
        })
        .collect();
    let encoded = encode_page(&records);
    assert!(encoded.len() < MIRROR_PAGE_BYTES / 10);
    assert!(decode_page(&encoded).is_err());
    let half = records.len() / 10;
    assert!(decode_page(&encode_page(&records[..half])).is_ok());
}

const KEY_BYTES: usize = crate::limits::KEY_SIZE_BYTES_MAX;

/// The number of keys in the shard whose encoded size is measured.
const MEASURED_KEYS: u64 = 6_250;

/// Returns `len` pseudo-random bytes that depend only on `seed`.
fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut out = vec![0; len];
    blake3::Hasher::new()
        .update(&seed.to_be_bytes())
        .finalize_xof()
        .fill(&mut out);
    out
}

/// Returns the encoded size as a percentage of the size of the keys and values. The workload is
/// sequential puts to random keys by one client.
fn encoded_size_percent(value_bytes: usize, op_id: impl Fn(u64) -> u128) -> u64 {
    let mut records: Vec<(Bytes, Bytes)> = (1..=MEASURED_KEYS)
        .map(|counter| {
            let mut sibling = sibling(counter, &random_bytes(counter, value_bytes));
            let stamp_ms = 1_700_000_000_000 + counter;
            let id = op_id(counter);
            sibling.op_id = Some(OpId { stamp_ms, id });
            (
                random_bytes(counter, 40)[24..].to_vec().into(),
                record(sibling, &[]),
            )
        })
        .collect();
    records.sort();
    let changed: usize = records.len() * (16 + value_bytes);
    let page = MIRROR_PAGE_BYTES / (value_bytes + 100);
    let shipped: usize = records
        .chunks(page)
        .map(|records| {
            let encoded = encode_page(records);
            assert!(decode_page(&encoded).as_deref() == Ok(records));
            encoded.len() + PAGE_OVERHEAD_BYTES
        })
        .sum();
    u64::try_from(shipped * 100 / changed).unwrap()
}

#[test]
fn overhead_is_at_most_20_percent_for_16_byte_values_with_sequential_op_ids() {
    let numbered = |counter: u64| 0xfeed << 100 | u128::from(counter);
    for value_bytes in [16, 64, 100, 256, 1024] {
        let percent = encoded_size_percent(value_bytes, numbered);
        assert!(percent <= 120, "{value_bytes} bytes: {percent} %");
    }
}

#[test]
fn overhead_is_at_most_20_percent_for_100_byte_values_with_random_op_ids() {
    let random_op_id = |counter: u64| {
        let bytes = random_bytes(counter + MEASURED_KEYS, 16);
        u128::from_be_bytes(bytes.try_into().unwrap())
    };
    for value_bytes in [100, 256, 1024] {
        let percent = encoded_size_percent(value_bytes, random_op_id);
        assert!(percent <= 120, "{value_bytes} bytes: {percent} %");
    }
}
