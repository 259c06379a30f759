//! Garbage collection (GC) of the value log: moves the live values out of mostly dead files, and
//! deletes those files.
//!
//! ```text
//! 1. stop new records from pointing to the file, and wait for in-flight writes
//! 2. for the records that have ever pointed to the file, a chunk at a time:
//!      read those that still point to it -> append their values to the active file -> fsync
//!      -> rewrite each record, unless it has changed in the meantime
//! 3. fsync, so that no record that points to the file can reappear after a crash
//! 4. delete the file once its last reader has released it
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

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::place::{self, Part, Place};
use super::{ApartEngine, owners};
use crate::{Batch, Durability, Read, StorageError};

/// The number of newest sealed files that are collected only when they contain no live data. Logs
/// still point to many of their values, so copying those values would be wasted work.
const NEW_FILES: usize = 3;

/// The target bound on the ratio of total file size to live data, not counting a few of the newest
/// files. A lower bound would cause values to be copied more often.
const ROOM_FACTOR: u64 = 2;

/// The maximum number of records that are sampled to estimate the live data of a file.
const ASKED: usize = 256;

/// The number of records that are relocated at a time. Concurrent writes to these records are not
/// blocked.
const MOVED: usize = 64;

/// The maximum number of damaged records that one GC call reads again. Each record can hold
/// megabytes.
const RECHECKED: usize = 32;

/// An estimate of the live data in one value file.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    alive_bytes: u64,
    /// The engine's write count when the estimate was made.
    writes: u64,
}

/// The latest live-data estimate of each sealed value file, by file number.
#[derive(Debug, Default)]
pub(super) struct Collected {
    files: Mutex<BTreeMap<u32, Estimate>>,
}

impl ApartEngine {
    /// Runs one GC step, and returns `true` if there may be more work.
    ///
    /// The step refreshes the oldest estimate, and then collects the file with the least live data
    /// if a collection is due. With `is_low_on_space`, a collection is due whenever it frees space.
    /// `pause` is called between chunks of work.
    ///
    /// # Errors
    /// Returns disk errors. Work that was completed before the error remains valid.
    pub fn collect(&self, is_short: bool, rest: &mut dyn FnMut()) -> Result<bool, StorageError> {
        self.check_failed()?;
        self.recheck_damage()?;
        let mut full = self.files.full()?;
        full.retain(|(file, _)| !self.damage.has_file(*file));
        let has_looked = self.estimate_one(&full)?;
        let victim = self.victim(&full, is_short);
        if let Some(number) = victim {
            // If the file stays, it counts as fully live until its next estimate, so that the other
            // files are collected first.
            self.known().entry(number).or_default().alive_bytes = u64::MAX;
            self.empty(number, rest)?;
        }
        Ok(victim.is_some() || (is_short && has_looked))
    }

