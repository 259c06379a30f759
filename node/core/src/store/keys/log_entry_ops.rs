//! The op ids and results of the operations in each Raft log entry, stored as one record per entry
//! in log order.
//!
//! Op ids are evicted in the same order, and adjacent keys are cheap to write. The shard finds the
//! entry of an op id with an in-memory index (`shard/op_id_index.rs`).

use az::SaturatingAs;
use bytes::Bytes;

use super::{
    OpIdRecord, RecordKind, ShardPrefix, build_key, corruption_at, corruption_error, key_suffix,
};
use crate::error::Error;
use crate::store::record::{self, RecordError, RecordHeader};

const FORMAT: u8 = 2;

/// The capacity to reserve per operation. It exceeds the encoded size of an operation in a cluster
/// of a few zones.
const OPERATION_BYTES: usize = 96;

/// Maps `[OpOrder][keyspace][shard][log index u64 BE]` to a [`LogEntryOps`].
pub struct LogEntryOpsKey;

/// The op ids and results of the operations in one log entry, encoded as
/// `[largest timestamp u64 BE][count u32 BE]([id u128 BE][bytes u32 BE][operation])*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEntryOps {
    /// The largest timestamp among the op ids of the log entry's operations.
    pub stamp_ms_max: u64,
    /// The id and result of each operation, in the order in which they were recorded.
    pub operations: Vec<(u128, OpIdRecord)>,
}

/// A [`LogEntryOps`] whose results have not been decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawLogEntryOps<'r> {
    /// The largest timestamp among the op ids of the log entry's operations.
    pub stamp_ms_max: u64,
    /// The id and encoded result of each operation.
    pub operations: Vec<(u128, &'r [u8])>,
}

/// The fields of a [`LogEntryOps`] that are needed to evict old op ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEntryOpsSummary {
    /// The largest timestamp among the op ids of the log entry's operations.
    pub stamp_ms_max: u64,
    /// The number of operations.
    pub operations: u32,
    /// The size of the encoded record.
    pub record_bytes: usize,
}

impl LogEntryOpsKey {
    /// Returns the storage key for the log entry `index`.
    pub fn encode(shard_prefix: ShardPrefix, index: u64) -> Vec<u8> {
        build_key(RecordKind::OpOrder, shard_prefix, &index.to_be_bytes())
    }

    /// Extracts the log index from a storage key.
    pub fn index(store_key: &[u8]) -> Result<u64, Error> {
        let bytes = key_suffix(store_key)?.try_into().map_err(|_length| {
            corruption_error(
                store_key,
                "the record's storage key is not a valid Raft log index",
            )
        })?;
        Ok(u64::from_be_bytes(bytes))
    }

    /// Returns the key range of the log entries from `first` to `last`, inclusive.
    pub fn range(shard_prefix: ShardPrefix, first: u64, last: u64) -> (Vec<u8>, Vec<u8>) {
        (
            Self::encode(shard_prefix, first),
            super::successor(&Self::encode(shard_prefix, last)),
        )
    }

    /// Encodes the operations of one log entry.
    pub fn encode_record(header: RecordHeader, order: &LogEntryOps) -> Bytes {
        let body_bytes = HEAD_BYTES + OPERATION_BYTES * order.operations.len();
        let mut record = record::begin(FORMAT, header, body_bytes);
        record.extend_from_slice(&order.stamp_ms_max.to_be_bytes());
        record.extend_from_slice(&encode_length(order.operations.len()));
        for (id, operation) in &order.operations {
            record.extend_from_slice(&id.to_be_bytes());
            let length_offset = record.len();
            record.extend_from_slice(&[0; LENGTH_BYTES]);
            let begin = record.len();
            record = operation.append_to(record);
            let bytes = encode_length(record.len() - begin);
            if let Some(length_field) = record.get_mut(length_offset..begin) {
                length_field.copy_from_slice(&bytes);
            }
        }
        Bytes::from(record)
    }

    /// Parses a record without decoding the results of its operations.
    pub fn parse_record<'r>(
        store_key: &[u8],
        record: &'r [u8],
    ) -> Result<(RecordHeader, RawLogEntryOps<'r>), Error> {
        let (header, body) =
            record::parse_frame(record, FORMAT).map_err(corruption_at(store_key))?;
        let order =
            parse_body(body).ok_or_else(|| corruption_at(store_key)(truncated_error(record)))?;
        Ok((header, order))
    }

    /// Decodes a record, including the results of its operations.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, LogEntryOps), Error> {
        let (header, raw) = Self::parse_record(store_key, record)?;
        let operations = raw.operations.into_iter().map(|(id, bytes)| {
            let operation = OpIdRecord::decode(bytes).map_err(corruption_at(store_key))?;
            Ok((id, operation))
        });
        let order = LogEntryOps {
            stamp_ms_max: raw.stamp_ms_max,
            operations: operations.collect::<Result<_, Error>>()?,
        };
        Ok((header, order))
    }

    /// Decodes only the number of operations in a record and their largest timestamp, which suffice
    /// to evict old op ids.
    pub fn decode_summary(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, LogEntryOpsSummary), Error> {
        let (header, body) =
            record::parse_frame(record, FORMAT).map_err(corruption_at(store_key))?;
        let (stamp_ms_max, operations, _) =
            parse_head(body).ok_or_else(|| corruption_at(store_key)(truncated_error(record)))?;
        let summary = LogEntryOpsSummary {
            stamp_ms_max,
            operations,
            record_bytes: record.len(),
        };
        Ok((header, summary))
    }
}

const HEAD_BYTES: usize = 8 + LENGTH_BYTES;
const LENGTH_BYTES: usize = 4;

fn encode_length(count: usize) -> [u8; LENGTH_BYTES] {
    count.saturating_as::<u32>().to_be_bytes()
}

const fn truncated_error(record: &[u8]) -> RecordError {
    RecordError::Truncated { len: record.len() }
}

/// Splits a body into the largest timestamp, the number of operations, and the operations.
fn parse_head(body: &[u8]) -> Option<(u64, u32, &[u8])> {
    let (stamp, rest) = body.split_first_chunk()?;
    let (count, rest) = rest.split_first_chunk()?;
    Some((u64::from_be_bytes(*stamp), u32::from_be_bytes(*count), rest))
}

fn parse_body(body: &[u8]) -> Option<RawLogEntryOps<'_>> {
    let (stamp_ms_max, count, mut rest) = parse_head(body)?;
    let mut operations = Vec::new();
    for _ in 0..count {
        let (id, after) = rest.split_first_chunk()?;
        let (bytes, after) = after.split_first_chunk()?;
        let bytes = usize::try_from(u32::from_be_bytes(*bytes)).ok()?;
        let (operation, after) = after.split_at_checked(bytes)?;
        operations.push((u128::from_be_bytes(*id), operation));
        rest = after;
    }
    rest.is_empty().then_some(RawLogEntryOps {
        stamp_ms_max,
        operations,
    })
}
