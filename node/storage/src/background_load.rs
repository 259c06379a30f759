//! Loads: bulk writes of sorted records, which run while their caller continues.
//!
//! A load writes each record once, into a table that the engine then adopts. A batch would write it to the
//! journal, to a flushed table, and again in every compaction.
//!
//! Invariants:
//! * A load is not atomic. Any part of it can become visible, even to open views, or survive a crash.
//! * All batches that were written before a part of a load are durable once that part is.
//! * A load has no effect after its handle is dropped, so its range can then be erased.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{BackgroundRead, Batch, BugSwitch, Durability, Engine, StorageError};

/// A table that is being written. Dropping it discards the records.
pub trait NewTable: Send {
    /// Appends a record, whose key must exceed the previous one. Returns false, without effect, if the
    /// record must be written in a batch.
    fn put(&mut self, key: &[u8], record: &[u8]) -> Result<bool, StorageError>;

    /// Makes the table durable. It has at least one record, and takes no more.
    fn finish(&mut self) -> Result<(), StorageError>;

    /// Adds the finished table to the engine, whose earlier batches must be synced. Returns false, without
    /// effect, if that would delay other writes and `may_stall` is not set.
    fn ingest(&mut self, may_stall: bool) -> Result<bool, StorageError>;

    /// Removes the reason why [`NewTable::ingest`] returned false, unless it arises again. This is slow.
    fn make_room(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The sizes of a load's writes.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// The size of a batch. A shorter run of records is not worth a table.
    pub batch_bytes: usize,
    /// The size of the records in a table.
    pub table_bytes: usize,
    /// Injected bug: a table is added before the earlier batches are durable.
    pub ingest_before_sync: BugSwitch,
}

/// The engine of a load, or `None` once the load is cancelled. It is locked during each write.
///
/// The load's thread never owns the engine, which waits for that thread when it is dropped.
type EngineSlot = Arc<Mutex<Option<Arc<dyn Engine>>>>;

/// A load in progress, which runs one *step* at a time. Dropping it cancels the load.
pub struct BackgroundLoad<T> {
    engine: Arc<dyn Engine>,
    slot: EngineSlot,
    /// `None` while a step has it.
    loader: Option<Loader>,
    step: Option<BackgroundRead<(Loader, T)>>,
}

impl<T: Send + 'static> BackgroundLoad<T> {
    /// Begins a load. No batch may write its keys until it has finished.
    pub fn new(engine: &Arc<dyn Engine>, options: LoadOptions) -> Self {
        let slot = Arc::new(Mutex::new(Some(Arc::clone(engine))));
        let loader = Loader {
            engine: Arc::clone(&slot),
            options,
            kind: None,
            run: Batch::new(),
            table: None,
            table_bytes: 0,
            batch: Batch::new(),
        };
        Self {
            engine: Arc::clone(engine),
            slot,
            loader: Some(loader),
            step: None,
        }
    }

    /// Returns whether a step has started, and its result has not been taken.
    pub const fn is_busy(&self) -> bool {
        self.step.is_some()
    }

    /// Has the engine run `step`, which may own a view but not the engine.
    ///
    /// # Panics
    /// Panics if the load is busy.
    pub fn start_step(&mut self, step: impl FnOnce(&mut Loader) -> T + Send + 'static) {
        let Some(mut loader) = self.loader.take() else {
            unreachable!("a load began a step before the previous one had ended");
        };
        let run = move || {
            let result = step(&mut loader);
            (loader, result)
        };
        self.step = Some(BackgroundRead::start_with(run, |job| {
            self.engine.schedule_load(job);
        }));
    }

    /// Returns the result of the step once, after it has ended. Never waits for the step.
    pub fn take(&mut self) -> Option<T> {
        let (loader, result) = self.step.as_ref()?.take()?;
        (self.loader, self.step) = (Some(loader), None);
        Some(result)
    }
}

