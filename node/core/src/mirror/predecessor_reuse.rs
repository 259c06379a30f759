//! Fills a new mirror from the zone's local copy of the keyspace that the mirrored one replaced
//! (its *predecessor*), so that only the differences are transferred.
//!
//! A keyspace that replaces another (`docs/internals/mode-changes.md`,
//! `docs/internals/snapshot-mirroring.md`) is new to its mirrors, although most of its data equals
//! the predecessor's. A zone that mirrored the predecessor has that data in its old mirror. The
//! former home zone has it in the replicas of the old groups, until they are dropped. The zone
//! attaches hashes of its local key ranges to each page request. The response only lists the ranges
//! that are equal in the home zone's cut, and the zone copies their records from its own store.
//!
//! A range's hash covers its keys and their siblings, including each sibling's dot. A dot
//! identifies one write, so ranges with equal hashes can differ only in their causal contexts, and
//! the contexts follow from the siblings.
//!
//! Invariant: a range is copied only if it still has the hash that was sent, as read through the
//! batch that copies it.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::Read;

use super::Mirrors;
use super::codec::KeyedRecords;
use super::reads::MirrorGenerationReader;
use crate::catalog::Keyspace;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{
    DELTA_BYTES_MAX, DELTA_RANGE_KEYS, DELTA_RANGES_MAX, MIRROR_PAGE_BYTES, MIRROR_PAGE_VISITS,
};
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::shard::records::versions;
use crate::store::keys::{ShardPrefix, SubkeySummary, VersionKey};

/// Locates this node's copy of a shard of a replaced (predecessor) keyspace. A new mirror of the
/// replacing keyspace copies unchanged key ranges from it instead of fetching them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PredecessorCopy {
    place: ShardPrefix,
    /// The number of the generation to read if the records belong to a mirror, or `None` if they
    /// belong to a replica of a Raft group.
    generation: Option<u64>,
}

/// Consecutive key ranges, each given by its exclusive end key and its hash. An empty end key means
/// the end of the shard.
pub(super) type RangeHashes = Vec<(Bytes, u128)>;

/// One page of the differences between the home zone's snapshot and the key ranges that a mirror
/// already has.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DeltaPage {
    pub(super) records: KeyedRecords,
    /// The key ranges that are equal in the home zone and in the mirror, as start key and exclusive
    /// end key.
    pub(super) equal_ranges: Vec<(Bytes, Bytes)>,
    /// The key at which the next page starts, or `None` at the end of the shard.
    pub(super) next: Option<Bytes>,
}

/// The records of one key range and their hash, read up to a size limit.
#[derive(Default)]
struct HashedRange {
    records: KeyedRecords,
    bytes: usize,
    hash: u128,
    /// The first key that was not read, if the size limit was reached.
    truncated_at: Option<Bytes>,
}

impl PredecessorCopy {
    fn with_reader<T>(
        &self,
        read: &dyn Read,
        read_fn: impl FnOnce(&dyn Read) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match self.generation {
            Some(generation) => read_fn(&MirrorGenerationReader::new(read, generation)),
            None => read_fn(read),
        }
    }

    /// Returns the hashes of consecutive key ranges, starting at `from`.
    pub(super) fn range_hashes(&self, read: &dyn Read, from: &Bytes) -> Result<RangeHashes, Error> {
        self.with_reader(read, |state| range_hashes(state, self.place, from))
    }

    /// Returns the records of a range if they still have the hash that was sent to the home zone.
    pub(super) fn read_if_unchanged(
        &self,
        read: &dyn Read,
        (from, to): (&Bytes, &Bytes),
        hash: u128,
    ) -> Result<Option<KeyedRecords>, Error> {
        let range = self.with_reader(read, |state| read_range(state, self.place, (from, to)))?;
        let unchanged = range.hash == hash && range.truncated_at.is_none();
        Ok(unchanged.then_some(range.records))
    }
}

