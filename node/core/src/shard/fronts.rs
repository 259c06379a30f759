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

/// The low watermark of one index, or of one section of an index.
#[derive(Clone, Debug, Default)]
pub(super) struct Front {
    /// The index has no entry below this store key.
    first: Vec<u8>,
    /// The store key at which the next scan resumes, if the previous scan stopped at its limit.
    goes_on: Option<Vec<u8>>,
}

impl Front {
    /// Returns the store key at which to start scanning a range that begins at `from`.
    pub(super) fn begin(&self, from: Vec<u8>) -> Vec<u8> {
        let known = self.goes_on.as_ref().unwrap_or(&self.first);
        from.max(known.clone())
    }

    /// Records that an entry was inserted, and lowers the watermark if the entry is below it.
    pub(super) fn entered(&mut self, stored: &[u8]) {
        if stored < self.first.as_slice() {
            self.first = stored.to_vec();
        }
    }

    /// Sets the watermark after a scan that started at it. `first` is the first entry found, or the
    /// end of the scanned range if there was none.
    pub(super) fn found(&mut self, first: &[u8]) {
        self.first = first.to_vec();
    }

    /// Records a scan whose entries may remain in the index. The next scan resumes at `next`, or
    /// restarts at the watermark if `next` is `None` because this scan reached the end.
    pub(super) fn searched(&mut self, first: &[u8], next: Option<Vec<u8>>) {
        if self.goes_on.is_none() {
            self.found(first);
        }
        self.goes_on = next;
    }
}

/// The low watermarks of a shard's expiry index and tombstone index.
#[derive(Clone, Debug, Default)]
pub(super) struct Fronts {
    pub(super) ends: Front,
    tombstones: BTreeMap<Incarnation, Front>,
}

impl Fronts {
    /// Returns the watermark for the tombstones of one incarnation.
    pub(super) fn tombstones(&mut self, of: Incarnation) -> &mut Front {
        self.tombstones.entry(of).or_default()
    }

    /// Records that an entry for `dot` was inserted into the tombstone index.
    pub(super) fn buried(&mut self, dot: Dot, stored: &[u8]) {
        if let Some(front) = self.tombstones.get_mut(&dot.incarnation) {
            front.entered(stored);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_begins_at_the_first_that_stands_and_finds_what_comes_before_it() {
        let mut front = Front::default();
        assert_eq!(front.begin(b"a".to_vec()), b"a");
        front.found(b"m");
        assert_eq!(front.begin(b"a".to_vec()), b"m");
        assert_eq!(front.begin(b"x".to_vec()), b"x");
        front.entered(b"p");
        assert_eq!(front.begin(b"a".to_vec()), b"m");
        front.entered(b"c");
        assert_eq!(front.begin(b"a".to_vec()), b"c");
    }

    #[test]
    fn a_search_that_leaves_things_standing_goes_on_behind_them_and_then_begins_again() {
        let mut front = Front::default();
        front.searched(b"c", Some(b"f".to_vec()));
        assert_eq!(front.begin(b"a".to_vec()), b"f");
        front.entered(b"b");
        front.searched(b"g", None);
        assert_eq!(front.begin(b"a".to_vec()), b"b");
    }
}
