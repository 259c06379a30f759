//! The encoding of a sibling set: its causal context, followed by each sibling.
//!
//! The context covers every sibling, so a sibling's incarnation is encoded as an index into the
//! context's writer ids. A key with one writer therefore spends seven bytes on the writer id,
//! regardless of the number of siblings.

use az::SaturatingAs;
use bytes::Bytes;

use crate::codec::{CanonicalReader, DecodeError, put_len, put_varint};
use crate::{
    CausalContext, Content, CounterState, Dot, Hlc, Map, OpId, Sibling, SiblingSet, TransactionTag,
    TtlChange,
};

const TOMBSTONE: u8 = 1 << 0;
const EXPIRES: u8 = 1 << 1;
const OPERATION: u8 = 1 << 2;
const TRANSACTION: u8 = 1 << 3;
/// Flag: the sibling ends with counter data, after its value if it has one. The data is a counter's
/// state, or the record of the increments that this write cancelled.
const COUNTER_STATE: u8 = 1 << 4;
/// Flag: the sibling is a counter, which has a counter state and no value.
const COUNTER: u8 = 1 << 5;
/// Flag: the sibling is a map, and its fields are encoded in place of a value. This occurs when
/// nodes exchange read results.
const MAP: u8 = 1 << 6;
/// Flag: the sibling's TTL was changed. The change follows the transaction tag.
const TTL_CHANGE: u8 = 1 << 7;

/// Minimum encoded size of a sibling: the index of its writer id, sequence number, flags and
/// timestamp.
const SIBLING_BYTES_MIN: usize = 11;

impl SiblingSet {
    /// Appends the canonical encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.context().encode(out);
        put_len(out, self.siblings().len());
        for sibling in self.siblings() {
            put_sibling(out, self.context(), sibling);
        }
    }

    /// Decodes the output of [`SiblingSet::encode`], and rejects any other input. Values are
    /// copied.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        read_set(CanonicalReader::new(bytes))
    }

    /// Like [`SiblingSet::decode`], but the values are slices of `bytes` and keep that buffer
    /// alive.
    pub fn decode_shared(bytes: &Bytes) -> Result<Self, DecodeError> {
        read_set(CanonicalReader::zero_copy(bytes))
    }
}

fn read_set(mut reader: CanonicalReader<'_>) -> Result<SiblingSet, DecodeError> {
    let context = CausalContext::read(&mut reader)?;
    let count = reader.item_count(SIBLING_BYTES_MIN)?;
    let mut siblings = Vec::with_capacity(count);
    for _ in 0..count {
        siblings.push(read_sibling(&mut reader, &context)?);
    }
    reader.finish()?;
    SiblingSet::from_parts(context, siblings).ok_or(DecodeError::Malformed(
        "the versions of a key are out of order or missing from the key's version vector",
    ))
}

fn put_sibling(out: &mut Vec<u8>, context: &CausalContext, sibling: &Sibling) {
    let index = context
        .incarnations()
        .take_while(|incarnation| *incarnation < sibling.dot.incarnation)
        .count();
    put_len(out, index);
    put_varint(out, sibling.dot.counter);
    out.push(flags(sibling));
    out.extend_from_slice(&sibling.written_at.0.to_be_bytes());
    if let Some(expires_at_ms) = sibling.expires_at_ms {
        put_varint(out, expires_at_ms);
    }
    if let Some(op_id) = sibling.op_id {
        put_varint(out, op_id.stamp_ms);
        out.extend_from_slice(&op_id.id.to_be_bytes());
    }
    if let Some(transaction) = sibling.transaction {
        out.extend_from_slice(&transaction.id.to_be_bytes());
        put_varint(out, u64::from(transaction.parts));
    }
    if let Some(change) = &sibling.ttl_change {
        change.encode(out);
    }
    if let Some(map) = sibling.content.map() {
        map.encode(out);
    } else if let Some(clear) = sibling.content.clear() {
        clear.encode(out);
    } else if let Some(value) = sibling.content.value() {
        put_len(out, value.len());
        out.extend_from_slice(value);
    }
    if let Some(state) = sibling.content.counter_state() {
        state.encode(out);
    }
}

