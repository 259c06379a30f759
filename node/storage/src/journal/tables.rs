//! The engine below the journal, and the record in which it remembers how much of the journal it has.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use super::corruption;
use crate::{Batch, Engine, NewTable, Op, StorageError};

/// An engine that can leave logging to a journal.
pub trait Tables: Engine {
    /// Returns [`StorageError::DiskFull`] unless the disk has space for `batch`, and for
    /// `padding_bytes` more.
    fn admit(&self, batch: &Batch, padding_bytes: u64) -> Result<(), StorageError>;

    /// Applies admitted changes atomically, without logging them. A crash loses a suffix of the
    /// calls since the last flush.
    fn insert(&self, ops: &[&Op]) -> Result<(), StorageError>;

    /// Returns [`StorageError::DiskFull`] unless the disk has space to flush the inserted changes, and
    /// `more_bytes` of further ones. A flush that runs out of space stops the engine.
    fn admit_flush(&self, more_bytes: u64) -> Result<(), StorageError>;

    /// Makes all inserted changes durable.
    fn flush(&self) -> Result<(), StorageError>;

    /// Like [`Engine::create_table`]. Ingesting the table first makes the inserted changes to its range
    /// durable, so that no replay repeats them.
    fn create_unlogged_table(
        self: Arc<Self>,
        key: &[u8],
    ) -> Result<Box<dyn NewTable>, StorageError>;
}

/// The key of [`Progress`], which is above all keys of the engine's caller.
pub(super) const PROGRESS_KEY: &[u8] =
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xffjournal";

/// How much of the journal the tables have. A store has a journal if and only if it has this record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// The last frame whose changes they have.
    pub(super) frame: u64,
    /// The segment of that frame, or 0 before the first. Only earlier segments can be retired.
    pub(super) segment: u32,
    /// They have the live stream records of all segments before this one.
    pub(super) first_segment: u32,
}

impl Progress {
    pub(super) fn load(tables: &dyn Tables) -> Result<Option<Self>, StorageError> {
        let decode = |mut record: Bytes| {
            (record.len() == 16).then(|| Self {
                frame: record.get_u64(),
                segment: record.get_u32(),
                first_segment: record.get_u32(),
            })
        };
        let invalid = || corruption("the tables' position in the journal is invalid".to_owned());
        let record = tables.get(PROGRESS_KEY)?;
        record
            .map(|record| decode(record).ok_or_else(invalid))
            .transpose()
    }

    pub(super) fn to_op(self) -> Op {
        let mut value = Vec::with_capacity(16);
        value.put_u64(self.frame);
        value.put_u32(self.segment);
        value.put_u32(self.first_segment);
        Op::Put {
            key: Bytes::from_static(PROGRESS_KEY),
            value: value.into(),
        }
    }
}
