//! The reason why this store may no longer be served from. It is persisted so that a node that
//! restarts with the store knows it even if no peer is reachable.

use bytes::Bytes;

use super::{Kind, Place, at, prefix};
use crate::api::clearance::Denial;
use crate::error::Error;
use crate::store::record::{self, Header};

const FORMAT: u8 = 1;

/// Maps `[StoreRejection][0][0]` to a [`StoreRejection`].
pub struct DenialKey;

impl DenialKey {
    /// Returns the storage key of the rejection.
    pub fn encode() -> Vec<u8> {
        prefix(Kind::Denial, Place::NODE, 0)
    }

    /// Encodes the record of a rejection.
    pub fn encode_record(denial: Denial) -> Bytes {
        record::encode(FORMAT, Header::default(), &denial, 1)
    }

    /// Decodes the record of a rejection.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<Denial, Error> {
        record::decode(record, FORMAT)
            .map(|(_, denial)| denial)
            .map_err(at(stored))
    }
}
