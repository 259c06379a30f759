//! Estimates how much of the value log belongs to a key range, from a sample of the value files and
//! of the records that point to them.

use bytes::Bytes;

use super::ValueLogEngine;
use crate::StorageError;

/// The maximum number of value files whose back references one estimate reads.
const SAMPLE_FILES_MAX: usize = 32;

/// The maximum number of records that are read per sampled file and key range.
const SAMPLE_RECORDS_MAX: usize = 32;

impl ValueLogEngine {
    /// Estimates the size of the live values to which the records in each of `ranges` point.
    pub(super) fn estimate_value_bytes(
        &self,
        ranges: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<Vec<u64>, StorageError> {
        let files: Vec<u32> = self.files.pin().keys().copied().collect();
        let mut totals = vec![0; ranges.len()];

        for (file, weight) in sample(&files, SAMPLE_FILES_MAX) {
            let keys: Vec<Bytes> = self.referencing_keys(*file)?.into_iter().collect();
            let position = |bound: &[u8]| keys.partition_point(|key| key.as_ref() < bound);
            for (total, (from, to)) in totals.iter_mut().zip(ranges) {
                let in_range = keys.get(position(from)..position(to)).unwrap_or_default();
                *total += weight * self.estimate_in_file(in_range, *file)?;
            }
        }
        Ok(totals)
    }

    fn estimate_in_file(&self, keys: &[Bytes], file: u32) -> Result<u64, StorageError> {
        let mut bytes = 0;
        for (key, weight) in sample(keys, SAMPLE_RECORDS_MAX) {
            let (_, values) = self.read_values_in_file(key, file)?;
            bytes += weight
                * values
                    .iter()
                    .map(|value| u64::from(value.pointer.len))
                    .sum::<u64>();
        }
        Ok(bytes)
    }
}

/// Returns at most `count` evenly spaced items, each with the number of items that it represents.
fn sample<T>(items: &[T], count: usize) -> impl Iterator<Item = (&T, u64)> {
    let chunks = items.chunks(items.len().div_ceil(count).max(1));
    chunks.filter_map(|chunk| Some((chunk.first()?, chunk.len() as u64)))
}
