//! The version records, which map each user key to its sibling set.

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::prefix_end;

use super::{Kind, Place, at, key, prefix, rest};
use crate::error::Error;
use crate::store::record::{self, Header, RecordError};

const FORMAT: u8 = 1;

/// The format for a key that has subkeys. A [`SubkeySummary`] precedes the sibling set.
const FORMAT_WITH_PARTS: u8 = 2;

/// Maps `[Version][keyspace][shard][key]` to the canonical encoding of the key's sibling set.
pub struct VersionKey;

impl VersionKey {
    /// Returns the storage key of `user_key`.
    pub fn encode(place: Place, user_key: &[u8]) -> Vec<u8> {
        key(Kind::Version, place, user_key)
    }

    /// Extracts the keyspace and shard from a storage key. Works for every kind of key that belongs
    /// to a shard.
    pub fn place(stored: &[u8]) -> Result<Place, Error> {
        super::mirror::place_of(stored)
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)
    }

    /// Returns the storage key range for the user keys in `[from, to)`. Without `to`, the range
    /// extends to the end of the shard.
    pub fn range(place: Place, from: &[u8], to: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let end = match to {
            Some(to) => key(Kind::Version, place, to),
            None => prefix_end(&prefix(Kind::Version, place, 0)),
        };
        (key(Kind::Version, place, from), end)
    }

    /// Encodes the record of a subkey, or of a key that has no subkeys.
    pub fn encode_record(header: Header, set: &SiblingSet) -> Bytes {
        Self::encode_with_parts(header, set, None)
    }

    /// Encodes the record of a key, with the summary of its subkeys if it has any.
    pub fn encode_with_parts(header: Header, set: &SiblingSet, parts: Option<Parts>) -> Bytes {
        let body_bytes: usize = set
            .siblings()
            .iter()
            .map(|s| 48 + s.content.size_bytes())
            .sum();
        let format = parts.map_or(FORMAT, |_| FORMAT_WITH_PARTS);
        let mut record = record::begin(format, header, 32 + body_bytes);
        for number in parts.iter().flat_map(Parts::numbers) {
            record.extend_from_slice(&number.to_be_bytes());
        }
        set.encode(&mut record);
        Bytes::from(record)
    }

    /// Decodes a record. The values share the memory of `record`.
    pub fn decode_record(stored: &[u8], record: &Bytes) -> Result<(Header, SiblingSet), Error> {
        let (header, _, body) = open(record).map_err(at(stored))?;
        let set = SiblingSet::decode_shared(&record.slice_ref(body))
            .map_err(RecordError::body)
            .map_err(at(stored))?;
        Ok((header, set))
    }

    /// Decodes a record that is borrowed from a scan. The values are copied.
    pub fn decode_visited(stored: &[u8], record: &[u8]) -> Result<(Header, SiblingSet), Error> {
        let (header, _, body) = open(record).map_err(at(stored))?;
        let set = SiblingSet::decode(body)
            .map_err(RecordError::body)
            .map_err(at(stored))?;
        Ok((header, set))
    }

    /// Decodes only the header of a record, which identifies its last change.
    pub fn header(stored: &[u8], record: &[u8]) -> Result<Header, Error> {
        open(record).map(|(header, ..)| header).map_err(at(stored))
    }

    /// Decodes only the subkey summary of a record. Returns `None` if the key has no subkeys.
    pub fn parts(stored: &[u8], record: &[u8]) -> Result<Option<Parts>, Error> {
        if record.first() == Some(&FORMAT) {
            return Ok(None);
        }
        open(record).map(|(_, parts, _)| parts).map_err(at(stored))
    }

    /// Returns the canonical encoding of the sibling set in a record, without decoding it.
    pub fn set_bytes<'r>(stored: &[u8], record: &'r [u8]) -> Result<&'r [u8], Error> {
        open(record).map(|(.., body)| body).map_err(at(stored))
    }
}

/// A summary of a key's subkeys, which a replica can use without reading them. Each replica derives
/// it from the subkeys, and it is not replicated between zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// The number of subkeys that have a record, including tombstones.
    pub records: u64,
    /// The number of visible fields.
    pub fields: u64,
    /// The total size of the names and values of the visible fields.
    pub bytes: u64,
    /// Fields that were created before this time have expired. 0 if none have.
    pub over_before_ms: u64,
    /// An upper bound on the time of the last write to any field.
    pub written_ms: u64,
}

impl Parts {
    const fn numbers(&self) -> [u64; 5] {
        [
            self.records,
            self.fields,
            self.bytes,
            self.over_before_ms,
            self.written_ms,
        ]
    }

    /// Returns whether reads see a map, which requires at least one visible field.
    pub fn show(parts: Option<Self>) -> bool {
        parts.is_some_and(|parts| parts.fields > 0)
    }
}

fn open(record: &[u8]) -> Result<(Header, Option<Parts>, &[u8]), RecordError> {
    if record
        .first()
        .is_none_or(|format| *format < FORMAT_WITH_PARTS)
    {
        return record::open(record, FORMAT).map(|(header, body)| (header, None, body));
    }
    let (header, mut body) = record::open(record, FORMAT_WITH_PARTS)?;
    let mut next = || {
        let truncated = RecordError::Truncated { len: record.len() };
        let (number, rest) = body.split_first_chunk().ok_or(truncated)?;
        body = rest;
        Ok(u64::from_be_bytes(*number))
    };
    let parts = Parts {
        records: next()?,
        fields: next()?,
        bytes: next()?,
        over_before_ms: next()?,
        written_ms: next()?,
    };
    Ok((header, Some(parts), body))
}
