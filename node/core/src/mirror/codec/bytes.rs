//! Integer and byte encodings for mirror pages: LEB128 varints, and zigzag-encoded deltas (the sign
//! is in the lowest bit).

use az::SaturatingAs;

use crate::store::record::RecordError;

/// Appends `value` as a LEB128 varint, seven bits per byte.
pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(low_byte(value) | 0x80);
        value >>= 7;
    }
    out.push(low_byte(value));
}

/// Returns the lowest eight bits of `value`.
pub(super) fn low_byte(value: u64) -> u8 {
    let [.., low] = value.to_be_bytes();
    low
}

/// Appends a length as a varint.
pub(super) fn put_len(out: &mut Vec<u8>, len: usize) {
    put_varint(out, len.saturating_as::<u64>());
}

/// Appends the difference from `previous` to `value`. A small difference in either direction takes
/// few bytes.
pub(super) fn put_delta(out: &mut Vec<u8>, previous: u64, value: u64) {
    let delta = value.wrapping_sub(previous).cast_signed();
    put_varint(out, ((delta << 1) ^ (delta >> 63)).cast_unsigned());
}

/// A bounds-checked reader of the bytes, varints and deltas in an encoded mirror page.
pub(super) struct PageByteReader<'a> {
    rest: &'a [u8],
    len: usize,
}

impl<'a> PageByteReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            len: bytes.len(),
        }
    }

    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn take(&mut self, len: usize) -> Result<&'a [u8], RecordError> {
        let truncated = RecordError::Truncated { len: self.len };
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let truncated = RecordError::Truncated { len: self.len };
        let (taken, rest) = self.rest.split_first_chunk().ok_or(truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(super) fn byte(&mut self) -> Result<u8, RecordError> {
        let [byte] = self.array()?;
        Ok(byte)
    }

    pub(super) fn varint(&mut self) -> Result<u64, RecordError> {
        let mut value = 0_u64;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(RecordError::body("an integer exceeds 64 bits"))
    }

    pub(super) fn delta(&mut self, previous: u64) -> Result<u64, RecordError> {
        let zigzag = self.varint()?;
        let delta = (zigzag >> 1) ^ (zigzag & 1).wrapping_neg();
        Ok(previous.wrapping_add(delta))
    }

    /// Reads the number of following bytes, or of following items that take at least one byte each.
    /// Fails if it exceeds the remaining input.
    pub(super) fn length(&mut self) -> Result<usize, RecordError> {
        let len = self.varint()?.saturating_as::<usize>();
        if len > self.remaining() {
            return Err(RecordError::Truncated { len: self.len });
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn varints_and_deltas_round_trip(before: u64, value: u64) {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            put_delta(&mut out, before, value);
            let mut reader = PageByteReader::new(&out);
            prop_assert_eq!(reader.varint(), Ok(value));
            prop_assert_eq!(reader.delta(before), Ok(value));
            prop_assert_eq!(reader.remaining(), 0);
        }
    }

    #[test]
    fn length_beyond_the_input_is_rejected() {
        assert_eq!(PageByteReader::new(&[2, 0, 0]).length(), Ok(2));
        assert!(PageByteReader::new(&[3, 0, 0]).length().is_err());
        assert!(PageByteReader::new(&[0xff; 12]).varint().is_err());
    }
}
