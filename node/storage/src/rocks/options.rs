//! The RocksDB configuration, with the reason for each setting.

use az::SaturatingAs;
use rocksdb::statistics::StatsLevel;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    DBRecoveryMode, LogLevel, Options,
};

use super::column_family::ColumnFamilyId;

const MIB: u64 = 1 << 20;

/// The disk space that is kept free for flushes and compactions (the reserve) is at most the size
/// of the file system divided by this number.
pub(super) const RESERVE_DIVISOR: u64 = 8;
/// On a small file system, one write buffer is limited to the file system's size divided by this
/// number, and the WAL to the size divided by `WAL_DIVISOR`. All buffers of both column families
/// then fit into the space that is kept free for flushes, which is an eighth of the file system.
const WRITE_BUFFER_DIVISOR: u64 = 128;
const WAL_DIVISOR: u64 = 16;
/// The maximum size of one compaction. Larger compactions would delay reads and writes.
const COMPACTION_BYTES_MAX: u64 = 256 * MIB;
/// The maximum number of concurrent compactions. Four reach the default limit on their write rate.
const COMPACTION_THREADS_MAX: u32 = 4;
/// The number of SST files of the next level that one compaction should cover.
const TABLES_PER_COMPACTION: u64 = 4;
/// The number of write buffers (memtables) per column family. One is being filled, and the others
/// wait to be flushed.
const WRITE_BUFFERS: i32 = 4;

/// The refill period of RocksDB's rate limiter for background writes, in microseconds.
///
/// The period is short, so that requests wait behind a small burst at most. It is longer than a thread's
/// wait for a busy CPU, which the limiter would take for a period without work.
const REFILL_PERIOD_US: i64 = 5_000;
/// The size of a flush's or compaction's writes. It is less than the bytes of one period, so a job that could
/// go faster waits in every period. With larger writes, it computes for whole periods, and the rate never rises.
const TABLE_WRITE_BYTES: u64 = 64 << 10;
/// A lower maximum rate is used as it is, because writes would stall at a twentieth of it.
const PACED_RATE_MIN: u64 = 320 * MIB;
/// The fairness setting of RocksDB's rate limiter: compactions are served before flushes once in
/// this many times, so that they do not starve.
const RATE_LIMITER_FAIRNESS: i32 = 10;

/// RocksDB starts a new manifest once the old one has this size, and has grown by this share. A purge must fill
/// it up to there, and a thousand flushes do so too.
const MANIFEST_BYTES: usize = 256 << 10;
const MANIFEST_GROWTH_PERCENT: u32 = 25;

/// The RocksDB settings that an operator can tune. The defaults suit a node with 1 GiB of spare
/// memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RocksOptions {
    /// The size of the block cache, which both column families share.
    pub block_cache_bytes: u64,
    /// The size of one write buffer. Each column family can fill one buffer while up to three wait
    /// to be flushed.
    pub write_buffer_bytes: u64,
    /// The size of the journal above which its oldest records are moved into tables. This bounds the
    /// time of a restart. In a store without a journal, it limits RocksDB's WAL.
    pub wal_bytes: u64,
    /// The maximum write rate of flushes and compactions, in bytes per second.
    pub background_bytes_per_s: u64,
    /// The disk space that writes must leave free for RocksDB's flushes and compactions. On a small
    /// file system, the reserve is limited to an eighth of its size.
    pub reserve_bytes: u64,
    /// Opens the store even if the invalid end of the WAL may have held synced writes
    /// ([`crate::StorageError::Torn`]). Any such writes are lost, so only a salvage sets this.
    pub accept_torn_log: bool,
    /// Whether tables are compacted. A compaction that reads a damaged table stops the engine.
    pub compactions: bool,
    /// The maximum number of concurrent compactions. Fewer run if `reserve_bytes` has no room for their output.
    pub compaction_threads: u32,
    /// The maximum number of open SST files. They share the process's file descriptor limit with its sockets.
    pub tables_open_max: usize,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 256 * MIB,
            write_buffer_bytes: 12 * MIB,
            wal_bytes: 512 * MIB,
            background_bytes_per_s: 640 * MIB,
            reserve_bytes: 256 * MIB,
            accept_torn_log: false,
            compactions: true,
            compaction_threads: 1,
            tables_open_max: 256,
        }
    }
}

impl RocksOptions {
    /// Returns the defaults for a machine with `cpus` CPUs, a quarter of which may compact.
    pub fn for_cpus(cpus: u32) -> Self {
        let compaction_threads = (cpus / 4).clamp(1, COMPACTION_THREADS_MAX);
        Self {
            compaction_threads,
            reserve_bytes: u64::from(compaction_threads) * COMPACTION_BYTES_MAX,
            ..Self::default()
        }
    }

