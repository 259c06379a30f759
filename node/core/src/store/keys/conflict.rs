//! The index of keys in conflict, which lets a listing skip all other keys. It also records when
//! each version became an LWW loser.

use bytes::Bytes;
use meridian_causal::Dot;
use meridian_storage::prefix_end;

use super::{Kind, Place, at, key, prefix, rest};
use crate::error::Error;
use crate::store::record::{self, Header};

/// The format whose body lists the LWW losers with their times.
const FORMAT: u8 = 2;

/// The format without a body. It is used for a key without LWW losers, and for all keys below
/// feature level 10.
const FORMAT_EMPTY: u8 = 1;

/// The LWW losers of a key in ascending order, each with the time at which it lost, in milliseconds
/// since 1970.
pub type Losers = Vec<(Dot, u64)>;

/// Maps `[Conflict][keyspace][shard][key]` to [`LwwLosers`]. The record exists while the key is in
/// conflict.
pub struct ConflictKey;

impl ConflictKey {
    /// Returns the storage key of the index entry for `user_key`.
    pub fn encode(place: Place, user_key: &[u8]) -> Vec<u8> {
        key(Kind::Conflict, place, user_key)
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)
    }

    /// Returns the storage key range for the user keys in `[from, to)`. Without `to`, the range
    /// extends to the end of the shard.
    pub fn range(place: Place, from: &[u8], to: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let end = match to {
            Some(to) => key(Kind::Conflict, place, to),
            None => prefix_end(&prefix(Kind::Conflict, place, 0)),
        };
        (key(Kind::Conflict, place, from), end)
    }

    /// Encodes the index entry of a key with the given LWW losers.
    pub fn encode_record(header: Header, losers: &Losers) -> Bytes {
        if losers.is_empty() {
            return Bytes::from(record::begin(FORMAT_EMPTY, header, 0));
        }
        record::encode(FORMAT, header, losers, 32)
    }

    /// Decodes an index entry and returns its LWW losers.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<Losers, Error> {
        if record.first() == Some(&FORMAT_EMPTY) {
            record::open(record, FORMAT_EMPTY).map_err(at(stored))?;
            return Ok(Losers::new());
        }
        let (_, losers) = record::decode(record, FORMAT).map_err(at(stored))?;
        Ok(losers)
    }
}
