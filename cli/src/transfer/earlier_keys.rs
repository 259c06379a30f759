//! Remembers the keys that an import has read. An expired record is skipped, but if it is a key's last, the key
//! must not keep the value of an earlier one.

use bytes::Bytes;

use super::source::DuplicateDetector;

#[derive(Debug, Default)]
pub(super) struct EarlierKeys {
    seen: DuplicateDetector,
    /// Keeps the answer exact for a file in key order, such as an export, when `seen` is full.
    greatest: Bytes,
}

impl EarlierKeys {
    /// Records `key`, and returns whether an earlier record may have had it.
    pub(super) fn add(&mut self, key: &Bytes) -> bool {
        let may_repeat = self.seen.is_duplicate(key) || self.seen.is_full();
        let is_greatest = *key > self.greatest;
        if is_greatest {
            self.greatest = key.clone();
        }
        may_repeat && !is_greatest
    }
}
