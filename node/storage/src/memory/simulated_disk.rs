//! The simulated disk of the memory engine: its current contents, the undo log of unsynced writes,
//! and the injected faults.

use std::ops::Bound;

use az::SaturatingAs;
use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use crate::{Batch, Durability, Op, Read, ScanCallback, StorageError, View};

/// The amount of reserved disk space that a simulated `DiskFull` error reports. The value is
/// arbitrary.
const RESERVE_BYTES: u64 = 1 << 20;

/// An entry of the undo log: a key and its value before the change.
#[derive(Debug, Clone)]
struct UndoEntry {
    key: Bytes,
    before: Option<Bytes>,
}

/// The contents of one simulated disk. The parent module documents its invariants.
#[derive(Debug, Clone, Default)]
pub(super) struct SimulatedDisk {
    live: OrdMap<Bytes, Bytes>,
    undo: Vec<UndoEntry>,
    batch_starts: Vec<usize>,
    /// The number of batches that have been synced.
    synced_batches: u64,
    corrupted: OrdSet<Bytes>,
    size_bytes: u64,
    poisoned: bool,
    pub(super) full: bool,
    pub(super) is_compaction_behind: bool,
    pub(super) fail_next_write: Option<StorageError>,
}

impl SimulatedDisk {
    pub(super) fn unsynced(&self) -> usize {
        self.batch_starts.len()
    }

    pub(super) const fn synced_to(&self) -> u64 {
        self.synced_batches
    }

    pub(super) fn len(&self) -> usize {
        self.live.len()
    }

    pub(super) fn size_bytes(&self) -> Result<u64, StorageError> {
        self.check_poison()?;
        Ok(self.size_bytes)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.check_poison()?;
        read_one(&self.live, &self.corrupted, key)
    }

    pub(super) fn snapshot(&self) -> Result<DiskSnapshot, StorageError> {
        self.check_poison()?;
        Ok(DiskSnapshot {
            map: self.live.clone(),
            corrupted: self.corrupted.clone(),
        })
    }

