//! The compact wire encoding of the keys and records in a mirror page.
//!
//! In addition to its value, a stored record has about fifty bytes of metadata: dot, context,
//! timestamps and op id. Most of it can be derived from the previous record if the records are
//! suitably ordered, so a page has a header and two sections:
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
mod plain;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ::bytes::Bytes;
use meridian_causal::Incarnation;

use crate::limits::{MIRROR_PAGE_BYTES, MIRROR_PAGE_VISITS};
use crate::store::record::RecordError;

use by_dot::{DotReader, DotWriter};
use by_key::{KeyReader, KeyWriter};
use bytes::{Reader, put_len, put_varint};
use plain::Plain;

const FORMAT: u8 = 1;

/// Pairs of a key and its stored record.
pub(super) type Records = Vec<(Bytes, Bytes)>;

/// A record as it is represented in a page: either split into fields, or as its stored bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Packed {
    Plain(Box<Plain>),
    Whole(Bytes),
}

/// The incarnations that occur in a page, most used first, each with the minimum counter of its
/// dots.
#[derive(Debug, Default)]
struct Incarnations(Vec<(Incarnation, u64)>);

impl Incarnations {
    fn of<'p>(plain: impl Iterator<Item = &'p Plain>) -> Self {
        let mut uses: BTreeMap<Incarnation, (usize, u64)> = BTreeMap::new();
        for record in plain {
            let of_dot = uses.entry(record.dot.incarnation).or_insert((0, u64::MAX));
            *of_dot = (of_dot.0 + 1, of_dot.1.min(record.dot.counter));
            for (other, _) in &record.others {
                uses.entry(*other).or_insert((0, u64::MAX));
            }
        }
        let mut uses: Vec<_> = uses.into_iter().collect();
        uses.sort_by_key(|(incarnation, (count, _))| (Reverse(*count), *incarnation));
        let least = |counter: u64| if counter == u64::MAX { 0 } else { counter };
        Self(
            uses.into_iter()
                .map(|(incarnation, (_, counter))| (incarnation, least(counter)))
                .collect(),
        )
    }

    fn write(&self, out: &mut Vec<u8>) {
        put_len(out, self.0.len());
        for (incarnation, least) in &self.0 {
            out.extend_from_slice(&incarnation.raw().to_be_bytes());
            put_varint(out, *least);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let mut found = Vec::new();
        for _ in 0..reader.len()? {
            let incarnation = Incarnation::from_raw(u64::from_be_bytes(reader.array()?));
            found.push((incarnation, reader.varint()?));
        }
        Ok(Self(found))
    }

    fn place(&self, incarnation: Incarnation) -> usize {
        let known = self.0.iter().position(|(of, _)| *of == incarnation);
        known.unwrap_or(self.0.len())
    }

    fn at(&self, place: usize) -> Result<(Incarnation, u64), RecordError> {
        let unknown = || {
            RecordError::body(
                "invalid batch of mirror data: a record refers to a writer id that the batch does not define",
            )
        };
        self.0.get(place).copied().ok_or_else(unknown)
    }
}

/// Returns the indexes of the simple records, sorted by dot.
fn by_dot(records: &[(Bytes, Packed)], incarnations: &Incarnations) -> Vec<usize> {
    let plain = records
        .iter()
        .enumerate()
        .filter_map(|(place, (_, packed))| match packed {
            Packed::Plain(plain) => Some((place, plain)),
            Packed::Whole(_) => None,
        });
    let mut order: Vec<(usize, u64, usize)> = plain
        .map(|(place, plain)| {
            let dot = plain.dot;
            (incarnations.place(dot.incarnation), dot.counter, place)
        })
        .collect();
    order.sort_unstable();
    order.into_iter().map(|(_, _, place)| place).collect()
}

/// Encodes `records`, which must be sorted by key, as a page.
pub(super) fn pack(records: &[(Bytes, Bytes)]) -> Bytes {
    let records: Vec<(Bytes, Packed)> = records
        .iter()
        .map(|(key, record)| {
            let plain = Plain::of(record).map(Box::new);
            let packed = plain.map_or_else(|| Packed::Whole(record.clone()), Packed::Plain);
            (key.clone(), packed)
        })
        .collect();
    let plain = || {
        records.iter().filter_map(|(_, packed)| match packed {
            Packed::Plain(plain) => Some(&**plain),
            Packed::Whole(_) => None,
        })
    };
    let incarnations = Incarnations::of(plain());
    let mut out = vec![FORMAT];
    put_len(&mut out, records.len());
    incarnations.write(&mut out);
    let mut log = DotWriter::begin(plain(), &mut out);
    let mut keys = KeyWriter::default();
    for (key, packed) in &records {
        keys.write(key, packed, &incarnations, &mut out);
    }
    for place in by_dot(&records, &incarnations) {
        if let Some((_, Packed::Plain(plain))) = records.get(place) {
            log.write(plain, &mut out);
        }
    }
    Bytes::from(out)
}

/// Decodes a page that `encode_page` produced.
pub(super) fn unpack(bytes: &[u8]) -> Result<Records, RecordError> {
    let mut reader = Reader::new(bytes);
    let found = reader.byte()?;
    if found != FORMAT {
        return Err(RecordError::Format {
            found,
            known: FORMAT,
        });
    }
    let count = usize::try_from(reader.varint()?).unwrap_or(usize::MAX);
    if count > MIRROR_PAGE_VISITS {
        return Err(RecordError::body(format!(
            "too many records in one batch of mirror data: {count}"
        )));
    }
    let incarnations = Incarnations::read(&mut reader)?;
    let mut log = DotReader::begin(&mut reader)?;
    let mut keys = KeyReader::default();
    let (mut records, mut size) = (Vec::new(), 0_usize);
    for _ in 0..count {
        if size >= MIRROR_PAGE_BYTES {
            return Err(RecordError::body(
                "a batch of mirror data exceeds the size limit",
            ));
        }
        let (key, packed) = keys.read(&mut reader, &incarnations)?;
        size = size
            .saturating_add(key.len())
            .saturating_add(packed.payload_bytes());
        records.push((key, packed));
    }
    for place in by_dot(&records, &incarnations) {
        if let Some((_, Packed::Plain(plain))) = records.get_mut(place) {
            log.read(plain, &mut reader)?;
        }
    }
    if reader.left() > 0 {
        return Err(RecordError::body(format!(
            "{} unexpected trailing bytes",
            reader.left()
        )));
    }
    Ok(records
        .into_iter()
        .map(|(key, packed)| (key, packed.record()))
        .collect())
}

impl Packed {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Plain(plain) => plain.content.value().map_or(0, Bytes::len),
            Self::Whole(record) => record.len(),
        }
    }

    fn record(self) -> Bytes {
        match self {
            Self::Plain(plain) => plain.record(),
            Self::Whole(record) => record,
        }
    }
}

#[cfg(test)]
mod tests;
