//! The outbox: the effects that a shard retains for replication to other zones and for watches. It
//! is indexed by dot.
//!
//! Each record stores the total bytes that its incarnation has appended to the outbox, up to and
//! including the record. The bytes between two counters are therefore the difference of two
//! records, and need no scan. A record also stores its sequence number among the group's changes.
//! Within an incarnation, these numbers increase with the counter.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Dot, Incarnation};

use super::tombstone::{decode_dot, dot_key, dot_range};
use super::{RecordKind, ShardPrefix, corruption_at};
use crate::api::write::Effect;
use crate::error::Error;
use crate::store::record::{self, RecordError, RecordHeader};

const FORMAT: u8 = 2;

/// The older record format, which lacks the write's sequence number among the group's changes.
const FORMAT_UNNUMBERED: u8 = 1;

/// The encoded size of an integer in a record.
const NUMBER_BYTES: usize = 8;

/// Maps `[Outbox][keyspace][shard][incarnation u64 BE][counter u64 BE]` to an [`OutboxRecord`].
pub struct OutboxKey;

/// A committed write in the outbox, with its byte offset among the writes of the same origin and
/// its sequence number among the group's changes. Encoded as
/// `[bytes_through u64 BE][change u64 BE][effect]`.
#[derive(Clone, Debug, PartialEq)]
pub struct OutboxRecord {
    /// The total bytes of the earlier writes with the same incarnation, since this shard's group
    /// was created.
    pub bytes_before: u64,
    /// The total bytes of the writes with the same incarnation, up to and including this one.
    pub bytes_through: u64,
    /// The write's sequence number among all changes that this group has applied, or 0 if the
    /// record has the older format without one.
    pub change: u64,
    /// The committed write to replicate.
    pub effect: Effect,
}

/// A record of the outbox whose write has not been decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawOutboxRecord<'r> {
    /// The total bytes of the earlier writes of the same origin. See
    /// [`OutboxRecord::bytes_before`].
    pub bytes_before: u64,
    /// `bytes_before` plus the size of this write. See [`OutboxRecord::bytes_through`].
    pub bytes_through: u64,
    /// The write's sequence number among the group's changes. See [`OutboxRecord::change`].
    pub change: u64,
    /// The time at which this group logged the write, in milliseconds since 1970.
    pub logged_ms: u64,
    /// The committed write, still encoded.
    pub effect: &'r [u8],
}

impl RawOutboxRecord<'_> {
    /// Decodes the committed write that the record contains.
    pub fn decode_effect(&self, store_key: &[u8]) -> Result<Effect, Error> {
        record::decode_body(self.effect).map_err(corruption_at(store_key))
    }
}

impl OutboxKey {
    /// Returns the storage key of the write with the id `dot`.
    pub fn encode(shard_prefix: ShardPrefix, dot: Dot) -> Vec<u8> {
        dot_key(RecordKind::Outbox, shard_prefix, dot)
    }

    /// Extracts the write's dot from a storage key.
    pub fn dot(store_key: &[u8]) -> Result<Dot, Error> {
        decode_dot(store_key)
    }

    /// Returns the key range of the writes that a group numbered `first` to `last`, inclusive,
    /// under its id `incarnation`.
    pub fn range(
        shard_prefix: ShardPrefix,
        incarnation: Incarnation,
        first: u64,
        last: u64,
    ) -> (Vec<u8>, Vec<u8>) {
        dot_range(RecordKind::Outbox, shard_prefix, incarnation, (first, last))
    }

    /// Encodes a write as a record of the outbox. Returns the record, and `bytes_before` plus the
    /// encoded size of the write.
    pub fn encode_record(
        header: RecordHeader,
        bytes_before: u64,
        change: u64,
        effect: &Effect,
    ) -> (Bytes, u64) {
        let value_bytes = effect.content.size_bytes();
        let mut record = record::begin(FORMAT, header, 104 + effect.key.len() + value_bytes);
        let offset = record.len();
        record.extend_from_slice(&[0; NUMBER_BYTES]);
        record.extend_from_slice(&change.to_be_bytes());
        let begin = record.len();
        let mut record = record::append(record, effect);
        let bytes = (record.len() - begin).saturating_as::<u64>();
        let bytes_through = bytes_before.saturating_add(bytes);
        assert!(
            bytes_through < u64::MAX,
            "the byte counter of the replication backlog overflowed"
        );
        if let Some(through) = record.get_mut(offset..offset + NUMBER_BYTES) {
            through.copy_from_slice(&bytes_through.to_be_bytes());
        }
        (Bytes::from(record), bytes_through)
    }

    /// Decodes a record of the outbox, including the write that it contains.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<OutboxRecord, Error> {
        let frame = Self::parse_record(store_key, record)?;
        Ok(OutboxRecord {
            bytes_before: frame.bytes_before,
            bytes_through: frame.bytes_through,
            change: frame.change,
            effect: frame.decode_effect(store_key)?,
        })
    }

    /// Parses a record of the outbox without decoding the write that it contains.
    pub fn parse_record<'r>(
        store_key: &[u8],
        record: &'r [u8],
    ) -> Result<RawOutboxRecord<'r>, Error> {
        let is_numbered = record.first() != Some(&FORMAT_UNNUMBERED);
        let format = if is_numbered {
            FORMAT
        } else {
            FORMAT_UNNUMBERED
        };
        let (header, body) =
            record::parse_frame(record, format).map_err(corruption_at(store_key))?;
        let truncated = || corruption_at(store_key)(RecordError::Truncated { len: record.len() });
        let (bytes_through, rest) = split_u64(body).ok_or_else(truncated)?;
        let (change, effect) = if is_numbered {
            split_u64(rest).ok_or_else(truncated)?
        } else {
            (0, rest)
        };
        let before = u64::try_from(effect.len())
            .ok()
            .and_then(|len| bytes_through.checked_sub(len));
        let bytes_before = before.ok_or_else(|| {
            corruption_at(store_key)(RecordError::body("inconsistent byte offsets"))
        })?;
        Ok(RawOutboxRecord {
            bytes_before,
            bytes_through,
            change,
            logged_ms: header.hlc.wall_ms(),
            effect,
        })
    }
}

fn split_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<NUMBER_BYTES>()?;
    Some((u64::from_be_bytes(*number), rest))
}
