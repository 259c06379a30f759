//! The write path of the value log: moves the large values of a batch to value files, and replaces
//! them by pointers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::pointer::{self, EXTERNAL_VALUES_MAX, ExternalValue, ValuePointer};
use super::{DamagedValue, ValueLogEngine, back_references};
use crate::{Batch, Durability, LOG_FAMILY_FIRST, Op, StorageError};

/// From this number of values, a long-lived record is *crowded*: every write to its key would copy them all.
pub(super) const CROWDED_VALUES_MIN: usize = 4;

/// The size from which a value of a crowded record is worth a pointer and a read of its own.
const CROWDED_VALUE_BYTES_MIN: usize = 512;

/// A value within a record that is large enough to be stored in a value file.
struct LargeValue {
    range: Range<usize>,
    checksum: u32,
    /// The location of the value in a value file, or `None` if the value is still inline.
    pointer: Option<ValuePointer>,
}

/// A record that may have to be stored with pointers into value files, with its index in the batch
/// and its large values.
struct LargeRecord<'a> {
    op_index: usize,
    record: &'a Bytes,
    values: Vec<LargeValue>,
    is_crowded: bool,
}

impl<'a> LargeRecord<'a> {
    /// Returns the checksum and the bytes of one of the record's values.
    fn content(&self, value: &LargeValue) -> (u32, &'a [u8]) {
        let bytes = self.record.get(value.range.clone());
        (value.checksum, bytes.unwrap_or_default())
    }

    /// Returns whether the record is crowded with at least `bytes_min` of values that are in no file.
    fn needs_spill(&self, bytes_min: usize) -> bool {
        let inline = self.values.iter().filter(|value| value.pointer.is_none());
        self.is_crowded
            && inline.clone().count() >= CROWDED_VALUES_MIN
            && inline.map(|value| value.range.len()).sum::<usize>() >= bytes_min
    }

    fn external_values(&self) -> Vec<ExternalValue> {
        let to_external = |value: &LargeValue| {
            let start = u32::try_from(value.range.start).ok()?;
            value
                .pointer
                .map(|pointer| ExternalValue { start, pointer })
        };
        self.values.iter().filter_map(to_external).collect()
    }
}

/// Returns a copy of the batch in which damaged values that are readable again replace their
/// placeholder bytes. Returns `None` if the batch writes no partial record (a record with such
/// placeholders).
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

