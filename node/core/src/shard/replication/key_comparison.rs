//! Finds the keys that differ within a range whose hashes differ, so that anti-entropy transfers only
//! those.
//!
//! The receiver lists the hashes of its keys in order. A key of the sender whose hash is listed is equal
//! on both sides. If either side has any key between two equal ones, the sender returns that gap with
//! all of its own keys in it. The gap is joined like any other range, which also handles the keys that
//! only the receiver has.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::VersionVector;
use meridian_storage::Read;

use super::anti_entropy::{key_hash, load_received, load_received_after_round, upper_bound};
use crate::api::peer_message::{RangeKeyHashes, RangeStates};
use crate::catalog::shard_split::KeyFilter;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{ANTI_ENTROPY_KEY_HASH_BYTES, ANTI_ENTROPY_STATES_BYTES_MAX};
use crate::shard::records::versions;
use crate::store::keys::{VersionKey, successor};

/// Returns the hash of the range `[from, to)`, and the hashes of its keys. If it has more than `keys_max`
/// keys, the result covers only those, and ends earlier.
pub(crate) fn hash_keys(
    read: &dyn Read,
    group: GroupId,
    from: &Bytes,
    to: &Bytes,
    keys_max: usize,
) -> Result<(u128, RangeKeyHashes), Error> {
    let received = load_received_after_round(read, group)?;
    let (mut sum, mut hashes, mut end) = (0_u128, Vec::new(), to.clone());
    let range = (from.as_ref(), upper_bound(to));
    versions::scan(read, group.into(), range, &mut |store_key, record| {
        if hashes.len() / ANTI_ENTROPY_KEY_HASH_BYTES >= keys_max.max(1) {
            end = Bytes::copy_from_slice(VersionKey::user_key(store_key)?);
            return Ok(ControlFlow::Break(()));
        }
        let hash = key_hash(store_key, record, &received)?;
        sum = sum.wrapping_add(hash);
        hashes.extend(shorten(hash));
        Ok(ControlFlow::Continue(()))
    })?;

    let keys = RangeKeyHashes {
        from: from.clone(),
        to: end,
        hashes: hashes.into(),
    };
    Ok((sum, keys))
}

const fn shorten(hash: u128) -> [u8; ANTI_ENTROPY_KEY_HASH_BYTES] {
    let [short @ .., _, _, _, _, _, _] = hash.to_be_bytes();
    short
}

/// The parts of the receiver's ranges that differ.
#[derive(Debug, Default)]
pub(crate) struct Differences {
    pub(crate) ranges: Vec<RangeStates>,
    /// The first key that was not compared, if the result is full.
    pub(crate) next: Option<Bytes>,
}

/// Compares the keys that `filter` accepts with the receiver's `ranges`, until about `records_max` of
/// them differ.
pub(crate) fn find_differences(
    read: &dyn Read,
    group: GroupId,
    filter: KeyFilter,
    ranges: &[RangeKeyHashes],
    records_max: usize,
) -> Result<Differences, Error> {
    let mut comparison = Comparison {
        read,
        group,
        filter,
        received: load_received(read, group)?,
        found: Differences::default(),
        records_left: records_max.max(1),
        bytes: 0,
    };
    for range in ranges {
        if comparison.found.next.is_none() {
            comparison.compare_range(range)?;
        }
    }
    Ok(comparison.found)
}

struct Comparison<'a> {
    read: &'a dyn Read,
    group: GroupId,
    filter: KeyFilter,
    received: VersionVector,
    found: Differences,
    records_left: usize,
    bytes: usize,
}

impl Comparison<'_> {
    fn compare_range(&mut self, theirs: &RangeKeyHashes) -> Result<(), Error> {
        let (hashes, _) = theirs.hashes.as_chunks::<ANTI_ENTROPY_KEY_HASH_BYTES>();
        let positions: BTreeMap<_, usize> = hashes.iter().zip(0..).collect();
        let (mut gap, mut unmatched) = (gap_from(theirs.from.clone()), 0);

        let range = (theirs.from.as_ref(), upper_bound(&theirs.to));
        versions::scan(
            self.read,
            self.group.into(),
            range,
            &mut |store_key, record| {
                let key = VersionKey::user_key(store_key)?;
                if !self.filter.accepts(key) {
                    return Ok(ControlFlow::Continue(()));
                }
                if self.is_full_before(key.len() + record.len()) {
                    self.found.next = Some(Bytes::copy_from_slice(key));
                    return Ok(ControlFlow::Break(()));
                }

                let position = if positions.is_empty() {
                    None
                } else {
                    positions.get(&shorten(key_hash(store_key, record, &self.received)?))
                };
                if let Some(&position) = position {
                    let ended = std::mem::replace(&mut gap, gap_from(successor(key).into()));
                    if (position != unmatched || !ended.states.is_empty()) && ended.from < key {
                        self.add_gap(ended, Bytes::copy_from_slice(key));
                    }
                    unmatched = position + 1;
                } else {
                    self.count(key.len() + record.len());
                    let set = versions::set_bytes(store_key, record)?;
                    gap.states.push((Bytes::copy_from_slice(key), set));
                }
                Ok(ControlFlow::Continue(()))
            },
        )?;

        let end = self.found.next.clone().unwrap_or_else(|| theirs.to.clone());
        let differs = unmatched != hashes.len() || !gap.states.is_empty();
        if differs && (end.is_empty() || gap.from < end) {
            self.add_gap(gap, end);
        }
        Ok(())
    }

    /// Returns whether a record of `bytes` might not fit. The first one always does.
    const fn is_full_before(&self, bytes: usize) -> bool {
        let is_too_large = self.bytes > 0 && self.bytes + bytes > ANTI_ENTROPY_STATES_BYTES_MAX;
        is_too_large || self.records_left == 0
    }

    const fn count(&mut self, bytes: usize) {
        self.records_left = self.records_left.saturating_sub(1);
        self.bytes += bytes;
    }

    fn add_gap(&mut self, gap: RangeStates, to: Bytes) {
        self.bytes += gap.from.len() + to.len();
        if gap.states.is_empty() {
            self.count(0);
        }
        self.found.ranges.push(RangeStates { to, ..gap });
    }
}

