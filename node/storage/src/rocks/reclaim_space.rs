//! Frees the disk space of deleted data by manual compaction, without waiting for further writes.
//!
//! Deleted or overwritten data is in large SST files, and the records that delete it are in small
//! files in the levels above. RocksDB schedules compactions by size, so it leaves both in place
//! until a comparable amount of data is written. On a full disk that never happens. A background
//! thread therefore compares record counts instead. If the records above some bottom-level files
//! are about as numerous as the records in those files, and much smaller, most of that data is dead
//! and the thread compacts the range.
//!
//! The thread compacts one range at a time, within RocksDB's background rate limit, and then
//! pauses. When disk space is low, it skips the pause and accepts a smaller gain. One compaction
//! writes no more than fits into the reserve (`options.rs`), and a range that would need more space
//! than is free is skipped.
//!
//! A range deletion counts as a single record here. The same thread handles those in
//! `deleted_ranges`, and the deletions that slow scans down in `slow_ranges` and `deletion_probes`.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use rocksdb::{BottommostLevelCompaction, CompactOptions, properties};

use super::background_threads::{self, FailureLog};
use super::column_family::ColumnFamilyId;
use super::free_space::FreeSpace;
use super::{SharedDb, options};
use crate::StorageError;

/// The interval at which a background thread checks for deleted data whose disk space a compaction
/// could free.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// After a manual compaction, the thread that reclaims disk space pauses for this multiple of the
/// compaction's duration.
const PAUSE_FACTOR: u32 = 4;
/// The minimum number of bytes that a manual compaction must be expected to free.
const GAIN_BYTES_MIN: u64 = 4 << 20;

