//! The compact wire encoding of the keys and records in a page of snapshot data that the home zone
//! sends to a mirror.
//!
//! In addition to its value, a stored record has about fifty bytes of metadata: dot, causal
//! context, timestamps and op id. Most of it can be derived from the previous record if the records
//! are suitably ordered, so a page has a header and two sections:
//!
//! ```text
//! header  format byte, record count, incarnations (most used first, each with its minimum
//!         counter), client ids that occur in more than one op id
//! by key  per record: length of the prefix shared with the previous key, lengths and shape
//!         flags if they changed, dot counter relative to the minimum, key suffix, value
//! by dot  per write: deltas of the log index, the time, and the op id's stamp and number
//! ```
//!
//! An op id that its client numbered sequentially (a ten-byte client id and a six-byte number)
//! costs two or three bytes. A random op id costs sixteen. A record that is not a [`SimpleRecord`]
//! is sent verbatim.
//!
//! Invariant: decoding returns the encoded records byte for byte. Decoding arbitrary bytes returns
//! an error or some records. It never panics, and never uses more memory than a page is allowed.
//!
//! Values are not compressed.

mod by_dot;
mod by_key;
mod bytes;
mod simple_record;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ::bytes::Bytes;
use az::SaturatingAs;
use meridian_causal::Incarnation;

use crate::limits::{MIRROR_PAGE_BYTES, MIRROR_PAGE_VISITS};
use crate::store::record::RecordError;

use by_dot::{ByDotDecoder, ByDotEncoder};
use by_key::{ByKeyDecoder, ByKeyEncoder};
use bytes::{PageByteReader, put_len, put_varint};
use simple_record::SimpleRecord;

const FORMAT: u8 = 1;

/// Pairs of a key and its stored record.
pub(crate) type KeyedRecords = Vec<(Bytes, Bytes)>;

/// A record as it is represented in a page: either split into fields, or as its stored bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PageRecord {
    Simple(Box<SimpleRecord>),
    Verbatim(Bytes),
}

/// The incarnations that occur in a page, most used first, each with the lowest sequence number
/// among its writes in the page.
#[derive(Debug, Default)]
struct IncarnationTable(Vec<(Incarnation, u64)>);

impl IncarnationTable {
    fn from_records<'p>(simple: impl Iterator<Item = &'p SimpleRecord>) -> Self {
        let mut uses: BTreeMap<Incarnation, (usize, u64)> = BTreeMap::new();
        for record in simple {
            let usage = uses.entry(record.dot.incarnation).or_insert((0, u64::MAX));
            *usage = (usage.0 + 1, usage.1.min(record.dot.counter));
            for (other, _) in &record.other_incarnations {
                uses.entry(*other).or_insert((0, u64::MAX));
            }
        }
        let mut uses: Vec<_> = uses.into_iter().collect();
        uses.sort_by_key(|(incarnation, (count, _))| (Reverse(*count), *incarnation));
        let min_counter = |counter: u64| if counter == u64::MAX { 0 } else { counter };
        Self(
            uses.into_iter()
                .map(|(incarnation, (_, counter))| (incarnation, min_counter(counter)))
                .collect(),
        )
    }

    fn write(&self, out: &mut Vec<u8>) {
        put_len(out, self.0.len());
        for (incarnation, min_counter) in &self.0 {
            out.extend_from_slice(&incarnation.raw().to_be_bytes());
            put_varint(out, *min_counter);
        }
    }

    fn read(reader: &mut PageByteReader<'_>) -> Result<Self, RecordError> {
        let mut found = Vec::new();
        for _ in 0..reader.length()? {
            let incarnation = Incarnation::from_raw(u64::from_be_bytes(reader.array()?));
            found.push((incarnation, reader.varint()?));
        }
        Ok(Self(found))
    }

    fn index_of(&self, incarnation: Incarnation) -> usize {
        let known = self
            .0
            .iter()
            .position(|(candidate, _)| *candidate == incarnation);
        known.unwrap_or(self.0.len())
    }

    fn entry_at(&self, index: usize) -> Result<(Incarnation, u64), RecordError> {
        let unknown = || {
            RecordError::body(
                "invalid batch of mirror data: a record refers to a writer id that the batch does not define",
            )
        };
        self.0.get(index).copied().ok_or_else(unknown)
    }
}

