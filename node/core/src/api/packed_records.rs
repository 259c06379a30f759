//! Keys and records in one byte string, which a bulk copy passes on without decoding it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// A sequence of `[length varint][key][length varint][record]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedRecords(pub Bytes);

impl PackedRecords {
    /// Returns the encoded size.
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no records.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the keys and records. Malformed bytes end the iteration with an error.
    pub fn records(&self) -> impl Iterator<Item = Result<(&[u8], &[u8]), Error>> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let bytes = Some(std::mem::take(&mut rest)).filter(|bytes| !bytes.is_empty())?;
            let taken = postcard::take_from_bytes(bytes).map_err(|error| Error::Corruption {
                detail: format!("cannot decode a page of copied records: {error}"),
            });
            Some(taken.map(|(pair, tail)| {
                rest = tail;
                pair
            }))
        })
    }

    /// Returns the keys and records, which share the memory of the page.
    pub fn unpack(&self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let share = |(key, record)| (self.0.slice_ref(key), self.0.slice_ref(record));
        self.records().map(|pair| pair.map(share)).collect()
    }
}

impl<K: AsRef<[u8]>, R: AsRef<[u8]>> FromIterator<(K, R)> for PackedRecords {
    fn from_iter<I: IntoIterator<Item = (K, R)>>(records: I) -> Self {
        let mut packer = RecordPacker::default();
        for (key, record) in records {
            packer.push(key.as_ref(), record.as_ref());
        }
        packer.finish()
    }
}

/// Builds [`PackedRecords`].
#[derive(Debug, Default)]
pub struct RecordPacker(Vec<u8>);

impl RecordPacker {
    /// Appends a record.
    pub fn push(&mut self, key: &[u8], record: &[u8]) {
        for part in [key, record] {
            let mut len = part.len();
            while len >= 0x80 {
                self.0.push(len.to_le_bytes()[0] | 0x80);
                len >>= 7;
            }
            self.0.push(len.to_le_bytes()[0]);
            self.0.extend_from_slice(part);
        }
    }

    /// Returns the records.
    pub fn finish(self) -> PackedRecords {
        PackedRecords(self.0.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_any_length_are_unpacked_in_order() {
        let pair = |len| (Bytes::from(vec![1; len / 2]), Bytes::from(vec![2; len]));
        let records = [0, 1, 127, 128, 20_000].map(pair).to_vec();
        let packed: PackedRecords = records.iter().cloned().collect();
        assert_eq!(packed.unpack(), Ok(records));
    }

    #[test]
    fn truncated_page_ends_with_one_error() {
        let packed: PackedRecords = [("a", "1"), ("b", "2")].into_iter().collect();
        let truncated = PackedRecords(packed.0.slice(..packed.len() - 1));
        let is_valid: Vec<bool> = truncated.records().map(|pair| pair.is_ok()).collect();
        assert_eq!(is_valid, [true, false]);
    }
}