fn range_hashes(read: &dyn Read, place: ShardPrefix, from: &Bytes) -> Result<RangeHashes, Error> {
    let mut ranges = RangeHashes::new();
    let (mut keys, mut bytes, mut sum, mut done) = (0, 0, 0_u128, true);
    versions::scan(read, place, (from, None), &mut |stored, record| {
        if keys == DELTA_RANGE_KEYS || bytes >= DELTA_BYTES_MAX {
            let end = Bytes::copy_from_slice(VersionKey::user_key(stored)?);
            ranges.push((end, std::mem::take(&mut sum)));
            keys = 0;
            if ranges.len() >= DELTA_RANGES_MAX || bytes >= DELTA_BYTES_MAX {
                done = false;
                return Ok(ControlFlow::Break(()));
            }
        }
        keys += 1;
        bytes += stored.len() + record.len();
        sum = sum.wrapping_add(record_hash(stored, record)?);
        Ok(ControlFlow::Continue(()))
    })?;
    if done {
        ranges.push((Bytes::new(), sum));
    }
    Ok(ranges)
}

fn read_range(
    read: &dyn Read,
    place: ShardPrefix,
    (from, to): (&Bytes, &Bytes),
) -> Result<HashedRange, Error> {
    let mut range = HashedRange::default();
    let end = (!to.is_empty()).then_some(to.as_ref());
    versions::scan(read, place, (from, end), &mut |stored, record| {
        let key = VersionKey::user_key(stored)?;
        if range.bytes >= DELTA_BYTES_MAX + MIRROR_PAGE_BYTES
            || range.records.len() >= MIRROR_PAGE_VISITS
        {
            range.truncated_at = Some(Bytes::copy_from_slice(key));
            return Ok(ControlFlow::Break(()));
        }
        range.bytes += key.len() + record.len();
        range.hash = range.hash.wrapping_add(record_hash(stored, record)?);
        range
            .records
            .push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(record)));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(range)
}

/// Compares the home zone's snapshot with the hashes of a mirror's key ranges, starting at `from`.
/// Returns the bounds of the equal ranges and the records of the others.
pub(super) fn delta_page(
    state: &dyn Read,
    place: ShardPrefix,
    from: &Bytes,
    hashes: &[(Bytes, u128)],
) -> Result<DeltaPage, Error> {
    let mut page = DeltaPage::default();
    let (mut start, mut bytes) = (from.clone(), 0);
    for (end, hash) in hashes {
        let found = read_range(state, place, (&start, end))?;
        if found.hash == *hash && found.truncated_at.is_none() {
            page.equal_ranges.push((start, end.clone()));
        } else {
            if bytes > 0 && bytes + found.bytes > MIRROR_PAGE_BYTES {
                page.next = Some(start);
                return Ok(page);
            }
            bytes += found.bytes;
            page.records.extend(found.records);
            if found.truncated_at.is_some() {
                page.next = found.truncated_at;
                return Ok(page);
            }
        }
        if end.is_empty() {
            return Ok(page);
        }
        start = end.clone();
    }
    page.next = Some(start);
    Ok(page)
}

fn record_hash(stored: &[u8], record: &[u8]) -> Result<u128, Error> {
    let key = VersionKey::user_key(stored)?;
    let (_, set) = VersionKey::decode_borrowed(stored, record)?;
    // Another group's state of a collection may differ, although its sibling sets are equal.
    if VersionKey::collection_state(stored, record)?.is_some() {
        let hash = blake3::keyed_hash(HASH_KEY, record);
        return Ok(hash
            .as_bytes()
            .first_chunk()
            .copied()
            .map_or(0, u128::from_be_bytes));
    }
    let is_map = SubkeySummary::has_visible_fields(VersionKey::subkey_summary(stored, record)?);
    let map_hash = is_map.then(|| blake3::keyed_hash(HASH_KEY, key));
    let map_hash = map_hash.and_then(|hash| hash.as_bytes().first_chunk().copied());
    Ok(sibling_set_hash(key, &set).wrapping_add(map_hash.map_or(0, u128::from_be_bytes)))
}

