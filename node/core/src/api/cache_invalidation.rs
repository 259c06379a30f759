//! The query with which a client-side cache learns which keys of a shard may have changed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// A position in a shard's sequence of changes, up to which a reader has seen them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangePosition {
    /// The lower half of the incarnation of the group that numbered the change. The incarnation
    /// changes when the group loses or rolls back its data, after which the same numbers refer to
    /// different changes.
    pub incarnation: u32,
    /// The sequence number of the last change that the reader has seen.
    pub change: u64,
}

impl ChangePosition {
    /// Returns whether a reader at `known` has yet to see this position. That includes any position
    /// of another incarnation.
    pub const fn is_after(self, known: Self) -> bool {
        self.incarnation != known.incarnation || self.change > known.change
    }
}

/// A client-side cache's query for the keys of a shard that may have changed since its previous
/// query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvalidationQuery {
    /// The shard.
    pub shard: ShardId,
    /// Restricts the query to keys with this prefix.
    pub prefix: Bytes,
    /// The position that the previous response returned, if there was one.
    pub after: Option<ChangePosition>,
}

/// The keys that a client-side cache must invalidate, in response to an `InvalidationQuery`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvalidatedKeys {
    /// The shard's current position in its sequence of changes, from which the next query
    /// continues.
    pub through: ChangePosition,
    /// The keys that may have changed, sorted. `None` means that any key may have changed.
    pub keys: Option<Vec<Bytes>>,
}
