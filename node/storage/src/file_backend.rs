//! The trait through which the value log and the journal access their files.

use std::path::PathBuf;

use crate::StorageError;

/// A directory of numbered files, on disk or in memory.
pub trait FileBackend: Send + Sync + 'static {
    /// Returns the number and length of each existing file.
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError>;

    /// Creates an empty file that survives a crash. Returns [`StorageError::DiskFull`] if the disk
    /// is full.
    fn create(&self, number: u32) -> Result<(), StorageError>;

    /// Writes `bytes` at `offset`. All bytes before `offset` must already be written. Returns
    /// [`StorageError::DiskFull`] if the disk is full.
    fn append(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError>;

    /// Writes `bytes` over earlier bytes at `offset`, and makes them durable.
    fn overwrite(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError>;

    /// Makes all bytes that were appended to the file so far durable.
    fn sync(&self, number: u32) -> Result<(), StorageError>;

    /// Shortens a file to `len` bytes, durably.
    fn truncate(&self, number: u32, len: u64) -> Result<(), StorageError>;

    /// Returns the name of a file, for error messages.
    fn path(&self, number: u32) -> PathBuf;

    /// Fills `into` with the bytes at `offset`. A short read is an error.
    fn read(&self, number: u32, offset: u64, into: &mut [u8]) -> Result<(), StorageError>;

    /// Like [`FileBackend::read`] from the start of a file, but sees what a start after a reboot would.
    fn read_uncached(&self, number: u32, into: &mut [u8]) -> Result<(), StorageError> {
        self.read(number, 0, into)
    }

    /// Fails unless this process may create files, and write all that exist.
    fn check_writable(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Removes a file if it exists. If that fails, the implementation reports the error itself, and
    /// the file is garbage-collected after the next restart.
    fn remove(&self, number: u32);
}
