//! The read set of a transaction, and the comparisons that validate it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use super::read_interval::ReadInterval;
use crate::values::entry::Entry;
use crate::values::error::Error;

/// The keys and ranges that a transaction has read, each with the opaque version stamp that lets a
/// node check whether it has changed since.
#[derive(Debug, Default)]
pub(super) struct ReadSet {
    stamps: BTreeMap<Bytes, Bytes>,
    ranges: Vec<wire::RangeStamp>,
    /// The entries returned by gets and scans. An entry is added only after the transaction's
    /// earlier reads have been confirmed to be unchanged.
    entries: BTreeMap<Bytes, Entry>,
    /// The number of reads after which the transaction's earlier reads have not yet been confirmed
    /// to be unchanged.
    unvalidated: usize,
    /// The range of Raft log indexes in which all reads are valid. If there is one, the reads are
    /// consistent without a validation request.
    interval: ReadInterval,
}

impl ReadSet {
    /// Returns the keys that were read one by one.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.stamps.keys()
    }

    /// Returns the entry that the transaction has already read for `key`, if any.
    pub(super) fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Returns whether the transaction has read `key`, so that the commit checks that it is
    /// unchanged.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.stamps.contains_key(key) || self.entries.contains_key(key)
    }

    /// Returns whether a read was canceled before it was validated against the other reads.
    pub(super) const fn has_unvalidated_reads(&self) -> bool {
        self.unvalidated > 0
    }

    /// Returns the number of keys and ranges in the set.
    pub(super) fn len(&self) -> usize {
        self.stamps.len() + self.ranges.len()
    }

    /// Returns the total size of the keys and range bounds that were read, in bytes. It counts
    /// toward the transaction's size limit.
    pub(super) fn size_bytes(&self) -> usize {
        let keys = self.stamps.keys().map(Bytes::len).sum::<usize>();
        keys + self.ranges.iter().map(range_size_bytes).sum::<usize>()
    }

    /// Returns whether the responses to the reads prove that they are all consistent with one point
    /// in time, so that no validation request is needed.
    pub(super) fn is_proven_consistent(&self) -> bool {
        self.interval.proves_consistency()
    }

    /// Records a read of `key`, whose version was `stamp`. Fails with `CONFLICT` if a concurrent
    /// read of the same key returned a different version.
    pub(super) fn add_key(
        &mut self,
        key: Bytes,
        stamp: Bytes,
        span: Option<wire::HeldSpan>,
    ) -> Result<(), Error> {
        match self.stamps.get(&key) {
            Some(previous) if *previous != stamp => return Err(read_conflict_error()),
            Some(_) | None => {}
        }
        self.stamps.insert(key, stamp);
        self.interval.intersect(span);
        self.unvalidated += 1;
        Ok(())
    }

    /// Adds the ranges that one scan has read.
    pub(super) fn add_ranges(&mut self, ranges: Vec<wire::RangeStamp>) {
        self.unvalidated += 1;
        self.interval.intersect(None);
        for range in ranges {
            if !self.ranges.contains(&range) {
                self.ranges.push(range);
            }
        }
    }

    /// Stores the entries of one read, after the earlier reads have been validated.
    pub(super) fn record_entries(&mut self, read: &[Entry]) {
        self.unvalidated = self.unvalidated.saturating_sub(1);
        for entry in read {
            self.entries.insert(entry.key.clone(), entry.clone());
        }
    }

    /// Returns the conditions that a node checks to confirm that every key and range that was read
    /// is unchanged.
    pub(super) fn comparisons(&self) -> Vec<wire::Compare> {
        use wire::compare::Compare;
        let unchanged = |(key, stamp): (&Bytes, &Bytes)| {
            Compare::Unchanged(wire::Unchanged {
                key: key.clone(),
                stamp: stamp.clone(),
            })
        };
        let keys = self.stamps.iter().map(unchanged);
        let ranges = self.ranges.iter().cloned().map(Compare::RangeUnchanged);
        let all = keys.chain(ranges).map(|compare| wire::Compare {
            compare: Some(compare),
        });
        all.collect()
    }
}

pub(super) fn range_size_bytes(range: &wire::RangeStamp) -> usize {
    range.from.len() + range.to.len()
}

/// Returns the `CONFLICT` error for a transaction whose reads are no longer valid.
pub(super) fn read_conflict_error() -> Error {
    Error::conflict(
        "a key or range that the transaction read has since changed; nothing was written, so retry the transaction",
    )
}
