//! Frees the disk space of deleted key ranges.
//!
//! A range deletion is a single record, so `reclaim_space` does not notice how much it has deleted,
//! and RocksDB compacts it only after further writes. Deleting a keyspace or cancelling a copy must
//! free its space without those.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use parking_lot::Mutex;

use super::column_family::ColumnFamilyId;
use super::free_space::FreeSpace;
use super::options::KIND_AND_SHARD_BYTES;
use super::scan::{self, ScanDirection};
use super::{SharedDb, errors};
use crate::{Op, StorageError};

/// The maximum number of deletions that wait for a check. A keyspace of 256 shards deletes about 20
/// ranges per shard.
const RANGES_MAX: usize = 8_192;

/// The minimum size of a deleted range that is worth a compaction while space is scarce.
const SCARCE_RANGE_BYTES_MIN: u64 = 256 << 10;

/// The same with ample space. The compaction also rewrites the two tables at the ends of the range.
const RANGE_BYTES_MIN: u64 = 2 << 20;

/// A range deletion, and a sequence number from which snapshots include it.
pub(super) struct DeletedRange {
    from: Bytes,
    to: Bytes,
    sequence: u64,
}

/// The range deletions that have not been checked yet, oldest first.
pub(super) type DeletedRanges = Mutex<VecDeque<DeletedRange>>;

impl SharedDb {
    /// Records the deletions among changes that have been written.
    pub(super) fn record_deletions<'a>(&self, ops: impl Iterator<Item = &'a Op>) {
        for op in ops {
            match op {
                Op::DeleteRange { from, to } => self.record_deleted_range(from, to),
                Op::Delete { key } => self.deletion_probes.record_delete(key),
                Op::Put { .. } | Op::PutPartial { .. } => {}
            }
        }
    }

    fn record_deleted_range(&self, from: &Bytes, to: &Bytes) {
        let (from, to) = (from.clone(), to.clone());
        let sequence = self.db.latest_sequence_number();

        let mut ranges = self.deleted_ranges.lock();
        if ranges.len() >= RANGES_MAX {
            ranges.pop_front();
        }
        ranges.push_back(DeletedRange { from, to, sequence });
    }

    /// Compacts the deleted ranges that no open snapshot still reads.
    pub(super) fn compact_deleted_ranges(&self) -> Result<(), StorageError> {
        let bytes_min = if FreeSpace::measure(&self.path)?.is_scarce(self.space.reserve_bytes()) {
            SCARCE_RANGE_BYTES_MIN
        } else {
            // Only the erasure of a shard remains. A truncated log gets further writes, which compact it.
            self.deleted_ranges
                .lock()
                .retain(|range| range.to.len() <= KIND_AND_SHARD_BYTES);
            RANGE_BYTES_MIN
        };

        let oldest = self.oldest_snapshot()?;

        // A compaction frees nothing that a snapshot still reads, so such ranges stay in the queue.
        let mut ranges = self.deleted_ranges.lock();
        let count = ranges
            .iter()
            .take_while(|range| range.sequence <= oldest)
            .count();
        let due: Vec<DeletedRange> = ranges.drain(..count).collect();
        drop(ranges);

        due.iter()
            .try_for_each(|range| self.compact_if_empty(range, bytes_min))
    }

    /// Returns the sequence number of the oldest open snapshot, or the highest number if there is none.
    pub(super) fn oldest_snapshot(&self) -> Result<u64, StorageError> {
        let oldest = self
            .db
            .property_int_value("rocksdb.oldest-snapshot-sequence");
        let oldest = oldest.map_err(|error| errors::from_rocksdb(&error))?;
        Ok(oldest.filter(|sequence| *sequence > 0).unwrap_or(u64::MAX))
    }

    fn compact_if_empty(&self, range: &DeletedRange, bytes_min: u64) -> Result<(), StorageError> {
        if self.table_bytes(&range.from, &range.to)? < bytes_min {
            return Ok(());
        }

        // Rewriting a range that has been filled again would take space instead of freeing it.
        let mut is_empty = true;
        scan::scan_latest(
            self,
            (&range.from, &range.to),
            ScanDirection::Forward,
            &mut |_, _| {
                is_empty = false;
                ControlFlow::Break(())
            },
        )?;

        for family in ColumnFamilyId::ALL.into_iter().filter(|_| is_empty) {
            if let Some((from, to)) = family.clip(&range.from, &range.to) {
                self.db
                    .compact_range_cf(self.family_handle(family)?, Some(from), Some(to));
            }
        }
        Ok(())
    }
}