    /// Returns the number of concurrent compactions, plus one for flushes.
    fn background_jobs(&self) -> i32 {
        let fitting = self.reserve_bytes / self.compaction_bytes();
        1 + fitting
            .min(self.compaction_threads.into())
            .max(1)
            .saturating_as::<i32>()
    }

    /// Returns these options scaled to a file system of `total_bytes`. On a small file system, less
    /// space is kept free for flushes, so the write buffers, which must all fit into that space,
    /// shrink too.
    #[must_use]
    pub(super) fn scaled_to_disk(&self, total_bytes: u64) -> Self {
        let mut scaled = self.clone();
        scaled.reserve_bytes = self.reserve_bytes.min(total_bytes / RESERVE_DIVISOR);
        scaled.write_buffer_bytes = self
            .write_buffer_bytes
            .min((total_bytes / WRITE_BUFFER_DIVISOR).max(MIB));
        scaled.wal_bytes = self.wal_bytes.min((total_bytes / WAL_DIVISOR).max(8 * MIB));
        scaled
    }

    /// Returns the approximate maximum output size of one compaction. It depends on
    /// `reserve_bytes`, because a full disk has only that much space left, and needs compactions to
    /// free more.
    fn compaction_bytes(&self) -> u64 {
        let bytes_min = 8 * self.write_buffer_bytes;
        self.reserve_bytes.min(COMPACTION_BYTES_MAX).max(bytes_min)
    }
}

/// Returns the name of a column family. The names are stored on disk, and must never change.
pub(super) fn family_name(family: ColumnFamilyId) -> &'static str {
    match family {
        ColumnFamilyId::State => "state",
        ColumnFamilyId::Log => "log",
    }
}

/// RocksDB's default column family, which always exists. It has no records.
pub(super) const UNUSED_FAMILY: &str = "default";

/// Returns the names of all column families that a Meridian store may contain.
pub(super) fn known_families() -> Vec<&'static str> {
    let mut names = vec![UNUSED_FAMILY];
    names.extend(ColumnFamilyId::ALL.map(family_name));
    names
}

/// Returns the database-wide options.
pub(super) fn db_options(options: &RocksOptions, recovery: DBRecoveryMode) -> Options {
    // Close an inactive WAL file once it is synced. Otherwise RocksDB keeps the file open until the
    // next flush, and every synced write also syncs that file and records the sync in the manifest:
    // three fsyncs instead of one.
    let mut db = with_option(&format!(
        "background_close_inactive_wals=true;max_manifest_space_amp_pct={MANIFEST_GROWTH_PERCENT}"
    ));
    db.set_max_manifest_file_size(MANIFEST_BYTES);
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    // Use fdatasync. Only the length of the WAL file must be durable, and its timestamps are not
    // worth a second write.
    db.set_use_fsync(false);
    db.set_wal_recovery_mode(recovery);
    // A recycled WAL file would overwrite allocated blocks, and sync in 56 µs instead of 72 µs.
    // However, a damaged record would be indistinguishable from the file's previous contents, so
    // damage to synced records would be mistaken for the end of the WAL.
    db.set_recycle_log_file_num(0);
    // Fail at the next startup if a WAL file is missing, or is shorter than its synced length.
    db.set_track_and_verify_wals_in_manifest(true);
    db.set_wal_compression_type(DBCompressionType::None);
    db.set_max_total_wal_size(options.wal_bytes);
    // Without a WAL, a crash must leave both families at the same batch.
    db.set_atomic_flush(true);
    db.set_paranoid_checks(true);
    // Write back in small steps, so that a background flush does not stall WAL fsyncs with one
    // large burst.
    db.set_bytes_per_sync(MIB);
    pace_background_writes(&mut db, options.background_bytes_per_s);
    // Compactions run at normal priority. At a lower priority, other busy programs on the machine
    // would starve them, and writes would stall.
    db.set_max_background_jobs(options.background_jobs());
    db.set_max_open_files(options.tables_open_max.saturating_as::<i32>());
    db.set_log_level(LogLevel::Warn);
    db.set_keep_log_file_num(4);
    db.set_max_log_file_size(to_usize(8 * MIB));
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    // Counters only. Timers would read the clock several times per operation.
    db.enable_statistics();
    db.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    db
}

