//! A cache of recently written values, which lets several records share one stored copy.
//!
//! The value in a Raft log entry is written again in the key's version, and in the entry that is
//! queued for replication to other zones. The cache holds a bounded number of pointers into value
//! files, and never the values themselves.

use std::collections::{BTreeMap, VecDeque};

use super::pointer::ValuePointer;

/// The maximum number of cached pointers. The cache can be small, because a value is written again
/// when its Raft entry is applied, which happens soon after the entry is logged.
const ENTRIES_MAX: usize = 1 << 12;

/// The checksum and the length of a value.
type ValueFingerprint = (u32, u32);

/// A FIFO cache that maps the checksum and length of each recently written value to its location in
/// a value file.
#[derive(Debug, Default)]
pub(super) struct DedupCache {
    pointers: BTreeMap<ValueFingerprint, ValuePointer>,
    order: VecDeque<ValuePointer>,
}

fn fingerprint(pointer: &ValuePointer) -> ValueFingerprint {
    (pointer.checksum, pointer.len)
}

impl DedupCache {
    /// Returns the pointer of a value with this checksum and length. The caller must compare the
    /// bytes to confirm that the values are equal.
    pub(super) fn find(&self, checksum: u32, len: u32) -> Option<ValuePointer> {
        self.pointers.get(&(checksum, len)).copied()
    }

    /// Adds the pointer of a value that is durable, and evicts the oldest entry if the cache is
    /// full.
    pub(super) fn add(&mut self, pointer: ValuePointer) {
        self.pointers.insert(fingerprint(&pointer), pointer);
        self.order.push_back(pointer);
        while self.order.len() > ENTRIES_MAX {
            if let Some(oldest) = self.order.pop_front()
                && self.pointers.get(&fingerprint(&oldest)) == Some(&oldest)
            {
                self.pointers.remove(&fingerprint(&oldest));
            }
        }
    }

    /// Evicts all pointers into `file`, which is about to be deleted.
    pub(super) fn evict_file(&mut self, file: u32) {
        self.order.retain(|pointer| pointer.file != file);
        self.pointers.retain(|_, pointer| pointer.file != file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pointer_at(file: u32, offset: u32) -> ValuePointer {
        ValuePointer {
            file,
            offset,
            len: 5,
            checksum: offset,
        }
    }

    #[test]
    fn newest_of_equal_values_is_found_until_it_is_evicted() {
        let mut cache = DedupCache::default();
        cache.add(pointer_at(1, 7));
        cache.add(pointer_at(2, 7));
        assert_eq!(cache.find(7, 5), Some(pointer_at(2, 7)));
        assert_eq!(cache.find(7, 6), None);
        let others = (8..).take(ENTRIES_MAX);
        others.for_each(|offset| cache.add(pointer_at(3, offset)));
        assert_eq!(cache.find(7, 5), None);
        assert_eq!(cache.pointers.len(), ENTRIES_MAX);
    }

    #[test]
    fn values_of_an_evicted_file_are_not_found() {
        let mut cache = DedupCache::default();
        cache.add(pointer_at(1, 7));
        cache.add(pointer_at(2, 8));
        cache.evict_file(1);
        assert_eq!(
            (cache.find(7, 5), cache.find(8, 5)),
            (None, Some(pointer_at(2, 8)))
        );
    }
}
