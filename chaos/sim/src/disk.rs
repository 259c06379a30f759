//! The disk of a simulated node. It stores records, value log files and a journal, and a crash can lose any
//! data that was not synced.
//!
//! The size thresholds for values and files are tiny, so a few simulated seconds exercise behavior
//! that needs gigabytes on a real disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use az::SaturatingAs;
use meridian_causal::parse_integer;
use meridian_core::Error;
use meridian_core::config::InjectedBugs;
use meridian_core::ids::NodeId;
use meridian_core::log::{streams, value_locator};
use meridian_storage::{
    Batch, Durability, Engine, FileBackend, InjectedJournalBugs, InjectedValueBugs, JournalEngine,
    JournalOptions, MemoryEngine, MemoryFiles, MemoryMark, StorageError, ValueLogEngine,
    ValueLogOptions,
};
use rand::rngs::SmallRng;

use crate::rng::RandomDraws;

/// The file and the offset of a stored value.
pub type ValueLocation = (u32, u32);

/// The number of writes between two runs of value log garbage collection, and of the journal's maintenance.
const GC_INTERVAL_WRITES: u64 = 16;

const SECTOR_BYTES: usize = 32;

/// An in-memory disk with the storage engine on top of it, including the value log files that hold
/// large values. It can simulate crashes, failed writes and corruption.
pub struct SimDisk {
    records: Arc<MemoryEngine>,
    files: Arc<MemoryFiles>,
    segments: Arc<MemoryFiles>,
    mark: Arc<MemoryMark>,
    journal: Arc<JournalEngine>,
    engine: Arc<ValueLogEngine>,
    injected_bugs: InjectedBugs,
    writes: u64,
    /// The part of the journal that the next crash loses, although it is synced.
    doomed_tail: Option<DoomedTail>,
}

/// Everything that a node's journal has written since some moment.
#[derive(Clone, Debug)]
pub struct DoomedTail {
    node: NodeId,
    /// The length of each segment at that moment.
    lengths: BTreeMap<u32, u64>,
    /// The value files at that moment.
    value_files: BTreeSet<u32>,
}

fn journal_options(injected_bugs: InjectedBugs) -> JournalOptions {
    JournalOptions {
        is_stream_key: streams::is_stream_key,
        locate: value_locator::locate,
        value_bytes_min: 16,
        page_bytes: 8 * SECTOR_BYTES,
        segment_bytes: 32 << 10,
        budget_bytes: 128 << 10,
        stream_records_max: 1 << 10,
        injected_bugs: InjectedJournalBugs {
            ignore_sync_mark: injected_bugs.ignore_sync_mark,
            ..InjectedJournalBugs::default()
        },
    }
}

fn open_journal(
    records: &Arc<MemoryEngine>,
    segments: &Arc<MemoryFiles>,
    mark: &Arc<MemoryMark>,
    injected_bugs: InjectedBugs,
) -> Result<Arc<JournalEngine>, StorageError> {
    let (records, segments, mark) = (Arc::clone(records), Arc::clone(segments), Arc::clone(mark));
    JournalEngine::open(records, segments, mark, journal_options(injected_bugs)).map(Arc::new)
}