impl ValueLogEngine {
    /// Returns the records of a batch that may need a header of pointers into value files: those
    /// with large or damaged values, and those whose first byte would be mistaken for such a
    /// header.
    fn find_large_records<'a>(&self, batch: &'a Batch) -> Vec<LargeRecord<'a>> {
        let is_enabled = self.is_enabled.load(Ordering::Acquire);
        let mut found = Vec::new();
        for (op_index, change) in batch.iter().enumerate() {
            let Some((key, record, damaged)) = as_put(change) else {
                continue;
            };

            let mut ranges = Vec::new();
            let bytes_min = self.options.value_bytes_min;
            let may_be_crowded =
                record.len() >= self.spill_bytes_min() && key.first() < Some(&LOG_FAMILY_FIRST);
            if record.len() >= bytes_min && is_enabled {
                let located_min = if may_be_crowded {
                    bytes_min.min(CROWDED_VALUE_BYTES_MIN)
                } else {
                    bytes_min
                };
                (self.options.locate)(key, record, located_min, &mut |range| ranges.push(range));
            }

            let is_crowded = may_be_crowded && ranges.len() >= CROWDED_VALUES_MIN;
            ranges.retain(|range| {
                (is_crowded || range.len() >= bytes_min)
                    && !damaged.iter().any(|value| value.range() == *range)
            });
            let ranges = ranges.into_iter().take(EXTERNAL_VALUES_MAX);
            let values: Vec<_> = ranges
                .map(|range| self.look_up_value(record, range))
                .collect();
            if !values.is_empty() || !damaged.is_empty() || pointer::has_header(record) {
                found.push(LargeRecord {
                    op_index,
                    record,
                    values,
                    is_crowded,
                });
            }
        }
        found
    }

    /// Returns the size from which the inline values of a crowded record justify an fsync. It is lower than
    /// for other values, which are written only once.
    const fn spill_bytes_min(&self) -> usize {
        self.options.write_bytes_min / 2
    }

    /// Computes the checksum of the value at `range`, and looks for a recently written copy of it.
    fn look_up_value(&self, record: &[u8], range: Range<usize>) -> LargeValue {
        let bytes = record.get(range.clone()).unwrap_or_default();
        let checksum = crc32c::crc32c(bytes);
        LargeValue {
            range,
            checksum,
            pointer: self.files.find_duplicate(bytes, checksum),
        }
    }

    /// Appends and syncs the values that are not in a value file yet, if their total size justifies
    /// an extra fsync. Equal values are written only once, but each counts toward that size, because the
    /// WAL would store every copy.
    fn store_new_values(
        &self,
        large: &mut [LargeRecord<'_>],
        durability: Durability,
    ) -> Result<(), StorageError> {
        let must_spill = large
            .iter()
            .any(|record| record.needs_spill(self.spill_bytes_min()));
        if durability == Durability::Buffered && !must_spill {
            return Ok(());
        }

        let (mut new_values, mut bytes) = (BTreeMap::new(), 0);
        for record in &*large {
            for value in record.values.iter().filter(|value| value.pointer.is_none()) {
                new_values.insert(record.content(value), None);
                bytes += value.range.len();
            }
        }
        let bytes_min = match new_values.len() {
            0 => return Ok(()),
            1 => self.options.single_value_bytes_min,
            _ => self.options.write_bytes_min,
        };
        if bytes < bytes_min && !must_spill {
            return Ok(());
        }
        let values: Vec<(u32, &[u8])> = new_values.keys().copied().collect();
        let pointers = self.files.append(&values)?;
        if !self.options.injected_bugs.record_before_value.is_on() {
            self.sync_values(&pointers)?;
        }
        for (pointer, written) in new_values.values_mut().zip(pointers) {
            *pointer = Some(written);
        }
        for record in large {
            let mut values = std::mem::take(&mut record.values);
            for value in &mut values {
                value.pointer = value
                    .pointer
                    .or_else(|| *new_values.get(&record.content(value))?);
            }
            record.values = values;
        }
        Ok(())
    }

    /// Makes appended values durable. After a failure the engine rejects all operations, because
    /// the contents of the file are then unknown.
    pub(super) fn sync_values(&self, pointers: &[ValuePointer]) -> Result<(), StorageError> {
        let result = self.files.sync(pointers);
        if result.is_err() {
            self.has_failed.store(true, Ordering::Release);
        }
        result
    }

    /// Returns a copy of the batch in which large values are replaced by pointers into value files,
    /// or `None` if the batch needs no change.
    pub(super) fn separate_values(
        &self,
        batch: &Batch,
        durability: Durability,
    ) -> Result<Option<Batch>, StorageError> {
        let mut large = self.find_large_records(batch);
        if large.is_empty() {
            return Ok(None);
        }
        self.store_new_values(&mut large, durability)?;

        let mut separated = Batch::with_capacity(batch.len() + 1);
        let (mut large, mut keys_by_file) = (large.into_iter().peekable(), BTreeMap::new());
        for (op_index, change) in batch.iter().enumerate() {
            let large = large.next_if(|large| large.op_index == op_index);
            let mut externals = large
                .as_ref()
                .map(LargeRecord::external_values)
                .unwrap_or_default();
            let put = as_put(change).filter(|(_, record, damaged)| {
                !externals.is_empty() || !damaged.is_empty() || pointer::has_header(record)
            });
            let Some((key, record, damaged)) = put else {
                separated.push(change.clone());
                continue;
            };
            if keys_by_file.is_empty() || !self.options.injected_bugs.skip_back_refs.is_on() {
                back_references::add_record(&mut keys_by_file, key, &externals);
            }
            // Damaged values need no new back reference, because their files already have one for
            // this key.
            externals.extend(damaged.iter().map(|value| value.external));
            externals.sort_unstable_by_key(|external| external.start);
            separated.put(key.clone(), pointer::strip_values(record, &externals));
        }
        self.back_refs.add_to_batch(keys_by_file, &mut separated);
        Ok(Some(separated))
    }
}
