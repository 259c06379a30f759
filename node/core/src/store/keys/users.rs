//! The storage key and record of the users and roles, which the control group stores in one record.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::catalog::users::Users;
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[Users][0][0]` to [`Users`]. The record is written from feature level 8 on, once a user or
/// role has been created.
pub struct UsersKey;

impl UsersKey {
    /// Returns the storage key of the users and roles.
    pub fn encode() -> Vec<u8> {
        begin_key(RecordKind::Users, ShardPrefix::NODE, 0)
    }

    /// Encodes the record of the users and roles.
    pub fn encode_record(header: RecordHeader, users: &Users) -> Bytes {
        record::encode(FORMAT, header, users, 1024)
    }

    /// Decodes the record of the users and roles.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<Users, Error> {
        let decoded = record::decode(record, FORMAT).map_err(corruption_at(store_key));
        decoded.map(|(_, users)| users)
    }
}
