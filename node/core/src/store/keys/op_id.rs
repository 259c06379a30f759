//! The stored result of an operation. A retry with the same op id returns this result instead of
//! taking effect again.

use bytes::Bytes;
use meridian_causal::{CausalContext, Dot};
use serde::{Deserialize, Serialize};

use crate::store::record::{self, RecordError};

/// The result of an operation whose op id is retained. It is stored in an
/// [`OpOrder`](super::OpOrder), together with the other operations of its log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpIdRecord {
    /// The dot that was assigned to the write.
    pub dot: Dot,
    /// The causal context that the client can pass with its next write.
    pub context: CausalContext,
    /// The hash of the written key.
    pub key_hash: u64,
    /// The stamp of the op id, which is the time at which the zone issued it.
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