    /// Removes the records that are now readable or deleted from the damage list.
    fn recheck_damage(&self) -> Result<(), StorageError> {
        for key in self.damage.next_keys(RECHECKED) {
            match self.get(&key) {
                Ok(_) => self.damage.remove(&key),
                Err(StorageError::Corruption { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Refreshes the oldest estimate among the `sealed` files. Returns `false` if nothing has been
    /// written since all of them were estimated.
    fn estimate_one(&self, full: &[(u32, u64)]) -> Result<bool, StorageError> {
        let writes = self.writes.load(Ordering::Relaxed);
        let mut known = self.known();
        known.retain(|number, _| full.iter().any(|(file, _)| file == number));
        let since = |(file, _): &&(u32, u64)| known.get(file).map(|known| known.writes);
        let oldest = full.iter().min_by_key(since).copied();
        let oldest = oldest.filter(|file| since(&file) != Some(writes));
        drop(known);
        if let Some((file, bytes)) = oldest {
            // A file whose back references are unreadable must not block the estimates of the other
            // files.
            let estimated = self.estimate(file);
            let alive_bytes = *estimated.as_ref().unwrap_or(&bytes);
            let estimate = Estimate {
                alive_bytes,
                writes,
            };
            self.known().insert(file, estimate);
            estimated?;
        }
        Ok(oldest.is_some())
    }

    fn known(&self) -> std::sync::MutexGuard<'_, BTreeMap<u32, Estimate>> {
        let files = &self.collected.files;
        files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the file that is most worth collecting, or `None` if no file is worth it.
    fn victim(&self, full: &[(u32, u64)], is_short: bool) -> Option<u32> {
        let known = self.known();
        let alive = |(file, bytes): &(u32, u64)| match known.get(file) {
            Some(estimate) => estimate.alive_bytes.min(*bytes),
            None => *bytes,
        };
        if let Some((dead, _)) = full.iter().find(|file| alive(file) == 0) {
            return Some(*dead);
        }
        let full = full.get(..full.len().saturating_sub(NEW_FILES))?;
        let all: u64 = full.iter().map(|(_, bytes)| bytes).sum();
        let all_alive: u64 = full.iter().map(alive).sum();
        let is_due = all > all_alive.saturating_mul(ROOM_FACTOR);
        let part_alive = |file: &&(u32, u64)| alive(file).saturating_mul(1 << 20) / file.1.max(1);
        let least = full.iter().min_by_key(part_alive)?;
        let is_worth_it = is_due || is_short;
        (is_worth_it && alive(least) < least.1 / 8 * 7).then_some(least.0)
    }

    /// Estimates how many bytes of `file` are still referenced, from a sample of its back
    /// references.
    fn estimate(&self, file: u32) -> Result<u64, StorageError> {
        let owners = self.owners(file)?;
        let step = owners.len().div_ceil(ASKED).max(1);
        let mut bytes = 0;
        for key in owners.iter().step_by(step) {
            let (_, parts) = self.named(key, file)?;
            bytes += parts
                .iter()
                .map(|part| u64::from(part.place.len))
                .sum::<u64>();
        }
        Ok(bytes.saturating_mul(u64::try_from(step).unwrap_or(u64::MAX)))
    }

    /// Reads the stored record of `key`, and returns it with those of its external values that are
    /// in `file`. The record is `None` if it does not exist or has no pointer header.
    pub(super) fn named(
        &self,
        key: &[u8],
        file: u32,
    ) -> Result<(Option<Bytes>, Vec<Part>), StorageError> {
        let record = self.records.get(key)?;
        let Some(record) = record.filter(|record| place::is_marked(record)) else {
            return Ok((None, Vec::new()));
        };
        let (mut parts, _) = place::parts(&record)?;
        parts.retain(|part| part.place.file == file);
        Ok((Some(record), parts))
    }

    fn empty(&self, file: u32, rest: &mut dyn FnMut()) -> Result<(), StorageError> {
        // A write adds its values to the dedup cache only after their fsync. Wait for in-flight
        // writes first, so that none of them adds an entry for this file after the eviction.
        self.moving.settle();
        self.files.forget(file);
        self.moving.settle();
        let owners: Vec<Bytes> = self.owners(file)?.into_iter().collect();
        let mut moved = BTreeMap::new();
        for keys in owners.chunks(MOVED) {
            self.moving.name(keys.iter().cloned());
            let records = self.moved(keys, file, &mut moved);
            self.write_again(records?)?;
            rest();
        }
        if moved.values().any(Option::is_none) {
            return Ok(());
        }
        self.records.write(&Batch::new(), Durability::Synced)?;
        self.drop_owners(file)?;
        self.files.remove(file);
        self.known().remove(&file);
        Ok(())
    }

    /// Copies the values that the records of `keys` have in `file` to the active file, and returns
    /// those records with updated pointers.
    ///
    /// `relocated` maps the old pointer of each value that was already handled to its new pointer,
    /// or to `None` if the value is damaged and stays where it is.
    fn moved(
        &self,
        keys: &[Bytes],
        file: u32,
        moved: &mut BTreeMap<Place, Option<Place>>,
    ) -> Result<Vec<(Bytes, Bytes, Vec<Part>)>, StorageError> {
        let mut records = Vec::new();
        let mut new = Vec::new();
        for key in keys {
            let (Some(record), parts) = self.named(key, file)? else {
                continue;
            };
            for part in &parts {
                match moved.entry(part.place) {
                    Entry::Vacant(entry) => new.extend(*entry.insert(self.copy(key, part.place)?)),
                    // Reading this record adds it to the damage list too. The record that first hit
                    // the damage may be a Raft log entry, and this one the key's version.
                    Entry::Occupied(entry) if entry.get().is_none() => {
                        self.get_partial(key)?;
                    }
                    Entry::Occupied(_) => {}
                }
            }
            if !parts.is_empty() {
                records.push((key.clone(), record));
            }
        }
        self.sync(&new)?;
        let again = records.into_iter().map(|(key, record)| {
            let (mut parts, rest) = place::parts(&record)?;
            // Values that did not move already have back references.
            let mut named = Vec::new();
            for part in &mut parts {
                if let Some(Some(place)) = moved.get(&part.place) {
                    part.place = *place;
                    named.push(*part);
                }
            }
            Ok((key, place::rejoined(&parts, rest), named))
        });
        again.collect()
    }

    /// Copies a value of the record `key` to the end of the active file, and returns its new
    /// pointer. If the value is damaged, adds the record to the damage list and returns `None`.
    fn copy(&self, key: &[u8], from: Place) -> Result<Option<Place>, StorageError> {
        let value = match self.files.value(from) {
            Ok(value) => value,
            Err(error @ StorageError::Corruption { .. }) => {
                self.damage.add(key, from.file, &error);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let places = self.files.append(&[(from.checksum, &value)])?;
        let place = places.first().copied().ok_or(StorageError::Poisoned)?;
        Ok(Some(place))
    }

    fn write_again(&self, records: Vec<(Bytes, Bytes, Vec<Part>)>) -> Result<(), StorageError> {
        self.moving.write(|unchanged| {
            let (mut batch, mut named) = (Batch::new(), owners::Named::new());
            for (key, record, parts) in records {
                if unchanged.contains(&key) {
                    owners::note(&mut named, &key, &parts);
                    batch.put(key, record);
                }
            }
            self.owners.put(named, &mut batch);
            self.records.write(&batch, Durability::Buffered)
        })
    }
}
