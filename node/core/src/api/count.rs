//! How many keys a shard has, without reading them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::conflicts::Conflicts;

/// What is counted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Counted {
    /// Keys that a reader finds, who is shown this of conflicts.
    Keys(Conflicts),
    /// Times at which keys end, a page of them.
    Ends {
        /// As the page before has said; empty for the first.
        from: Bytes,
    },
}

/// What counting has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Count {
    /// So many, and no more follow.
    All(u64),
    /// So many, and where the next page begins.
    Page(u64, Bytes),
    /// Too many keys would have to be read for one answer: a scan tells.
    Doubtful,
}
