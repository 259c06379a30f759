//! The file of the journal's sync mark. It is outside the journal's directory, so that it outlasts the loss of
//! that directory.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::errors;
use crate::{MarkFile, StorageError};

pub(super) const MARK_FILE: &str = "SYNCED";

pub(super) struct DiskMark {
    path: PathBuf,
    state: Mutex<MarkState>,
}

#[derive(Default)]
struct MarkState {
    file: Option<Arc<File>>,
    bytes: Vec<u8>,
    is_synced: bool,
}

impl DiskMark {
    /// Creates the mark of the database in the directory `store`. The first write creates its file.
    pub(super) fn new(store: &Path) -> Self {
        Self {
            path: store.join(MARK_FILE),
            state: Mutex::default(),
        }
    }

    fn store(&self, state: &mut MarkState) -> std::io::Result<()> {
        let file = match &state.file {
            Some(file) => file,
            None => state.file.insert(Arc::new(self.create()?)),
        };
        state.is_synced = false;
        file.write_all_at(&state.bytes, 0)
    }

    fn create(&self) -> std::io::Result<File> {
        let mut options = File::options();
        let file = options.create(true).truncate(false).write(true);
        let file = file.open(&self.path)?;
        File::open(self.path.parent().unwrap_or(&self.path))?.sync_all()?;
        Ok(file)
    }

    /// Returns the file if it needs an fsync. A file that has been deleted is created again.
    fn take_unsynced(&self) -> std::io::Result<Option<Arc<File>>> {
        let mut state = self.state.lock();
        if let Some(file) = &state.file
            && file.metadata()?.nlink() == 0
        {
            state.file = None;
            self.store(&mut state)?;
        }

        let was_synced = std::mem::replace(&mut state.is_synced, true);
        Ok(state.file.clone().filter(|_| !was_synced))
    }
}

impl MarkFile for DiskMark {
    fn read(&self) -> Vec<u8> {
        std::fs::read(&self.path).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, file = %self.path.display(), "cannot read the journal's sync mark");
            }
            Vec::new()
        })
    }

    fn write(&self, bytes: &[u8]) -> Result<(), StorageError> {
        let mut state = self.state.lock();
        bytes.clone_into(&mut state.bytes);
        let stored = self.store(&mut state);
        stored.map_err(|error| errors::from_io("write", &self.path, &error))
    }

    fn sync(&self) -> Result<(), StorageError> {
        // The lock is released first, so that no commit waits for this fsync.
        let file = self.take_unsynced();
        let synced = file.and_then(|file| file.map_or(Ok(()), |file| file.sync_data()));
        synced.map_err(|error| errors::from_io("sync", &self.path, &error))
    }
}
