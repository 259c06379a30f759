//! The query of a secondary index in one shard, and the status of a shard's indexes.

use bytes::Bytes;
use meridian_storage::prefix_end;
use serde::{Deserialize, Serialize};

use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::indexes::{Index, IndexId};
use crate::config::IndexBugs;
use crate::ids::ShardId;

/// A request for one page of the keys that have a term in a range. The page lists them under their positions
/// (`indexes::position`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexQuery {
    /// The shard.
    pub shard: ShardId,
    /// The entries to return.
    pub selection: IndexSelection,
    /// The first position (inclusive).
    pub from: Bytes,
    /// The end of the positions (exclusive), if any.
    pub to: Option<Bytes>,
    /// The maximum number of keys.
    pub limit: usize,
    /// Whether the page starts at the last position.
    pub is_descending: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Determines the versions that can match.
    pub conflicts: ConflictPolicy,
    /// The bugs of the core that serves the query.
    #[serde(skip)]
    pub bugs: IndexBugs,
}

/// The entries that all pages of a query select.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexSelection {
    /// The index.
    pub index: Index,
    /// The only hash tag to read, if the index has tags.
    pub tag: Option<Bytes>,
    /// The first term (inclusive), and the end of the terms (exclusive).
    pub terms: (Bytes, Bytes),
}

impl IndexSelection {
    /// Returns the range of all keys that the query can return or examine.
    pub fn key_range(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let from = self.index.definition.key_prefix(self.tag.as_deref());
        let to = (!from.is_empty()).then(|| prefix_end(&from));
        (from, to)
    }

    /// Returns whether `term` is in the selected range.
    pub fn has_term(&self, term: &[u8]) -> bool {
        (&*self.terms.0..&*self.terms.1).contains(&term)
    }
}

impl IndexQuery {
    /// Returns an upper estimate of the encoded size.
    pub(super) fn size_bytes(&self) -> usize {
        let IndexSelection { index, tag, terms } = &self.selection;
        let parts = [&self.from, &terms.0, &terms.1]
            .into_iter()
            .chain(tag)
            .chain(&self.to);
        index.definition.size_bytes() + parts.map(Bytes::len).sum::<usize>()
    }
}

/// The state of one index in one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexStatus {
    /// The index.
    pub id: IndexId,
    /// The number and the size of its entries.
    pub size: IndexSize,
    /// Whether it covers all keys.
    pub is_built: bool,
    /// The reason for which this leader does not continue the build, as returned by
    /// [`Error::reason`](crate::Error::reason).
    pub pause: Option<&'static str>,
}

/// The size of an index in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexSize {
    /// The number of entries.
    pub entries: u64,
    /// The size of their storage keys, before compression.
    pub bytes: u64,
}

impl IndexSize {
    /// Returns the size of the entry with this storage key.
    pub(crate) const fn of_entry(store_key: &[u8]) -> Self {
        Self {
            entries: 1,
            bytes: store_key.len() as u64,
        }
    }

    pub(crate) const fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.bytes += other.bytes;
    }

    pub(crate) const fn subtract(&mut self, other: Self) {
        // The entries of a damaged value are unknown, and may have been counted wrongly.
        self.entries = self.entries.saturating_sub(other.entries);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}