/// Lets a short flush or compaction run at a twentieth of `rate_max`, so that it does not disturb requests.
/// While work is left, the rate doubles every 7 s.
fn pace_background_writes(db: &mut Options, rate_max: u64) {
    let set_limiter = if rate_max < PACED_RATE_MIN {
        Options::set_ratelimiter
    } else {
        Options::set_auto_tuned_ratelimiter
    };
    let rate_max = rate_max.saturating_as();
    set_limiter(db, rate_max, REFILL_PERIOD_US, RATE_LIMITER_FAIRNESS);
    db.set_writable_file_max_buffer_size(TABLE_WRITE_BYTES);
}

/// Returns descriptors for the column families in `names`. The families share one block cache.
pub(super) fn family_descriptors(
    options: &RocksOptions,
    names: &[&str],
    cache: &Cache,
) -> Vec<ColumnFamilyDescriptor> {
    let describe = |name: &&str| {
        let family = ColumnFamilyId::ALL
            .into_iter()
            .find(|family| family_name(*family) == *name);
        let family_options = match family {
            Some(ColumnFamilyId::State) => state_family_options(options, cache),
            Some(ColumnFamilyId::Log) => log_family_options(options, cache),
            None => Options::default(),
        };
        ColumnFamilyDescriptor::new(*name, family_options)
    };
    names.iter().map(describe).collect()
}

/// The number of level-0 files that triggers a compaction into the next level.
///
/// Each such compaction rewrites most of the next level regardless of its input size. A higher
/// number therefore uses less CPU, while a lookup checks a few more bloom filters. With 12, one
/// compaction takes so long that the p99 latency of writes between zones rises by 50 %.
const L0_COMPACTION_TRIGGER: i32 = 6;

/// The number of level-0 files from which compactions count as behind. RocksDB stalls writes from 20.
pub(super) const L0_FILES_BEHIND: u64 = 12;

/// The length of the key prefix that identifies a record kind and a shard. In the log column
/// family, the longer prefix `ACTOR_BYTES` also identifies an actor (the Raft group instance that
/// issued a write) in that shard.
pub(super) const KIND_AND_SHARD_BYTES: usize = 7;
const ACTOR_BYTES: usize = KIND_AND_SHARD_BYTES + 8;

/// Returns the setting that starts each memtable insertion at the position of the last key with the same
/// `prefix_bytes`-byte prefix.
///
/// Batches are sorted, so that position is close. A search from the top of the skip list visits
/// about a dozen uncached records, and would take a fifth of the writing thread's time. Keys that
/// are shorter than the prefix are still searched from the top.
fn insert_hint(prefix_bytes: usize) -> String {
    format!("memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.{prefix_bytes}")
}

/// Ends the files of a compaction between record kinds. The keys of a new keyspace are the last of their
/// kind, so no file spans them, and loaded tables go straight to the last level.
const FILES_BY_KIND: &str =
    "sst_partitioner_factory={id=SstPartitionerFixedPrefixFactory;length=1}";

/// Returns the default options with one setting applied from its string form. Used for settings
/// that the Rust binding does not expose.
fn with_option(option: &str) -> Options {
    #[expect(
        clippy::expect_used,
        reason = "the text is ours; every test that opens an engine tries it"
    )]
    Options::default()
        .get_options_from_string(option)
        .expect("RocksDB must accept the option string")
}

/// Returns the options of the `state` column family, whose records are long-lived and read at
/// random. It uses bloom filters, compression, and blocks of a few records.
fn state_family_options(options: &RocksOptions, cache: &Cache) -> Options {
    let hint = insert_hint(KIND_AND_SHARD_BYTES);
    let mut family = with_option(&format!("{hint};{FILES_BY_KIND}"));
    family.set_block_based_table_factory(&cached_tables(ColumnFamilyId::State, cache));
    family.set_write_buffer_size(to_usize(options.write_buffer_bytes));
    family.set_max_write_buffer_number(WRITE_BUFFERS);
    // Most looked-up keys are not in the memtable. The bloom filter lets those lookups avoid the
    // skip list.
    family.set_memtable_whole_key_filtering(true);
    family.set_memtable_prefix_bloom_ratio(0.1);
    family.set_level_zero_file_num_compaction_trigger(L0_COMPACTION_TRIGGER);
    // Newly flushed files are compacted soon or read often, so only the lower levels are worth
    // compressing.
    limit_compactions(&mut family, options);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_compression_per_level(&[DBCompressionType::None, DBCompressionType::Lz4]);
    family.set_level_compaction_dynamic_level_bytes(true);
    family
}

