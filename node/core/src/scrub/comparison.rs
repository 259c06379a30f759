//! Compares two replicas of a shard page by page, while both keep applying entries.
//!
//! The replicas are read alternately, each at an applied index no lower than that of the previous
//! reading:
//!
//! ```text
//! own    A1 ------ A2
//! peer        B1 ------ B2
//! ```
//!
//! A record's hash covers the index and the time of the entry that wrote it, so it never returns to
//! an earlier value. A record that is in both A1 and A2 therefore existed at the index of B1, and must
//! be in B1. Likewise, a record in both B1 and B2 must be in A2. Records that change in between are
//! skipped. If A1 equals B1, the other two readings are unnecessary.
//!
//! The comparison needs no log entry, and holds no view between readings.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use meridian_storage::Read;
use serde::{Deserialize, Serialize};

use super::checksums::record_cost;
use crate::config::BugSwitch;
use crate::consensus::log::GroupLog;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::SCRUB_SLICE_BYTES;
use crate::store::keys::{ShardMetaKey, VersionKey};
use crate::store::record;

/// The factor by which a page may grow after its first reading, before it is cut short.
const GROWTH_FACTOR: u64 = 2;

/// A request to hash the records of a range of a shard's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    group: GroupId,
    from: Vec<u8>,
    /// The end of the range, or `None` for the end of the shard.
    to: Option<Vec<u8>>,
    bytes_max: u64,
    /// The log index that the replica must have applied.
    applied_min: u64,
}

/// The hashes of the records in a range of a shard's keys, at one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageHashes {
    applied: u64,
    /// The key at which the reading stopped, if it did not reach the end of the requested range.
    stopped_at: Option<Vec<u8>>,
    hashes: BTreeSet<[u8; 8]>,
    /// The cost of the reading, in bytes.
    pub bytes: u64,
}

/// Hashes a page of a replica. `view` must be a consistent view of the store.
///
/// Returns `None` if the replica is absent, incomplete or behind, or if the page has a damaged value.
pub fn read_page(view: &dyn Read, request: &PageRequest) -> Result<Option<PageHashes>, Error> {
    let key = ShardMetaKey::encode(request.group);
    let Some(meta) = view.get(&key)? else {
        return Ok(None);
    };
    let applied = ShardMetaKey::decode_record(&key, &meta)?.applied;
    if applied < request.applied_min || !GroupLog::is_stored_complete(request.group, view)? {
        return Ok(None);
    }
    let bytes_max = request.bytes_max.min(SCRUB_SLICE_BYTES * GROWTH_FACTOR);
    let (from, to) = VersionKey::range(request.group.into(), &request.from, request.to.as_deref());
    let (mut page, mut last, mut is_intact) = (PageHashes::default(), None, true);
    view.scan_partial(&from, &to, &mut |key, record, is_damaged| {
        if record::is_ahead_of(record, applied) {
            return ControlFlow::Continue(());
        }
        is_intact &= !is_damaged;
        page.hashes.insert(hash_record(key, record));
        page.bytes = page.bytes.saturating_add(record_cost(key, record));
        if page.bytes < bytes_max {
            return ControlFlow::Continue(());
        }
        last = Some(key.to_vec());
        ControlFlow::Break(())
    })?;
    if let Some(last) = last {
        page.stopped_at = Some([VersionKey::user_key(&last)?, &[0]].concat());
    }
    Ok(is_intact.then_some(PageHashes { applied, ..page }))
}

/// Hashes a record without the summary of its map. A tombstone of a field changes that summary but
/// not the record's index, and the tombstone's removal restores the earlier summary.
fn hash_record(key: &[u8], record: &[u8]) -> [u8; 8] {
    let (mut hasher, mut hash) = (blake3::Hasher::new(), [0; 8]);
    hasher.update(&(key.len() as u64).to_be_bytes()).update(key);
    match (
        VersionKey::header(key, record),
        VersionKey::set_bytes(key, record),
    ) {
        (Ok(header), Ok(set)) => hasher
            .update(&header.index.to_be_bytes())
            .update(&header.hlc.0.to_be_bytes())
            .update(set),
        // The hash then differs from that of an intact replica, which reports the damage.
        (Err(_), _) | (_, Err(_)) => hasher.update(record),
    };
    hasher.finalize_xof().fill(&mut hash);
    hash
}

