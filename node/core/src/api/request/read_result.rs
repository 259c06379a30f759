//! The results of read queries.

use bytes::Bytes;
use meridian_causal::SiblingSet;
use serde::{Deserialize, Serialize};

use crate::api::backup::BackupPage;
use crate::api::cache_invalidation::InvalidatedKeys;
use crate::api::key_count::KeyCount;
use crate::api::lease::LeaseRecord;
use crate::api::mirror::MirrorReadInfo;
use crate::api::read_levels::AnnotatedRead;
use crate::api::recovered_writes::{RecoveredWrite, RecoveredWriteCounts};
use crate::api::transaction::KeyChangeIndex;
use crate::api::watch::WatchResult;
use crate::limits::UNCOUNTED_VALUE_BYTES_MAX;

/// The result of a read. Each kind of `Query` returns its own variant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReadResult {
    /// The sibling set of the key. Empty if the key is absent.
    Key(SiblingSet),
    /// One page of a scan, sorted by key. With `keys_only`, the values are empty.
    Page {
        /// The keys and their sibling sets. A page that found only deleted keys may have the last of them.
        keys: Vec<(Bytes, SiblingSet)>,
        /// Whether more keys may follow the last one.
        more: bool,
    },
    /// The shard's digest.
    Digest(ShardDigest),
    /// The sibling set of a key, with its stamp (the log index of its last change), which a
    /// transaction can validate.
    StampedKey {
        /// The sibling set. Empty if the key is absent.
        set: SiblingSet,
        /// The log index of the key's last change, or `None` if the key has no record.
        stamp: KeyChangeIndex,
        /// A log index up to which the key is known to be unchanged since the log index in `stamp`.
        /// 0 gives no guarantee.
        ///
        /// For several keys of one shard: if no `stamp` exceeds the smallest `unchanged_through`,
        /// all those keys had the returned states at the same time.
        unchanged_through: u64,
    },
    /// The live keys of a range in sorted order, with a hash by which a transaction can check that
    /// `[from, end)` has not changed.
    Range {
        /// The keys and their sibling sets.
        keys: Vec<(Bytes, SiblingSet)>,
        /// The end of the range that was read (exclusive). Empty if the query extended to the end
        /// of the shard and reached it.
        end: Bytes,
        /// A hash of the keys and the log indexes of their last changes.
        stamp: u128,
        /// Whether more keys may follow before the requested end.
        more: bool,
    },
    /// Whether all comparisons hold.
    Validated(bool),
    /// For each requested name, the lease if it is held.
    Leases(Vec<Option<LeaseRecord>>),
    /// One page of the keys with writes that were recovered from a former home zone after a
    /// failover.
    RecoveredWrites {
        /// The totals for the entire shard.
        counts: RecoveredWriteCounts,
        /// The keys with their recovered writes, sorted by key.
        rows: Vec<RecoveredKey>,
        /// The first key of the next page, if there is one.
        next: Option<Bytes>,
    },
    /// A result with metadata about the state from which it was read.
    Annotated(Box<AnnotatedRead>),
    /// A result that a mirror served, with the snapshot from which it was read.
    Mirrored(Box<ReadResult>, MirrorReadInfo),
    /// One page of the changes to a shard, for a backup.
    BackupDelta(Box<BackupPage>),
    /// The result of a count query.
    Count(KeyCount),
    /// The keys that may have changed, for a client-side cache.
    Invalidation(InvalidatedKeys),
    /// A page of a shard's changes, or its position, for a watch.
    Changes(WatchResult),
    /// The digest of a part of a shard, and the cursor of the next part if there is one.
    DigestPage(ShardDigest, Option<Bytes>),
    /// The result of [`Query::LeasePage`](super::Query::LeasePage). More may follow if it has `SCAN_KEYS_MAX` leases.
    LeasePage(Vec<(Bytes, LeaseRecord)>),
}

impl ReadResult {
    /// Returns the size of the values in the result of a read of one key, or 0 if they are small enough to
    /// be left out of memory budgets. A scan counts as 0, because it needs a page from every shard at once,
    /// and could otherwise never succeed.
    pub fn large_value_bytes(&self) -> usize {
        let bytes = self.value_bytes();
        if bytes > UNCOUNTED_VALUE_BYTES_MAX {
            bytes
        } else {
            0
        }
    }

    /// Returns the size of the values in the result of a read of one key, and 0 for any other result.
    pub fn value_bytes(&self) -> usize {
        if let Self::Annotated(annotated) = self {
            return annotated.result.value_bytes();
        }
        if let Self::Mirrored(result, _) = self {
            return result.value_bytes();
        }
        let (Self::Key(set) | Self::StampedKey { set, .. }) = self else {
            return 0;
        };
        let siblings = set.siblings().iter();
        siblings.map(|sibling| sibling.content.size_bytes()).sum()
    }
}

/// A key with the writes to it that were recovered from a former home zone after a failover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveredKey {
    /// The key.
    pub key: Bytes,
    /// The recovered writes, oldest first.
    pub writes: Vec<RecoveredWrite>,
}

impl ReadResult {
    /// Returns the result without the `Mirrored` wrapper, if it has one.
    pub fn without_mirror_stamp(self) -> Self {
        match self {
            Self::Mirrored(result, _) => *result,
            Self::Key(_)
            | Self::Page { .. }
            | Self::Digest(_)
            | Self::DigestPage(..)
            | Self::Count(_)
            | Self::Invalidation(_)
            | Self::Changes(_)
            | Self::StampedKey { .. }
            | Self::Range { .. }
            | Self::Validated(_)
            | Self::Annotated(_)
            | Self::Leases(_)
            | Self::LeasePage(_)
            | Self::BackupDelta(_)
            | Self::RecoveredWrites { .. } => self,
        }
    }

    /// Records in a `StampedKey` result that the state that was read had applied the log at least
    /// up to `index`. Other results are unchanged.
    pub(crate) fn with_unchanged_through(mut self, index: u64) -> Self {
        if let Self::StampedKey {
            unchanged_through: held_through,
            ..
        } = &mut self
        {
            *held_through = index;
        }
        self
    }
}

/// A digest of a shard's content. [`ShardDigest::add`] combines the digests of all shards into that
/// of the keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardDigest {
    /// The sum, modulo 2^128, of the hashes of each key with its live content. It does not depend
    /// on the order of the keys.
    pub sum: u128,
    /// The number of keys with a live version.
    pub keys: u64,
    /// The number of keys in conflict.
    pub conflicts: u64,
}

impl ShardDigest {
    /// Returns the combined digest of `self` and `other`.
    pub const fn add(self, other: Self) -> Self {
        Self {
            sum: self.sum.wrapping_add(other.sum),
            keys: self.keys.saturating_add(other.keys),
            conflicts: self.conflicts.saturating_add(other.conflicts),
        }
    }
}
