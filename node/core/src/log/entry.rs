//! The stored form of a Raft log entry.

use serde::{Deserialize, Serialize, Serializer};

/// Format version of `RaftEntryRecord`.
pub(crate) const ENTRY_FORMAT: u8 = 1;

/// A Raft log entry as it is stored in the engine. Its index is part of the record's key.
#[derive(Serialize, Deserialize)]
pub(crate) struct RaftEntryRecord<'a> {
    pub(crate) format: u8,
    pub(crate) kind: i32,
    pub(crate) term: u64,
    #[serde(borrow, serialize_with = "serialize_as_bytes")]
    pub(crate) data: &'a [u8],
    #[serde(borrow, serialize_with = "serialize_as_bytes")]
    pub(crate) context: &'a [u8],
}

/// Serializes a byte slice with a single copy. The output is the same as for a sequence of
/// individual bytes.
fn serialize_as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}
