//! Garbage collection (GC) of the value log: moves the live values out of mostly dead files, and
//! deletes those files.
//!
//! ```text
//! 1. stop new records from pointing to the file, and wait for in-flight writes
//! 2. for the records that have ever pointed to the file, a chunk at a time:
//!      read those that still point to it -> append their values to the active file -> fsync
//!      -> rewrite each record, unless it has changed in the meantime
//! 3. fsync, so that no record that points to the file can reappear after a crash
//! 4. delete the file, in a later call if a reader still has it pinned
//! ```
//!
//! After a crash, the file is simply collected again. The live data of a file is estimated from a
//! sample of the records that have pointed to it. The estimate only selects the file: every such
//! record is checked before the file is deleted.
//!
//! A damaged value cannot be copied. The other values are moved out, but the file stays, and GC
//! skips it until the records that refer to the damage are replaced or deleted.
//!
//! This module starts no thread. The owner of the engine calls [`ValueLogEngine::collect_garbage`]
//! periodically.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use az::SaturatingAs;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::pointer::{self, ExternalValue, ValuePointer};
use super::{ValueLogEngine, back_references};
use crate::{Batch, Durability, Read, StorageError};

/// How many of the newest full value files are collected only when they contain no live data. Log
/// entries, which are soon deleted, still point to many of their values, so copying those values
/// would be wasted work.
const YOUNG_FILES: usize = 3;

/// The target bound on the ratio of total file size to live data, not counting a few of the newest
/// files. A tighter bound would cause values to be copied more often.
const SPACE_AMPLIFICATION_MAX: u64 = 2;

/// The maximum number of records that are sampled to estimate the live data of a file.
const SAMPLE_RECORDS_MAX: usize = 256;

/// The number of records whose values GC moves to another file at a time. Concurrent writes to
/// these records are not blocked.
const RELOCATE_CHUNK_RECORDS: usize = 64;

/// The maximum number of damaged records that one GC call reads again to see whether they were
/// repaired. Each record can hold megabytes.
const RECHECK_RECORDS_MAX: usize = 32;

/// An estimate is outdated once the log has grown by one part in this many since it was made. That
/// bounds the share of garbage that GC does not know of, whatever the size of the log.
const OUTDATED_GROWTH_DIVISOR: usize = 8;

/// The maximum number of outdated estimates that one GC call renews. They share the cost of listing the
/// files.
const ESTIMATES_PER_STEP_MAX: usize = 16;

/// The maximum number of released files that one GC call deletes, so that fsyncs get the disk between
/// calls. A call makes only one file obsolete, so deletion always catches up.
const DELETIONS_PER_STEP_MAX: usize = 4;

/// An estimate of the live data in one value file.
#[derive(Clone, Copy, Debug, Default)]
struct LiveDataEstimate {
    live_bytes: u64,
    /// The number of writes that the engine had received when the estimate was made.
    write_count: u64,
    /// The number of the newest full file at that time.
    newest_file: u32,
}

/// The latest estimate of the live data in each value file that no longer receives values, by file
/// number.
#[derive(Debug, Default)]
pub(super) struct GcEstimates {
    files: Mutex<BTreeMap<u32, LiveDataEstimate>>,
}

impl ValueLogEngine {
    /// Runs one GC step, and returns `true` if there may be more work.
    ///
    /// The step renews the oldest estimate of a file's live data and further outdated ones, and then
    /// collects the file with the least live data if a collection is due. With `is_low_on_space`, a
    /// collection is due whenever it frees space. `pause` is called between chunks of work.
    ///
    /// # Errors
    /// Returns disk errors. Work that was completed before the error remains valid.
    pub fn collect_garbage(
        &self,
        is_low_on_space: bool,
        pause: &mut dyn FnMut(),
    ) -> Result<bool, StorageError> {
        self.check_failed()?;
        // This comes first, because the other steps can fail for lack of space.
        let has_deleted = self.files.delete_unpinned(DELETIONS_PER_STEP_MAX) > 0;

        self.recheck_damage()?;
        let mut sealed = self.files.list_sealed()?;
        sealed.retain(|(file, _)| !self.damage.has_file(*file));
        let numbers: BTreeSet<u32> = sealed.iter().map(|(file, _)| *file).collect();
        self.lock_estimates()
            .retain(|number, _| numbers.contains(number));

        let has_estimated = self.refresh_oldest_estimate(&sealed)?;
        for _ in 1..ESTIMATES_PER_STEP_MAX {
            if !self.has_outdated_estimate(&numbers) || !self.refresh_oldest_estimate(&sealed)? {
                break;
            }
        }

        let victim = self.pick_file_to_collect(&sealed, is_low_on_space);
        if let Some(number) = victim {
            // If the file stays, it counts as fully live until its next estimate, so that the other
            // files are collected first.
            self.lock_estimates().entry(number).or_default().live_bytes = u64::MAX;
            let _collecting = self.collecting.lock();
            self.collect_file(number, pause)?;
        }
        let needs_estimates = is_low_on_space || self.has_outdated_estimate(&numbers);
        Ok(has_deleted || victim.is_some() || (needs_estimates && has_estimated))
    }

