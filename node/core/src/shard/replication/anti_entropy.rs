//! The reads that anti-entropy performs on a shard, at both the sender and the receiver (protocol
//! rules 11 and 12).
//!
//! The hash of a key range is the sum of the hashes of its keys. A key's hash is the digest of its
//! siblings' dots and values, or of the dots alone if the key has only tombstones.
//!
//! Tombstones must be included. Suppose that this zone has a tombstone for a key that the other
//! zone has never received. Without the tombstone in the hash, the other zone would find the range
//! equal and adopt this zone's version vector. A write that is concurrent with the delete, and
//! still in flight to both zones, would then have a `deleted` sibling here but not there. The price
//! is that equal content hashes differently if only one zone has dropped a tombstone. That causes a
//! transfer, which changes nothing.
//!
//! If a key's context exceeds the shard's received vector, its entire encoded sibling set is
//! hashed. Such a context covers writes that have yet to arrive, and both zones must recognize
//! them. The receiver counts the snapshot of its round as received.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::{BufMut, Bytes, BytesMut};
use meridian_causal::{OpId, Sibling, SiblingSet, VersionVector};
use meridian_storage::Read;

use crate::catalog::shard_split::KeyFilter;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{ANTI_ENTROPY_HASHED_BYTES_MAX, ANTI_ENTROPY_STATES_BYTES_MAX};
use crate::shard::load_meta;
use crate::shard::records::versions;
use crate::shard::transactions::commit::is_transaction;
use crate::store::keys::{
    LogEntryOpsKey, OpIdRecord, OpIdSummary, ShardPrefix, VersionKey, corruption_error, successor,
};

/// The hashes of consecutive key ranges.
#[derive(Debug, Default)]
pub struct HashPage {
    /// The exclusive end of each range, and its hash.
    pub ranges: Vec<(Bytes, u128)>,
    /// The size of the keys and records in those ranges.
    pub bytes: usize,
}

/// Returns the hashes of up to `max_ranges` consecutive ranges of `keys_per_range` keys each,
/// starting at `from`. With large values, the page ends early.
///
/// Each range is identified by its exclusive end. An empty end means the end of the shard. A key
/// that `filter` rejects is not hashed, but counts toward its range, which bounds the scan.
pub fn range_hashes(
    read: &dyn Read,
    group: GroupId,
    filter: KeyFilter,
    from: &[u8],
    max_ranges: usize,
    keys_per_range: usize,
) -> Result<HashPage, Error> {
    let received = load_received(read, group)?;
    range_hashes_with_vector(
        read,
        (group.into(), filter),
        &received,
        from,
        max_ranges,
        keys_per_range,
    )
}

