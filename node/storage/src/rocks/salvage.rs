//! Builds a store that opens from one that does not, and leaves the original unchanged.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use super::disk_files::DiskFiles;
use super::disk_mark::DiskMark;
use super::{DiskEngine, RecordLayout, RocksEngine, RocksOptions, disk_journal, errors};
use crate::{FileBackend, JournalEngine, JournalLoss, StorageError, create_dir_durably};

/// The files with these extensions are only ever deleted by a salvage, so the two stores share them.
const SHARED_EXTENSIONS: [&str; 3] = ["sst", "journal", "values"];

/// The data that a salvage could not save.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvageLoss {
    /// The writes that the log has lost.
    pub log: JournalLoss,
    /// The value files that are missing. Their values are damaged ones from now on.
    pub value_files: Vec<u32>,
}

/// Salvages the store in `original` into the new directory `path`, and opens the result.
///
/// # Errors
/// Fails if tables are damaged or missing, because what remains is then no state that the store has had.
pub fn salvage_into(
    original: &Path,
    path: &Path,
    options: &RocksOptions,
    layout: RecordLayout,
) -> Result<(DiskEngine, SalvageLoss), StorageError> {
    copy_store(original, path)
        .map_err(|error| errors::from_io("copy the store to", path, &error))?;
    let mut options = options.clone();
    let mut loss = SalvageLoss::default();

    // Each kind of damage is repaired at most once, and may hide the next.
    let mut has_new_journal = false;
    loop {
        match DiskEngine::open(path, &options, layout, || Ok(())) {
            Ok(engine) => return Ok((engine, loss)),
            Err(StorageError::Torn { .. }) if !options.accept_torn_log => {
                (options.accept_torn_log, loss.log.is_rolled_back) = (true, true);
            }
            Err(StorageError::DamagedJournal { .. }) if !has_new_journal => {
                (loss.log, has_new_journal) = (salvage_journal(path, &options, layout)?, true);
            }
            Err(StorageError::MissingValueFiles { files }) if loss.value_files.is_empty() => {
                let values = DiskFiles::for_values(path, options.reserve_bytes);
                files.iter().try_for_each(|number| values.create(*number))?;
                loss.value_files = files;
            }
            Err(error) => return Err(error),
        }
    }
}

fn salvage_journal(
    path: &Path,
    options: &RocksOptions,
    layout: RecordLayout,
) -> Result<JournalLoss, StorageError> {
    let journal_options = disk_journal::journal_options(path, options, layout)?;
    JournalEngine::salvage(
        Arc::new(RocksEngine::open(path, options)?),
        Arc::new(DiskFiles::for_journal(path, journal_options.segment_bytes)),
        Arc::new(DiskMark::new(path)),
        journal_options,
    )
}

fn copy_store(from: &Path, to: &Path) -> io::Result<()> {
    create_dir_durably(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let extension = source.extension().unwrap_or_default();
        let is_shared = SHARED_EXTENSIONS.iter().any(|shared| extension == *shared);

        if source.is_dir() {
            copy_store(&source, &target)?;
        } else if !is_shared || !link(&source, &target)? {
            fs::copy(&source, &target)?;
            fs::File::open(&target)?.sync_all()?;
        }
    }
    fs::File::open(to)?.sync_all()
}

/// Returns false if `source` is on another file system.
fn link(source: &Path, target: &Path) -> io::Result<bool> {
    match fs::hard_link(source, target) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => Ok(false),
        linked => linked.map(|()| true),
    }
}
