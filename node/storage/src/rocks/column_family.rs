//! The two RocksDB column families, and the mapping from keys to them.

use crate::LOG_FAMILY_FIRST;

/// One of the two RocksDB column families of the store. The variants are in key order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ColumnFamilyId {
    /// Long-lived records: all keys whose first byte is below `LOG_FAMILY_FIRST`.
    State,
    /// Short-lived records such as the Raft log: all keys whose first byte is at least
    /// [`LOG_FAMILY_FIRST`].
    Log,
}

impl ColumnFamilyId {
    pub(crate) const ALL: [Self; 2] = [Self::State, Self::Log];

    /// Returns the column family that stores `key`.
    pub(crate) fn for_key(key: &[u8]) -> Self {
        match key.first() {
            Some(&first) if first >= LOG_FAMILY_FIRST => Self::Log,
            Some(_) | None => Self::State,
        }
    }

    /// Returns the part of `[from, to)` that belongs to this column family, or `None` if that part
    /// is empty.
    pub(crate) fn clip<'a>(self, from: &'a [u8], to: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        const BOUNDARY: &[u8] = &[LOG_FAMILY_FIRST];
        let (from, to) = match self {
            Self::State => (from, to.min(BOUNDARY)),
            Self::Log => (from.max(BOUNDARY), to),
        };
        (from < to).then_some((from, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_over_both_families_is_split_at_the_boundary() {
        assert_eq!(
            ColumnFamilyId::State.clip(b"a", &[0x90]),
            Some((&b"a"[..], &[0x80][..]))
        );
        assert_eq!(
            ColumnFamilyId::Log.clip(b"a", &[0x90]),
            Some((&[0x80][..], &[0x90][..]))
        );
    }

    #[test]
    fn range_that_is_inverted_or_outside_the_family_clips_to_none() {
        assert_eq!(ColumnFamilyId::Log.clip(b"a", b"b"), None);
        assert_eq!(ColumnFamilyId::State.clip(&[0x80], &[0x90]), None);
        assert_eq!(ColumnFamilyId::State.clip(b"b", b"a"), None);
        assert_eq!(ColumnFamilyId::State.clip(b"a", b"a"), None);
    }
}
