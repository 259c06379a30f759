//! The journal's sync mark in memory, for the simulator and for tests.

use parking_lot::Mutex;

use crate::{MarkFile, StorageError};

/// An in-memory [`MarkFile`], whose unsynced contents a simulated power loss can undo.
#[derive(Debug, Default)]
pub struct MemoryMark {
    written: Mutex<Vec<u8>>,
    synced: Mutex<Vec<u8>>,
}

impl MemoryMark {
    /// Simulates a power loss. The last write survives only if it was synced, or `is_written_back`.
    pub fn crash(&self, is_written_back: bool) {
        let (mut written, mut synced) = (self.written.lock(), self.synced.lock());
        if is_written_back {
            synced.clone_from(&written);
        } else {
            written.clone_from(&synced);
        }
    }
}

impl MarkFile for MemoryMark {
    fn read(&self) -> Vec<u8> {
        self.written.lock().clone()
    }

    fn write(&self, bytes: &[u8]) -> Result<(), StorageError> {
        bytes.clone_into(&mut self.written.lock());
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.crash(true);
        Ok(())
    }
}
