//! The applied index of a witness replica, which is its only state besides the Raft log.

use bytes::Bytes;

use super::raft_log::group_key;
use super::{RecordKind, corruption_at};
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[WitnessIndex][keyspace][shard][zone u16 BE][epoch u32 BE]` to an applied index.
pub struct WitnessIndexKey;

impl WitnessIndexKey {
    /// Returns the storage key of a witness replica's applied index.
    pub fn encode(group: GroupId) -> Vec<u8> {
        group_key(RecordKind::WitnessIndex, group, 0)
    }

    /// Encodes the record of an applied index.
    pub fn encode_record(applied: u64) -> Bytes {
        record::encode(FORMAT, RecordHeader::default(), &applied, 10)
    }

    /// Decodes the record of an applied index.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<u64, Error> {
        record::decode(record, FORMAT)
            .map(|(_, applied)| applied)
            .map_err(corruption_at(store_key))
    }
}