    /// Returns whether one of the `sealed` files has no estimate, or an outdated one.
    fn has_outdated_estimate(&self, sealed: &BTreeSet<u32>) -> bool {
        let growth_max = (sealed.len() / OUTDATED_GROWTH_DIVISOR).saturating_as::<u32>();
        let newest = sealed.last().copied().unwrap_or(0);
        let estimates = self.lock_estimates();
        sealed.iter().any(|file| {
            let estimate = estimates.get(file);
            estimate.is_none_or(|estimate| newest.saturating_sub(estimate.newest_file) > growth_max)
        })
    }

    /// Reads some of the records that are listed as damaged again, and removes those that are now
    /// readable or deleted from the list.
    fn recheck_damage(&self) -> Result<(), StorageError> {
        for key in self.damage.next_keys(RECHECK_RECORDS_MAX) {
            match self.get(&key) {
                Ok(_) => self.damage.remove(&key),
                Err(StorageError::Corruption { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Estimates the live data of the file whose estimate is oldest, among the `sealed` files
    /// (those that no longer receive values). Returns `false` if nothing has been written since all
    /// of them were estimated.
    fn refresh_oldest_estimate(&self, sealed: &[(u32, u64)]) -> Result<bool, StorageError> {
        let write_count = self.write_count.load(Ordering::Relaxed);
        let estimates = self.lock_estimates();
        let estimated_at =
            |(file, _): &&(u32, u64)| estimates.get(file).map(|estimates| estimates.write_count);
        let oldest = sealed.iter().min_by_key(estimated_at).copied();
        let oldest = oldest.filter(|file| estimated_at(&file) != Some(write_count));
        drop(estimates);
        if let Some((file, bytes)) = oldest {
            // A file whose back references are unreadable must not block the estimates of the other
            // files.
            let estimated = self.estimate_live_bytes(file);
            let live_bytes = *estimated.as_ref().unwrap_or(&bytes);
            let estimate = LiveDataEstimate {
                live_bytes,
                write_count,
                newest_file: sealed.iter().map(|(file, _)| *file).max().unwrap_or(0),
            };
            self.lock_estimates().insert(file, estimate);
            estimated?;
        }
        Ok(oldest.is_some())
    }

    fn lock_estimates(&self) -> MutexGuard<'_, BTreeMap<u32, LiveDataEstimate>> {
        let files = &self.gc_estimates.files;
        files.lock()
    }

    /// Returns the file that is most worth collecting, or `None` if no file is worth it.
    fn pick_file_to_collect(&self, sealed: &[(u32, u64)], is_low_on_space: bool) -> Option<u32> {
        let estimates = self.lock_estimates();
        let live_bytes = |(file, bytes): &(u32, u64)| match estimates.get(file) {
            Some(estimate) => estimate.live_bytes.min(*bytes),
            None => *bytes,
        };
        if let Some((dead, _)) = sealed.iter().find(|file| live_bytes(file) == 0) {
            return Some(*dead);
        }
        let sealed = sealed.get(..sealed.len().saturating_sub(YOUNG_FILES))?;
        let total_bytes: u64 = sealed.iter().map(|(_, bytes)| bytes).sum();
        let total_live: u64 = sealed.iter().map(live_bytes).sum();
        let is_due = total_bytes > total_live.saturating_mul(SPACE_AMPLIFICATION_MAX);
        let live_ratio =
            |file: &&(u32, u64)| live_bytes(file).saturating_mul(1 << 20) / file.1.max(1);
        let emptiest = sealed.iter().min_by_key(live_ratio)?;
        let is_worth_it = is_due || is_low_on_space;
        (is_worth_it && live_bytes(emptiest) < emptiest.1 / 8 * 7).then_some(emptiest.0)
    }

    /// Estimates how many bytes of `file` are still referenced, from a sample of the records that
    /// have ever pointed to it.
    fn estimate_live_bytes(&self, file: u32) -> Result<u64, StorageError> {
        let referencing = self.referencing_keys(file)?;
        let step = referencing.len().div_ceil(SAMPLE_RECORDS_MAX).max(1);
        let mut bytes = 0;
        for key in referencing.iter().step_by(step) {
            let (_, externals) = self.read_values_in_file(key, file)?;
            bytes += externals
                .iter()
                .map(|external| u64::from(external.pointer.len))
                .sum::<u64>();
        }
        Ok(bytes.saturating_mul(step.saturating_as::<u64>()))
    }

    /// Reads the stored record of `key`, and returns it with the locations of its values in `file`.
    /// The record is `None` if it does not exist or is stored without pointers to value files.
    pub(super) fn read_values_in_file(
        &self,
        key: &[u8],
        file: u32,
    ) -> Result<(Option<Bytes>, Vec<ExternalValue>), StorageError> {
        let record = self.records.get(key)?;
        let Some(record) = record.filter(|record| pointer::has_header(record)) else {
            return Ok((None, Vec::new()));
        };
        let (mut externals, _) = pointer::decode(&record)?;
        externals.retain(|external| external.pointer.file == file);
        Ok((Some(record), externals))
    }

    pub(super) fn collect_file(
        &self,
        file: u32,
        pause: &mut dyn FnMut(),
    ) -> Result<(), StorageError> {
        // A write adds its values to the dedup cache only after their fsync. Wait for in-flight
        // writes first, so that none of them adds an entry for this file after the eviction.
        self.relocation.wait_for_writes();
        self.files.evict_from_dedup(file);
        self.relocation.wait_for_writes();
        let referencing: Vec<Bytes> = self.referencing_keys(file)?.into_iter().collect();
        let mut relocated = BTreeMap::new();
        for keys in referencing.chunks(RELOCATE_CHUNK_RECORDS) {
            self.relocation.begin_relocation(keys.iter().cloned());
            let records = self.relocate_values(keys, file, &mut relocated);
            self.rewrite_records(records?)?;
            pause();
        }
        if relocated.values().any(Option::is_none) {
            return Ok(());
        }
        self.records.write(&Batch::new(), Durability::Synced)?;
        self.delete_back_refs(file)?;
        self.files.mark_obsolete(file);
        self.files.delete_unpinned(1);
        self.lock_estimates().remove(&file);
        Ok(())
    }

    /// Copies the values that the records of `keys` have in `file` to the newest value file, and
    /// returns those records with updated pointers.
    ///
    /// `relocated` maps the old pointer of each value that was already handled to its new pointer,
    /// or to `None` if the value is damaged and stays where it is.
    fn relocate_values(
        &self,
        keys: &[Bytes],
        file: u32,
        relocated: &mut BTreeMap<ValuePointer, Option<ValuePointer>>,
    ) -> Result<Vec<(Bytes, Bytes, Vec<ExternalValue>)>, StorageError> {
        let mut records = Vec::new();
        let mut appended = Vec::new();
        for key in keys {
            let (Some(record), externals) = self.read_values_in_file(key, file)? else {
                continue;
            };
            for external in &externals {
                match relocated.entry(external.pointer) {
                    Entry::Vacant(entry) => {
                        appended.extend(*entry.insert(self.copy_value(key, external.pointer)?));
                    }
                    // Reading this record adds it to the damage list too. The record that first hit
                    // the damage may be a Raft log entry, and this one the key's version.
                    Entry::Occupied(entry) if entry.get().is_none() => {
                        self.get_partial(key)?;
                    }
                    Entry::Occupied(_) => {}
                }
            }
            if !externals.is_empty() {
                records.push((key.clone(), record));
            }
        }
        self.sync_values(&appended)?;
        let rewritten = records.into_iter().map(|(key, record)| {
            let (mut externals, inline_bytes) = pointer::decode(&record)?;
            // Values that did not move already have back references.
            let mut moved_values = Vec::new();
            for external in &mut externals {
                if let Some(Some(pointer)) = relocated.get(&external.pointer) {
                    external.pointer = *pointer;
                    moved_values.push(*external);
                }
            }
            Ok((key, pointer::encode(&externals, inline_bytes), moved_values))
        });
        rewritten.collect()
    }

    /// Copies a value of the record `key` to the end of the newest value file, and returns its new
    /// pointer. If the value is damaged, lists the record as damaged and returns `None`.
    fn copy_value(
        &self,
        key: &[u8],
        from: ValuePointer,
    ) -> Result<Option<ValuePointer>, StorageError> {
        let value = match self.files.load_value(from) {
            Ok(value) => value,
            Err(error @ StorageError::Corruption { .. }) => {
                self.damage.add(key, from.file, &error);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let pointers = self.files.append(&[(from.checksum, &value)])?;
        let pointer = pointers.first().copied().ok_or(StorageError::Poisoned)?;
        Ok(Some(pointer))
    }

    fn rewrite_records(
        &self,
        records: Vec<(Bytes, Bytes, Vec<ExternalValue>)>,
    ) -> Result<(), StorageError> {
        self.relocation.finish_relocation(|unchanged| {
            let (mut batch, mut keys_by_file) = (Batch::new(), back_references::KeysByFile::new());
            for (key, record, externals) in records {
                // A purge finds even the copy of a value that was deleted meanwhile.
                back_references::add_record(&mut keys_by_file, &key, &externals);
                if unchanged.contains(&key) {
                    batch.put(key, record);
                }
            }
            self.back_refs.add_to_batch(keys_by_file, &mut batch);
            self.records.write(&batch, Durability::Buffered)
        })
    }
}
