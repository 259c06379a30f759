//! Primitives of the canonical encoding in which this crate's types are stored and sent.
//!
//! An integer is LEB128 in its shortest form. An incarnation is a zone id followed by six bytes.
//! Strings and values are length-prefixed. The reader rejects every other encoding, so that equal
//! values have equal bytes, and it never allocates more than a constant multiple of the input size.

use az::SaturatingAs;
use bytes::Bytes;
use thiserror::Error;

use crate::{Incarnation, ZoneId};

/// The reason why bytes cannot be decoded as one of this crate's types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The input ends in the middle of the value.
    #[error("truncated data: expected {needed} more bytes, found {left}")]
    Truncated {
        /// The minimum number of bytes that were needed.
        needed: usize,
        /// The number of bytes that remained.
        left: usize,
    },
    /// The input continues after the end of the value.
    #[error("{bytes} unexpected trailing bytes")]
    Trailing {
        /// The number of extra bytes.
        bytes: usize,
    },
    /// The input is complete, but violates a rule of the format or an invariant of the value.
    #[error("malformed data: {0}")]
    Malformed(&'static str),
}

/// Appends `value` as LEB128.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        let [.., low] = value.to_be_bytes();
        out.push(low | 0x80);
        value >>= 7;
    }
    let [.., low] = value.to_be_bytes();
    out.push(low);
}

/// Appends a length as LEB128.
pub(crate) fn put_len(out: &mut Vec<u8>, len: usize) {
    put_varint(out, len as u64);
}

/// Appends an incarnation: its zone id and six random bytes. It takes seven bytes if the zone id is
/// below 128.
pub(crate) fn put_incarnation(out: &mut Vec<u8>, incarnation: Incarnation) {
    put_varint(out, u64::from(incarnation.zone().0));
    let [_, _, nonce @ ..] = incarnation.nonce().to_be_bytes();
    out.extend_from_slice(&nonce);
}

/// A cursor that decodes the canonical encoding written by the `put_*` functions. If `source` is
/// set, it is the buffer that contains the unread bytes (`rest`), and decoded values share that
/// buffer.
pub(crate) struct CanonicalReader<'a> {
    rest: &'a [u8],
    source: Option<&'a Bytes>,
}

impl<'a> CanonicalReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            source: None,
        }
    }

    /// Creates a reader whose values are slices of `source` rather than copies.
    pub(crate) fn zero_copy(source: &'a Bytes) -> Self {
        Self {
            rest: source,
            source: Some(source),
        }
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let left = self.rest.len();
        let (taken, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(DecodeError::Truncated { needed: len, left })?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let left = self.rest.len();
        let (taken, rest) = self
            .rest
            .split_first_chunk()
            .ok_or(DecodeError::Truncated { needed: N, left })?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, DecodeError> {
        let [byte] = self.array()?;
        Ok(byte)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(DecodeError::Malformed("integer exceeds 64 bits"));
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                let shortest = byte != 0 || shift == 0;
                return if shortest {
                    Ok(value)
                } else {
                    Err(DecodeError::Malformed(
                        "a variable-length integer is encoded with more bytes than necessary",
                    ))
                };
            }
        }
        Err(DecodeError::Malformed("integer exceeds 64 bits"))
    }

    /// Reads the number of items that follow. Fails if the remaining input is too short for that
    /// many items of at least `item_bytes_min` bytes each.
    pub(crate) fn item_count(&mut self, item_bytes_min: usize) -> Result<usize, DecodeError> {
        let declared = self.varint()?;
        let left = self.rest.len();
        let count = declared.saturating_as::<usize>();
        let needed = count.saturating_mul(item_bytes_min);
        if needed > left {
            Err(DecodeError::Truncated { needed, left })
        } else {
            Ok(count)
        }
    }

    pub(crate) fn incarnation(&mut self) -> Result<Incarnation, DecodeError> {
        let zone = u16::try_from(self.varint()?)
            .map_err(|_out_of_range| DecodeError::Malformed("zone exceeds 16 bits"))?;
        let nonce: [u8; 6] = self.array()?;
        let nonce = nonce
            .iter()
            .fold(0, |high, low| high << 8 | u64::from(*low));
        Ok(Incarnation::new(ZoneId(zone), nonce))
    }

    pub(crate) fn value(&mut self) -> Result<Bytes, DecodeError> {
        let len = self.item_count(1)?;
        let taken = self.take(len)?;
        Ok(self.source.map_or_else(
            || Bytes::copy_from_slice(taken),
            |source| source.slice_ref(taken),
        ))
    }

    pub(crate) fn finish(self) -> Result<(), DecodeError> {
        match self.rest.len() {
            0 => Ok(()),
            bytes => Err(DecodeError::Trailing { bytes }),
        }
    }
}

