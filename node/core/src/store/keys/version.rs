//! What a key holds: the key to its sibling set.

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::prefix_end;

use super::{Kind, Place, at, key, prefix, rest};
use crate::error::Error;
use crate::store::record::{self, Header, RecordError};

const FORMAT: u8 = 1;

/// Of a key that has parts: [`Parts`] stands before the set.
const FORMAT_WITH_PARTS: u8 = 2;

/// `[Version][keyspace][shard][key]` to the set's canonical bytes.
pub struct VersionKey;

impl VersionKey {
    /// The stored key.
    pub fn encode(place: Place, user_key: &[u8]) -> Vec<u8> {
        key(Kind::Version, place, user_key)
    }

    /// The shard of a stored key. All kinds of keys that belong to a shard begin with it.
    pub fn place(stored: &[u8]) -> Result<Place, Error> {
        super::mirror::place_of(stored)
    }

    /// The key a client knows.
    pub fn user_key(stored: &[u8]) -> Result<&[u8], Error> {
        rest(stored)
    }

    /// Stored keys of the keys in `[from, to)`; without `to`, to the end of the shard.
    pub fn range(place: Place, from: &[u8], to: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let end = match to {
            Some(to) => key(Kind::Version, place, to),
            None => prefix_end(&prefix(Kind::Version, place, 0)),
        };
        (key(Kind::Version, place, from), end)
    }

    /// The record of a key without parts, or of a part.
    pub fn encode_record(header: Header, set: &SiblingSet) -> Bytes {
        Self::encode_with_parts(header, set, None)
    }

    /// The record.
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

    /// Reads a record; values share its memory.
    pub fn decode_record(stored: &[u8], record: &Bytes) -> Result<(Header, SiblingSet), Error> {
        let (header, _, body) = open(record).map_err(at(stored))?;
        let set = SiblingSet::decode_shared(&record.slice_ref(body))
            .map_err(RecordError::body)
            .map_err(at(stored))?;
        Ok((header, set))
    }

    /// Reads a record that a scan shows; values are copied.
    pub fn decode_visited(stored: &[u8], record: &[u8]) -> Result<(Header, SiblingSet), Error> {
        let (header, _, body) = open(record).map_err(at(stored))?;
        let set = SiblingSet::decode(body)
            .map_err(RecordError::body)
            .map_err(at(stored))?;
        Ok((header, set))
    }

    /// What a record says of its last change.
    pub fn header(stored: &[u8], record: &[u8]) -> Result<Header, Error> {
        open(record).map(|(header, ..)| header).map_err(at(stored))
    }

    /// What a record says of the parts of its key, if that has any.
    pub fn parts(stored: &[u8], record: &[u8]) -> Result<Option<Parts>, Error> {
        if record.first() == Some(&FORMAT) {
            return Ok(None);
        }
        open(record).map(|(_, parts, _)| parts).map_err(at(stored))
    }

    /// The canonical bytes of the set in a record, unread.
    pub fn set_bytes<'r>(stored: &[u8], record: &'r [u8]) -> Result<&'r [u8], Error> {
        open(record).map(|(.., body)| body).map_err(at(stored))
    }
}

/// What a replica knows of a key's parts without reading them. It follows from them, and no zone tells it to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// How many have a record, tombstones too.
    pub records: u64,
    /// Fields that show.
    pub fields: u64,
    /// Of their names and values.
    pub bytes: u64,
    /// Fields that began before this time are over; 0 while none are.
    pub over_before_ms: u64,
    /// No field was written later than this.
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

    /// Whether readers find a map.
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
