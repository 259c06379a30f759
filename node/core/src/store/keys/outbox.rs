//! The outbox: the effects that a shard retains for other zones and for watches, indexed by dot.
//!
//! Each record stores the total bytes that its incarnation has appended to the outbox, up to and
//! including the record. The bytes between two counters are therefore the difference of two
//! records, and need no scan. A record also stores its sequence number among the group's changes.
//! Within an incarnation, these numbers increase with the counter.

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation};

use super::tombstone::{dotted, dotted_range, read_dot};
use super::{Kind, Place, at};
use crate::api::write::Effect;
use crate::error::Error;
use crate::store::record::{self, Header, RecordError};

const FORMAT: u8 = 2;

/// The older format, which lacks the change's sequence number.
const FORMAT_BEFORE: u8 = 1;

/// The encoded size of an integer in a record.
const NUMBER_BYTES: usize = 8;

/// Maps `[Outbox][keyspace][shard][incarnation u64 BE][counter u64 BE]` to an [`OutboxRecord`].
pub struct OutboxKey;

/// An effect with its byte offset in its incarnation and its sequence number among the group's
/// changes. Encoded as `[bytes_through u64 BE][change u64 BE][effect]`.
#[derive(Clone, Debug, PartialEq)]
pub struct OutboxRecord {
    /// The total bytes of this incarnation's earlier effects, since the group was created.
    pub bytes_before: u64,
    /// The total bytes of this incarnation's effects, up to and including this one.
    pub bytes_through: u64,
    /// The sequence number among the group's changes, or 0 if the record has the older format
    /// without one.
    pub change: u64,
    /// The effect to replicate.
    pub effect: Effect,
}

/// An outbox record whose effect has not been decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutboxFrame<'r> {
    /// See [`OutboxRecord::bytes_before`].
    pub bytes_before: u64,
    /// See [`OutboxRecord::bytes_through`].
    pub bytes_through: u64,
    /// See [`OutboxRecord::change`].
    pub change: u64,
    /// The encoded effect.
    pub effect: &'r [u8],
}

impl OutboxFrame<'_> {
    /// Decodes the effect.
    pub fn read(&self, stored: &[u8]) -> Result<Effect, Error> {
        record::decode_body(self.effect).map_err(at(stored))
    }
}

impl OutboxKey {
    /// Returns the storage key of the effect `dot`.
    pub fn encode(place: Place, dot: Dot) -> Vec<u8> {
        dotted(Kind::Outbox, place, dot)
    }

    /// Extracts the effect's dot from a storage key.
    pub fn dot(stored: &[u8]) -> Result<Dot, Error> {
        read_dot(stored)
    }

    /// Returns the key range of the effects of `incarnation` from counter `first` to `last`,
    /// inclusive.
    pub fn range(
        place: Place,
        incarnation: Incarnation,
        first: u64,
        last: u64,
    ) -> (Vec<u8>, Vec<u8>) {
        dotted_range(Kind::Outbox, place, incarnation, (first, last))
    }

    /// Encodes an outbox record, and returns it together with its `bytes_through`.
    pub fn encode_record(
        header: Header,
        bytes_before: u64,
        change: u64,
        effect: &Effect,
    ) -> (Bytes, u64) {
        let value_bytes = effect.content.size_bytes();
        let mut record = record::begin(FORMAT, header, 104 + effect.key.len() + value_bytes);
        let place = record.len();
        record.extend_from_slice(&[0; NUMBER_BYTES]);
        record.extend_from_slice(&change.to_be_bytes());
        let begin = record.len();
        let mut record = record::append(record, effect);
        let bytes = u64::try_from(record.len() - begin).unwrap_or(u64::MAX);
        let bytes_through = bytes_before.saturating_add(bytes);
        assert!(
            bytes_through < u64::MAX,
            "the byte counter of the replication backlog overflowed"
        );
        if let Some(through) = record.get_mut(place..place + NUMBER_BYTES) {
            through.copy_from_slice(&bytes_through.to_be_bytes());
        }
        (Bytes::from(record), bytes_through)
    }

    /// Decodes an outbox record, including its effect.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<OutboxRecord, Error> {
        let frame = Self::open_record(stored, record)?;
        Ok(OutboxRecord {
            bytes_before: frame.bytes_before,
            bytes_through: frame.bytes_through,
            change: frame.change,
            effect: frame.read(stored)?,
        })
    }

    /// Parses an outbox record without decoding its effect.
    pub fn open_record<'r>(stored: &[u8], record: &'r [u8]) -> Result<OutboxFrame<'r>, Error> {
        let numbered = record.first() != Some(&FORMAT_BEFORE);
        let format = if numbered { FORMAT } else { FORMAT_BEFORE };
        let (_, body) = record::open(record, format).map_err(at(stored))?;
        let truncated = || at(stored)(RecordError::Truncated { len: record.len() });
        let (bytes_through, rest) = number(body).ok_or_else(truncated)?;
        let (change, effect) = if numbered {
            number(rest).ok_or_else(truncated)?
        } else {
            (0, rest)
        };
        let before = u64::try_from(effect.len())
            .ok()
            .and_then(|len| bytes_through.checked_sub(len));
        let bytes_before =
            before.ok_or_else(|| at(stored)(RecordError::body("inconsistent byte offsets")))?;
        Ok(OutboxFrame {
            bytes_before,
            bytes_through,
            change,
            effect,
        })
    }
}

fn number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<NUMBER_BYTES>()?;
    Some((u64::from_be_bytes(*number), rest))
}
