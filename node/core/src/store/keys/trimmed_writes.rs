//! A shard's record of its own writes that are no longer in the outbox, so that the
//! replication lag stays correct after the outbox has overflowed.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::Incarnation;
use meridian_storage::Read;
use serde::{Deserialize, Serialize};

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};
use crate::store::write_times::WriteTimes;

const FORMAT: u8 = 1;

/// For each group of the shard in another zone, by its incarnation, the sequence number of the first
/// trimmed write that it may be missing. `None` means that it has all trimmed writes.
pub type FirstMissingWrites = BTreeMap<Incarnation, Option<u64>>;

/// The other zones' positions among a group's trimmed writes, and the times of those writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimmedWrites {
    /// The incarnation whose writes the record describes.
    pub incarnation: Incarnation,
    /// The positions of the other zones. A group that is not listed may be missing any write.
    pub first_missing: FirstMissingWrites,
    /// The write times, by sequence number.
    pub times: WriteTimes,
}

/// Maps `[TrimmedWrites][keyspace][shard]` to a [`TrimmedWrites`].
pub struct TrimmedWritesKey;

impl TrimmedWritesKey {
    /// Returns the storage key of a shard's record.
    pub fn encode(shard_prefix: ShardPrefix) -> Vec<u8> {
        begin_key(RecordKind::TrimmedWrites, shard_prefix, 0)
    }

    /// Encodes a shard's record.
    pub fn encode_record(header: RecordHeader, trimmed: &TrimmedWrites) -> Bytes {
        record::encode(FORMAT, header, trimmed, 128)
    }

    /// Reads a shard's record, if it has one for the writes of `incarnation`.
    pub fn load(
        read: &dyn Read,
        shard_prefix: ShardPrefix,
        incarnation: Incarnation,
    ) -> Result<Option<TrimmedWrites>, Error> {
        let store_key = Self::encode(shard_prefix);
        let Some(record) = read.get(&store_key)? else {
            return Ok(None);
        };

        let (_, trimmed): (_, TrimmedWrites) =
            record::decode(&record, FORMAT).map_err(corruption_at(&store_key))?;
        Ok((trimmed.incarnation == incarnation).then_some(trimmed))
    }
}
