//! Detects duplicate byte strings in bounded memory by storing only their hashes.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

/// Maximum number of hashes that are stored. Each takes at most 16 bytes.
const KNOWN_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Seen {
    known: HashSet<u64>,
    hasher: RandomState,
}

impl Seen {
    /// Records `bytes`, and returns whether they were seen before. Only the first [`HASHES_MAX`]
    /// distinct strings are recorded.
    pub(super) fn is_again(&mut self, bytes: &[u8]) -> bool {
        let hash = self.hasher.hash_one(bytes);
        if self.known.len() < KNOWN_MAX {
            !self.known.insert(hash)
        } else {
            self.known.contains(&hash)
        }
    }
}
