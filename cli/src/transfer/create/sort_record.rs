//! The form in which records are sorted. It exists only in memory and in the temporary file.
//!
//! ```text
//! record    header, key, payload
//! header    key length (u16), payload length (u32), expiry time (u64), write kind (u8), type (u8)
//! payload   a value, or for a collection: (name length (u32), name, value length (u32), value)*
//! ```

use std::io;

use az::SaturatingAs;
use bytes::{Buf as _, BufMut as _, Bytes};
use meridian_backup::{is_reserved_field, is_reserved_key, member_field};
use meridian_client::collections::CollectionType;

use crate::human_format;
use crate::transfer::records::{NAME_BYTES_MAX, Record, VALUE_BYTES_MAX};

pub(super) const HEADER_BYTES: usize = 16;

/// How a record changes the state that earlier records have given its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteKind {
    /// An ordinary put, which replaces one version.
    Put,
    /// Replaces all versions.
    Overwrite,
    /// Adds a sibling, or a part of a collection.
    Addition,
    /// Removes all versions, because the record has expired.
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    Plain,
    Map,
    Set,
    SortedSet,
    List,
}

impl WriteKind {
    const ALL: [Self; 4] = [Self::Put, Self::Overwrite, Self::Addition, Self::Delete];
}

impl ValueType {
    const ALL: [Self; 5] = [
        Self::Plain,
        Self::Map,
        Self::Set,
        Self::SortedSet,
        Self::List,
    ];

    fn of(record: &Record) -> Self {
        match record.members.as_ref().map(|part| part.collection) {
            Some(CollectionType::Set | CollectionType::Unspecified) => Self::Set,
            Some(CollectionType::SortedSet) => Self::SortedSet,
            Some(CollectionType::List) => Self::List,
            None if record.fields.is_some() => Self::Map,
            None => Self::Plain,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RecordHeader {
    pub(super) key_bytes: usize,
    pub(super) payload_bytes: usize,
    /// The expiry time in Unix milliseconds, or 0 for none.
    pub(super) expires_at_ms: u64,
    pub(super) kind: WriteKind,
    pub(super) value_type: ValueType,
}

impl RecordHeader {
    fn write(self, mut into: &mut [u8]) {
        into.put_u16(
            self.key_bytes
                .try_into()
                .expect("the key was checked against its limit"),
        );
        into.put_u32(
            self.payload_bytes
                .try_into()
                .expect("the parsers limit the size of a record"),
        );
        into.put_u64(self.expires_at_ms);
        into.put_u8(self.kind as u8);
        into.put_u8(self.value_type as u8);
    }

    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> io::Result<Self> {
        let mut bytes = bytes.as_slice();
        Ok(Self {
            key_bytes: bytes.get_u16().into(),
            payload_bytes: bytes.get_u32().saturating_as::<usize>(),
            expires_at_ms: bytes.get_u64(),
            kind: *WriteKind::ALL
                .get(usize::from(bytes.get_u8()))
                .ok_or_else(damaged)?,
            value_type: *ValueType::ALL
                .get(usize::from(bytes.get_u8()))
                .ok_or_else(damaged)?,
        })
    }
}

/// The reason why a node would reject a record.
#[derive(Debug)]
pub(super) struct InvalidRecord {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// Checks `record` against the limits of the nodes. One invalid record would fail a whole batch of the load.
pub(super) fn check(record: &Record) -> Result<(), InvalidRecord> {
    let invalid = |reason, problem: String| InvalidRecord {
        reason,
        message: format!("{}: {problem}", human_format::text(&record.key)),
    };
    let check_size = |reason, what: &str, bytes: &[u8], limit: usize| match bytes.len() {
        size if size > limit => Err(invalid(
            reason,
            format!("{what} of {size} bytes exceeds the limit of {limit}"),
        )),
        _ => Ok(()),
    };
    let reserved = |what: &str| {
        invalid(
            "INVALID_ARGUMENT",
            format!("{what} has a prefix that is reserved for internal use"),
        )
    };

    check_size("KEY_TOO_LARGE", "the key", &record.key, NAME_BYTES_MAX)?;
    if is_reserved_key(&record.key) {
        return Err(reserved("the key"));
    }
    if ValueType::of(record) == ValueType::Plain {
        return check_size(
            "VALUE_TOO_LARGE",
            "the value",
            &record.value,
            VALUE_BYTES_MAX,
        );
    }

    for (name, value) in record.fields.iter().flatten() {
        check_size("TOO_LARGE", "a field name", name, NAME_BYTES_MAX)?;
        check_size("TOO_LARGE", "a field's value", value, VALUE_BYTES_MAX)?;
        if is_reserved_field(name) {
            return Err(reserved("a field name"));
        }
    }
    let mut members = record.members.iter().flat_map(|part| &part.members);
    members
        .try_for_each(|member| check_size("TOO_LARGE", "a member", &member.value, VALUE_BYTES_MAX))
}

/// Appends a record that has passed `check`.
pub(super) fn encode(record: &Record, kind: WriteKind, into: &mut Vec<u8>) {
    let start = into.len();
    into.put_bytes(0, HEADER_BYTES);
    into.extend_from_slice(&record.key);

    let payload_start = into.len();
    match (&record.members, &record.fields) {
        (Some(part), _) => {
            for (index, member) in (u64::from(part.index)..).zip(&part.members) {
                let field = member_field(part.collection, index, member);
                let (name, value) = field.expect("a parsed member has a type and a valid score");
                encode_field(&name, &value, into);
            }
        }
        (None, Some(fields)) => {
            for (name, value) in fields {
                encode_field(name, value, into);
            }
        }
        (None, None) => into.extend_from_slice(&record.value),
    }

    let header = RecordHeader {
        key_bytes: record.key.len(),
        payload_bytes: into.len() - payload_start,
        expires_at_ms: record.expires_at_ms.unwrap_or(0),
        kind,
        value_type: ValueType::of(record),
    };
    header.write(into.split_at_mut(start).1);
}

fn encode_field(name: &[u8], value: &[u8], into: &mut Vec<u8>) {
    for bytes in [name, value] {
        into.put_u32(bytes.len().saturating_as::<u32>());
        into.extend_from_slice(bytes);
    }
}

/// Removes the next name or value from the payload of a collection.
pub(super) fn take_sized(payload: &mut Bytes) -> io::Result<Bytes> {
    let length = payload.try_get_u32()?.saturating_as::<usize>();
    if length > payload.len() {
        return Err(damaged());
    }
    Ok(payload.split_to(length))
}

fn damaged() -> io::Error {
    io::Error::other("a record is damaged")
}
