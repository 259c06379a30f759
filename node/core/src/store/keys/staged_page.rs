//! The pages of a bulk copy that a shard has stored, but whose keys it has not installed yet.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, build_key, corruption_at};
use crate::api::packed_records::PackedRecords;
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[StagedPage][keyspace][shard][number u64 BE]` to keys and their encoded sibling sets.
pub struct StagedPageKey;

impl StagedPageKey {
    /// Returns the storage key of the page `number`.
    pub fn encode(shard_prefix: ShardPrefix, number: u64) -> Vec<u8> {
        build_key(RecordKind::StagedPage, shard_prefix, &number.to_be_bytes())
    }

    /// Encodes a page.
    pub fn encode_record(header: RecordHeader, page: &PackedRecords) -> Bytes {
        let mut record = record::begin(FORMAT, header, page.len());
        record.extend_from_slice(&page.0);
        record.into()
    }

    /// Decodes a page, which shares the memory of `record`.
    pub fn decode_record(store_key: &[u8], record: &Bytes) -> Result<PackedRecords, Error> {
        let (_, page) = record::parse_frame(record, FORMAT).map_err(corruption_at(store_key))?;
        Ok(PackedRecords(record.slice_ref(page)))
    }
}