/// Returns the options of the `log` column family, whose records are written once, read in order
/// and soon deleted.
fn log_family_options(options: &RocksOptions, cache: &Cache) -> Options {
    let mut family = with_option(&insert_hint(ACTOR_BYTES));
    family.set_block_based_table_factory(&cached_tables(ColumnFamilyId::Log, cache));
    family.set_write_buffer_size(to_usize(options.write_buffer_bytes));
    family.set_max_write_buffer_number(WRITE_BUFFERS);
    family.set_level_zero_file_num_compaction_trigger(L0_COMPACTION_TRIGGER);
    limit_compactions(&mut family, options);
    family.set_compression_type(DBCompressionType::None);
    family
}

/// Limits the size of compactions. An SST file is split where it would overlap more of the next
/// level than one compaction may write, and the base level is limited to the same size.
fn limit_compactions(family: &mut Options, options: &RocksOptions) {
    let compaction_bytes = options.compaction_bytes();
    family.set_disable_auto_compactions(!options.compactions);
    family.set_max_compaction_bytes(compaction_bytes);
    family.set_max_bytes_for_level_base(compaction_bytes);
    family.set_target_file_size_base(compaction_bytes / TABLES_PER_COMPACTION);
}

/// Returns the options with which a load writes a table like those of the family's last level.
pub(super) fn loaded_table_options(family: ColumnFamilyId) -> Options {
    let mut options = Options::default();
    options.set_block_based_table_factory(&table_format(family));
    options.set_compression_type(match family {
        ColumnFamilyId::State => DBCompressionType::Lz4,
        ColumnFamilyId::Log => DBCompressionType::None,
    });
    options
}

fn table_format(family: ColumnFamilyId) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    if family == ColumnFamilyId::Log {
        table.set_block_size(32 << 10);
        return table;
    }

    table.set_bloom_filter(10.0, false);
    table.set_block_size(8 << 10);
    // A cache miss then reads 4 KiB of an index or a filter, instead of the hundreds of kB of a whole file's.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_top_level_index_and_filter(true);
    table
}

fn cached_tables(family: ColumnFamilyId, cache: &Cache) -> BlockBasedOptions {
    let mut table = table_format(family);
    table.set_block_cache(cache);
    // Filters and indexes count against the block cache, so its size bounds all memory that reads
    // use.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table
}

pub(super) fn to_usize(bytes: u64) -> usize {
    bytes.saturating_as::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_is_throttled_to_the_configured_rate_and_no_further() {
        const PERIODS: u64 = 50;
        const BYTES_PER_PERIOD: u64 = 20_000;
        let options = RocksOptions {
            background_bytes_per_s: BYTES_PER_PERIOD * 1_000_000 / REFILL_PERIOD_US.unsigned_abs(),
            ..RocksOptions::default()
        };
        let mut options = db_options(&options, DBRecoveryMode::AbsoluteConsistency);
        options.set_compression_type(DBCompressionType::None);
        let dir = tempfile::tempdir().unwrap();
        let db = rocksdb::DB::open(&options, dir.path()).unwrap();

        db.put("key", vec![7; to_usize(PERIODS * BYTES_PER_PERIOD)])
            .unwrap();
        db.flush().unwrap();

        // A slow machine only waits less often.
        let waits = options.get_ticker_count(rocksdb::statistics::Ticker::NumberRateLimiterDrains);
        assert!((1..=PERIODS + PERIODS / 10).contains(&waits), "{waits}");
    }

    #[test]
    fn default_reserve_fits_all_write_buffers() {
        let options = RocksOptions::default();
        let buffers = u64::from(WRITE_BUFFERS.unsigned_abs()) * 2;
        assert!(buffers * options.write_buffer_bytes <= options.reserve_bytes);
        assert!(buffers * 8 <= WRITE_BUFFER_DIVISOR);
    }

    #[test]
    fn compactions_grow_with_the_cpus_as_far_as_the_reserve_has_room() {
        let jobs = |cpus, disk_bytes| {
            RocksOptions::for_cpus(cpus)
                .scaled_to_disk(disk_bytes)
                .background_jobs()
        };
        assert_eq!([0, 2, 8, 64].map(|cpus| jobs(cpus, 1 << 40)), [2, 2, 3, 5]);
        assert_eq!([0, 4 << 30].map(|disk_bytes| jobs(64, disk_bytes)), [2, 3]);
    }

    #[test]
    fn buffers_shrink_only_on_a_small_file_system() {
        let options = RocksOptions::default();
        assert_eq!(options.scaled_to_disk(1 << 40), options);
        let small = options.scaled_to_disk(256 * MIB);
        assert_eq!(
            (small.write_buffer_bytes, small.wal_bytes),
            (2 * MIB, 16 * MIB)
        );
        assert_eq!(small.compaction_bytes(), small.reserve_bytes);
        assert_eq!(options.scaled_to_disk(0).write_buffer_bytes, MIB);
    }
}
