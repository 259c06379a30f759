//! The section of an encoded mirror page that is sorted by dot, and thus in write order. It
//! delta-encodes the fields that increase from one write to the next.
//!
//! The index and time of a write's log entry take one byte if the entry is the same as the previous
//! write's, or if it is the next entry and is from the same millisecond or shortly after. The
//! timestamp and sequence number of an op id take one byte each if they are close to those of the
//! same client's previous write.

use std::collections::BTreeMap;

use az::SaturatingAs;
use meridian_causal::{Hlc, OpId, TransactionTag};

use super::bytes::{PageByteReader, put_delta, put_len, put_varint};
use super::simple_record::SimpleRecord;
use crate::store::record::{RecordError, RecordHeader};

/// The bits of a write's first byte that encode its log entry:
/// * 0: the same entry as the previous write;
/// * 1 to [`NEXT_ENTRY_MAX`]: the next entry, and the value is the time delta in milliseconds plus
///   one;
/// * [`EXPLICIT_DELTAS`]: the deltas follow.
const ENTRY_MASK: u8 = 0x7f;
const NEXT_ENTRY_MAX: u8 = 0x7e;
const EXPLICIT_DELTAS: u8 = 0x7f;

/// Set in a write's first byte if its op id is from a different client than the previous one.
const NEW_CLIENT: u8 = 0x80;

/// The number of low bits of an op id that contain the client's sequence number.
const NUMBER_BITS: u32 = 48;
const NUMBER_MASK: u128 = (1 << NUMBER_BITS) - 1;

/// The number of high bytes of an op id that identify the client.
const CLIENT_BYTES: usize = 10;

/// The fields of the previous write, against which the next write is delta-encoded.
#[derive(Default)]
struct PreviousWrite {
    header: RecordHeader,
    /// The index in `clients` of the client that made the previous write, plus one, or 0 for none.
    client: usize,
    /// The timestamp of the last op id whose client is not in `clients`.
    stamp_ms: u64,
    /// For each client with several writes in the page: its id, and the timestamp and sequence
    /// number of its last op id.
    clients: Vec<(u128, u64, u64)>,
    transaction: Option<TransactionTag>,
}

const fn client_id(op_id: OpId) -> u128 {
    op_id.id >> NUMBER_BITS
}

fn sequence_number(op_id: OpId) -> u64 {
    (op_id.id & NUMBER_MASK).saturating_as::<u64>()
}

/// Encodes the section of a mirror page that is sorted by dot, which holds each write's log
/// position, op id and transaction.
pub(super) struct ByDotEncoder {
    previous: PreviousWrite,
    client_indexes: BTreeMap<u128, usize>,
}

impl ByDotEncoder {
    /// Creates a writer, and appends the table of clients that have more than one write in the
    /// page.
    pub(super) fn begin<'p>(
        simple: impl Iterator<Item = &'p SimpleRecord>,
        out: &mut Vec<u8>,
    ) -> Self {
        let mut uses: BTreeMap<u128, usize> = BTreeMap::new();
        for op_id in simple.filter_map(|record| record.op_id) {
            *uses.entry(client_id(op_id)).or_default() += 1;
        }
        let repeated: Vec<u128> = uses
            .into_iter()
            .filter(|(_, count)| *count > 1)
            .map(|(client, _)| client)
            .collect();
        put_len(out, repeated.len());
        for client in &repeated {
            let [_, _, _, _, _, _, bytes @ ..] = client.to_be_bytes();
            out.extend_from_slice(&bytes);
        }
        Self {
            client_indexes: repeated.iter().copied().zip(0..).collect(),
            previous: PreviousWrite {
                clients: repeated.into_iter().map(|client| (client, 0, 0)).collect(),
                ..PreviousWrite::default()
            },
        }
    }

    /// Appends one write's log index and time, op id and transaction tag.
    pub(super) fn write(&mut self, simple: &SimpleRecord, out: &mut Vec<u8>) {
        let client = simple.op_id.map_or(self.previous.client, |op_id| {
            let index = self.client_indexes.get(&client_id(op_id));
            index.map_or(0, |index| index + 1)
        });
        let entry = entry_code(self.previous.header, simple.header);
        let new_client = client != self.previous.client;
        out.push(entry | if new_client { NEW_CLIENT } else { 0 });
        if new_client {
            put_len(out, client);
        }
        if entry == EXPLICIT_DELTAS {
            let (previous, current) = (self.previous.header, simple.header);
            put_delta(out, previous.index, current.index);
            put_delta(out, previous.hlc.wall_ms(), current.hlc.wall_ms());
            put_varint(out, u64::from(current.hlc.logical()));
        }
        self.previous.header = simple.header;
        self.previous.client = client;
        if let Some(op_id) = simple.op_id {
            self.write_op_id(op_id, out);
        }
        if let Some(transaction) = simple.transaction {
            self.write_transaction(transaction, out);
        }
    }

    fn write_op_id(&mut self, op_id: OpId, out: &mut Vec<u8>) {
        let client = self.previous.client.checked_sub(1);
        let known = client.and_then(|index| self.previous.clients.get_mut(index));
        if let Some((_, stamp_ms, number)) = known {
            put_delta(out, *stamp_ms, op_id.stamp_ms);
            put_delta(out, *number, sequence_number(op_id));
            (*stamp_ms, *number) = (op_id.stamp_ms, sequence_number(op_id));
        } else {
            put_delta(out, self.previous.stamp_ms, op_id.stamp_ms);
            out.extend_from_slice(&op_id.id.to_be_bytes());
            self.previous.stamp_ms = op_id.stamp_ms;
        }
    }

    fn write_transaction(&mut self, transaction: TransactionTag, out: &mut Vec<u8>) {
        let same = self.previous.transaction == Some(transaction);
        out.push(u8::from(!same));
        if !same {
            out.extend_from_slice(&transaction.id.to_be_bytes());
            put_varint(out, u64::from(transaction.parts));
        }
        self.previous.transaction = Some(transaction);
    }
}

