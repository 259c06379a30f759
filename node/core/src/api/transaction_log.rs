//! The log in which a shard lists the latest writes of multi-shard transactions, and the requests that read
//! it. `transactions::torn_search` evaluates it after the loss of a zone.

use bytes::Bytes;
use meridian_causal::{Incarnation, TransactionTag};
use serde::{Deserialize, Serialize};

use crate::ids::GroupId;

/// A key that a multi-shard transaction has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedWrite {
    /// The counter of the write's dot.
    pub counter: u64,
    /// The transaction.
    pub tag: TransactionTag,
    /// The time of the write in its own zone.
    pub at_ms: u64,
    /// The key.
    pub key: Bytes,
}

/// The start of the writes that a log lists without omission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogGap {
    /// Writes up to this counter may be missing. 0 if none are.
    pub through: u64,
    /// No missing write is later than this time.
    pub at_ms: u64,
}

/// The state of the log of one incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHead {
    /// The number of writes ever logged, including those that newer ones have replaced.
    pub length: u64,
    /// The writes that were never logged.
    pub gap: LogGap,
}

/// A request for a page of the log that one group has of one incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogQuery {
    /// The group, which may be in any zone.
    pub group: GroupId,
    /// The incarnation that made the writes.
    pub incarnation: Incarnation,
    /// The page ends before this position of the log.
    pub before: u64,
}

/// The response to a [`LogQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPage {
    /// The counter up to which the group has received the incarnation's writes.
    pub received: u64,
    /// The state of the log.
    pub head: LogHead,
    /// The writes, newest first. Empty if the log has no earlier ones.
    pub writes: Vec<LoggedWrite>,
}

impl LoggedWrite {
    /// Returns an estimate of the encoded size.
    pub const fn size_bytes(&self) -> usize {
        self.key.len() + 48
    }
}
