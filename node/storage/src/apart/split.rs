//! The write path of the value log: moves the large values of a batch to value files, and replaces
//! them by pointers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::place::{self, PARTS_MAX, Part, Place};
use super::{ApartEngine, DamagedValue, owners};
use crate::{Batch, Durability, Op, StorageError};

/// A large value within a record.
struct Value {
    range: Range<usize>,
    checksum: u32,
    /// The location of the value in a value file, or `None` if the value is still inline.
    place: Option<Place>,
}

/// A record that may need a pointer header, with its index in the batch and its large values.
struct Large<'a> {
    op: usize,
    record: &'a Bytes,
    values: Vec<Value>,
}

impl<'a> Large<'a> {
    /// Returns the checksum and the bytes of one of the record's values.
    fn content(&self, value: &Value) -> (u32, &'a [u8]) {
        let bytes = self.record.get(value.range.clone());
        (value.checksum, bytes.unwrap_or_default())
    }

    fn parts(&self) -> Vec<Part> {
        let part = |value: &Value| {
            let start = u32::try_from(value.range.start).ok()?;
            value.place.map(|place| Part { start, place })
        };
        self.values.iter().filter_map(part).collect()
    }
}

/// Returns a copy of the batch in which the damaged values of partial records are restored if they
/// are readable again. Returns `None` if the batch has no partial record.
pub(super) fn with_restored_values(batch: &Batch) -> Option<Batch> {
    if !batch.iter().any(|op| matches!(op, Op::PutPartial { .. })) {
        return None;
    }
    let mut restored = Batch::with_capacity(batch.len());
    for op in batch {
        let Op::PutPartial { key, record } = op else {
            restored.push(op.clone());
            continue;
        };
        let (key, record) = (key.clone(), Box::new(record.with_restored_values()));
        if record.damaged.is_empty() {
            restored.put(key, record.bytes);
        } else {
            restored.push(Op::PutPartial { key, record });
        }
    }
    Some(restored)
}

/// Returns the key, the record and the damaged values of a put, or `None` for a delete.
fn as_put(op: &Op) -> Option<(&Bytes, &Bytes, &[DamagedValue])> {
    match op {
        Op::Put { key, value } => Some((key, value, &[])),
        Op::PutPartial { key, record } => Some((key, &record.bytes, &record.damaged)),
        Op::Delete { .. } | Op::DeleteRange { .. } => None,
    }
}

impl ApartEngine {
    /// Returns the records of a batch that have large or damaged values, or that begin with the
    /// marker byte of a pointer header.
    fn large<'a>(&self, batch: &'a Batch) -> Vec<Large<'a>> {
        let may_name = self.may_name.load(Ordering::Acquire);
        let mut found = Vec::new();
        for (op, change) in batch.iter().enumerate() {
            let Some((key, record, damaged)) = as_put(change) else {
                continue;
            };
            let mut values = Vec::new();
            if record.len() >= self.options.value_bytes_min && may_name {
                let bytes_min = self.options.value_bytes_min;
                (self.options.locate)(key, record, bytes_min, &mut |range| {
                    let is_stand_in = damaged.iter().any(|value| value.range() == range);
                    if values.len() < PARTS_MAX && !is_stand_in {
                        values.push(self.value(record, range));
                    }
                });
            }
            if !values.is_empty() || !damaged.is_empty() || place::is_marked(record) {
                found.push(Large { op, record, values });
            }
        }
        found
    }

    /// Computes the checksum of the value at `range`, and looks for a recently written copy of it.
    fn value(&self, record: &[u8], range: Range<usize>) -> Value {
        let bytes = record.get(range.clone()).unwrap_or_default();
        let checksum = crc32c::crc32c(bytes);
        Value {
            range,
            checksum,
            place: self.files.find(bytes, checksum),
        }
    }

    /// Appends and syncs the values that are not in a value file yet, if their total size justifies
    /// an extra fsync. Equal values are written only once.
    fn bring(&self, large: &mut [Large<'_>]) -> Result<(), StorageError> {
        let mut new = BTreeMap::new();
        for record in &*large {
            let unknown = record.values.iter().filter(|value| value.place.is_none());
            new.extend(unknown.map(|value| (record.content(value), None)));
        }
        let bytes: usize = new.keys().map(|(_, value)| value.len()).sum();
        let least = match new.len() {
            0 => return Ok(()),
            1 => self.options.alone_bytes_min,
            _ => self.options.write_bytes_min,
        };
        if bytes < least {
            return Ok(());
        }
        let values: Vec<(u32, &[u8])> = new.keys().copied().collect();
        let places = self.files.append(&values)?;
        if !self.options.planted.early_record.is_on() {
            self.sync(&places)?;
        }
        for (place, written) in new.values_mut().zip(places) {
            *place = Some(written);
        }
        for record in large {
            let mut values = std::mem::take(&mut record.values);
            for value in &mut values {
                value.place = value.place.or_else(|| *new.get(&record.content(value))?);
            }
            record.values = values;
        }
        Ok(())
    }

    /// Makes appended values durable. A failure poisons the engine, because the contents of the
    /// file are then unknown.
    pub(super) fn sync(&self, places: &[Place]) -> Result<(), StorageError> {
        let synced = self.files.sync(places);
        if synced.is_err() {
            self.has_failed.store(true, Ordering::Release);
        }
        synced
    }

    /// Returns a copy of the batch in which large values are replaced by pointers, or `None` if the
    /// batch needs no change.
    pub(super) fn split(
        &self,
        batch: &Batch,
        durability: Durability,
    ) -> Result<Option<Batch>, StorageError> {
        let mut large = self.large(batch);
        if large.is_empty() {
            return Ok(None);
        }
        if durability == Durability::Synced {
            self.bring(&mut large)?;
        }
        let mut split = Batch::with_capacity(batch.len() + 1);
        let (mut large, mut named) = (large.into_iter().peekable(), BTreeMap::new());
        for (op, change) in batch.iter().enumerate() {
            let large = large.next_if(|large| large.op == op);
            let mut parts = large.as_ref().map(Large::parts).unwrap_or_default();
            let put = as_put(change).filter(|(_, record, damaged)| {
                !parts.is_empty() || !damaged.is_empty() || place::is_marked(record)
            });
            let Some((key, record, damaged)) = put else {
                split.push(change.clone());
                continue;
            };
            if named.is_empty() || !self.options.planted.forgets_owners.is_on() {
                owners::note(&mut named, key, &parts);
            }
            // Damaged values need no new back reference, because their files already have one for
            // this key.
            parts.extend(damaged.iter().map(|value| value.part));
            parts.sort_unstable_by_key(|part| part.start);
            split.put(key.clone(), place::without(record, &parts));
        }
        self.owners.put(named, &mut split);
        Ok(Some(split))
    }
}