fn flags(sibling: &Sibling) -> u8 {
    let flag = |set: bool, bit: u8| if set { bit } else { 0 };
    flag(!sibling.is_live(), TOMBSTONE)
        | flag(sibling.expires_at_ms.is_some(), EXPIRES)
        | flag(sibling.op_id.is_some(), OPERATION)
        | flag(sibling.transaction.is_some(), TRANSACTION)
        | flag(sibling.content.counter_state().is_some(), COUNTER_STATE)
        | flag(
            matches!(sibling.content, Content::Map(_) | Content::Clear(_)),
            MAP,
        )
        | flag(sibling.content.is_counter(), COUNTER)
        | flag(sibling.ttl_change.is_some(), TTL_CHANGE)
}

fn read_sibling(
    reader: &mut CanonicalReader<'_>,
    context: &CausalContext,
) -> Result<Sibling, DecodeError> {
    let index = reader.varint()?.saturating_as::<usize>();
    let incarnation = context
        .incarnations()
        .nth(index)
        .ok_or(DecodeError::Malformed(
            "a version of a key has a writer id that is missing from the key's version vector",
        ))?;
    let counter = reader.varint()?;
    if counter == 0 {
        return Err(DecodeError::Malformed(
            "a version of a key has the invalid sequence number 0",
        ));
    }
    let flags = reader.byte()?;
    let has = |bit: u8| flags & bit != 0;
    Ok(Sibling {
        dot: Dot::new(incarnation, counter),
        written_at: Hlc(u64::from_be_bytes(reader.array()?)),
        expires_at_ms: has(EXPIRES).then(|| reader.varint()).transpose()?,
        op_id: has(OPERATION).then(|| read_op_id(reader)).transpose()?,
        transaction: has(TRANSACTION)
            .then(|| read_transaction(reader))
            .transpose()?,
        ttl_change: has(TTL_CHANGE)
            .then(|| TtlChange::read(reader).map(Box::new))
            .transpose()?,
        content: read_content(reader, flags)?,
    })
}

fn read_content(reader: &mut CanonicalReader<'_>, flags: u8) -> Result<Content, DecodeError> {
    let has = |bit: u8| flags & bit != 0;
    if has(MAP) {
        if has(COUNTER_STATE | COUNTER) {
            return Err(DecodeError::Malformed("unknown sibling flags"));
        }
        if has(TOMBSTONE) {
            return Ok(Content::Clear(crate::Clear::read(reader)?.into()));
        }
        return Ok(Content::Map(Map::read(reader)?.into()));
    }
    let value = (!has(TOMBSTONE) && !has(COUNTER))
        .then(|| reader.value())
        .transpose()?;
    let state = has(COUNTER_STATE)
        .then(|| CounterState::read(reader))
        .transpose()?;
    let state = state.map(Box::new);
    Ok(match (value, state) {
        (None, Some(counter)) if has(COUNTER) && has(TOMBSTONE) => Content::CounterExpired(counter),
        (None, Some(counter)) if has(COUNTER) => Content::Counter(counter),
        (Some(value), None) => Content::Value(value),
        (None, None) if !has(COUNTER) => Content::Tombstone,
        (Some(value), Some(record)) if record.is_reset_record() => {
            Content::ValueWithReset(value, record)
        }
        (None, Some(record)) if record.is_reset_record() => Content::TombstoneWithReset(record),
        (_, _) => {
            return Err(DecodeError::Malformed(
                "a version of a key contains invalid counter data",
            ));
        }
    })
}

fn read_op_id(reader: &mut CanonicalReader<'_>) -> Result<OpId, DecodeError> {
    Ok(OpId {
        stamp_ms: reader.varint()?,
        id: u128::from_be_bytes(reader.array()?),
    })
}

fn read_transaction(reader: &mut CanonicalReader<'_>) -> Result<TransactionTag, DecodeError> {
    let id = u128::from_be_bytes(reader.array()?);
    let parts = u16::try_from(reader.varint()?)
        .map_err(|_out_of_range| DecodeError::Malformed("parts exceed 16 bits"))?;
    Ok(TransactionTag { id, parts })
}