/// A handle to the background thread that frees the disk space of deleted data by compaction.
/// Dropping the handle stops the thread.
#[derive(Debug)]
pub(super) struct SpaceReclaimer {
    inner: Weak<SharedDb>,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl SpaceReclaimer {
    pub(super) fn start(inner: &Arc<SharedDb>) -> Result<Self, StorageError> {
        let (stop, stopped) = channel();
        let (inner, thread_inner) = (Arc::downgrade(inner), Arc::downgrade(inner));
        let thread =
            background_threads::spawn("store-reclaim", move || run(&thread_inner, &stopped))?;
        Ok(Self {
            inner,
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for SpaceReclaimer {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(inner) = self.inner.upgrade() {
            // The engine is being dropped. Any remaining views only read, so they need no
            // background work.
            inner.db.cancel_all_background_work(false);
        }
        if let Some(thread) = self.thread.take() {
            background_threads::join(thread);
        }
    }
}

/// Waits for `duration`. Returns `true` if the thread was signalled to stop before then.
fn wait_for_stop(duration: Duration, stopped: &Receiver<()>) -> bool {
    !matches!(
        stopped.recv_timeout(duration),
        Err(RecvTimeoutError::Timeout)
    )
}

fn run(inner: &Weak<SharedDb>, stopped: &Receiver<()>) {
    let mut pause = CHECK_INTERVAL;
    let mut failures = FailureLog::new("compacting deleted data");
    while !wait_for_stop(pause, stopped) {
        let Some(inner) = inner.upgrade() else { return };
        let began = Instant::now();
        let is_low_on_space = failures.check(inner.reclaim_space()).unwrap_or(false);
        let pause_factor = if is_low_on_space { 0 } else { PAUSE_FACTOR };
        pause = CHECK_INTERVAL.max(began.elapsed() * pause_factor);
    }
}

impl SharedDb {
    /// In each column family, compacts the key range that frees the most space, if any range would
    /// free enough. Returns `true` if disk space is low.
    pub(super) fn reclaim_space(&self) -> Result<bool, StorageError> {
        self.compact_deleted_ranges()?;
        self.probe_deletions()?;

        let disk = FreeSpace::measure(&self.path)?;
        let is_low_on_space = disk.is_low(self.space.reserve_bytes());
        for family in ColumnFamilyId::ALL {
            let tables = self.table_stats(family)?;
            if let Some(range) = pick_range(&tables, is_low_on_space, disk.free_bytes) {
                let handle = self.family_handle(family)?;
                self.db
                    .compact_range_cf(handle, Some(&range.from), Some(&range.to));
            } else if family == ColumnFamilyId::State
                && !is_low_on_space
                && let Some(range) = self
                    .slow_ranges
                    .take_due(|range| compaction_cost_bytes(&tables, &range.from, &range.to))
            {
                // Otherwise a table of deletions may only be moved to the bottom level.
                let mut options = CompactOptions::default();
                options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
                self.db.compact_range_cf_opt(
                    self.family_handle(family)?,
                    Some(&range.from),
                    Some(&range.to),
                    &options,
                );
            }
        }
        Ok(is_low_on_space)
    }

    /// Returns the statistics of a column family's SST files. The write buffers are included as one
    /// more table, above all levels.
    fn table_stats(&self, family: ColumnFamilyId) -> Result<Vec<TableStats>, StorageError> {
        let handle = self.family_handle(family)?;
        let int_property = |name| {
            let found = self.db.property_int_value_cf(handle, name);
            let found = found.map_err(|error| super::errors::from_rocksdb(&error))?;
            Ok::<_, StorageError>(found.unwrap_or(0))
        };
        let buffers = TableStats {
            level: -1,
            number: 0,
            from: Vec::new(),
            to: crate::prefix_end(&[]),
            bytes: int_property(properties::CUR_SIZE_ALL_MEM_TABLES)?,
            entries: int_property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE)?
                + int_property(properties::NUM_ENTRIES_IMM_MEM_TABLES)?,
        };
        let files = self.db.live_files();
        let files = files.map_err(|error| super::errors::from_rocksdb(&error))?;
        let name = options::family_name(family);
        let family_files = files
            .into_iter()
            .filter(|file| file.column_family_name == name);
        let tables = family_files.map(|file| TableStats {
            level: file.level,
            number: parse_file_number(&file.name),
            from: file.start_key.unwrap_or_default(),
            to: file.end_key.unwrap_or_default(),
            bytes: file.size.saturating_as::<u64>(),
            entries: file.num_entries,
        });
        Ok(std::iter::once(buffers).chain(tables).collect())
    }
}

/// Estimates the bytes that a compaction of a range reads. A table of level 0 spans all keys, so the whole
/// next level is rewritten with it.
fn compaction_cost_bytes(tables: &[TableStats], from: &[u8], to: &[u8]) -> u64 {
    let base_level = tables
        .iter()
        .map(|table| table.level)
        .filter(|level| *level > 0)
        .min();
    let is_read = |table: &&TableStats| {
        table.level <= base_level.unwrap_or(0) || (*table.from <= *to && *from <= *table.to)
    };
    tables.iter().filter(is_read).map(|table| table.bytes).sum()
}

/// Parses the number from an SST file name such as `/000123.sst`.
fn parse_file_number(name: &str) -> u64 {
    let digits = name.trim_start_matches('/').split('.').next();
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// The level, key range and size of an SST file, or of the write buffers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TableStats {
    level: i32,
    /// The file number. In level 0, a file with a larger number was written later.
    number: u64,
    /// The smallest key in the SST file. `to` is the largest.
    from: Vec<u8>,
    to: Vec<u8>,
    bytes: u64,
    /// The number of records. After a restart, RocksDB loads this count for a few files at a time,
    /// and it is 0 until then.
    entries: u64,
}

impl TableStats {
    /// Returns `true` if this table is newer than `other` and overlaps it, so that its records may
    /// replace some of those in `other`.
    fn is_above(&self, other: &Self) -> bool {
        let is_newer = self.level < other.level || (other.level == 0 && self.number > other.number);
        is_newer && self.from <= other.to && other.from <= self.to
    }
}

/// A key range that is a candidate for manual compaction. It covers adjacent bottom-level SST
/// files, and has estimates of the bytes that compacting them with the levels above would free and
/// keep.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CompactionRange {
    from: Vec<u8>,
    to: Vec<u8>,
    freed_bytes: u64,
    kept_bytes: u64,
}

/// Returns the key range of adjacent bottom-level SST files whose compaction would free the most
/// space. Every file in the range must be worth compacting by itself.
fn pick_range(
    tables: &[TableStats],
    is_low_on_space: bool,
    free_bytes: u64,
) -> Option<CompactionRange> {
    let lowest = tables.iter().map(|table| table.level).max()?;
    let mut below: Vec<&TableStats> = tables
        .iter()
        .filter(|table| table.level == lowest)
        .collect();
    below.sort_unstable_by(|one, other| one.from.cmp(&other.from));
    let mut runs: Vec<CompactionRange> = Vec::new();
    let mut is_adjacent = false;
    for (table, (entries, bytes)) in below.iter().zip(estimate_overlap(tables, &below)) {
        let Some(freed_bytes) = estimate_gain(table, entries, bytes, is_low_on_space) else {
            is_adjacent = false;
            continue;
        };
        let kept_bytes = table.bytes.saturating_sub(freed_bytes);
        let fits = |run: &&mut CompactionRange| {
            is_adjacent && run.kept_bytes + kept_bytes <= free_bytes / 2
        };
        if let Some(run) = runs.last_mut().filter(fits) {
            run.to.clone_from(&table.to);
            run.freed_bytes += freed_bytes;
            run.kept_bytes += kept_bytes;
        } else {
            runs.push(CompactionRange {
                from: table.from.clone(),
                to: table.to.clone(),
                freed_bytes,
                kept_bytes,
            });
        }
        is_adjacent = true;
    }
    runs.retain(|run| run.freed_bytes >= GAIN_BYTES_MIN && run.kept_bytes <= free_bytes / 2);
    runs.into_iter().max_by_key(|run| run.freed_bytes)
}

/// Estimates, for each SST file in `below`, the number and total size of the records in newer files
/// that overlap it. A newer file that overlaps several of them is assumed to be spread evenly over
/// those files.
fn estimate_overlap<'a>(
    tables: &'a [TableStats],
    below: &'a [&TableStats],
) -> impl Iterator<Item = (u64, u64)> + 'a {
    let overlapped =
        |upper: &TableStats| below.iter().filter(|table| upper.is_above(table)).count();
    let uppers: Vec<(&TableStats, u64)> = tables
        .iter()
        .map(|table| (table, overlapped(table).saturating_as::<u64>()))
        .filter(|(_, overlapped)| *overlapped > 0)
        .collect();
    below.iter().map(move |table| {
        let shares = uppers.iter().filter(|(upper, _)| upper.is_above(table));
        shares.fold((0, 0), |(entries, bytes), (upper, overlapped)| {
            (
                entries + upper.entries / overlapped,
                bytes + upper.bytes / overlapped,
            )
        })
    })
}

