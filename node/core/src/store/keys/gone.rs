//! The deletion log: the keys whose records were removed, in the order of removal. An incremental
//! backup reads it to find the keys that were deleted since the previous backup.

use bytes::Bytes;

use super::{Kind, Place, at, corrupt, prefix, range, rest};
use crate::error::Error;
use crate::store::record::{self, Header};

const FORMAT: u8 = 1;

/// Maps `[DeletionLog][keyspace][shard][log index u64 BE][key]` to the total bytes of keys that the
/// shard has ever logged, including this key.
pub struct GoneKey;

impl GoneKey {
    /// Returns the storage key for `user_key`, which was removed at log index `index`.
    pub fn encode(place: Place, index: u64, user_key: &[u8]) -> Vec<u8> {
        let mut key = prefix(Kind::Gone, place, 8 + user_key.len());
        key.extend_from_slice(&index.to_be_bytes());
        key.extend_from_slice(user_key);
        key
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)?.get(8..).ok_or_else(|| {
            corrupt(
                stored,
                "the record's storage key is too short to contain a Raft log index",
            )
        })
    }

    /// Returns the suffix of a storage key, which serves as the cursor at which a page starts.
    pub fn place_in_order(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)
    }

    /// Returns the key range of the keys that were removed after log index `since`.
    pub fn after(place: Place, since: u64) -> (Vec<u8>, Vec<u8>) {
        let (_, to) = range(Kind::Gone, place);
        (Self::encode(place, since.saturating_add(1), &[]), to)
    }

    /// Returns the key range from `cursor` to the end of the deletion log.
    pub fn from(place: Place, place_in_order: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (_, to) = range(Kind::Gone, place);
        (super::key(Kind::Gone, place, place_in_order), to)
    }

    /// Returns the key range of the keys that were removed at or before log index `through`.
    pub fn through(place: Place, through: u64) -> (Vec<u8>, Vec<u8>) {
        let (from, _) = range(Kind::Gone, place);
        (from, Self::encode(place, through.saturating_add(1), &[]))
    }

    /// Encodes an entry of the deletion log.
    pub fn encode_record(header: Header, entered_bytes: u64) -> Bytes {
        record::encode(FORMAT, header, &entered_bytes, 10)
    }

    /// Decodes an entry and returns the total bytes of keys logged up to and including it.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<u64, Error> {
        let (_, entered_bytes) = record::decode(record, FORMAT).map_err(at(stored))?;
        Ok(entered_bytes)
    }
}
