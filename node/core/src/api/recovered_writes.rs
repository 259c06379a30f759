//! Types that describe recovered writes: those that a deposed home zone delivers after one of its
//! mirrors was promoted.

use meridian_causal::Dot;
use serde::{Deserialize, Serialize};

/// The totals of the writes that a shard has recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredCounts {
    /// The number of recovered writes, including those that the deposed home zone had itself
    /// replaced before it delivered them.
    pub writes: u64,
    /// The number of versions that were delivered.
    pub versions: u64,
    /// The number of keys in the list of recovered writes.
    pub keys: u64,
}

/// A write that was recovered from a deposed home zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredWrite {
    /// The write's dot.
    pub dot: Dot,
    /// The outcome of merging the write when it arrived.
    pub outcome: RecoveryOutcome,
}

/// The outcome of merging a recovered write into its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RecoveryOutcome {
    /// The write became the only version, because the new home zone had not changed the key.
    Newest,
    /// The write became one of several siblings.
    Sibling,
    /// The write is not visible: it deleted the key, or a write that the shard already had replaced
    /// it.
    Unseen,
}