/// The replica from which a comparison needs its next reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaSide {
    /// The replica on this node.
    Own,
    /// The replica on the other node.
    Peer,
}

/// The result of comparing one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageDifference {
    /// The first key of the next page, or `None` at the end of the shard.
    pub next: Option<Vec<u8>>,
    records: BTreeSet<[u8; 8]>,
}

impl PageDifference {
    /// Returns whether the replicas agree on this page.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns whether this node's replica differs from two other replicas in the same record, so
    /// that those two agree against it.
    pub fn is_confirmed_by(&self, other: &Self) -> bool {
        !self.records.is_disjoint(&other.records)
    }
}

/// The comparison of one page between this node's replica and another.
#[derive(Clone, Debug)]
pub struct PageComparison {
    request: PageRequest,
    readings: Vec<BTreeSet<[u8; 8]>>,
    ignore_index: BugSwitch,
}

impl PageComparison {
    /// Starts the comparison of about `bytes` bytes of `group`, from the key `from` on.
    pub const fn new(group: GroupId, from: Vec<u8>, bytes: u64, ignore_index: BugSwitch) -> Self {
        let request = PageRequest {
            group,
            from,
            to: None,
            bytes_max: bytes,
            applied_min: 0,
        };
        Self {
            request,
            readings: Vec::new(),
            ignore_index,
        }
    }

    /// Returns the replica to read next, and the request for [`read_page`].
    pub const fn next_reading(&self) -> (ReplicaSide, &PageRequest) {
        let side = if self.readings.len().is_multiple_of(2) {
            ReplicaSide::Own
        } else {
            ReplicaSide::Peer
        };
        (side, &self.request)
    }

