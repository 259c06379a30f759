//! Types that describe recovered writes: those that the former home zone of a `snapshot` keyspace
//! delivers after one of its mirrors was promoted in its place.

use meridian_causal::Dot;
use serde::{Deserialize, Serialize};

/// The totals of the writes that a shard has recovered from a former home zone after a failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredWriteCounts {
    /// The number of recovered writes, including those that the former home zone had itself
    /// overwritten before it could deliver them.
    pub writes: u64,
    /// The number of versions that the former home zone delivered.
    pub versions: u64,
    /// The number of keys in the list of recovered writes.
    pub keys: u64,
}

/// A write that a former home zone delivered after a mirror was promoted in its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredWrite {
    /// The write's unique id.
    pub dot: Dot,
    /// The outcome of merging the write when it arrived.
    pub outcome: RecoveredWriteOutcome,
}

/// The outcome of merging a write that was recovered from a former home zone into its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RecoveredWriteOutcome {
    /// The write became the only version, because the new home zone had not changed the key.
    Newest,
    /// The write became one of several siblings.
    Sibling,
    /// The write is not visible: it deleted the key, or a write that the shard already had replaced
    /// it.
    Unseen,
}
