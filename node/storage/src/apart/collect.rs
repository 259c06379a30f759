//! Collecting: files of which little is alive are emptied, and go.
//!
//! ```text
//! no new record names the file -> writes that had begun end -> all records that have named it, some at a time:
//!     read those that still do, copy their values to the end of the newest file, sync, write them again unless changed meanwhile
//! -> sync: no record that names the file comes back after a crash -> it goes with the last who reads from it
//! ```
//!
//! A crash leaves a file that is emptied again. What is alive is estimated by some of the records that have named a file; a file is not
//! removed by an estimate.
//!
//! A damaged value cannot be copied. Its file stays, with the other values moved out, and is skipped until the records that refer to the
//! damage are replaced or deleted.
//!
//! What it is not: a thread. Whoever has the engine calls [`ApartEngine::collect`] now and then.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::place::{self, Part, Place};
use super::{ApartEngine, owners};
use crate::{Batch, Durability, Read, StorageError};

/// The newest files go only when nothing of them is alive: what logs still name would be copied for nothing.
const NEW_FILES: usize = 3;

/// All files together take at most so many times what is alive, and some files more. Less would be copied more often.
const ROOM_FACTOR: u64 = 2;

/// Records that are asked for an estimate.
const ASKED: usize = 256;

/// Records that are moved at a time, while who changes one of them goes on.
const MOVED: usize = 64;

/// Damaged records that are read again in one call. Each can hold megabytes.
const RECHECKED: usize = 32;

/// What is known of a file.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    alive_bytes: u64,
    /// Writes of the engine until then.
    writes: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Collected {
    files: Mutex<BTreeMap<u32, Estimate>>,
}

impl ApartEngine {
    /// Looks at some file that has not been looked at for longest, and empties the one with the least that is alive, if it is time to.
    /// Short of room, it is time as long as anything is gained. `rest` is called between parts of the work. True: there may be more to do.
    ///
    /// # Errors
    /// Those of the disk. What was done so far holds.
    pub fn collect(&self, is_short: bool, rest: &mut dyn FnMut()) -> Result<bool, StorageError> {
        self.check_failed()?;
        self.recheck_damage()?;
        let mut full = self.files.full()?;
        full.retain(|(file, _)| !self.damage.has_file(*file));
        let has_looked = self.estimate_one(&full)?;
        let victim = self.victim(&full, is_short);
        if let Some(number) = victim {
            // If the file stays, it counts as fully live until its next estimate, so that the other files are collected first.
            self.known().entry(number).or_default().alive_bytes = u64::MAX;
            self.empty(number, rest)?;
        }
        Ok(victim.is_some() || (is_short && has_looked))
    }

    /// Removes records from the damage list that are readable or deleted by now.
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

    /// False: nothing was written since all were looked at.
    fn estimate_one(&self, full: &[(u32, u64)]) -> Result<bool, StorageError> {
        let writes = self.writes.load(Ordering::Relaxed);
        let mut known = self.known();
        known.retain(|number, _| full.iter().any(|(file, _)| file == number));
        let since = |(file, _): &&(u32, u64)| known.get(file).map(|known| known.writes);
        let oldest = full.iter().min_by_key(since).copied();
        let oldest = oldest.filter(|file| since(&file) != Some(writes));
        drop(known);
        if let Some((file, bytes)) = oldest {
            // A file whose index is unreadable must not block the estimates of the others.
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

    /// The file that is worth it most, if one is.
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

    /// About how many bytes of a file records name.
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

    /// A record, and the parts of it that lie in a file.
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
        // A write that has appended to the file offers its values to later ones only when they are synced.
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

    /// Those of some records that name places in a file, with places elsewhere. `moved`: values that are there already;
    /// `None` for a damaged one, which stays where it is.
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
                    // Reading the record lists it too: the first one may be a log entry, and this one the key's version.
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
            // Who names the files of the other parts is noted already.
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

    /// Copies a value of the record `key` to the end of the newest file. If the value is damaged, lists the record and returns `None`.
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