/// Returns a key's contribution to the hash of its range. A record that marks the key as absent
/// contributes 0.
fn sibling_set_hash(key: &[u8], set: &SiblingSet) -> u128 {
    if set.is_empty() {
        return 0;
    }
    let mut hasher = blake3::Hasher::new_keyed(HASH_KEY);
    let length = |bytes: &[u8]| bytes.len().saturating_as::<u64>().to_be_bytes();
    hasher.update(&length(key)).update(key);
    for sibling in set.siblings() {
        let (dot, value) = (sibling.dot, sibling.content.value());
        hasher
            .update(&dot.incarnation.raw().to_be_bytes())
            .update(&dot.counter.to_be_bytes())
            .update(&sibling.expires_at_ms.unwrap_or(0).to_be_bytes())
            .update(&[u8::from(sibling.is_live())]);
        if let Some(value) = value {
            hasher.update(&length(value)).update(value);
        }
    }
    let mut hash = [0; 16];
    hasher.finalize_xof().fill(&mut hash);
    u128::from_be_bytes(hash)
}

/// The BLAKE3 key that separates range hashes from all other uses of BLAKE3.
const HASH_KEY: &[u8; 32] = b"meridian hash of mirrored ranges";

impl Mirrors {
    /// Finds this node's copy of the same shard in the keyspace that `keyspace` replaced, either a
    /// mirrored snapshot or a complete replica.
    pub(super) fn find_predecessor_copy(
        &self,
        node: &NodeContext,
        groups: &Groups,
        (keyspace, shard): (KeyspaceId, ShardId),
    ) -> Option<PredecessorCopy> {
        let old = node.predecessor(keyspace)?;
        let place = ShardPrefix {
            keyspace: old.id,
            shard,
        };
        let pointer = node
            .ok_or_report(node.load_mirror_pointer(old.id))
            .flatten();
        let mirror_shard = self.shards.get(&(old.id, shard));
        let stored = pointer.and_then(|pointer| mirror_shard?.generation(pointer.generation));
        if let Some(stored) = stored {
            let generation = Some(stored.generation);
            return Some(PredecessorCopy { place, generation });
        }
        let retained = node.catalog.copies.retained.get(&(old.id, node.zone()));
        let retained = retained.and_then(|copy| copy.shards.get(usize::from(shard.0)));
        let is_retained = retained.is_some_and(|location| {
            location.group.is_some() && location.is_held_by(node.config.node)
        });
        let group = node.catalog.group_of(old.id, shard, node.zone());
        let is_open = group
            .and_then(|group| groups.group(group.id)?.complete_shard())
            .is_some();
        (is_retained || is_open).then_some(PredecessorCopy {
            place,
            generation: None,
        })
    }
}

impl NodeContext {
    /// Returns the keyspace that `keyspace` replaced, whose data may still be on this node. Returns
    /// `None` after a split, because no key range of a child equals that of its parent.
    fn predecessor(&self, keyspace: KeyspaceId) -> Option<&Keyspace> {
        let own = self.catalog.keyspaces.get(&keyspace)?;
        let earlier = self.catalog.keyspaces.range(..keyspace).rev();
        let mut earlier = earlier.map(|(_, found)| found);
        let old = earlier.find(|found| found.moved && found.lineage == own.lineage);
        old.filter(|old| old.shards == own.shards)
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector};
    use meridian_storage::{Durability, Engine, MemoryEngine};

    use super::*;
    use crate::store::record::RecordHeader;
    use crate::store::write_workspace::WriteWorkspace;

    const OLD: ShardPrefix = ShardPrefix {
        keyspace: KeyspaceId(1),
        shard: ShardId(0),
    };
    const NEW: ShardPrefix = ShardPrefix {
        keyspace: KeyspaceId(2),
        shard: ShardId(0),
    };

    fn key(number: usize) -> Bytes {
        Bytes::from(format!("k{number:05}"))
    }

