//! Ordered iteration over both column families, as if they were one map.

use std::ops::ControlFlow;

use rocksdb::{ColumnFamily, DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode};

use super::column_family::ColumnFamilyId;
use super::slow_ranges::{SKIPS_MIN, SkipCounter};
use super::{Db, SharedDb};
use crate::{ScanCallback, StorageError};

type RawIterator<'a> = DBRawIteratorWithThreadMode<'a, Db>;

/// The order of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanDirection {
    Forward,
    Backward,
}

/// A source of RocksDB iterators: the database or one of its snapshots.
pub(super) trait IteratorSource {
    fn iterator<'a>(&'a self, family: &ColumnFamily, options: ReadOptions) -> RawIterator<'a>;
}

impl IteratorSource for Db {
    fn iterator<'a>(&'a self, family: &ColumnFamily, options: ReadOptions) -> RawIterator<'a> {
        self.raw_iterator_cf_opt(family, options)
    }
}

impl IteratorSource for SnapshotWithThreadMode<'_, Db> {
    fn iterator<'a>(&'a self, family: &ColumnFamily, options: ReadOptions) -> RawIterator<'a> {
        self.raw_iterator_cf_opt(family, options)
    }
}

/// Scans the latest state. A scan over both column families takes a snapshot, so that both halves
/// are consistent. Within one family, the iterator is already an implicit snapshot.
pub(super) fn scan_latest(
    inner: &SharedDb,
    range: (&[u8], &[u8]),
    direction: ScanDirection,
    visit: &mut ScanCallback<'_>,
) -> Result<(), StorageError> {
    let (from, to) = range;
    if ColumnFamilyId::ALL
        .iter()
        .all(|family| family.clip(from, to).is_some())
    {
        scan_source(inner, &inner.db.snapshot(), range, direction, true, visit)
    } else {
        scan_source(inner, &inner.db, range, direction, true, visit)
    }
}

/// Scans a range of `source`, visiting the column families in the order given by `direction`.
pub(super) fn scan_source(
    inner: &SharedDb,
    source: &impl IteratorSource,
    (from, to): (&[u8], &[u8]),
    direction: ScanDirection,
    fill_cache: bool,
    visit: &mut ScanCallback<'_>,
) -> Result<(), StorageError> {
    inner.check_poison()?;
    let mut order = ColumnFamilyId::ALL;
    if direction == ScanDirection::Backward {
        order.reverse();
    }
    for family in order {
        let Some((from, to)) = family.clip(from, to) else {
            continue;
        };
        let mut options = ReadOptions::default();
        // Otherwise this thread deletes the tables that a compaction has replaced during the scan.
        options.set_background_purge_on_iterator_cleanup(true);
        options.set_verify_checksums(true);
        options.fill_cache(fill_cache);
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        let mut entries = source.iterator(inner.family_handle(family)?, options);

        let counter = (family == ColumnFamilyId::State).then(SkipCounter::start);
        let flow = visit_entries(&mut entries, direction, visit);
        if let Some(skips @ SKIPS_MIN..) = counter.map(SkipCounter::stop) {
            let (from, to) = match direction {
                ScanDirection::Forward => (from, entries.key().unwrap_or(to)),
                ScanDirection::Backward => (entries.key().unwrap_or(from), to),
            };
            inner.slow_ranges.record(from, to, skips);
        }

        if flow.map_err(|error| inner.record_error(&error))?.is_break() {
            break;
        }
    }
    Ok(())
}

fn visit_entries(
    entries: &mut RawIterator<'_>,
    direction: ScanDirection,
    visit: &mut ScanCallback<'_>,
) -> Result<ControlFlow<()>, rocksdb::Error> {
    match direction {
        ScanDirection::Forward => entries.seek_to_first(),
        ScanDirection::Backward => entries.seek_to_last(),
    }
    while let Some((key, value)) = entries.item() {
        if visit(key, value).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        match direction {
            ScanDirection::Forward => entries.next(),
            ScanDirection::Backward => entries.prev(),
        }
    }
    // A failed iterator becomes invalid, just like one that has reached its end. Only the status
    // distinguishes the two.
    entries.status()?;
    Ok(ControlFlow::Continue(()))
}
