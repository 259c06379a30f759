//! What a cache asks a shard: which keys may have changed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// Up to where somebody has seen the changes of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Lower half of the incarnation of the group whose number it is: a group that takes another one numbers other changes.
    pub incarnation: u32,
    /// Number of the last change seen.
    pub change: u64,
}

/// The question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Touched {
    /// The shard.
    pub shard: ShardId,
    /// Of keys that begin so.
    pub prefix: Bytes,
    /// From the answer before, if there was one.
    pub after: Option<Position>,
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TouchedKeys {
    /// Where the shard stands.
    pub through: Position,
    /// Sorted. `None`: any key may have changed.
    pub keys: Option<Vec<Bytes>>,
}
