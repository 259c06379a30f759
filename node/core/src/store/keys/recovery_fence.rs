//! The latest recovery from the loss of a quorum that this node has joined. It is persisted so that
//! the node keeps ignoring the lost nodes after a restart.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::catalog::quorum_recovery::RecoveryFence;
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[RecoveryFence][0][0]` to a [`RecoveryFence`].
pub struct RecoveryFenceKey;

impl RecoveryFenceKey {
    /// Returns the storage key of the fence.
    pub fn encode() -> Vec<u8> {
        begin_key(RecordKind::RecoveryFence, ShardPrefix::NODE, 0)
    }

    /// Encodes the record of a fence.
    pub fn encode_record(fence: &RecoveryFence) -> Bytes {
        record::encode(FORMAT, RecordHeader::default(), fence, 64)
    }

    /// Decodes the record of a fence.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<RecoveryFence, Error> {
        record::decode(record, FORMAT)
            .map(|(_, fence)| fence)
            .map_err(corruption_at(store_key))
    }
}
