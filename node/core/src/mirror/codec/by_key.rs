//! The section of an encoded page that is sorted by key. It contains the keys, the values, and the
//! record fields that cannot be derived from the previous write.

use ::bytes::Bytes;
use az::SaturatingAs;
use meridian_causal::{Content, Dot, Hlc, Incarnation, OpId, TransactionTag};

use super::bytes::{PageByteReader, put_len, put_varint};
use super::simple_record::SimpleRecord;
use super::{IncarnationTable, PageRecord};
use crate::limits::SUBKEY_SIZE_BYTES_MAX;
use crate::store::record::{RecordError, RecordHeader};

/// The bits of a record's first byte that contain the length of the prefix shared with the previous
/// key. The other two bits indicate that new `shape` flags or new key and value lengths follow.
const PREFIX_LEN_MASK: u8 = 0x3f;
const NEW_SHAPE: u8 = 0x40;
const NEW_LENGTHS: u8 = 0x80;

/// Flags that indicate which optional fields a record has. `VERBATIM` excludes all other flags.
mod shape {
    pub(super) const TOMBSTONE: u8 = 1 << 0;
    pub(super) const EXPIRES: u8 = 1 << 1;
    pub(super) const OP_ID: u8 = 1 << 2;
    pub(super) const TRANSACTION: u8 = 1 << 3;
    /// The version's write time differs from the time of the log entry that last changed the
    /// record.
    pub(super) const OTHER_TIME: u8 = 1 << 4;
    /// The key's causal context has entries for other incarnations than the one that wrote this
    /// version.
    pub(super) const CONTEXT: u8 = 1 << 5;
    /// The incarnation that wrote this version is not the first one in the page's incarnation
    /// table.
    pub(super) const OTHER_INCARNATION: u8 = 1 << 6;
    pub(super) const VERBATIM: u8 = 1 << 7;
}

/// Encodes the section of a page that is sorted by key. The struct's fields describe the previous
/// record.
#[derive(Default)]
pub(super) struct ByKeyEncoder {
    key: Vec<u8>,
    payload_bytes: usize,
    shape: u8,
}

impl ByKeyEncoder {
    /// Appends one key and its record.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        entry: &PageRecord,
        incarnations: &IncarnationTable,
        out: &mut Vec<u8>,
    ) {
        let same = self.key.iter().zip(key).take_while(|(a, b)| a == b);
        let shared = same.count();
        let (shape, payload_bytes) = (shape_of(entry, incarnations), entry.payload_bytes());
        let new_shape = shape != self.shape;
        let new_lengths = (key.len(), payload_bytes) != (self.key.len(), self.payload_bytes);
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        let inline_len = u8::try_from(shared)
            .unwrap_or(PREFIX_LEN_MASK)
            .min(PREFIX_LEN_MASK);
        out.push(inline_len | flag(new_shape, NEW_SHAPE) | flag(new_lengths, NEW_LENGTHS));
        if inline_len == PREFIX_LEN_MASK {
            put_len(out, shared);
        }
        if new_shape {
            out.push(shape);
        }
        if new_lengths {
            put_len(out, key.len());
            put_len(out, payload_bytes);
        }
        let (_, suffix) = key.split_at_checked(shared).unwrap_or((key, &[]));
        out.extend_from_slice(suffix);
        match entry {
            PageRecord::Simple(simple) => put_simple(simple, shape, incarnations, out),
            PageRecord::Verbatim(record) => out.extend_from_slice(record),
        }
        self.key.clear();
        self.key.extend_from_slice(key);
        (self.payload_bytes, self.shape) = (payload_bytes, shape);
    }
}

fn shape_of(entry: &PageRecord, incarnations: &IncarnationTable) -> u8 {
    let PageRecord::Simple(simple) = entry else {
        return shape::VERBATIM;
    };
    let flag = |set: bool, bit: u8| if set { bit } else { 0 };
    flag(simple.content.value().is_none(), shape::TOMBSTONE)
        | flag(simple.expires_at_ms.is_some(), shape::EXPIRES)
        | flag(simple.op_id.is_some(), shape::OP_ID)
        | flag(simple.transaction.is_some(), shape::TRANSACTION)
        | flag(simple.written_at.is_some(), shape::OTHER_TIME)
        | flag(!simple.other_incarnations.is_empty(), shape::CONTEXT)
        | flag(
            incarnations.index_of(simple.dot.incarnation) != 0,
            shape::OTHER_INCARNATION,
        )
}

fn put_simple(
    simple: &SimpleRecord,
    shape: u8,
    incarnations: &IncarnationTable,
    out: &mut Vec<u8>,
) {
    let index = incarnations.index_of(simple.dot.incarnation);
    if shape & shape::OTHER_INCARNATION != 0 {
        put_len(out, index);
    }
    let min_counter = incarnations
        .0
        .get(index)
        .map_or(0, |(_, min_counter)| *min_counter);
    put_varint(out, simple.dot.counter.wrapping_sub(min_counter));
    if shape & shape::CONTEXT != 0 {
        put_len(out, simple.other_incarnations.len());
        for (incarnation, counter) in &simple.other_incarnations {
            put_len(out, incarnations.index_of(*incarnation));
            put_varint(out, *counter);
        }
    }
    if let Some(expires_at_ms) = simple.expires_at_ms {
        put_varint(out, expires_at_ms);
    }
    if let Some(written_at) = simple.written_at {
        out.extend_from_slice(&written_at.0.to_be_bytes());
    }
    if let Some(value) = simple.content.value() {
        out.extend_from_slice(value);
    }
}

