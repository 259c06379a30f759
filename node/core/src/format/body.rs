//! Writes and reads a record whose formats each append parts to the previous one.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::record::{self, RecordError, RecordHeader};

/// Encodes the parts of a record that its format has.
pub(super) struct BodyWriter {
    format: u8,
    record: Vec<u8>,
}

impl BodyWriter {
    /// Starts a record. `body_bytes` is a capacity hint.
    pub(super) fn new(format: u8, header: RecordHeader, body_bytes: usize) -> Self {
        let record = record::begin(format, header, body_bytes);
        Self { format, record }
    }

    /// Appends `part` if the record's format is `first_format` or later.
    pub(super) fn put_since(&mut self, first_format: u8, part: &impl Serialize) {
        if self.format >= first_format {
            self.record = record::append(std::mem::take(&mut self.record), part);
        }
    }

    pub(super) fn finish(self) -> Bytes {
        Bytes::from(self.record)
    }
}

/// Decodes the parts of a record, in the order in which they were written.
pub(super) struct BodyReader<'a> {
    format: u8,
    rest: &'a [u8],
}

impl<'a> BodyReader<'a> {
    /// Reads the frame of `record`, which must have one of `formats`.
    pub(super) fn new(
        record: &'a [u8],
        formats: RangeInclusive<u8>,
    ) -> Result<(RecordHeader, Self), RecordError> {
        let known = record.first().filter(|format| formats.contains(format));
        let format = *known.unwrap_or(formats.end());
        let (header, rest) = record::parse_frame(record, format)?;
        Ok((header, Self { format, rest }))
    }

    /// Decodes a part that every format has.
    pub(super) fn take<T: DeserializeOwned>(&mut self) -> Result<T, RecordError> {
        let (part, rest) = postcard::take_from_bytes(self.rest).map_err(RecordError::body)?;
        self.rest = rest;
        Ok(part)
    }

    /// Decodes a part, or returns its default if the record's format is older than `first_format`.
    pub(super) fn take_since<T: DeserializeOwned + Default>(
        &mut self,
        first_format: u8,
    ) -> Result<T, RecordError> {
        if self.format < first_format {
            return Ok(T::default());
        }
        self.take()
    }

    /// Fails if the record has bytes after the last part.
    pub(super) fn finish(self) -> Result<(), RecordError> {
        record::decode_body(self.rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(format: u8) -> Vec<u8> {
        let mut writer = BodyWriter::new(format, RecordHeader::default(), 0);
        writer.put_since(1, &7_u8);
        writer.put_since(2, &8_u8);
        writer.finish().to_vec()
    }

    fn read(record: &[u8]) -> Result<(u8, u8), RecordError> {
        let (_, mut reader) = BodyReader::new(record, 1..=2)?;
        let parts = (reader.take()?, reader.take_since(2)?);
        reader.finish()?;
        Ok(parts)
    }

    #[test]
    fn part_that_the_format_lacks_has_its_default() {
        assert_eq!(read(&record(1)), Ok((7, 0)));
        assert_eq!(read(&record(2)), Ok((7, 8)));
    }

    #[test]
    fn unknown_format_and_wrong_length_are_rejected() {
        let whole = record(2);

        assert_eq!(
            read(&record(3)),
            Err(RecordError::Format { found: 3, known: 2 })
        );
        assert!(read(&[&whole[..], &[0]].concat()).is_err());
        for len in 0..whole.len() {
            assert!(read(&whole[..len]).is_err(), "{len}");
        }
    }
}
