//! The journal of a store on disk: its sizes, and the thread that maintains it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::background_threads::{FailureLog, PeriodicThread};
use super::disk_files::DiskFiles;
use super::disk_mark::DiskMark;
use super::free_space::FreeSpace;
use super::{RecordLayout, RocksEngine, RocksOptions, errors};
use crate::{
    Batch, Durability, Engine, InjectedJournalBugs, JournalEngine, JournalOptions, MarkFile,
    StorageError,
};

/// The minimum size of a value that the journal stores once. Finding values takes a decoding of
/// their record, which costs more than writing a shorter value again.
const VALUE_BYTES_MIN: usize = 512;

/// The page size of the file systems, whose fsyncs write whole pages.
const PAGE_BYTES: usize = 4 << 10;

/// The budget holds this many segments. Up to six more are empty or wait for their deletion.
const SEGMENTS_PER_BUDGET: u64 = 32;

/// Each new segment takes an fsync of the directory, and recovery reads a whole one into memory.
const SEGMENT_BYTES_MIN: u64 = 256 << 10;
const SEGMENT_BYTES_MAX: u64 = 16 << 20;

/// The index of the stream records may take as much memory as three write buffers, at 32 bytes per
/// record. The write buffers of the log family, which would otherwise hold them, stay nearly empty.
const BUFFER_BYTES_PER_STREAM_RECORD: u64 = 11;

/// A buffered batch that no synced one follows is durable within twice this time.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(250);

/// In one of this many rounds, which is once a second, the sync mark and the manifest's copy are made durable, and
/// the segments are listed.
const CHECK_ROUNDS: u32 = 4;

/// Returns the options of the journal of the store in `path`.
pub(super) fn journal_options(
    path: &Path,
    options: &RocksOptions,
    layout: RecordLayout,
) -> Result<JournalOptions, StorageError> {
    let scaled = options.scaled_to_disk(FreeSpace::measure(path)?.total_bytes);
    let segment_bytes =
        (scaled.wal_bytes / SEGMENTS_PER_BUDGET).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
    Ok(JournalOptions {
        is_stream_key: layout.is_stream_key,
        locate: layout.locate,
        value_bytes_min: VALUE_BYTES_MIN,
        page_bytes: PAGE_BYTES,
        segment_bytes,
        budget_bytes: scaled.wal_bytes,
        stream_records_max: scaled.write_buffer_bytes / BUFFER_BYTES_PER_STREAM_RECORD,
        injected_bugs: InjectedJournalBugs::default(),
    })
}

/// Opens the journal above `tables`, and starts its thread, which syncs the journal when it stops.
pub(super) fn open(
    path: &Path,
    options: &RocksOptions,
    tables: Arc<RocksEngine>,
    layout: RecordLayout,
    before_journal: impl Fn() -> std::io::Result<()> + Send + 'static,
) -> Result<(Arc<JournalEngine>, PeriodicThread), StorageError> {
    let journal_options = journal_options(path, options, layout)?;
    let files = Arc::new(DiskFiles::for_journal(path, journal_options.segment_bytes));
    let mark = Arc::new(DiskMark::new(path));
    let journal = Arc::new(JournalEngine::open(
        Arc::clone(&tables) as _,
        Arc::clone(&files) as _,
        Arc::clone(&mark) as _,
        journal_options,
    )?);

    let (path, reserve_bytes) = (path.to_path_buf(), options.reserve_bytes);
    let maintained = Arc::clone(&journal);
    let thread = PeriodicThread::start("store-journal", move |wait_for_stop| {
        let prepare = || {
            before_journal().map_err(|error| errors::from_io("upgrade", &path, &error))?;
            files.create_dir()
        };
        let mut measure_failures = FailureLog::new("measuring the free disk space");
        let mut failures = FailureLog::new("maintaining the journal");
        let mut mark_failures = FailureLog::new("syncing the journal's mark");
        let mut copy_failures = FailureLog::new("copying the manifest");
        let mut file_failures = FailureLog::new("checking the journal's files");
        let mut is_check_due = (0..CHECK_ROUNDS).map(|round| round == 0).cycle();
        while !wait_for_stop(MAINTENANCE_INTERVAL) {
            let disk = measure_failures.check(FreeSpace::measure(&path));
            let is_low_on_space = disk.is_some_and(|disk| disk.is_low(reserve_bytes));
            failures.check(maintained.maintain(is_low_on_space, &prepare));
            if is_check_due.next() == Some(true) && maintained.is_active() {
                mark_failures.check(mark.sync());
                if let Some(damage) = file_failures
                    .check(maintained.check_segment_files())
                    .flatten()
                {
                    tracing::error!(
                        damage,
                        "repaired the store; find out what has changed its files"
                    );
                }
                copy_failures.check(tables.inner.manifest_copy.update());
            }
        }

        let synced = maintained.write(&Batch::new(), Durability::Synced);
        if let Err(error) = synced.and_then(|()| mark.sync()) {
            tracing::warn!(%error, "cannot sync the store before closing it");
        }
    })?;
    Ok((journal, thread))
}