/// Decodes the section of a page that is sorted by key. The struct's fields describe the previous
/// record.
#[derive(Default)]
pub(super) struct ByKeyDecoder {
    key: Vec<u8>,
    payload_bytes: usize,
    shape: u8,
}

impl ByKeyDecoder {
    /// Decodes the next key and record. The record's header, op id and transaction tag are
    /// placeholders, because they are in the page's other section.
    pub(super) fn read(
        &mut self,
        reader: &mut PageByteReader<'_>,
        incarnations: &IncarnationTable,
    ) -> Result<(Bytes, PageRecord), RecordError> {
        let head = reader.byte()?;
        let mut shared = usize::from(head & PREFIX_LEN_MASK);
        if head & PREFIX_LEN_MASK == PREFIX_LEN_MASK {
            shared = reader.varint()?.saturating_as::<usize>();
        }
        if head & NEW_SHAPE != 0 {
            self.shape = reader.byte()?;
        }
        let mut key_bytes = self.key.len();
        if head & NEW_LENGTHS != 0 {
            key_bytes = reader.varint()?.saturating_as::<usize>();
            self.payload_bytes = reader.varint()?.saturating_as::<usize>();
        }
        if shared > self.key.len().min(key_bytes) || key_bytes > SUBKEY_SIZE_BYTES_MAX {
            return Err(RecordError::body("invalid key length"));
        }
        self.key.truncate(shared);
        self.key.extend_from_slice(reader.take(key_bytes - shared)?);
        let entry = if self.shape == shape::VERBATIM {
            PageRecord::Verbatim(Bytes::copy_from_slice(reader.take(self.payload_bytes)?))
        } else {
            PageRecord::Simple(Box::new(self.read_simple(reader, incarnations)?))
        };
        Ok((Bytes::copy_from_slice(&self.key), entry))
    }

    fn read_simple(
        &self,
        reader: &mut PageByteReader<'_>,
        incarnations: &IncarnationTable,
    ) -> Result<SimpleRecord, RecordError> {
        let has = |bit: u8| self.shape & bit != 0;
        if has(shape::VERBATIM) || (has(shape::TOMBSTONE) && self.payload_bytes != 0) {
            return Err(RecordError::body("invalid record flags"));
        }
        let index = if has(shape::OTHER_INCARNATION) {
            reader.length()?
        } else {
            0
        };
        let dot = read_dot(reader, incarnations.entry_at(index)?)?;
        let others = if has(shape::CONTEXT) {
            read_context(reader, incarnations, dot.incarnation)?
        } else {
            Vec::new()
        };
        let varint = |reader: &mut PageByteReader<'_>| reader.varint();
        let expires_at_ms = has(shape::EXPIRES).then(|| varint(reader)).transpose()?;
        let written_at = has(shape::OTHER_TIME)
            .then(|| reader.array().map(u64::from_be_bytes))
            .transpose()?;
        Ok(SimpleRecord {
            header: RecordHeader::default(),
            dot,
            other_incarnations: others,
            written_at: written_at.map(Hlc),
            expires_at_ms,
            op_id: has(shape::OP_ID).then_some(OpId { stamp_ms: 0, id: 0 }),
            transaction: has(shape::TRANSACTION).then_some(TransactionTag { id: 0, parts: 0 }),
            content: if has(shape::TOMBSTONE) {
                Content::Tombstone
            } else {
                Content::Value(Bytes::copy_from_slice(reader.take(self.payload_bytes)?))
            },
        })
    }
}

fn read_dot(
    reader: &mut PageByteReader<'_>,
    (incarnation, min_counter): (Incarnation, u64),
) -> Result<Dot, RecordError> {
    let counter = min_counter.wrapping_add(reader.varint()?);
    if counter == 0 {
        return Err(RecordError::body(
            "a write id has the invalid sequence number 0",
        ));
    }
    Ok(Dot::new(incarnation, counter))
}

fn read_context(
    reader: &mut PageByteReader<'_>,
    incarnations: &IncarnationTable,
    own: Incarnation,
) -> Result<Vec<(Incarnation, u64)>, RecordError> {
    let mut others = Vec::new();
    for _ in 0..reader.length()? {
        let index = reader.varint()?.saturating_as::<usize>();
        let (incarnation, _) = incarnations.entry_at(index)?;
        let counter = reader.varint()?;
        if counter == 0 || incarnation == own {
            return Err(RecordError::body(
                "a key's version vector has an empty or duplicate entry",
            ));
        }
        others.push((incarnation, counter));
    }
    Ok(others)
}