/// Returns the indexes of the records that are split into fields, sorted by the dot of their only
/// version.
fn indexes_by_dot(records: &[(Bytes, PageRecord)], incarnations: &IncarnationTable) -> Vec<usize> {
    let simple = records
        .iter()
        .enumerate()
        .filter_map(|(index, (_, entry))| match entry {
            PageRecord::Simple(simple) => Some((index, simple)),
            PageRecord::Verbatim(_) => None,
        });
    let mut order: Vec<(usize, u64, usize)> = simple
        .map(|(index, simple)| {
            let dot = simple.dot;
            (incarnations.index_of(dot.incarnation), dot.counter, index)
        })
        .collect();
    order.sort_unstable();
    order.into_iter().map(|(_, _, index)| index).collect()
}

/// Encodes `records`, which must be sorted by key, as a page.
pub(crate) fn encode_page(records: &[(Bytes, Bytes)]) -> Bytes {
    let records: Vec<(Bytes, PageRecord)> = records
        .iter()
        .map(|(key, record)| {
            let simple = SimpleRecord::parse(record).map(Box::new);
            let entry =
                simple.map_or_else(|| PageRecord::Verbatim(record.clone()), PageRecord::Simple);
            (key.clone(), entry)
        })
        .collect();
    let simple = || {
        records.iter().filter_map(|(_, entry)| match entry {
            PageRecord::Simple(simple) => Some(&**simple),
            PageRecord::Verbatim(_) => None,
        })
    };
    let incarnations = IncarnationTable::from_records(simple());
    let mut out = vec![FORMAT];
    put_len(&mut out, records.len());
    incarnations.write(&mut out);
    let mut dots = ByDotEncoder::begin(simple(), &mut out);
    let mut keys = ByKeyEncoder::default();
    for (key, entry) in &records {
        keys.write(key, entry, &incarnations, &mut out);
    }
    for index in indexes_by_dot(&records, &incarnations) {
        if let Some((_, PageRecord::Simple(simple))) = records.get(index) {
            dots.write(simple, &mut out);
        }
    }
    Bytes::from(out)
}

/// Decodes a page that `encode_page` produced.
pub(crate) fn decode_page(bytes: &[u8]) -> Result<KeyedRecords, RecordError> {
    let mut reader = PageByteReader::new(bytes);
    let found = reader.byte()?;
    if found != FORMAT {
        return Err(RecordError::Format {
            found,
            known: FORMAT,
        });
    }
    let count = reader.varint()?.saturating_as::<usize>();
    if count > MIRROR_PAGE_VISITS {
        return Err(RecordError::body(format!(
            "too many records in one batch of mirror data: {count}"
        )));
    }
    let incarnations = IncarnationTable::read(&mut reader)?;
    let mut dots = ByDotDecoder::begin(&mut reader)?;
    let mut keys = ByKeyDecoder::default();
    let (mut records, mut size) = (Vec::new(), 0_usize);
    for _ in 0..count {
        if size >= MIRROR_PAGE_BYTES {
            return Err(RecordError::body(
                "a batch of mirror data exceeds the size limit",
            ));
        }
        let (key, entry) = keys.read(&mut reader, &incarnations)?;
        size = size
            .saturating_add(key.len())
            .saturating_add(entry.payload_bytes());
        records.push((key, entry));
    }
    for index in indexes_by_dot(&records, &incarnations) {
        if let Some((_, PageRecord::Simple(simple))) = records.get_mut(index) {
            dots.read(simple, &mut reader)?;
        }
    }
    if reader.remaining() > 0 {
        return Err(RecordError::body(format!(
            "{} unexpected trailing bytes",
            reader.remaining()
        )));
    }
    Ok(records
        .into_iter()
        .map(|(key, entry)| (key, entry.into_bytes()))
        .collect())
}

impl PageRecord {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Simple(simple) => simple.content.value().map_or(0, Bytes::len),
            Self::Verbatim(record) => record.len(),
        }
    }

    fn into_bytes(self) -> Bytes {
        match self {
            Self::Simple(simple) => simple.to_bytes(),
            Self::Verbatim(record) => record,
        }
    }
}

#[cfg(test)]
mod tests;