fn gap_from(from: Bytes) -> RangeStates {
    RangeStates {
        from,
        ..RangeStates::default()
    }
}

/// Returns the parts of `ranges` from the key `next` on. The first keeps the hashes of earlier keys,
/// which at worst makes an equal gap count as different.
pub(crate) fn remainder(mut ranges: Vec<RangeKeyHashes>, next: &Bytes) -> Vec<RangeKeyHashes> {
    ranges.retain(|range| range.to.is_empty() || range.to > *next);
    if let Some(first) = ranges.first_mut().filter(|first| first.from < *next) {
        first.from = next.clone();
    }
    ranges
}

#[cfg(test)]
mod tests {
    use meridian_causal::{CausalContext, Content, Dot, Hlc, Incarnation, Sibling, SiblingSet};
    use meridian_storage::{Batch, Durability, Engine as _, MemoryEngine};
    use proptest::prelude::*;

    use super::*;
    use crate::store::record::RecordHeader;

    const GROUP: GroupId = GroupId::CONTROL;

    /// Maps each key to its value.
    type Keys = BTreeMap<Vec<u8>, u8>;

    fn store(keys: &Keys) -> MemoryEngine {
        let (engine, mut batch) = (MemoryEngine::new(), Batch::new());
        for (key, value) in keys {
            batch.put(VersionKey::encode(GROUP.into(), key), record(*value));
        }
        engine.write(&batch, Durability::Synced).unwrap();
        engine
    }

    fn record(value: u8) -> Bytes {
        let sibling = Sibling {
            dot: Dot::new(Incarnation::from_raw(9), u64::from(value) + 1),
            content: Content::Value(vec![value].into()),
            written_at: Hlc(1),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        let mut set = SiblingSet::new();
        set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        VersionKey::encode_record(RecordHeader::default(), &set)
    }

    /// Compares until nothing remains, and returns the differing ranges.
    fn compare(
        ours: &Keys,
        theirs: &Keys,
        keys_max: usize,
        records_max: usize,
    ) -> Vec<RangeStates> {
        let (receiver, sender) = (store(ours), store(theirs));
        let mut ranges: Vec<RangeKeyHashes> = Vec::new();
        while ranges.last().is_none_or(|last| !last.to.is_empty()) {
            let from = ranges
                .last()
                .map(|last| last.to.clone())
                .unwrap_or_default();
            ranges.push(
                hash_keys(&receiver, GROUP, &from, &Bytes::new(), keys_max)
                    .unwrap()
                    .1,
            );
        }

        let mut differing = Vec::new();
        loop {
            let found =
                find_differences(&sender, GROUP, KeyFilter::All, &ranges, records_max).unwrap();
            differing.extend(found.ranges);
            let Some(next) = found.next else {
                return differing;
            };
            assert!(next > ranges[0].from);
            ranges = remainder(ranges, &next);
        }
    }

    proptest! {
        #[test]
        fn differences_contain_exactly_the_changed_keys_and_cover_the_deleted_ones(
            ours in prop::collection::btree_map(prop::collection::vec(0..4_u8, 0..3), 0..2_u8, 0..20),
            theirs in prop::collection::btree_map(prop::collection::vec(0..4_u8, 0..3), 0..2_u8, 0..20),
            keys_max in 1..30_usize,
            records_max in 1..30_usize,
        ) {
            let differing = compare(&ours, &theirs, keys_max, records_max);
            let is_covered = |key: &Vec<u8>| {
                differing.iter().any(|range| range.from <= key && (range.to.is_empty() || range.to > key))
            };
            for key in ours.keys().chain(theirs.keys()) {
                prop_assert_eq!(is_covered(key), ours.get(key) != theirs.get(key), "{:?}", key);
            }

            let sent = differing.iter().flat_map(|range| &range.states).map(|(key, _)| key.to_vec());
            let changed = theirs.keys().filter(|key| ours.get(*key) != theirs.get(*key));
            prop_assert_eq!(sent.collect::<Vec<_>>(), changed.cloned().collect::<Vec<_>>());
        }
    }

    #[test]
    fn key_with_a_truncated_hash_is_sent() {
        let sender = store(&Keys::from([(vec![1], 1)]));
        let (_, mut range) = hash_keys(&sender, GROUP, &Bytes::new(), &Bytes::new(), 9).unwrap();
        range.hashes.truncate(ANTI_ENTROPY_KEY_HASH_BYTES - 1);

        let found = find_differences(&sender, GROUP, KeyFilter::All, &[range], 9).unwrap();
        assert_eq!(found.ranges[0].states.len(), 1);
    }
}
