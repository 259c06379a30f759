//! Meridian's storage engines: ordered maps from byte keys to byte values, with atomic, ordered
//! writes.
//!
//! The core (`meridian_core`, the replication logic) accesses storage only through the [`Engine`]
//! trait. [`DiskEngine`] is the production engine: it logs batches in a journal, and stores records
//! in RocksDB and large values in a separate value log. [`MemoryEngine`] has the same behaviour, takes about a microsecond per
//! operation, and can inject crashes, torn writes, corruption and a full disk.
//!
//! Keyspaces, shards, Raft groups and record formats are defined by the core. This crate interprets
//! one bit of a key: keys whose first byte is at least [`LOG_FAMILY_FIRST`] are short-lived (the
//! Raft log) and are stored separately from all other keys.
//!
//! Invariants:
//! * A [`Batch`] is atomic: after a crash, either all of its changes are present or none is.
//! * Batches become durable in order. A crash can lose a suffix of the `Buffered` batches that
//!   follow the last `Synced` batch, but never a `Synced` batch. A `Synced` write also makes every
//!   earlier `Buffered` write durable.
//! * A write with an unknown outcome poisons the engine. All later reads and writes fail, because
//!   memory may contain data that is not on disk. Only a write that fails with
//!   [`StorageError::DiskFull`] is guaranteed to have had no effect.
//! * Reading a corrupt record returns an error. The key is never reported as absent.
//! * A [`View`] never changes, except that it may show what a [`BackgroundLoad`] adds.
//!
//! `engine.rs` defines the contract, `value_log/` stores large values, `journal/` makes writes
//! durable, and `memory/` injects faults. Every engine must pass
//! `tests/integration/conformance.rs`.

mod background_load;
mod background_read;
mod batch;
mod bug_switch;
mod damage_tolerant_read;
mod directory;
mod engine;
mod error;
mod file_backend;
mod journal;
mod keys;
mod memory;
#[cfg(feature = "rocks")]
mod rocks;
mod value_log;

pub use background_load::{BackgroundLoad, LoadOptions, Loader, NewTable};
pub use background_read::{BackgroundRead, ReadJob};
pub use batch::{Batch, Op};
pub use bug_switch::BugSwitch;
pub use damage_tolerant_read::TolerantRead;
pub use directory::{create_dir_durably, write_atomically};
pub use engine::{
    Durability, Engine, EngineStats, FileCheck, PartialScanCallback, Read, ScanCallback, View,
};
pub use error::StorageError;
pub use file_backend::FileBackend;
pub use journal::{
    InjectedJournalBugs, JournalEngine, JournalLoss, JournalOptions, MarkFile, Tables,
};
pub use keys::{KeyRange, LOG_FAMILY_FIRST, prefix_end};
pub use memory::{MemoryEngine, MemoryFiles, MemoryMark};
#[cfg(feature = "rocks")]
pub use rocks::{
    DiskEngine, Purge, PurgeStatus, RecordLayout, RocksEngine, RocksOptions, SalvageLoss,
    salvage_into,
};
pub use value_log::{
    DamagedRecord, DamagedValue, InjectedValueBugs, PartialRecord, ValueLocator, ValueLogEngine,
    ValueLogOptions, checksum,
};
