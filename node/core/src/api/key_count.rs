//! Queries that count the keys of a shard without scanning them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::conflict_policy::ConflictPolicy;

/// The kind of item that a count query counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CountKind {
    /// The keys that a read returns under this conflict policy.
    Keys(ConflictPolicy),
    /// One page of the entries of the expiry index.
    Expiries {
        /// The cursor that the previous page returned. Empty for the first page.
        from: Bytes,
    },
}

/// The result of a count query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyCount {
    /// The count. No further page follows.
    Complete(u64),
    /// The count for this page, and the cursor for the next page.
    Page(u64, Bytes),
    /// An exact count would read too many keys for one response. The caller must scan instead.
    NeedsScan,
}
