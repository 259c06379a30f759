//! Low watermarks for the indexes whose entries are deleted from the front: the expiry index,
//! ordered by time, and the tombstone index, ordered by dot.
//!
//! The storage engine keeps deleted entries until compaction, and a scan from the start of an index
//! has to step over all of them. Each replica therefore tracks the key below which the index is
//! empty. The watermarks are kept only in memory, and the first scan after a restart determines
//! them again.
//!
//! Invariant: an index has no entry below its low watermark.

use std::collections::BTreeMap;

use meridian_causal::{Dot, Incarnation};

/// The store key below which one index, or one section of an index, is empty. Scans start there to
/// skip deleted entries.
#[derive(Clone, Debug, Default)]
pub(in crate::shard) struct LowWatermark {
    /// The index has no entry below this store key.
    first: Vec<u8>,
    /// The store key at which the next scan resumes, if the previous scan stopped at its limit.
    resume_at: Option<Vec<u8>>,
}

impl LowWatermark {
    /// Returns the store key at which to start scanning a range that begins at `from`.
    pub(super) fn scan_start(&self, from: Vec<u8>) -> Vec<u8> {
        let start = self.resume_at.as_ref().unwrap_or(&self.first);
        from.max(start.clone())
    }

    /// Records that an entry was inserted, and lowers the watermark if the entry is below it.
    pub(in crate::shard) fn record_insert(&mut self, store_key: &[u8]) {
        if store_key < self.first.as_slice() {
            self.first = store_key.to_vec();
        }
    }

    /// Sets the watermark after a scan that started at it. `first` is the first entry found, or the
    /// end of the scanned range if there was none.
    pub(super) fn advance_to(&mut self, first: &[u8]) {
        self.first = first.to_vec();
    }

    /// Records a scan whose entries may remain in the index. The next scan resumes at `next`, or
    /// restarts at the watermark if `next` is `None` because this scan reached the end.
    pub(super) fn record_scan(&mut self, first: &[u8], next: Option<Vec<u8>>) {
        if self.resume_at.is_none() {
            self.advance_to(first);
        }
        self.resume_at = next;
    }
}

/// The store keys below which a shard's expiry index and tombstone index are empty, so that scans
/// can skip deleted entries.
#[derive(Clone, Debug, Default)]
pub(in crate::shard) struct LowWatermarks {
    pub(in crate::shard) expiries: LowWatermark,
    tombstones: BTreeMap<Incarnation, LowWatermark>,
}

impl LowWatermarks {
    /// Returns the watermark for the tombstones that one incarnation has written.
    pub(in crate::shard) fn tombstones(&mut self, incarnation: Incarnation) -> &mut LowWatermark {
        self.tombstones.entry(incarnation).or_default()
    }

    /// Records that an entry for `dot` was inserted into the tombstone index.
    pub(in crate::shard) fn record_tombstone(&mut self, dot: Dot, store_key: &[u8]) {
        if let Some(watermark) = self.tombstones.get_mut(&dot.incarnation) {
            watermark.record_insert(store_key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_starts_at_the_watermark_and_earlier_insert_lowers_it() {
        let mut watermark = LowWatermark::default();
        assert_eq!(watermark.scan_start(b"a".to_vec()), b"a");
        watermark.advance_to(b"m");
        assert_eq!(watermark.scan_start(b"a".to_vec()), b"m");
        assert_eq!(watermark.scan_start(b"x".to_vec()), b"x");
        watermark.record_insert(b"p");
        assert_eq!(watermark.scan_start(b"a".to_vec()), b"m");
        watermark.record_insert(b"c");
        assert_eq!(watermark.scan_start(b"a".to_vec()), b"c");
    }

    #[test]
    fn scan_resumes_after_retained_entries_and_then_restarts_at_the_watermark() {
        let mut watermark = LowWatermark::default();
        watermark.record_scan(b"c", Some(b"f".to_vec()));
        assert_eq!(watermark.scan_start(b"a".to_vec()), b"f");
        watermark.record_insert(b"b");
        watermark.record_scan(b"g", None);
        assert_eq!(watermark.scan_start(b"a".to_vec()), b"b");
    }
}