/// Like `range_hashes`, but the caller supplies the version vector of the writes that the shard has
/// received, because it is not stored in `read`.
pub fn range_hashes_with_vector(
    read: &dyn Read,
    (prefix, filter): (ShardPrefix, KeyFilter),
    received: &VersionVector,
    from: &[u8],
    max_ranges: usize,
    keys_per_range: usize,
) -> Result<HashPage, Error> {
    let mut ranges = Vec::new();
    let (mut keys, mut bytes) = (0, 0_usize);
    let mut sum = 0_u128;
    let mut reached_end = true;
    versions::scan(read, prefix, (from, None), &mut |store_key, record| {
        let is_full = bytes >= ANTI_ENTROPY_HASHED_BYTES_MAX;
        if is_full || keys == keys_per_range.max(1) {
            let end = Bytes::copy_from_slice(VersionKey::user_key(store_key)?);
            ranges.push((end, std::mem::take(&mut sum)));
            keys = 0;
            if is_full || ranges.len() >= max_ranges {
                reached_end = false;
                return Ok(ControlFlow::Break(()));
            }
        }
        keys += 1;
        bytes += store_key.len() + record.len();
        if filter.accepts(VersionKey::user_key(store_key)?) {
            sum = sum.wrapping_add(key_hash(store_key, record, received)?);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    if reached_end {
        ranges.push((Bytes::new(), sum));
    }
    Ok(HashPage { ranges, bytes })
}

/// Returns the receiver's hash of the range `[from, to)`. An empty `to` means the end of the shard.
pub fn range_hash(read: &dyn Read, group: GroupId, from: &[u8], to: &[u8]) -> Result<u128, Error> {
    let received = load_received_after_round(read, group)?;
    let mut sum = 0_u128;
    versions::scan(
        read,
        group.into(),
        (from, upper_bound(to)),
        &mut |store_key, record| {
            sum = sum.wrapping_add(key_hash(store_key, record, &received)?);
            Ok(ControlFlow::Continue(()))
        },
    )?;
    Ok(sum)
}

/// Returns the keys in `[from, to)` with their encoded sibling sets, and the exclusive end of the
/// range that the result covers completely.
///
/// At most `max_bytes` are read, including the keys that `filter` rejects, but the range always
/// covers the first key.
pub fn read_states(
    read: &dyn Read,
    prefix: impl Into<ShardPrefix>,
    filter: KeyFilter,
    from: &[u8],
    to: &[u8],
    max_bytes: usize,
) -> Result<(Vec<(Bytes, Bytes)>, Bytes), Error> {
    let mut states: Vec<(Bytes, Bytes)> = Vec::new();
    let (mut bytes, mut previous) = (0, None::<Bytes>);
    let mut end = Bytes::copy_from_slice(to);
    versions::scan(
        read,
        prefix.into(),
        (from, upper_bound(to)),
        &mut |store_key, record| {
            let key = Bytes::copy_from_slice(VersionKey::user_key(store_key)?);
            bytes += key.len() + record.len();
            if bytes > max_bytes
                && let Some(last) = &previous
            {
                end = Bytes::from(successor(last));
                return Ok(ControlFlow::Break(()));
            }
            if filter.accepts(&key) {
                states.push((key.clone(), versions::set_bytes(store_key, record)?));
            }
            previous = Some(key);
            Ok(ControlFlow::Continue(()))
        },
    )?;
    Ok((states, end))
}

/// Returns whether all key states received from another zone decode as sibling sets. Call this
/// before proposing them.
pub fn are_states_valid(states: &[(Bytes, Bytes)]) -> bool {
    states
        .iter()
        .all(|(_, set)| SiblingSet::decode(set).is_ok())
}

/// A page of a shard's op ids and their recorded results, for transfer to another group.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OpIdPage {
    /// Pairs of a 16-byte op id and its encoded `OpIdRecord`.
    pub operations: Vec<(Bytes, Bytes)>,
    /// The position at which the next page starts. Empty on the last page.
    pub next: Bytes,
    /// The shard's op id floor: op ids with an earlier timestamp have been evicted.
    pub floor_ms: u64,
}

/// Returns a page of the op ids and results of the writes that the requester's version vector
/// `received` does not cover, and that `filter` accepts. At most `max_scanned` records are examined.
///
/// `from` is empty for the first page, and otherwise the [`OpIdPage::next`] of the previous page.
pub fn read_op_ids(
    read: &dyn Read,
    (group, filter): (GroupId, KeyFilter),
    (from, received): (&[u8], &VersionVector),
    max_scanned: usize,
) -> Result<OpIdPage, Error> {
    let is_missing = |record: &OpIdSummary| {
        !received.covers(record.dot)
            && filter.accepts_op_id(record.key_hash, is_transaction(record))
    };
    read_op_ids_matching(
        read,
        group,
        from,
        &is_missing,
        max_scanned,
        ANTI_ENTROPY_STATES_BYTES_MAX,
    )
}

/// Like [`read_op_ids`], but returns the records that `is_wanted` selects. The page ends with
/// the record that reaches `max_bytes`.
pub(in crate::shard) fn read_op_ids_matching(
    read: &dyn Read,
    group: GroupId,
    from: &[u8],
    is_wanted: &dyn Fn(&OpIdSummary) -> bool,
    max_scanned: usize,
    max_bytes: usize,
) -> Result<OpIdPage, Error> {
    let (first, mut skip) = decode_position(from).unwrap_or_default();
    let (start, end) = LogEntryOpsKey::range(group.into(), first, u64::MAX);
    let mut builder = OpIdPageBuilder {
        is_wanted,
        remaining: max_scanned.max(1),
        remaining_bytes: max_bytes,
        page: OpIdPage {
            floor_ms: load_meta(read, group)?.map_or(0, |meta| meta.op_floor_ms),
            ..OpIdPage::default()
        },
    };
    let mut outcome = Ok(());
    read.scan(&start, &end, &mut |store_key, record| {
        let skipped = std::mem::take(&mut skip);
        builder
            .add_entry(store_key, record, skipped)
            .unwrap_or_else(|error| {
                outcome = Err(error);
                ControlFlow::Break(())
            })
    })?;
    outcome.map(|()| builder.page)
}

struct OpIdPageBuilder<'a> {
    is_wanted: &'a dyn Fn(&OpIdSummary) -> bool,
    /// The number of records that may still be examined.
    remaining: usize,
    remaining_bytes: usize,
    page: OpIdPage,
}

impl OpIdPageBuilder<'_> {
    /// Scans the op ids that one log entry recorded, except for the first `skip`, and adds the
    /// selected ones to the page. Breaks when the page is full.
    fn add_entry(
        &mut self,
        store_key: &[u8],
        record: &[u8],
        skip: usize,
    ) -> Result<ControlFlow<()>, Error> {
        let (header, order) = LogEntryOpsKey::parse_record(store_key, record)?;
        let mut buffer = BytesMut::new();
        for (n, (id, operation)) in order.operations.into_iter().enumerate().skip(skip) {
            if self.remaining == 0 || self.remaining_bytes == 0 {
                self.page.next = encode_position(header.index, n);
                return Ok(ControlFlow::Break(()));
            }
            self.remaining = self.remaining.saturating_sub(1);
            let decoded = OpIdSummary::decode(operation)
                .map_err(|error| corruption_error(store_key, error))?;
            if (self.is_wanted)(&decoded) {
                // The pairs of a record share one allocation.
                if buffer.capacity() == 0 {
                    buffer.reserve(record.len());
                }
                buffer.put_u128(id);
                let id = buffer.split().freeze();
                self.remaining_bytes = self
                    .remaining_bytes
                    .saturating_sub(id.len() + operation.len());
                buffer.put_slice(operation);
                self.page.operations.push((id, buffer.split().freeze()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Returns the paging position that skips all op ids recorded by log entries up to and including
/// `index`.
pub(in crate::shard) fn position_after(index: u64) -> Bytes {
    encode_position(index.saturating_add(1), 0)
}

/// Encodes a page position as `[u64 BE][u32 BE]`: a log index, and the number of that entry's op
/// ids to skip.
fn encode_position(index: u64, operations: usize) -> Bytes {
    let operations = operations.saturating_as::<u32>();
    Bytes::from([&index.to_be_bytes()[..], &operations.to_be_bytes()].concat())
}

fn decode_position(position: &[u8]) -> Option<(u64, usize)> {
    let (index, rest) = position.split_first_chunk()?;
    let operations = u32::from_be_bytes(rest.try_into().ok()?);
    Some((
        u64::from_be_bytes(*index),
        usize::try_from(operations).ok()?,
    ))
}

/// Decodes an op id and its record as received from another zone. Returns `None` if either is
/// malformed.
pub fn decode_op_id(id: &[u8], operation: &[u8]) -> Option<(OpId, OpIdRecord)> {
    let id = u128::from_be_bytes(<[u8; 16]>::try_from(id).ok()?);
    let operation = OpIdRecord::decode(operation).ok()?;
    let stamp_ms = operation.stamp_ms;
    Some((OpId { stamp_ms, id }, operation))
}

pub(super) fn upper_bound(to: &[u8]) -> Option<&[u8]> {
    (!to.is_empty()).then_some(to)
}

pub(super) fn load_received(read: &dyn Read, group: GroupId) -> Result<VersionVector, Error> {
    Ok(load_meta(read, group)?
        .map(|meta| meta.received)
        .unwrap_or_default())
}

/// Returns the version vector that the shard has once its round ends. With the current vector, every
/// key that an interrupted round has copied would differ from the sender's, and be copied again.
pub(super) fn load_received_after_round(
    read: &dyn Read,
    group: GroupId,
) -> Result<VersionVector, Error> {
    let Some(mut meta) = load_meta(read, group)? else {
        return Ok(VersionVector::new());
    };

    if let Some(round) = &meta.anti_entropy {
        meta.received.join(&round.snapshot);
    }
    Ok(meta.received)
}

/// Returns the contribution of one key's stored record to the hash of its key range.
pub(super) fn key_hash(
    store_key: &[u8],
    record: &[u8],
    received: &VersionVector,
) -> Result<u128, Error> {
    let (_, set) = VersionKey::decode_borrowed(store_key, record)?;
    let key = VersionKey::user_key(store_key)?;
    if !set.context().is_within(received) {
        let set = VersionKey::set_bytes(store_key, record)?;
        return Ok(keyed_hash(AHEAD_HASH_KEY, key, |hasher| {
            hasher.update(set);
        }));
    }
    Ok(set
        .digest(key)
        .map_or_else(|| tombstones_hash(key, &set), u128::from_be_bytes))
}

fn tombstones_hash(key: &[u8], set: &SiblingSet) -> u128 {
    keyed_hash(TOMBSTONES_HASH_KEY, key, |hasher| {
        for dot in set.siblings().iter().flat_map(Sibling::dots) {
            hasher
                .update(&dot.incarnation.raw().to_be_bytes())
                .update(&dot.counter.to_be_bytes());
        }
    })
}

/// The blake3 key for hashing a sibling set whose context covers writes that have not arrived yet.
/// It separates these hashes from those of tombstones, which use the key below, and from all other
/// uses of blake3.
const AHEAD_HASH_KEY: &[u8; 32] = b"meridian hash of sets in advance";
const TOMBSTONES_HASH_KEY: &[u8; 32] = b"meridian hash of tombstones only";

fn keyed_hash(hash_key: &[u8; 32], key: &[u8], content: impl FnOnce(&mut blake3::Hasher)) -> u128 {
    let mut hasher = blake3::Hasher::new_keyed(hash_key);
    hasher
        .update(&key.len().saturating_as::<u64>().to_be_bytes())
        .update(key);
    content(&mut hasher);
    let mut hash = [0; 16];
    hasher.finalize_xof().fill(&mut hash);
    u128::from_be_bytes(hash)
}
