//! The pages of a Raft snapshot that a replica stores beside its old state.

use bytes::Bytes;

use super::raft_log::group_key;
use super::{RecordKind, corruption_at, corruption_error};
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[StagedSnapshot][keyspace][shard][zone u16 BE][epoch u32 BE][number u64 BE]` to the keys and
/// records of a page.
pub struct StagedSnapshotKey;

impl StagedSnapshotKey {
    /// Returns the storage key of the page `number`.
    pub fn encode(group: GroupId, number: u64) -> Vec<u8> {
        let mut key = group_key(RecordKind::StagedSnapshot, group, 8);
        key.extend_from_slice(&number.to_be_bytes());
        key
    }

    /// Returns the storage key of the empty page that marks the stored pages as complete.
    pub fn seal(group: GroupId) -> Vec<u8> {
        Self::encode(group, u64::MAX)
    }

    /// Extracts the page number from a storage key.
    pub fn number(store_key: &[u8]) -> Result<u64, Error> {
        let number = store_key.last_chunk().copied().map(u64::from_be_bytes);
        number.ok_or_else(|| corruption_error(store_key, "the key is truncated"))
    }

    /// Returns the key range of all pages of a group.
    pub fn all(group: GroupId) -> (Vec<u8>, Vec<u8>) {
        let from = group_key(RecordKind::StagedSnapshot, group, 0);
        let to = meridian_storage::prefix_end(&from);
        (from, to)
    }

    /// Encodes a page.
    pub fn encode_record(records: &[(Bytes, Bytes)]) -> Bytes {
        let sizes = records
            .iter()
            .map(|(key, value)| key.len() + value.len() + 8);
        record::encode(FORMAT, RecordHeader::default(), &records, sizes.sum())
    }

    /// Decodes a page.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let decoded = record::decode(record, FORMAT).map_err(corruption_at(store_key));
        decoded.map(|(_, records)| records)
    }
}
