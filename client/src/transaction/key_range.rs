//! Key ranges for transactional scans and parallel reads.

use bytes::Bytes;

/// A range of keys, defined by a prefix and optional bounds. The default contains all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The prefix that all keys in the range have.
    pub prefix: Bytes,
    /// The first key of the range, inclusive. If empty, the range has no lower bound.
    pub from: Bytes,
    /// The end of the range, exclusive. If empty, the range has no upper bound.
    pub to: Bytes,
}

impl KeyRange {
    /// Returns the range of all keys that start with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self {
            prefix: prefix.into(),
            ..Self::default()
        }
    }

    /// Returns the range from `from` (inclusive) to `to` (exclusive).
    pub fn between(from: impl Into<Bytes>, to: impl Into<Bytes>) -> Self {
        Self {
            from: from.into(),
            to: to.into(),
            ..Self::default()
        }
    }

    /// Returns whether the range contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        let before_end = self.to.is_empty() || key < self.to.as_ref();
        key.starts_with(&self.prefix) && key >= self.from.as_ref() && before_end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_includes_its_start_and_excludes_its_end() {
        let range = KeyRange::between("b", "d");
        let contained = ["a", "b", "c", "d"].map(|key| range.contains(key.as_bytes()));
        assert_eq!(contained, [false, true, true, false]);
        assert!(KeyRange::default().contains(b"anything"));
        let prefix = KeyRange::prefix("ab");
        assert!(prefix.contains(b"abc") && !prefix.contains(b"b") && !prefix.contains(b"a"));
    }
}
