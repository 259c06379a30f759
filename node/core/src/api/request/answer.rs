//! What a read finds.

use bytes::Bytes;
use meridian_causal::SiblingSet;
use serde::{Deserialize, Serialize};

use crate::api::backup::ChangedPage;
use crate::api::count::Count;
use crate::api::lease::LeaseRecord;
use crate::api::levels::Shown;
use crate::api::mirror::MirrorStamp;
use crate::api::returned::{ReturnedCounts, ReturnedWrite};
use crate::api::touched::TouchedKeys;
use crate::api::transaction::Stamp;

/// What a read found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The sibling set of the key; empty when absent.
    Key(SiblingSet),
    /// Sorted keys with their sets. With `keys_only` the values are empty.
    Page {
        /// Keys and their sets.
        keys: Vec<(Bytes, SiblingSet)>,
        /// More keys may follow the last one.
        more: bool,
    },
    /// The shard's digest.
    Digest(ShardDigest),
    /// The sibling set of the key, and its stamp.
    Examined {
        /// The set; empty when absent.
        set: SiblingSet,
        /// Its stamp.
        stamp: Stamp,
        /// An index up to which the set did not change after its stamp: all keys of a shard whose stamps are not above
        /// the smallest of these were so at one time. Zero proves nothing.
        held_through: u64,
    },
    /// Sorted live keys with their sets, and the stamp of `[from, end)`.
    Range {
        /// Keys and their sets.
        keys: Vec<(Bytes, SiblingSet)>,
        /// End of what was read, exclusive; empty: the end asked for was the end of the shard, and was reached.
        end: Bytes,
        /// Hash over keys and stamps.
        stamp: u128,
        /// More keys may follow before the end asked for.
        more: bool,
    },
    /// Whether all comparisons hold.
    Holds(bool),
    /// Per name, the lease that stands.
    Leases(Vec<Option<LeaseRecord>>),
    /// Keys to which writes came back.
    Returned {
        /// Of the whole shard.
        counts: ReturnedCounts,
        /// Keys, sorted.
        rows: Vec<ReturnedRow>,
        /// The key after the last one, if there are more.
        next: Option<Bytes>,
    },
    /// An answer, with what is known of the state it was read from.
    Shown(Box<Shown>),
    /// What a mirror shows.
    Mirrored(Box<Answer>, MirrorStamp),
    /// What has changed.
    Changed(Box<ChangedPage>),
    /// How many there are.
    Count(Count),
    /// Keys that may have changed.
    Touched(TouchedKeys),
}

/// A key to which writes of a deposed home zone came back.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReturnedRow {
    /// The key.
    pub key: Bytes,
    /// The writes, oldest first.
    pub writes: Vec<ReturnedWrite>,
}

impl Answer {
    /// The answer itself, whoever gave it.
    pub fn unwrapped(self) -> Self {
        match self {
            Self::Mirrored(answer, _) => *answer,
            Self::Key(_)
            | Self::Page { .. }
            | Self::Digest(_)
            | Self::Count(_)
            | Self::Touched(_)
            | Self::Examined { .. }
            | Self::Range { .. }
            | Self::Holds(_)
            | Self::Shown(_)
            | Self::Leases(_)
            | Self::Changed(_)
            | Self::Returned { .. } => self,
        }
    }

    /// Says of an examined key that the state it was read from had applied the log up to `index`, at least.
    pub(crate) fn held_through(mut self, index: u64) -> Self {
        if let Self::Examined { held_through, .. } = &mut self {
            *held_through = index;
        }
        self
    }
}

/// A digest of a shard; shards add up to the keyspace by [`ShardDigest::add`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardDigest {
    /// Sum, modulo 2^128, of a hash of each key with its live content: the same for the same content in any order.
    pub sum: u128,
    /// Keys with a live version.
    pub keys: u64,
    /// Keys in conflict.
    pub conflicts: u64,
}

impl ShardDigest {
    /// The digest of both together.
    pub const fn add(self, other: Self) -> Self {
        Self {
            sum: self.sum.wrapping_add(other.sum),
            keys: self.keys.saturating_add(other.keys),
            conflicts: self.conflicts.saturating_add(other.conflicts),
        }
    }
}