/// Initial buffer capacity for encoding, enough for a vector or context of a few zones. These are
/// encoded several times per write, so the buffer should not have to grow.
pub(crate) const ENCODE_BUFFER_BYTES: usize = 64;

/// Implements serde for a type through its canonical encoding, so that deserialized values are
/// validated in the same way as values read from storage.
macro_rules! serde_by_bytes {
    ($type:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut bytes = Vec::with_capacity($crate::codec::ENCODE_BUFFER_BYTES);
                self.encode(&mut bytes);
                serializer.serialize_bytes(&bytes)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Canonical;
                impl serde::de::Visitor<'_> for Canonical {
                    type Value = $type;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str("canonical bytes")
                    }

                    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<$type, E> {
                        <$type>::decode(bytes).map_err(E::custom)
                    }
                }
                deserializer.deserialize_bytes(Canonical)
            }
        }
    };
}
pub(crate) use serde_by_bytes;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn varint(bytes: &[u8]) -> Result<u64, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        let value = reader.varint()?;
        reader.finish()?;
        Ok(value)
    }

    #[test]
    fn overlong_varint_is_rejected() {
        assert_eq!(varint(&[0x05]), Ok(5));
        assert_eq!(varint(&[0x00]), Ok(0));
        assert_eq!(
            varint(&[0x85, 0x00]),
            Err(DecodeError::Malformed(
                "a variable-length integer is encoded with more bytes than necessary"
            ))
        );
        assert_eq!(
            varint(&[0x80, 0x00]),
            Err(DecodeError::Malformed(
                "a variable-length integer is encoded with more bytes than necessary"
            ))
        );
    }

    #[test]
    fn varint_over_64_bits_is_rejected() {
        let mut bytes = vec![0xff; 9];
        bytes.push(0x01);
        assert_eq!(varint(&bytes), Ok(u64::MAX));
        bytes.pop();
        bytes.push(0x02);
        assert_eq!(
            varint(&bytes),
            Err(DecodeError::Malformed("integer exceeds 64 bits"))
        );
        assert_eq!(
            varint(&[0xff; 11]),
            Err(DecodeError::Malformed("integer exceeds 64 bits"))
        );
    }

    #[test]
    fn item_count_exceeding_the_input_is_rejected_before_allocation() {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, u64::MAX);
        assert_eq!(
            CanonicalReader::new(&bytes).item_count(8),
            Err(DecodeError::Truncated {
                needed: usize::MAX,
                left: 0
            })
        );
    }

    proptest! {
        #[test]
        fn varints_round_trip(value: u64) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, value);
            prop_assert_eq!(varint(&bytes), Ok(value));
        }

        #[test]
        fn incarnations_round_trip(zone: u16, nonce: u64) {
            let incarnation = Incarnation::new(ZoneId(zone), nonce);
            let mut bytes = Vec::new();
            put_incarnation(&mut bytes, incarnation);
            prop_assert_eq!(CanonicalReader::new(&bytes).incarnation(), Ok(incarnation));
        }
    }
}