fn open_engine(
    records: &Arc<JournalEngine>,
    files: &Arc<MemoryFiles>,
    injected_bugs: InjectedBugs,
) -> Result<Arc<ValueLogEngine>, StorageError> {
    let options = ValueLogOptions {
        locate: value_locator::locate,
        value_bytes_min: 4,
        write_bytes_min: 8,
        single_value_bytes_min: 8,
        file_bytes: 1 << 10,
        injected_bugs: InjectedValueBugs {
            record_before_value: injected_bugs.record_before_value,
            skip_back_refs: injected_bugs.collect_referenced_values,
        },
    };
    let files: Arc<dyn FileBackend> = Arc::clone(files) as Arc<dyn FileBackend>;
    let records: Arc<dyn Engine> = Arc::clone(records) as Arc<dyn Engine>;
    ValueLogEngine::open(records, files, options).map(Arc::new)
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(injected_bugs: InjectedBugs) -> Self {
        let (records, files, segments) = (Arc::default(), Arc::default(), Arc::default());
        let mark = Arc::default();
        let opened = open_journal(&records, &segments, &mark, injected_bugs)
            .and_then(|journal| Ok((open_engine(&journal, &files, injected_bugs)?, journal)));
        #[expect(clippy::expect_used, reason = "the panic fails the run")]
        let (engine, journal) = opened.expect("an empty store must open");
        Self {
            engine,
            journal,
            segments,
            mark,
            records,
            files,
            injected_bugs,
            writes: 0,
            doomed_tail: None,
        }
    }

    /// Returns the storage engine that the node uses.
    pub const fn engine(&self) -> &Arc<ValueLogEngine> {
        &self.engine
    }

    /// Writes a batch as a real node does, and periodically does the engine's background work.
    pub fn write(&mut self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.engine.write(batch, durability)?;
        self.writes += 1;
        if self.writes.is_multiple_of(GC_INTERVAL_WRITES) {
            self.engine.collect_garbage(false, &mut || {})?;
            self.journal.maintain(false, &|| Ok(()))?;
        }
        Ok(())
    }

    /// Returns the number of batches that a crash could lose now.
    pub fn unsynced(&self) -> usize {
        if self.journal.is_active() {
            self.journal.unsynced()
        } else {
            self.records.unsynced()
        }
    }

    /// Returns the position that [`Engine::synced_to`] reaches once `batch`, if it is written next, is
    /// durable. Returns `None` if the write would have no effect.
    pub fn position_of(&self, batch: &Batch) -> Option<u64> {
        let ahead = if self.journal.is_active() {
            0
        } else {
            self.unsynced()
        };
        let has_effect = !batch.is_empty() && self.engine.damaged_records().is_ok();
        has_effect.then(|| self.engine.synced_to() + ahead.saturating_as::<u64>() + 1)
    }

    /// Finishes the background reads in progress, and sets whether later ones last until the next call.
    pub fn hold_background_reads(&self, is_held: bool) {
        self.records.hold_background_reads(is_held);
    }

    /// Makes the next write that reaches the disk fail with an unknown outcome.
    pub fn fail_next_write(&self) {
        if self.journal.is_active() && !self.writes.is_multiple_of(3) {
            self.segments.fail_after((self.writes % 2).saturating_as());
        } else {
            let detail = "injected".to_owned();
            self.records.fail_next_write(StorageError::Io { detail });
        }
    }

    /// Flips a byte in one of the values of the record at `key`. Returns false if the record has no
    /// value in a value log file, or if the chosen value is in `spared`.
    ///
    /// Values that parse as integers are left intact. They reach the value log only in the
    /// simulator, where the minimum size for it is 4 bytes instead of 4 KiB.
    pub fn corrupt_value(
        &self,
        key: &[u8],
        spared: &BTreeSet<ValueLocation>,
        rng: &mut SmallRng,
    ) -> Result<bool, StorageError> {
        let locations = self.engine.value_locations(key)?;
        let Some((file, range)) = rng.pick(&locations) else {
            return Ok(false);
        };
        let mut value = vec![0; range.len()];
        self.files.read(*file, range.start.into(), &mut value)?;
        if parse_integer(&value).is_some() || spared.contains(&(*file, range.start)) {
            return Ok(false);
        }
        let start = range.start.saturating_as::<usize>();
        self.files
            .corrupt(*file, start.saturating_add(rng.index(value.len())));
        Ok(true)
    }

    /// Returns whether a value of the record at `key` has a flipped byte, without reading the value.
    pub fn has_corrupted(&self, key: &[u8]) -> bool {
        let locations = self.engine.value_locations(key).unwrap_or_default();
        locations
            .into_iter()
            .any(|(file, range)| self.files.is_corrupted(file, range))
    }

    /// Undoes the injected corruption of the value log files. See [`MemoryFiles::restore`].
    pub fn restore_value_files(&self) {
        self.files.restore();
    }

    /// Simulates a power loss, and reopens the engine. Returns the number of batches that were lost.
    pub fn crash(&mut self, rng: &mut SmallRng) -> usize {
        let (unsynced, synced_to) = (self.unsynced(), self.engine.synced_to());
        let had_journal = self.journal.is_active();
        if had_journal {
            // The power fails during an fsync, so its result does not matter.
            self.segments.fail_after(1);
            drop(self.journal.write(&Batch::new(), Durability::Synced));
        }
        let is_torn = had_journal && rng.chance(0.5);
        let share = if is_torn { rng.index(150) } else { 100 };
        let is_written = || !is_torn || rng.chance(0.8);
        self.segments
            .crash_by_sector(SECTOR_BYTES, |bytes| bytes * share / 100, is_written);

        let kept = self.crash_tables(rng);
        self.files = Arc::new(self.files.detach());
        self.files.crash();
        self.mark.crash(!is_torn || self.doomed_tail.is_some());
        #[expect(clippy::expect_used, reason = "the panic fails the run")]
        self.reopen().expect("a store must open after any crash");
        if had_journal {
            unsynced * usize::from(self.engine.synced_to() == synced_to)
        } else {
            unsynced - kept
        }
    }

    /// Opens the store after a crash. If a lost tail prevents that, salvages it as an operator would.
    fn reopen(&mut self) -> Result<(), Error> {
        let doomed = self.doomed_tail.take();
        if let Some(tail) = &doomed {
            for (number, _) in self.segments.list()? {
                let intact = tail.lengths.get(&number).copied().unwrap_or(0);
                self.segments.zero_from(number, intact.saturating_as());
            }
        }

        let open = || {
            open_journal(
                &self.records,
                &self.segments,
                &self.mark,
                self.injected_bugs,
            )
        };
        let (journal, salvaged) = match (open(), doomed) {
            (Err(StorageError::DamagedJournal { .. }), Some(tail)) => {
                let (records, segments, mark) = (
                    Arc::clone(&self.records),
                    Arc::clone(&self.segments),
                    Arc::clone(&self.mark),
                );
                let loss = JournalEngine::salvage(
                    records,
                    segments,
                    mark,
                    journal_options(self.injected_bugs),
                )?;
                (open()?, Some((tail.node, loss)))
            }
            (opened, _) => (opened?, None),
        };

        self.journal = journal;
        let open = || open_engine(&self.journal, &self.files, self.injected_bugs);
        if let Some((node, loss)) = salvaged {
            let missing = match open() {
                Err(StorageError::MissingValueFiles { files }) => files,
                Ok(_) | Err(_) => Vec::new(),
            };
            missing
                .iter()
                .try_for_each(|number| self.files.create(*number))?;
            meridian_core::salvage::prepare(&*open()?, node, &loss, !missing.is_empty())?;
        }
        self.engine = open()?;
        Ok(())
    }

    /// Returns the tail that begins at the current end of the journal of `node`, if this disk has a journal.
    pub fn begin_tail(&self, node: NodeId) -> Option<DoomedTail> {
        let lengths = self.segments.list().ok()?.into_iter().collect();
        let value_files = self.value_files()?;
        self.journal.is_active().then_some(DoomedTail {
            node,
            lengths,
            value_files,
        })
    }

    /// Returns whether the disk still has every value that the store would need after the loss of `tail`.
    pub fn has_values_before(&self, tail: &DoomedTail) -> bool {
        self.value_files()
            .is_some_and(|files| files.is_superset(&tail.value_files))
    }

    fn value_files(&self) -> Option<BTreeSet<u32>> {
        Some(
            self.files
                .list()
                .ok()?
                .into_iter()
                .map(|(number, _)| number)
                .collect(),
        )
    }

    /// Makes the next crash replace `tail` with zeros.
    pub fn doom(&mut self, tail: DoomedTail) {
        self.doomed_tail = Some(tail);
    }

    /// Returns the number of unsynced writes to the tables that survive.
    fn crash_tables(&self, rng: &mut SmallRng) -> usize {
        let unsynced = self.records.unsynced();
        let keep = match rng.between(0, 4) {
            0 => 0,
            1 => unsynced,
            _ => rng.index(unsynced + 1),
        };
        if rng.chance(0.2) {
            // The last batch to keep is torn, although some later batches may be intact.
            return self
                .records
                .crash_scattered(|position| position + 1 != keep);
        }

        self.records.crash(keep);
        keep
    }
}