/// Estimates the bytes that a compaction would free in `table`, or returns `None` if the compaction
/// is not worth it. `entries` and `bytes` describe the newer records that overlap the table, each
/// of which is assumed to replace one of its records.
fn estimate_gain(
    table: &TableStats,
    entries: u64,
    bytes: u64,
    is_low_on_space: bool,
) -> Option<u64> {
    let table_entries = u128::from(table.entries.max(1));
    let dead_bytes =
        u128::from(table.bytes) * table_entries.min(u128::from(entries)) / table_entries;
    let dead_bytes = u64::try_from(dead_bytes).unwrap_or(table.bytes);
    let is_worth_it = if is_low_on_space {
        dead_bytes >= table.bytes / 16
    } else {
        table.entries > 0 && dead_bytes >= table.bytes / 2 && dead_bytes / 2 >= bytes
    };
    is_worth_it.then_some(dead_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Batch, Durability, Engine, RocksEngine, RocksOptions};

    const MIB: u64 = 1 << 20;

    fn table(level: i32, keys: [u8; 2], mib: u64, entries: u64) -> TableStats {
        TableStats {
            level,
            number: entries,
            from: vec![keys[0]],
            to: vec![keys[1]],
            bytes: mib * MIB,
            entries,
        }
    }

    #[test]
    fn mostly_deleted_tables_are_compacted_and_low_space_lowers_the_threshold() {
        let (first, second) = (table(6, [0, 4], 64, 1000), table(6, [5, 9], 64, 1000));
        let cases = [
            ("nothing above", vec![], [None, None]),
            (
                "small records for all of one",
                vec![table(0, [5, 9], 1, 1000)],
                [Some(&second), Some(&second)],
            ),
            (
                "small records for a few",
                vec![table(0, [0, 4], 1, 100)],
                [None, Some(&first)],
            ),
            (
                "as many bytes as there are: RocksDB merges them in time",
                vec![table(5, [5, 9], 64, 1000)],
                [None, Some(&second)],
            ),
        ];
        for (name, above, expected) in cases {
            let tables = [above, vec![first.clone(), second.clone()]].concat();
            let found = [false, true]
                .map(|is_low_on_space| pick_range(&tables, is_low_on_space, 512 * MIB));
            let range = |from: &[u8], to: &[u8]| (from.to_vec(), to.to_vec());
            let found = found.map(|run| run.map(|run| range(&run.from, &run.to)));
            let expected = expected.map(|table| table.map(|table| range(&table.from, &table.to)));
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn small_adjacent_tables_are_compacted_together() {
        let mut tables: Vec<TableStats> =
            (0..9).map(|index| table(6, [index, index], 1, 4)).collect();
        tables.push(table(0, [0, 5], 1, 24));
        let run = pick_range(&tables, false, 512 * MIB).unwrap();
        assert_eq!((run.from, run.to), (vec![0], vec![5]));
        assert_eq!(run.freed_bytes, 6 * MIB);
    }

    #[test]
    fn compaction_needs_free_space_for_the_surviving_data() {
        let tables = [table(6, [0, 9], 64, 1000), table(0, [0, 9], 1, 250)];
        let found = |free_mib| pick_range(&tables, true, free_mib * MIB).is_some();
        assert_eq!((found(95), found(96)), (false, true));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn compactions_run_at_normal_cpu_priority() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        let mut batch = Batch::new();
        batch.put(vec![1], "a");
        engine.write(&batch, Durability::Buffered).unwrap();
        let (db, all) = (&engine.inner.db, None::<&[u8]>);
        db.compact_range_cf(
            engine.inner.family_handle(ColumnFamilyId::State).unwrap(),
            all,
            all,
        );
        let nice = |stat: &str| stat.split(' ').nth(18).unwrap().to_owned();
        let threads = std::fs::read_dir("/proc/self/task").unwrap();
        let stats =
            threads.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("stat")).ok());
        let mut compacting = stats
            .filter(|stat| stat.contains("(rocksdb:low)"))
            .peekable();
        let process_nice = nice(&std::fs::read_to_string("/proc/self/stat").unwrap());
        assert!(compacting.peek().is_some());
        compacting.for_each(|stat| assert_eq!(nice(&stat), process_nice));
    }

    /// Opens an engine without a background thread, and stores 20,000 records under the prefix 1.
    fn filled(dir: &tempfile::TempDir, value_bytes: usize) -> (RocksEngine, Vec<Vec<u8>>) {
        let options = RocksOptions {
            compactions: false,
            ..RocksOptions::default()
        };
        let engine = RocksEngine::open(dir.path(), &options).unwrap();
        let keys: Vec<_> = (0..20_000)
            .map(|number| format!("\x01{number:08}").into_bytes())
            .collect();

        let mut batch = Batch::new();
        for key in &keys {
            batch.put(key.clone(), vec![7; value_bytes]);
        }
        engine.write(&batch, Durability::Buffered).unwrap();
        (engine, keys)
    }

    #[test]
    fn erased_range_is_freed_once_no_view_reads_it() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, _) = filled(&dir, 200);
        engine
            .inner
            .db
            .flush_cf(engine.inner.family_handle(ColumnFamilyId::State).unwrap())
            .unwrap();
        let size = || {
            engine
                .inner
                .reclaim_space()
                .and_then(|_| engine.inner.table_bytes(&[1], &[2]))
                .unwrap()
        };

        let (view, mut batch) = (engine.view().unwrap(), Batch::new());
        batch.delete_range(vec![1], vec![2]);
        engine.write(&batch, Durability::Buffered).unwrap();
        assert!(size() > 3 * MIB);

        drop(view);
        assert_eq!(size(), 0);
    }

    #[test]
    fn deletions_are_compacted_only_if_scans_keep_skipping_them() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, keys) = filled(&dir, 1);
        let mut batch = Batch::new();
        for key in keys {
            batch.delete(key);
        }
        engine.write(&batch, Durability::Buffered).unwrap();
        let entries = || {
            engine.inner.reclaim_space().unwrap();
            engine
                .inner
                .table_stats(ColumnFamilyId::State)
                .unwrap()
                .iter()
                .map(|table| table.entries)
                .sum::<u64>()
        };
        assert_eq!(entries(), 40_000);

        for _ in 0..10 {
            crate::Read::scan(&engine, &[1], &[2], &mut |_, _| {
                unreachable!("all are deleted")
            })
            .unwrap();
        }
        assert_eq!(entries(), 0);
    }

    #[test]
    fn space_is_reclaimed_after_deletes_without_further_writes() {
        let dir = tempfile::tempdir().unwrap();
        let options = RocksOptions {
            write_buffer_bytes: MIB,
            ..RocksOptions::default()
        };
        let engine = RocksEngine::open(dir.path(), &options).unwrap();
        let write = |index: u8, value: Vec<u8>| {
            let mut batch = Batch::new();
            batch.put(vec![1, index], value);
            engine.write(&batch, Durability::Buffered).unwrap();
        };
        // Generate incompressible bytes.
        let mut state = 1_u64;
        let mut byte = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            state.to_be_bytes()[0]
        };
        (0..100).for_each(|index| write(index, (0..1 << 18).map(|_| byte()).collect()));
        let before = engine.size_bytes().unwrap();
        (0..100).for_each(|index| write(index, vec![0]));
        // Retry, because some of the data may still be being flushed.
        let mut sizes = (0..10_000).map(|_| {
            engine.inner.reclaim_space().unwrap();
            std::thread::yield_now();
            engine.size_bytes().unwrap()
        });
        let after = sizes.find(|size| *size < 8 * MIB).unwrap_or(before);
        assert!(
            before > 20 * MIB && after < 8 * MIB,
            "{before} to {after} bytes"
        );
    }
}
