//! The list of writes that were recovered from a deposed home zone, indexed by key.

use bytes::Bytes;
use meridian_storage::prefix_end;

use super::{Kind, Place, at, key, prefix, rest};
use crate::api::returned::{ReturnedCounts, ReturnedWrite};
use crate::error::Error;
use crate::store::record::{self, Header};

const FORMAT: u8 = 1;

/// Maps `[RecoveredWrite][keyspace][shard][key]` to the recovered writes of the key, oldest first.
/// The empty key, which no client can use, holds the totals of the shard.
pub struct ReturnedKey;

impl ReturnedKey {
    /// Returns the storage key for the recovered writes of `user_key`.
    pub fn encode(place: Place, user_key: &[u8]) -> Vec<u8> {
        key(Kind::Returned, place, user_key)
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)
    }

    /// Returns the exclusive end of the key range of a shard's recovered writes.
    pub fn end(place: Place) -> Vec<u8> {
        prefix_end(&prefix(Kind::Returned, place, 0))
    }

    /// Returns the storage key of the shard's totals.
    pub fn counts(place: Place) -> Vec<u8> {
        Self::encode(place, &[])
    }

    /// Encodes the record of the shard's totals.
    pub fn encode_counts(header: Header, counts: ReturnedCounts) -> Bytes {
        record::encode(FORMAT, header, &counts, 16)
    }

    /// Decodes the record of the shard's totals.
    pub fn decode_counts(stored: &[u8], record: &[u8]) -> Result<ReturnedCounts, Error> {
        record::decode(record, FORMAT)
            .map(|(_, counts)| counts)
            .map_err(at(stored))
    }

    /// Encodes the recovered writes of one key.
    pub fn encode_record(header: Header, writes: &[ReturnedWrite]) -> Bytes {
        record::encode(FORMAT, header, &writes, 64)
    }

    /// Decodes the recovered writes of one key.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<Vec<ReturnedWrite>, Error> {
        record::decode(record, FORMAT)
            .map(|(_, writes)| writes)
            .map_err(at(stored))
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::Incarnation;

    use super::*;
    use crate::api::returned::Became;
    use crate::ids::{KeyspaceId, ShardId};
    use meridian_causal::Dot;

    #[test]
    fn a_list_reads_back_under_its_key_and_damage_is_found() {
        let place = Place {
            keyspace: KeyspaceId(3),
            shard: ShardId(1),
        };
        let writes =
            [Became::Newest, Became::Sibling, Became::Unseen].map(|became| ReturnedWrite {
                dot: Dot::new(Incarnation::from_raw(9), 4),
                became,
            });
        let stored = ReturnedKey::encode(place, b"k");
        let record = ReturnedKey::encode_record(Header::default(), &writes);
        assert_eq!(ReturnedKey::user_key(&stored).unwrap(), b"k");
        assert_eq!(
            ReturnedKey::decode_record(&stored, &record),
            Ok(writes.to_vec())
        );
        assert!(ReturnedKey::decode_record(&stored, &record[..record.len() - 1]).is_err());
        assert!(stored < ReturnedKey::end(place));
        let counts = ReturnedCounts {
            writes: 3,
            versions: 2,
            keys: 1,
        };
        let counted = ReturnedKey::counts(place);
        let record = ReturnedKey::encode_counts(Header::default(), counts);
        assert_eq!(ReturnedKey::decode_counts(&counted, &record), Ok(counts));
        assert!(ReturnedKey::decode_counts(&counted, b"").is_err());
        assert!(counted < stored);
    }
}
