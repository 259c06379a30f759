//! The prepared parts of transactions. The entry that prepares a part writes its record, and the
//! entry that resolves the part deletes it.

use bytes::Bytes;

use super::tombstone::read_sixteen;
use super::{Kind, Place, at, key, range};
use crate::api::transaction::TransactionId;
use crate::error::Error;
use crate::store::promises::Intent;
use crate::store::record::{self, Header};

const FORMAT: u8 = 1;

/// Maps `[Intent][keyspace][shard][transaction u128 BE]` to an [`Intent`].
pub struct IntentKey;

impl IntentKey {
    /// Returns the storage key of the intent of transaction `id`.
    pub fn encode(place: Place, id: TransactionId) -> Vec<u8> {
        key(Kind::Intent, place, &id.0.to_be_bytes())
    }

    /// Returns the key range of all intents of a shard.
    pub fn all(place: Place) -> (Vec<u8>, Vec<u8>) {
        range(Kind::Intent, place)
    }

    /// Extracts the transaction id from a storage key.
    pub fn id(stored: &[u8]) -> Result<TransactionId, Error> {
        read_sixteen(stored).map(|id| TransactionId(u128::from_be_bytes(id)))
    }

    /// Encodes the record of an intent.
    pub fn encode_record(header: Header, intent: &Intent) -> Bytes {
        record::encode(FORMAT, header, intent, intent.encoded_bytes())
    }

    /// Decodes the record of an intent.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<(Header, Intent), Error> {
        record::decode(record, FORMAT).map_err(at(stored))
    }
}