/// Returns the code that describes a write's log index and time relative to the previous write. It
/// forms the write's first byte, without the `NEW_CLIENT` flag.
fn entry_code(previous: RecordHeader, current: RecordHeader) -> u8 {
    if current == previous {
        return 0;
    }
    let next = current.index.checked_sub(previous.index) == Some(1) && current.hlc.logical() == 0;
    let delta_ms = current.hlc.wall_ms().checked_sub(previous.hlc.wall_ms());
    let code = delta_ms.and_then(|delta_ms| u8::try_from(delta_ms.saturating_add(1)).ok());
    code.filter(|code| next && *code <= NEXT_ENTRY_MAX)
        .unwrap_or(EXPLICIT_DELTAS)
}

/// Decodes the section of a mirror page that is sorted by dot, which holds each write's log
/// position, op id and transaction.
pub(super) struct ByDotDecoder {
    previous: PreviousWrite,
}

impl ByDotDecoder {
    pub(super) fn begin(reader: &mut PageByteReader<'_>) -> Result<Self, RecordError> {
        let mut clients = Vec::new();
        for _ in 0..reader.length()? {
            let bytes: [u8; CLIENT_BYTES] = reader.array()?;
            let client = bytes
                .iter()
                .fold(0, |high, low| high << 8 | u128::from(*low));
            clients.push((client, 0, 0));
        }
        Ok(Self {
            previous: PreviousWrite {
                clients,
                ..PreviousWrite::default()
            },
        })
    }

    /// Decodes the next write, and fills in the record's header, op id and transaction tag.
    pub(super) fn read(
        &mut self,
        simple: &mut SimpleRecord,
        reader: &mut PageByteReader<'_>,
    ) -> Result<(), RecordError> {
        let head = reader.byte()?;
        if head & NEW_CLIENT != 0 {
            self.previous.client = reader.varint()?.saturating_as::<usize>();
        }
        let previous = self.previous.header;
        simple.header = match head & ENTRY_MASK {
            0 => previous,
            EXPLICIT_DELTAS => RecordHeader {
                index: reader.delta(previous.index)?,
                hlc: read_time(previous.hlc, reader)?,
            },
            code => RecordHeader {
                index: previous.index.wrapping_add(1),
                hlc: Hlc::new(previous.hlc.wall_ms() + u64::from(code) - 1, 0),
            },
        };
        self.previous.header = simple.header;
        if let Some(op_id) = &mut simple.op_id {
            *op_id = self.read_op_id(reader)?;
        }
        if simple.transaction.is_some() {
            simple.transaction = Some(self.read_transaction(reader)?);
        }
        Ok(())
    }

    fn read_op_id(&mut self, reader: &mut PageByteReader<'_>) -> Result<OpId, RecordError> {
        let Some(index) = self.previous.client.checked_sub(1) else {
            let stamp_ms = reader.delta(self.previous.stamp_ms)?;
            self.previous.stamp_ms = stamp_ms;
            let id = u128::from_be_bytes(reader.array()?);
            return Ok(OpId { stamp_ms, id });
        };
        let unknown = || {
            RecordError::body(
                "invalid batch of mirror data: a record refers to a client id that the batch does not define",
            )
        };
        let known = self.previous.clients.get_mut(index).ok_or_else(unknown)?;
        let (client, previous_ms, number) = *known;
        let stamp_ms = reader.delta(previous_ms)?;
        let number = reader.delta(number)?;
        *known = (client, stamp_ms, number);
        let id = client << NUMBER_BITS | u128::from(number) & NUMBER_MASK;
        Ok(OpId { stamp_ms, id })
    }

    fn read_transaction(
        &mut self,
        reader: &mut PageByteReader<'_>,
    ) -> Result<TransactionTag, RecordError> {
        let tag = if reader.byte()? == 0 {
            let none = || {
                RecordError::body(
                    "invalid batch of mirror data: a record continues a transaction that no earlier record started",
                )
            };
            self.previous.transaction.ok_or_else(none)?
        } else {
            let id = u128::from_be_bytes(reader.array()?);
            let parts = u16::try_from(reader.varint()?).map_err(RecordError::body)?;
            TransactionTag { id, parts }
        };
        self.previous.transaction = Some(tag);
        Ok(tag)
    }
}

fn read_time(previous: Hlc, reader: &mut PageByteReader<'_>) -> Result<Hlc, RecordError> {
    let wall_ms = reader.delta(previous.wall_ms())?;
    let logical = u16::try_from(reader.varint()?).map_err(RecordError::body)?;
    Ok(Hlc::new(wall_ms, logical))
}