    /// Records the requested reading. Returns the result once the comparison is complete.
    ///
    /// A reading that stops early narrows the range of all later ones, so each reading covers the
    /// records that it is later checked for.
    pub fn record(&mut self, page: PageHashes) -> Option<PageDifference> {
        let request = &mut self.request;
        request.to = page.stopped_at.or_else(|| request.to.take());
        if self.readings.is_empty() {
            request.bytes_max = request
                .bytes_max
                .max(page.bytes)
                .saturating_mul(GROWTH_FACTOR);
        }
        if !self.ignore_index.is_on() {
            request.applied_min = page.applied;
        }
        self.readings.push(page.hashes);
        let records = match self.readings.as_slice() {
            [own, peer] if own == peer => BTreeSet::new(),
            [own, peer, own_again, peer_again] => {
                let own_only = &(own & own_again) - peer;
                let peer_only = &(peer & peer_again) - own_again;
                &own_only | &peer_only
            }
            _ => return None,
        };
        let next = request.to.clone();
        Some(PageDifference { next, records })
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{Incarnation, SiblingSet, ZoneId};
    use meridian_storage::{Batch, Durability, Engine, MemoryEngine};

    use super::*;
    use crate::config::InjectedBugs;
    use crate::ids::{KeyspaceId, ShardId};
    use crate::shard::Shard;
    use crate::store::keys::SubkeySummary;
    use crate::store::record::RecordHeader;

    const GROUP: GroupId = GroupId {
        keyspace: KeyspaceId::DEFAULT,
        shard: ShardId(0),
        zone: ZoneId(1),
        epoch: 0,
    };

    /// Returns a replica that has applied index `applied`. Each word of `records` is a record, whose
    /// first letter is its key.
    fn replica(applied: u64, records: &str) -> MemoryEngine {
        let (engine, mut batch) = (MemoryEngine::new(), Batch::new());
        let shard = Shard::create(
            GROUP,
            Incarnation::new(GROUP.zone, 1),
            InjectedBugs::default(),
        );
        let mut meta = shard.meta().clone();
        meta.applied = applied;
        batch.put(
            ShardMetaKey::encode(GROUP),
            ShardMetaKey::encode_record(&meta),
        );
        for record in records.split_whitespace().map(str::as_bytes) {
            batch.put(
                VersionKey::encode(GROUP.into(), &record[..1]),
                record.to_vec(),
            );
        }
        engine.write(&batch, Durability::Synced).unwrap();
        engine
    }

    /// Compares a page whose readings find the given states, in the order own, peer, own, peer.
    fn compare(from: &[u8], bytes: u64, states: [&str; 4]) -> PageDifference {
        let mut comparison = PageComparison::new(GROUP, from.to_vec(), bytes, BugSwitch::default());
        let mut results = (1..).zip(states).filter_map(|(applied, records)| {
            let page = read_page(&replica(applied, records), comparison.next_reading().1);
            comparison.record(page.unwrap().unwrap())
        });
        results.next().unwrap()
    }

    fn compare_idle(own: &str, peer: &str) -> PageDifference {
        compare(b"", 1 << 20, [own, peer, own, peer])
    }

    #[test]
    fn changed_missing_and_extra_records_are_found() {
        assert!(compare_idle("a1 b1", "a1 b1").is_empty());
        for own in ["a1 b2", "a1", "a1 b1 c1"] {
            assert!(!compare_idle(own, "a1 b1").is_empty(), "{own}");
        }
    }

    #[test]
    fn writes_and_deletes_between_the_readings_are_no_difference() {
        let states = ["a1 b1 c1", "a1 b2 d2", "a1 b3 d2 e3", "a1 b4 e3"];
        assert!(compare(b"", 1 << 20, states).is_empty());
    }

    #[test]
    fn hash_covers_the_index_and_the_siblings_but_not_the_summary_of_a_map() {
        let key = VersionKey::encode(GROUP.into(), b"map");
        let record = |index, summary| {
            let header = RecordHeader {
                index,
                ..RecordHeader::default()
            };
            VersionKey::encode_with_summary(header, &SiblingSet::new(), summary, None)
        };
        let hash = |record: &[u8]| hash_record(&key, record);
        let with_tombstone = Some(SubkeySummary {
            records: 1,
            ..SubkeySummary::default()
        });
        let plain = record(7, None);
        assert_eq!(hash(&plain), hash(&record(7, with_tombstone)));
        assert_ne!(hash(&plain), hash(&record(8, None)));
        assert_ne!(hash(&plain), hash(&[&*plain, &[1]].concat()));
    }

    #[test]
    fn only_the_replica_that_differs_from_both_others_is_outvoted() {
        let (good, bad) = ("a1 b1", "a1 b2");
        assert!(compare_idle(bad, good).is_confirmed_by(&compare_idle(bad, good)));
        assert!(!compare_idle(good, bad).is_confirmed_by(&compare_idle(good, good)));
        assert!(!compare_idle(good, bad).is_confirmed_by(&compare_idle(good, "a2 b1")));
    }

    #[test]
    fn pages_cover_a_range_that_only_the_peer_has() {
        let (own, peer) = ("a1 z1", "a1 b1 c1 d1 e1 f1 g1 h1 z1");
        let (mut from, mut differing) = (Some(Vec::new()), 0);
        while let Some(key) = from {
            let page = compare(&key, 1, [own, peer, own, peer]);
            (from, differing) = (page.next, differing + page.records.len());
        }
        assert_eq!(differing, 7);
    }

    #[test]
    fn replica_that_is_behind_or_absent_returns_no_page() {
        let mut comparison = PageComparison::new(GROUP, Vec::new(), 1 << 20, BugSwitch::default());
        let first = read_page(&replica(5, "a1"), comparison.next_reading().1);
        assert_eq!(comparison.record(first.unwrap().unwrap()), None);
        let (side, request) = comparison.next_reading();
        assert_eq!(side, ReplicaSide::Peer);
        assert_eq!(read_page(&replica(4, ""), request), Ok(None));
        assert_eq!(read_page(&MemoryEngine::new(), request), Ok(None));
    }
}
