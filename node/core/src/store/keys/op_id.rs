//! The stored result of an operation. A retry with the same op id (idempotency key) returns this
//! result instead of taking effect again.

use bytes::Bytes;
use meridian_causal::{CausalContext, Dot};
use serde::{Deserialize, Serialize};

use crate::store::record::{self, RecordError};

/// The result of an operation, retained under its op id (idempotency key) to answer retries. It is
/// stored in a [`LogEntryOps`](super::LogEntryOps), together with the other operations of its log
/// entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpIdRecord {
    /// The dot (unique write id) that was assigned to the write.
    pub dot: Dot,
    /// The causal context that the client can pass with its next write.
    pub context: CausalContext,
    /// The hash of the written key.
    pub key_hash: u64,
    /// The timestamp in the operation's op id (idempotency key): the time at which the zone issued
    /// that id.
    pub stamp_ms: u64,
}

impl OpIdRecord {
    /// Encodes the record in postcard.
    pub fn encode(&self) -> Bytes {
        Bytes::from(record::append(Vec::new(), self))
    }

    /// Decodes a record from postcard.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid encoding of the record.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        record::decode_body(bytes)
    }
}
