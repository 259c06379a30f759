//! The frame that begins every stored record: `[format u8][log index varint][hybrid logical clock
//! u64 BE]`. The record's body follows it.
//!
//! This module is independent of the record kind. Each kind in `keys` defines its own format
//! numbers and body.
//!
//! Invariant: a record in an unknown format is an error, and is never interpreted. A format can
//! therefore change safely, because an older release rejects the records of a newer one.

use bytes::Bytes;
use meridian_causal::Hlc;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Identifies the log entry that last wrote a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordHeader {
    /// The log index of the entry that wrote the record, or 0 if no log entry wrote it.
    pub index: u64,
    /// The hybrid logical clock timestamp of the log entry that wrote the record.
    pub hlc: Hlc,
}

/// The reason why a record cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record is too short: it ends inside its header or body.
    #[error("record of {len} bytes is truncated")]
    Truncated {
        /// The length of the record.
        len: usize,
    },
    /// The record has a format that this release does not support.
    #[error("unsupported format {found} (expected {known})")]
    Format {
        /// The format number of the record.
        found: u8,
        /// The expected format number.
        known: u8,
    },
    /// The body cannot be decoded as the expected type.
    #[error("cannot decode the record body: {reason}")]
    Body {
        /// The error message of the decoder.
        reason: String,
    },
}

impl RecordError {
    /// Returns the error for a body that a decoder rejected.
    pub fn body(reason: impl ToString) -> Self {
        Self::Body {
            reason: reason.to_string(),
        }
    }
}

/// A value whose record format depends on its feature level. `crate::format` has the layouts.
pub(crate) trait LeveledRecord: Sized {
    /// Encodes the value in the format of its own feature level.
    fn to_record(&self, header: RecordHeader) -> Bytes;

    /// Decodes a record in any supported format. Fields that the format lacks get their defaults.
    fn from_record(record: &[u8]) -> Result<(RecordHeader, Self), RecordError>;
}

/// The maximum size of the frame that precedes a record's body: format, log index and timestamp.
const FRAME_BYTES_MAX: usize = 1 + 10 + 8;

/// Starts a record: returns a buffer that contains `format` and `header`, and has capacity for a
/// body of `body_bytes`.
pub fn begin(format: u8, header: RecordHeader, body_bytes: usize) -> Vec<u8> {
    let mut record = Vec::with_capacity(FRAME_BYTES_MAX + body_bytes);
    append_frame(&mut record, format, header);
    record
}

/// Appends `format` and `header` to an empty buffer.
pub fn append_frame(record: &mut Vec<u8>, format: u8, header: RecordHeader) {
    record.push(format);
    let mut rest = header.index;
    while let Some(more) = (rest >= 0x80).then_some(rest >> 7) {
        record.push(low_bits(rest) | 0x80);
        rest = more;
    }
    record.push(low_bits(rest));
    record.extend_from_slice(&header.hlc.0.to_be_bytes());
}

fn low_bits(value: u64) -> u8 {
    let [.., low] = value.to_be_bytes();
    low & 0x7f
}

/// Splits a record into its header and its undecoded body. Fails if the record's format number is
/// not `known`.
pub fn parse_frame(record: &[u8], known: u8) -> Result<(RecordHeader, &[u8]), RecordError> {
    let truncated = || RecordError::Truncated { len: record.len() };
    let (&found, rest) = record.split_first().ok_or_else(truncated)?;
    if found != known {
        return Err(RecordError::Format { found, known });
    }
    let (index, rest) = read_varint(rest).ok_or_else(truncated)?;
    let (hlc, body) = rest.split_first_chunk().ok_or_else(truncated)?;
    Ok((
        RecordHeader {
            index,
            hlc: Hlc(u64::from_be_bytes(*hlc)),
        },
        body,
    ))
}

/// Returns whether `record` comes from a log entry after `applied`. Only a load writes such records: it
/// precedes the entry that installs its pages, and even views that are already open can show it.
pub fn is_ahead_of(record: &[u8], applied: u64) -> bool {
    let frame = record.first().map(|format| parse_frame(record, *format));
    matches!(frame, Some(Ok((header, _))) if header.index > applied)
}

fn read_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0_u64;
    let mut rest = bytes;
    for shift in (0..u64::BITS).step_by(7) {
        let (&byte, tail) = rest.split_first()?;
        let bits = u64::from(byte & 0x7f);
        if bits << shift >> shift != bits {
            return None;
        }
        value |= bits << shift;
        rest = tail;
        if byte & 0x80 == 0 {
            return Some((value, rest));
        }
    }
    None
}

/// Encodes a record whose body is `body` in postcard. `body_bytes` is a capacity hint.
pub fn encode<T: Serialize>(
    format: u8,
    header: RecordHeader,
    body: &T,
    body_bytes: usize,
) -> Bytes {
    Bytes::from(append(begin(format, header, body_bytes), body))
}

/// Appends `body` in postcard to `record`.
pub fn append<T: Serialize>(record: Vec<u8>, body: &T) -> Vec<u8> {
    let encoded = postcard::to_extend(body, record);
    #[expect(
        clippy::panic,
        reason = "a vector takes any length, and no body of ours refuses to be serialized"
    )]
    encoded.unwrap_or_else(|error| panic!("cannot encode a record body: {error}"))
}

/// Decodes a record that [`encode`] produced.
pub fn decode<T: DeserializeOwned>(
    record: &[u8],
    known: u8,
) -> Result<(RecordHeader, T), RecordError> {
    let (header, body) = parse_frame(record, known)?;
    Ok((header, decode_body(body)?))
}

/// Decodes a postcard body. Trailing bytes are an error.
pub fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, RecordError> {
    let (value, rest) = postcard::take_from_bytes(body).map_err(RecordError::body)?;
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(RecordError::body(format!(
            "{} unexpected trailing bytes",
            rest.len()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn record_round_trips(index: u64, hlc: u64, body: Vec<u8>) {
            let header = RecordHeader { index, hlc: Hlc(hlc) };
            let record = encode(3, header, &body, body.len());
            prop_assert_eq!(decode(&record, 3), Ok((header, body)));
        }

        #[test]
        fn truncated_record_is_an_error(index: u64, body in prop::collection::vec(any::<u8>(), 1..40)) {
            let record = encode(3, RecordHeader { index, hlc: Hlc(5) }, &body, body.len());
            for end in 0..record.len() {
                prop_assert!(decode::<Vec<u8>>(&record[..end], 3).is_err());
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(record: Vec<u8>) {
            let _read_or_refused = decode::<Vec<u8>>(&record, 1).is_ok();
        }
    }

    #[test]
    fn unknown_format_is_rejected_with_its_number() {
        let record = encode(4, RecordHeader::default(), &0_u8, 1);
        assert_eq!(
            decode::<u8>(&record, 3),
            Err(RecordError::Format { found: 4, known: 3 })
        );
    }

    #[test]
    fn index_over_64_bits_is_rejected() {
        let mut record = vec![1];
        record.extend([0xff; 9]);
        record.extend([2; 9]);
        assert!(parse_frame(&record, 1).is_err());
    }
}