impl<T> Drop for BackgroundLoad<T> {
    fn drop(&mut self) {
        *self.slot.lock() = None;
    }
}

/// Writes the records of a load. After an error, the load must be repeated from its start.
pub struct Loader {
    engine: EngineSlot,
    options: LoadOptions,
    /// The first byte of the keys in `run` and `table`. A table of several kinds would span other data.
    kind: Option<u8>,
    /// The sorted records that are too few for a table so far.
    run: Batch,
    table: Option<Box<dyn NewTable>>,
    table_bytes: usize,
    /// The records that go into no table.
    batch: Batch,
}

impl Loader {
    /// Writes a record whose key exceeds that of the previous call.
    pub fn put(&mut self, key: &[u8], record: &[u8]) -> Result<(), StorageError> {
        if self.kind != key.first().copied() || self.table_bytes >= self.options.table_bytes {
            self.end_run()?;
            self.kind = key.first().copied();
        }

        let Some(table) = &mut self.table else {
            self.run.put(key.to_vec(), record.to_vec());
            if self.run.size_bytes() >= self.options.batch_bytes {
                self.begin_table(key)?;
            }
            return Ok(());
        };
        if table.put(key, record)? {
            self.table_bytes += key.len() + record.len();
            return Ok(());
        }
        self.put_unsorted(key.to_vec().into(), record.to_vec().into())
    }

    /// Writes a record in a batch.
    pub fn put_unsorted(&mut self, key: Bytes, record: Bytes) -> Result<(), StorageError> {
        self.batch.put(key, record);
        if self.batch.size_bytes() >= self.options.batch_bytes {
            self.write_batch()?;
        }
        Ok(())
    }

    /// Makes all records so far readable and durable.
    pub fn finish(&mut self) -> Result<(), StorageError> {
        self.end_run()?;
        self.write_batch()
    }

    fn begin_table(&mut self, key: &[u8]) -> Result<(), StorageError> {
        self.table = with_engine(&self.engine, |engine| engine.create_table(key))?;
        if self.table.is_none() {
            self.end_run()?;
            return self.write_batch();
        }

        for op in std::mem::take(&mut self.run) {
            if let crate::Op::Put { key, value } = op {
                self.put_in_table(key, value)?;
            }
        }
        Ok(())
    }

    fn put_in_table(&mut self, key: Bytes, record: Bytes) -> Result<(), StorageError> {
        let table = self.table.as_mut();
        if table.map_or(Ok(false), |table| table.put(&key, &record))? {
            self.table_bytes += key.len() + record.len();
            return Ok(());
        }
        self.put_unsorted(key, record)
    }

    fn end_run(&mut self) -> Result<(), StorageError> {
        self.batch.append(std::mem::take(&mut self.run));
        let has_records = std::mem::take(&mut self.table_bytes) > 0;
        let Some(mut table) = self.table.take().filter(|_| has_records) else {
            return Ok(());
        };

        table.finish()?;
        if !self.ingest(&mut *table, false)? {
            table.make_room()?;
            self.ingest(&mut *table, true)?;
        }
        Ok(())
    }

    fn ingest(&self, table: &mut dyn NewTable, may_stall: bool) -> Result<bool, StorageError> {
        with_engine(&self.engine, |engine| {
            // Otherwise a replay of the journal could erase the table's records.
            if !self.options.ingest_before_sync.is_on() {
                engine.write(&Batch::new(), Durability::Synced)?;
            }
            table.ingest(may_stall)
        })
    }

    fn write_batch(&mut self) -> Result<(), StorageError> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(());
        }
        with_engine(&self.engine, |engine| {
            engine.write(&batch, Durability::Synced)
        })
    }
}

fn with_engine<T>(
    slot: &EngineSlot,
    action: impl FnOnce(&dyn Engine) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let cancelled = || StorageError::Io {
        detail: "the load was cancelled".to_owned(),
    };
    action(slot.lock().as_deref().ok_or_else(cancelled)?)
}
