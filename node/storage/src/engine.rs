//! The contract between the core and a disk.
//!
//! Everything is behind `&dyn`, so that no type parameter travels through the crates above. There is no transaction
//! and no read-modify-write here: one writer decides, the engine stores.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::{Batch, DamagedRecord, PartialRecord, StorageError};

/// What a scan calls with each key and its value; `Break` ends the scan.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The visitor of [`Read::scan_partial`]. The third argument is true if the record contains a stand-in for a damaged value.
pub type PartialVisitor<'a> = dyn FnMut(&[u8], &[u8], bool) -> ControlFlow<()> + 'a;

/// Reading, from an engine (the newest state) or from a view (a fixed one).
pub trait Read {
    /// The value of `key`, or `None` when there is none.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Visits the keys in `[from, to)` in ascending order until the visitor breaks. An empty or inverted range visits
    /// nothing. One scan sees one state, also while others write. After an error, what was visited before it was right.
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError>;

    /// The same keys in descending order.
    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError>;

    /// Like [`Read::get`], but returns stand-ins for damaged large values. Damage to the record itself is still an error.
    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        Ok(self.get(key)?.map(PartialRecord::intact))
    }

    /// Like [`Read::get`], but large values may be replaced by stand-ins of the same length, so that no value file is read.
    ///
    /// Stand-ins for equal values are equal. They must never be stored, sent or returned to a client.
    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_partial(key)?.map(|record| record.bytes))
    }

    /// Like [`Read::scan`], but with stand-ins for damaged large values.
    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialVisitor<'_>,
    ) -> Result<(), StorageError> {
        self.scan(from, to, &mut |key, record| visit(key, record, false))
    }
}

/// A state that does not change, whatever is written to the engine later.
pub trait View: Read + Send + Sync {}

/// An ordered map of bytes on a disk, or something that behaves like one.
pub trait Engine: Read + Send + Sync + 'static {
    /// Applies a batch as a whole. When it returns, later reads see it; with [`Durability::Synced`], it and every batch
    /// before it survive a crash. An empty synced batch only syncs.
    ///
    /// After [`StorageError::DiskFull`] nothing has happened, and the caller may try again. After any other error the
    /// outcome is unknown and the engine is poisoned.
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError>;

    /// The state as it is now. Cheap to take; holding it keeps old data on disk and the engine's lock.
    fn view(&self) -> Result<Box<dyn View>, StorageError>;

    /// How much has ever been written that a crash does not undo, as a number that only grows, also from one start to the next. A store that was
    /// put back from an old copy has the number of that copy.
    fn synced_to(&self) -> u64;

    /// About how many bytes the engine takes on its disk.
    fn size_bytes(&self) -> Result<u64, StorageError>;

    /// From now on large values may be written in a way that releases before this one do not read. Until then, nothing is.
    fn keep_values_apart(&self) {}

    /// The records that are known to refer to a damaged value. A record leaves the list shortly after it is replaced or deleted.
    ///
    /// Returns [`StorageError::Poisoned`] after a failed write, including one by a background thread.
    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        Ok(Vec::new())
    }
}

/// When a write returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// When it is on disk, with everything written before it.
    Synced,
    /// When it is readable. A crash of the machine may lose it, together with every batch after it.
    Buffered,
}
