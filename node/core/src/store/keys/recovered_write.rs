//! The list of writes that a promoted mirror was missing and later recovered from the former home
//! zone, indexed by key.

use bytes::Bytes;
use meridian_storage::prefix_end;

use super::{RecordKind, ShardPrefix, begin_key, build_key, corruption_at, key_suffix};
use crate::api::recovered_writes::{RecoveredWrite, RecoveredWriteCounts};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[RecoveredWrite][keyspace][shard][key]` to the key's writes that were recovered from a
/// former home zone, oldest first. The empty key, which no client can use, holds the shard's counts
/// of such writes.
pub struct RecoveredWriteKey;

impl RecoveredWriteKey {
    /// Returns the storage key for the writes to `user_key` that were recovered from a former home
    /// zone.
    pub fn encode(shard_prefix: ShardPrefix, user_key: &[u8]) -> Vec<u8> {
        build_key(RecordKind::RecoveredWrite, shard_prefix, user_key)
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(store_key: &[u8]) -> Result<&[u8], Error> {
        key_suffix(store_key)
    }

    /// Returns the exclusive end of the key range of the writes that a shard recovered from a
    /// former home zone.
    pub fn range_end(shard_prefix: ShardPrefix) -> Vec<u8> {
        prefix_end(&begin_key(RecordKind::RecoveredWrite, shard_prefix, 0))
    }

    /// Returns the storage key of the shard's counts of writes recovered from a former home zone.
    pub fn counts_key(shard_prefix: ShardPrefix) -> Vec<u8> {
        Self::encode(shard_prefix, &[])
    }

    /// Encodes the shard's counts of writes recovered from a former home zone.
    pub fn encode_counts(header: RecordHeader, counts: RecoveredWriteCounts) -> Bytes {
        record::encode(FORMAT, header, &counts, 16)
    }

    /// Decodes the shard's counts of writes recovered from a former home zone.
    pub fn decode_counts(store_key: &[u8], record: &[u8]) -> Result<RecoveredWriteCounts, Error> {
        record::decode(record, FORMAT)
            .map(|(_, counts)| counts)
            .map_err(corruption_at(store_key))
    }

    /// Encodes the writes to one key that were recovered from a former home zone.
    pub fn encode_record(header: RecordHeader, writes: &[RecoveredWrite]) -> Bytes {
        record::encode(FORMAT, header, &writes, 64)
    }

    /// Decodes the writes to one key that were recovered from a former home zone.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<Vec<RecoveredWrite>, Error> {
        record::decode(record, FORMAT)
            .map(|(_, writes)| writes)
            .map_err(corruption_at(store_key))
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::Incarnation;

    use super::*;
    use crate::api::recovered_writes::RecoveredWriteOutcome;
    use crate::ids::{KeyspaceId, ShardId};
    use meridian_causal::Dot;

    #[test]
    fn recovered_writes_round_trip_and_truncation_is_detected() {
        let shard_prefix = ShardPrefix {
            keyspace: KeyspaceId(3),
            shard: ShardId(1),
        };
        let writes = [
            RecoveredWriteOutcome::Newest,
            RecoveredWriteOutcome::Sibling,
            RecoveredWriteOutcome::Unseen,
        ]
        .map(|outcome| RecoveredWrite {
            dot: Dot::new(Incarnation::from_raw(9), 4),
            outcome,
        });
        let store_key = RecoveredWriteKey::encode(shard_prefix, b"k");
        let record = RecoveredWriteKey::encode_record(RecordHeader::default(), &writes);
        assert_eq!(RecoveredWriteKey::user_key(&store_key).unwrap(), b"k");
        assert_eq!(
            RecoveredWriteKey::decode_record(&store_key, &record),
            Ok(writes.to_vec())
        );
        assert!(RecoveredWriteKey::decode_record(&store_key, &record[..record.len() - 1]).is_err());
        assert!(store_key < RecoveredWriteKey::range_end(shard_prefix));
        let counts = RecoveredWriteCounts {
            writes: 3,
            versions: 2,
            keys: 1,
        };
        let totals_key = RecoveredWriteKey::counts_key(shard_prefix);
        let record = RecoveredWriteKey::encode_counts(RecordHeader::default(), counts);
        assert_eq!(
            RecoveredWriteKey::decode_counts(&totals_key, &record),
            Ok(counts)
        );
        assert!(RecoveredWriteKey::decode_counts(&totals_key, b"").is_err());
        assert!(totals_key < store_key);
    }
}