    /// Creates a shard from pairs of key number and write sequence number. Each key has one
    /// version.
    fn shard(place: ShardPrefix, keys: impl Iterator<Item = (usize, u64)>) -> MemoryEngine {
        let engine = MemoryEngine::new();
        let mut work = WriteWorkspace::new(&engine, false);
        for (number, counter) in keys {
            let sibling = Sibling {
                dot: Dot::new(Incarnation::from_raw(9), counter),
                content: Content::Value(Bytes::from_static(b"value")),
                written_at: Hlc(counter),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            let mut set = SiblingSet::new();
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
            let record = VersionKey::encode_record(RecordHeader::default(), &set);
            work.put(VersionKey::encode(place, &key(number)), record);
        }
        engine
            .write(&work.into_batch(), Durability::Synced)
            .unwrap();
        engine
    }

    fn base() -> PredecessorCopy {
        PredecessorCopy {
            place: OLD,
            generation: None,
        }
    }

    /// Fetches all delta pages. Returns the keys that were transferred and the keys that were
    /// copied locally.
    fn fetch_all_pages(local: &MemoryEngine, cut: &MemoryEngine) -> (Vec<Bytes>, Vec<Bytes>) {
        let (mut shipped, mut copied) = (Vec::new(), Vec::new());
        let mut from = Bytes::new();
        loop {
            let known = base().range_hashes(local, &from).unwrap();
            let page = delta_page(cut, NEW, &from, &known).unwrap();
            for (first, end) in &page.equal_ranges {
                let sent = known
                    .iter()
                    .find(|(range_end, _)| range_end == end)
                    .unwrap();
                let records = base()
                    .read_if_unchanged(local, (first, end), sent.1)
                    .unwrap()
                    .unwrap();
                copied.extend(records.into_iter().map(|(key, _)| key));
            }
            shipped.extend(page.records.into_iter().map(|(key, _)| key));
            let Some(next) = page.next else {
                return (shipped, copied);
            };
            assert!(next > from, "a page gets on");
            from = next;
        }
    }

    #[test]
    fn only_differing_ranges_are_sent_and_every_key_arrives_once() {
        let keys = 20_000;
        let local = shard(OLD, (0..keys).map(|n| (n, 1)));
        let changed = [5, 7_777, 19_999];
        let cut = (0..keys + 10).filter(|n| *n != 300);
        let cut = shard(
            NEW,
            cut.map(|n| (n, if changed.contains(&n) { 2 } else { 1 })),
        );
        let (shipped, copied) = fetch_all_pages(&local, &cut);
        assert!(shipped.len() < 5 * DELTA_RANGE_KEYS, "{}", shipped.len());
        assert!(changed.iter().all(|n| shipped.contains(&key(*n))));
        assert!(!shipped.contains(&key(300)) && !copied.contains(&key(300)));
        let mut all = [shipped, copied].concat();
        all.sort();
        let expected = (0..keys + 10).filter(|n| *n != 300).map(key);
        assert_eq!(all, expected.collect::<Vec<_>>());
    }

    #[test]
    fn empty_zone_receives_all_keys_in_bounded_pages() {
        let local = shard(OLD, std::iter::empty());
        let cut = shard(NEW, (0..40_000).map(|n| (n, 1)));
        let (shipped, copied) = fetch_all_pages(&local, &cut);
        assert_eq!((shipped.len(), copied.len()), (40_000, 0));
    }

    #[test]
    fn range_that_changed_after_its_hash_was_sent_is_not_copied() {
        let local = shard(OLD, (0..10).map(|n| (n, 1)));
        let known = base().range_hashes(&local, &Bytes::new()).unwrap();
        let later = shard(OLD, (0..10).map(|n| (n, 2)));
        let (end, hash) = known[0].clone();
        let copied = base()
            .read_if_unchanged(&later, (&Bytes::new(), &end), hash)
            .unwrap();
        assert_eq!(copied, None);
    }
}
