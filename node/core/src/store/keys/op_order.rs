//! The op ids and results of each log entry, stored as one record per entry in log order.
//!
//! Op ids are evicted in the same order, and adjacent keys are cheap to write. The shard finds the
//! entry of an op id with an in-memory index (`shard/op_index.rs`).

use bytes::Bytes;

use super::{Kind, OpIdRecord, Place, at, corrupt, key, rest};
use crate::error::Error;
use crate::store::record::{self, Header, RecordError};

const FORMAT: u8 = 2;

/// The capacity to reserve per operation. It exceeds the encoded size of an operation in a cluster
/// of a few zones.
const OPERATION_BYTES: usize = 96;

/// Maps `[OpOrder][keyspace][shard][log index u64 BE]` to an [`OpOrder`].
pub struct OpOrderKey;

/// The operations of one log entry, encoded as `[largest stamp u64 BE][number u32 BE]([id u128
/// BE][bytes u32 BE][operation])*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpOrder {
    /// The largest stamp among the operations.
    pub stamp_ms_max: u64,
    /// The id and result of each operation, in the order in which they were recorded.
    pub operations: Vec<(u128, OpIdRecord)>,
}

/// An [`OpOrder`] whose results have not been decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredOpOrder<'r> {
    /// The largest stamp among the operations.
    pub stamp_ms_max: u64,
    /// The id and encoded result of each operation.
    pub operations: Vec<(u128, &'r [u8])>,
}

/// The fields of an [`OpOrder`] that eviction needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpOrderSummary {
    /// The largest stamp among the operations.
    pub stamp_ms_max: u64,
    /// The number of operations.
    pub operations: u32,
}

impl OpOrderKey {
    /// Returns the storage key for the log entry `index`.
    pub fn encode(place: Place, index: u64) -> Vec<u8> {
        key(Kind::OpOrder, place, &index.to_be_bytes())
    }

    /// Extracts the log index from a storage key.
    pub fn index(stored: &[u8]) -> Result<u64, Error> {
        let bytes = rest(stored)?.try_into().map_err(|_length| {
            corrupt(
                stored,
                "the record's storage key is not a valid Raft log index",
            )
        })?;
        Ok(u64::from_be_bytes(bytes))
    }

    /// Returns the key range of the log entries from `first` to `last`, inclusive.
    pub fn range(place: Place, first: u64, last: u64) -> (Vec<u8>, Vec<u8>) {
        (
            Self::encode(place, first),
            super::successor(&Self::encode(place, last)),
        )
    }

    /// Encodes the operations of one log entry.
    pub fn encode_record(header: Header, order: &OpOrder) -> Bytes {
        let body_bytes = HEAD_BYTES + OPERATION_BYTES * order.operations.len();
        let mut record = record::begin(FORMAT, header, body_bytes);
        record.extend_from_slice(&order.stamp_ms_max.to_be_bytes());
        record.extend_from_slice(&length(order.operations.len()));
        for (id, operation) in &order.operations {
            record.extend_from_slice(&id.to_be_bytes());
            let place = record.len();
            record.extend_from_slice(&[0; LENGTH_BYTES]);
            let begin = record.len();
            record = record::append(record, operation);
            let bytes = length(record.len() - begin);
            if let Some(into) = record.get_mut(place..begin) {
                into.copy_from_slice(&bytes);
            }
        }
        Bytes::from(record)
    }

    /// Parses a record without decoding the results of its operations.
    pub fn open_record<'r>(
        stored: &[u8],
        record: &'r [u8],
    ) -> Result<(Header, StoredOpOrder<'r>), Error> {
        let (header, body) = record::open(record, FORMAT).map_err(at(stored))?;
        let order = read(body).ok_or_else(|| at(stored)(truncated(record)))?;
        Ok((header, order))
    }

    /// Decodes a record, including the results of its operations.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<(Header, OpOrder), Error> {
        let (header, opened) = Self::open_record(stored, record)?;
        let operations = opened.operations.into_iter().map(|(id, bytes)| {
            let operation = OpIdRecord::decode(bytes).map_err(at(stored))?;
            Ok((id, operation))
        });
        let order = OpOrder {
            stamp_ms_max: opened.stamp_ms_max,
            operations: operations.collect::<Result<_, Error>>()?,
        };
        Ok((header, order))
    }

    /// Decodes only the fields of a record that eviction needs.
    pub fn summary(stored: &[u8], record: &[u8]) -> Result<(Header, OpOrderSummary), Error> {
        let (header, body) = record::open(record, FORMAT).map_err(at(stored))?;
        let (summary, _) = head(body).ok_or_else(|| at(stored)(truncated(record)))?;
        Ok((header, summary))
    }
}

const HEAD_BYTES: usize = 8 + LENGTH_BYTES;
const LENGTH_BYTES: usize = 4;

fn length(count: usize) -> [u8; LENGTH_BYTES] {
    u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes()
}

const fn truncated(record: &[u8]) -> RecordError {
    RecordError::Truncated { len: record.len() }
}

fn head(body: &[u8]) -> Option<(OpOrderSummary, &[u8])> {
    let (stamp, rest) = body.split_first_chunk()?;
    let (number, rest) = rest.split_first_chunk()?;
    let summary = OpOrderSummary {
        stamp_ms_max: u64::from_be_bytes(*stamp),
        operations: u32::from_be_bytes(*number),
    };
    Some((summary, rest))
}

fn read(body: &[u8]) -> Option<StoredOpOrder<'_>> {
    let (summary, mut rest) = head(body)?;
    let mut operations = Vec::new();
    for _ in 0..summary.operations {
        let (id, after) = rest.split_first_chunk()?;
        let (bytes, after) = after.split_first_chunk()?;
        let bytes = usize::try_from(u32::from_be_bytes(*bytes)).ok()?;
        let (operation, after) = after.split_at_checked(bytes)?;
        operations.push((u128::from_be_bytes(*id), operation));
        rest = after;
    }
    rest.is_empty().then_some(StoredOpOrder {
        stamp_ms_max: summary.stamp_ms_max,
        operations,
    })
}
