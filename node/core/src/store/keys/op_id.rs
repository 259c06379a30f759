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
    /// The results of a change of members. If there are any, their encoding follows that of the other fields.
    #[serde(skip)]
    pub results: Vec<meridian_causal::MemberResult>,
}

impl OpIdRecord {
    /// Encodes the record in postcard.
    pub fn encode(&self) -> Bytes {
        self.append_to(Vec::new()).into()
    }

    pub(super) fn append_to(&self, out: Vec<u8>) -> Vec<u8> {
        let out = record::append(out, self);
        if self.results.is_empty() {
            out
        } else {
            record::append(out, &self.results)
        }
    }

    /// Decodes a record from postcard.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid encoding of the record.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let (mut decoded, rest): (Self, _) =
            postcard::take_from_bytes(bytes).map_err(RecordError::body)?;
        if !rest.is_empty() {
            decoded.results = record::decode_body(rest)?;
            if decoded.results.is_empty() {
                return Err(RecordError::body("an empty list of results"));
            }
        }
        Ok(decoded)
    }
}