    /// Rejects a batch without effect if the disk is full.
    pub(super) fn admit(&mut self, batch: &Batch) -> Result<(), StorageError> {
        self.check_poison()?;
        let is_full = |error: &mut StorageError| matches!(error, StorageError::DiskFull { .. });
        if let Some(error) = self.fail_next_write.take_if(is_full) {
            return Err(error);
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.check_space()
    }

    pub(super) const fn check_space(&self) -> Result<(), StorageError> {
        if self.full {
            return Err(StorageError::DiskFull {
                free_bytes: 0,
                reserve_bytes: RESERVE_BYTES,
            });
        }
        Ok(())
    }

    pub(super) fn write(
        &mut self,
        ops: &[&Op],
        durability: Durability,
    ) -> Result<(), StorageError> {
        self.check_poison()?;
        if !ops.is_empty() {
            self.batch_starts.push(self.undo.len());
            self.apply(ops);
        }
        if let Some(error) = self.fail_next_write.take() {
            self.poisoned = true;
            return Err(error);
        }
        if durability == Durability::Synced {
            self.sync(self.unsynced());
        }
        Ok(())
    }

    pub(super) fn corrupt(&mut self, key: &[u8]) {
        if let Some((key, _)) = self.live.get_key_value(key) {
            self.corrupted.insert(key.clone());
        }
    }

    pub(super) fn restart(&mut self, keep_unsynced: usize) {
        if let Some(&start) = self.batch_starts.get(keep_unsynced) {
            for UndoEntry { key, before } in self.undo.split_off(start).into_iter().rev() {
                match before {
                    Some(value) => self.set(key, value),
                    None => self.remove(&key),
                };
            }
        }
        self.sync(keep_unsynced.min(self.unsynced()));
        self.poisoned = false;
        self.fail_next_write = None;
    }

    /// Counts `batches` more batches as durable, and clears the undo log. Any other unsynced
    /// batches must already have been undone.
    fn sync(&mut self, batches: usize) {
        self.synced_batches += batches.saturating_as::<u64>();
        self.batch_starts.clear();
        self.undo.clear();
    }

    fn check_poison(&self) -> Result<(), StorageError> {
        if self.poisoned {
            Err(StorageError::Poisoned)
        } else {
            Ok(())
        }
    }

    fn apply(&mut self, ops: &[&Op]) {
        for op in ops {
            match op {
                Op::Put { key, value } => {
                    let key = key.clone();
                    let before = self.set(key.clone(), value.clone());
                    self.undo.push(UndoEntry { key, before });
                }
                Op::PutPartial { .. } => {
                    unreachable!("only an engine with value files returns partial records")
                }
                Op::Delete { key } => self.delete(key.clone()),
                Op::DeleteRange { from, to } => {
                    for key in self.keys_between(from, to) {
                        self.delete(key);
                    }
                }
            }
        }
    }

    fn delete(&mut self, key: Bytes) {
        if let Some(before) = self.remove(&key) {
            self.undo.push(UndoEntry {
                key,
                before: Some(before),
            });
        }
    }

    fn keys_between(&self, from: &[u8], to: &[u8]) -> Vec<Bytes> {
        let mut keys = Vec::new();
        if from < to {
            let range = (Bound::Included(from), Bound::Excluded(to));
            keys.extend(
                self.live
                    .range::<_, [u8]>(range)
                    .map(|(key, _)| key.clone()),
            );
        }
        keys
    }

    /// Sets a key and returns its previous value. Overwriting a key clears its injected corruption.
    fn set(&mut self, key: Bytes, value: Bytes) -> Option<Bytes> {
        let added = entry_size(&key, &value);
        if !self.corrupted.is_empty() {
            self.corrupted.remove(&key);
        }
        let key_len = key.len();
        let before = self.live.insert(key, value);
        let removed = before
            .as_ref()
            .map_or(0, |value| bytes_to_u64(key_len + value.len()));
        self.size_bytes = self.size_bytes + added - removed;
        before
    }

    fn remove(&mut self, key: &Bytes) -> Option<Bytes> {
        if !self.corrupted.is_empty() {
            self.corrupted.remove(key);
        }
        let before = self.live.remove(key);
        if let Some(value) = &before {
            self.size_bytes -= entry_size(key, value);
        }
        before
    }
}

/// An immutable snapshot of a simulated disk. It is cheap, because it shares the nodes of its
/// persistent map with that disk.
#[derive(Debug)]
pub(super) struct DiskSnapshot {
    map: OrdMap<Bytes, Bytes>,
    corrupted: OrdSet<Bytes>,
}

impl DiskSnapshot {
    fn visit<'a>(
        &self,
        entries: impl Iterator<Item = (&'a Bytes, &'a Bytes)>,
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        for (key, value) in entries {
            check_corruption(&self.corrupted, key)?;
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Read for DiskSnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        read_one(&self.map, &self.corrupted, key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let range = (Bound::Included(from), Bound::Excluded(to));
        self.visit(self.map.range::<_, [u8]>(range), visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let range = (Bound::Included(from), Bound::Excluded(to));
        self.visit(self.map.range::<_, [u8]>(range).rev(), visit)
    }
}

impl View for DiskSnapshot {}

fn read_one(
    map: &OrdMap<Bytes, Bytes>,
    corrupted: &OrdSet<Bytes>,
    key: &[u8],
) -> Result<Option<Bytes>, StorageError> {
    check_corruption(corrupted, key)?;
    Ok(map.get(key).cloned())
}

fn check_corruption(corrupted: &OrdSet<Bytes>, key: &[u8]) -> Result<(), StorageError> {
    if !corrupted.is_empty() && corrupted.contains(key) {
        return Err(StorageError::Corruption {
            detail: format!("key {key:02x?}: checksum mismatch"),
        });
    }
    Ok(())
}

fn entry_size(key: &[u8], value: &[u8]) -> u64 {
    bytes_to_u64(key.len() + value.len())
}

fn bytes_to_u64(len: usize) -> u64 {
    len.saturating_as::<u64>()
}
