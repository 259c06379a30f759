//! Keys whose records have gone, in the order in which they went: what a backup that knows the others asks for.

use bytes::Bytes;

use super::{Kind, Place, at, corrupt, prefix, range, rest};
use crate::error::Error;
use crate::store::record::{self, Header};

const FORMAT: u8 = 1;

/// `[Gone][keyspace][shard][log index u64 BE][key]` to the bytes of such keys that were ever noted in the shard, this one included.
pub struct GoneKey;

impl GoneKey {
    /// The stored key.
    pub fn encode(place: Place, index: u64, user_key: &[u8]) -> Vec<u8> {
        let mut key = prefix(Kind::Gone, place, 8 + user_key.len());
        key.extend_from_slice(&index.to_be_bytes());
        key.extend_from_slice(user_key);
        key
    }

    /// The key a client knows.
    pub fn user_key(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)?.get(8..).ok_or_else(|| {
            corrupt(
                stored,
                "the record's storage key is too short to contain a Raft log index",
            )
        })
    }

    /// What follows kind, keyspace and shard: where a page begins.
    pub fn place_in_order(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)
    }

    /// All that went after the log index `since`.
    pub fn after(place: Place, since: u64) -> (Vec<u8>, Vec<u8>) {
        let (_, to) = range(Kind::Gone, place);
        (Self::encode(place, since.saturating_add(1), &[]), to)
    }

    /// From a place in the order on.
    pub fn from(place: Place, place_in_order: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (_, to) = range(Kind::Gone, place);
        (super::key(Kind::Gone, place, place_in_order), to)
    }

    /// All that went by the log index `through`.
    pub fn through(place: Place, through: u64) -> (Vec<u8>, Vec<u8>) {
        let (from, _) = range(Kind::Gone, place);
        (from, Self::encode(place, through.saturating_add(1), &[]))
    }

    /// The record.
    pub fn encode_record(header: Header, entered_bytes: u64) -> Bytes {
        record::encode(FORMAT, header, &entered_bytes, 10)
    }

    /// Reads a record.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<u64, Error> {
        let (_, entered_bytes) = record::decode(record, FORMAT).map_err(at(stored))?;
        Ok(entered_bytes)
    }
}
