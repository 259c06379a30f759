//! Detects duplicate byte strings in bounded memory by storing only their hashes.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

/// Maximum number of hashes that are stored. Each takes at most 16 bytes.
const HASHES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(in crate::transfer) struct DuplicateDetector {
    hashes: HashSet<u64>,
    hasher: RandomState,
}

impl DuplicateDetector {
    /// Records `bytes`, and returns whether they were seen before. Only the first [`HASHES_MAX`]
    /// distinct strings are recorded.
    pub(in crate::transfer) fn is_duplicate(&mut self, bytes: &[u8]) -> bool {
        let hash = self.hasher.hash_one(bytes);
        if self.is_full() {
            self.hashes.contains(&hash)
        } else {
            !self.hashes.insert(hash)
        }
    }

    pub(in crate::transfer) fn is_full(&self) -> bool {
        self.hashes.len() >= HASHES_MAX
    }
}
