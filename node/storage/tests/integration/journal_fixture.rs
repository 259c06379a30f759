//! An in-memory journal for tests, with segments so small that each holds only a few frames.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::{
    BugSwitch, Engine, FileBackend, InjectedJournalBugs, JournalEngine, JournalLoss,
    JournalOptions, MarkFile, MemoryEngine, MemoryFiles, MemoryMark, Read, RecordLayout,
    StorageError, Tables, prefix_end,
};

pub(crate) const SECTOR_BYTES: usize = 32;

/// Stream keys have two bytes and a number, and a record's value follows its first two bytes.
pub(crate) const LAYOUT: RecordLayout = RecordLayout {
    locate,
    is_stream_key: |key| key.len() == 10 && key[0] == 0x80,
};

pub(crate) const OPTIONS: JournalOptions = JournalOptions {
    is_stream_key: LAYOUT.is_stream_key,
    locate,
    value_bytes_min: 12,
    page_bytes: 8 * SECTOR_BYTES,
    segment_bytes: 2 << 10,
    budget_bytes: 8 << 10,
    stream_records_max: 200,
    injected_bugs: InjectedJournalBugs {
        insert_before_sync: BugSwitch::OFF,
        delete_before_flush: BugSwitch::OFF,
        delete_under_view: BugSwitch::OFF,
        retire_without_move: BugSwitch::OFF,
        refer_across_segments: BugSwitch::OFF,
        replay_skips_deletions: BugSwitch::OFF,
        view_without_pending: BugSwitch::OFF,
        damage_is_torn_tail: BugSwitch::OFF,
        ignore_sync_mark: BugSwitch::OFF,
        trust_page_cache: BugSwitch::OFF,
    },
};

fn locate(_key: &[u8], record: &Bytes, bytes_min: usize, found: &mut dyn FnMut(Range<usize>)) {
    if record.len() >= bytes_min + 2 {
        found(2..record.len());
    }
}

pub(crate) fn stream_key(stream: u8, number: u64) -> Vec<u8> {
    [&[0x80, stream][..], &number.to_be_bytes()].concat()
}

pub(crate) type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) fn contents(source: &dyn Read) -> Result<Contents, StorageError> {
    let mut all = Contents::new();
    source.scan(&[], &prefix_end(&[]), &mut |key, value| {
        all.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    })?;
    Ok(all)
}

pub(crate) fn maintain(engine: &JournalEngine, is_low_on_space: bool) -> Result<(), StorageError> {
    engine.maintain(is_low_on_space, &|| Ok(()))
}

/// Opens a store, and gives it a journal if it has none.
pub(crate) fn open_journal(
    tables: Arc<dyn Tables>,
    files: Arc<MemoryFiles>,
    options: JournalOptions,
) -> Result<JournalEngine, StorageError> {
    let mark = Arc::new(MemoryMark::default());
    activate(JournalEngine::open(tables, files, mark, options)?)
}

fn activate(engine: JournalEngine) -> Result<JournalEngine, StorageError> {
    if !engine.is_active() {
        engine.enable_journal();
        maintain(&engine, false)?;
    }
    Ok(engine)
}

/// A simulated disk that holds the tables and the segments.
#[derive(Debug, Default)]
pub(crate) struct JournalDisk {
    pub(crate) tables: Arc<MemoryEngine>,
    pub(crate) files: Arc<MemoryFiles>,
    pub(crate) mark: Arc<MemoryMark>,
}

impl JournalDisk {
    pub(crate) fn open(&self, options: JournalOptions) -> Result<JournalEngine, StorageError> {
        activate(self.reopen(options)?)
    }

    /// Opens the store, with or without a journal.
    pub(crate) fn reopen(&self, options: JournalOptions) -> Result<JournalEngine, StorageError> {
        let (tables, files) = (self.tables.clone(), self.files.clone());
        JournalEngine::open(tables, files, self.mark.clone(), options)
    }

    pub(crate) fn salvage(&self, options: JournalOptions) -> Result<JournalLoss, StorageError> {
        let (tables, files) = (self.tables.clone(), self.files.clone());
        JournalEngine::salvage(tables, files, self.mark.clone(), options)
    }

    /// Returns a disk with the same files, and with what the tables have flushed.
    pub(crate) fn copy(&self) -> Self {
        let files = Arc::new(MemoryFiles::default());
        for (number, len) in self.files.list().unwrap() {
            let mut bytes = vec![0; usize::try_from(len).unwrap()];
            self.files.read(number, 0, &mut bytes).unwrap();
            files.create(number).unwrap();
            files.append(number, 0, &bytes).unwrap();
            files.sync(number).unwrap();
        }
        let tables = Arc::new(self.tables.durable_copy());
        let mark = Arc::new(MemoryMark::default());
        mark.write(&self.mark.read()).unwrap();
        Self {
            tables,
            files,
            mark,
        }
    }

    pub(crate) fn journal_bytes(&self) -> u64 {
        self.files.list().unwrap().iter().map(|(_, len)| len).sum()
    }
}
