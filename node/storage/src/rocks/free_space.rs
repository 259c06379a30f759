//! Rejects writes before the disk is full, while a rejection is still harmless.
//!
//! If RocksDB itself runs out of space, the WAL may contain half a record, and no later write can
//! be trusted. The engine therefore checks the free space itself, and stops writing while all write
//! buffers can still be flushed. A compaction may still fail for lack of space, which is harmless.
//!
//! Querying the file system often costs more than writing a batch. Each query therefore grants a
//! credit of bytes that can be written without another query. The credit shrinks as the disk fills.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use az::SaturatingAs;

use super::errors;
use super::options::RESERVE_DIVISOR;
use crate::{Batch, StorageError};

/// The maximum number of bytes that may be written between two queries of the free space. It is
/// limited because other writers may fill the disk in the meantime.
const CREDIT_BYTES_MAX: u64 = 4 << 20;
/// The assumed disk usage per byte of a batch. It covers the WAL, the SST file and the compaction
/// of that file.
pub(super) const AMPLIFICATION: u64 = 8;
/// The approximate disk usage of a record in addition to its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 32;

/// Sets the free-space target of the garbage collection of large values: it aims to keep
/// 1/`HEADROOM_DIVISOR` of the file system free. That is more than the 10 % below which operators
/// are alerted.
const HEADROOM_DIVISOR: u64 = 8;

/// While the reserve is usable, writes still leave 1/`LAST_RESERVE_DIVISOR` of it free. That is
/// enough to flush a write buffer.
const LAST_RESERVE_DIVISOR: u64 = 16;

/// The directory in which earlier releases kept hard links to the database's files. Each link
/// prevents the space of a deleted file from being freed.
const HARD_LINKS_DIR: &str = "deleted";

/// Removes the hard links that earlier releases created, to free their space. After a failure, the
/// next startup tries again.
pub(super) fn remove_old_hard_links(path: &Path) {
    let dir = path.join(HARD_LINKS_DIR);
    if let Err(error) = std::fs::remove_dir_all(&dir)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, folder = %dir.display(), "cannot remove hard links to deleted store files; their disk space is not \
        freed until the node restarts");
    }
}

/// The free and total space of a file system.
#[derive(Debug, Clone, Copy)]
pub(super) struct FreeSpace {
    pub(super) free_bytes: u64,
    pub(super) total_bytes: u64,
}

impl FreeSpace {
    /// Queries the file system that contains `path`.
    pub(super) fn measure(path: &Path) -> Result<Self, StorageError> {
        let stat = rustix::fs::statvfs(path)
            .map_err(|errno| errors::from_io("statvfs", path, &errno.into()))?;
        Ok(Self {
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }

    /// Returns the disk space that writes must leave free: the `requested` amount, limited to a
    /// fraction of this file system.
    fn effective_reserve(self, requested: u64) -> u64 {
        requested.min(self.total_bytes / RESERVE_DIVISOR)
    }

    /// Returns `true` if the free space is less than three times the reserve (the space kept free
    /// for flushes and compactions). Client writes are rejected slightly above twice the reserve,
    /// and are accepted again when a quarter more is free.
    pub(super) fn is_low(self, reserve_bytes: u64) -> bool {
        self.free_bytes < self.effective_reserve(reserve_bytes).saturating_mul(3)
    }

    /// Returns `true` if the free space is less than five times the reserve. A node pauses copying
    /// data within that range.
    pub(super) fn is_scarce(self, reserve_bytes: u64) -> bool {
        self.free_bytes < self.effective_reserve(reserve_bytes).saturating_mul(5)
    }

    /// Returns `true` if free space is so low that garbage collection must reclaim the space of
    /// deleted and overwritten large values.
    ///
    /// Such values may fill the disk up to this threshold and keep it there. The database's
    /// temporary space (a compaction, the WAL) must therefore fit between this threshold and the
    /// point at which writes are rejected.
    pub(super) fn is_below_headroom(self, reserve_bytes: u64) -> bool {
        self.free_bytes < self.total_bytes / HEADROOM_DIVISOR || self.is_low(reserve_bytes)
    }
}

/// Admits writes to one directory as long as they leave a configured amount of disk space (the
/// reserve) free.
#[derive(Debug)]
pub(super) struct SpaceBudget {
    path: PathBuf,
    reserve_bytes: u64,
    /// The assumed disk usage per byte written.
    amplification: u64,
    credit_bytes: AtomicU64,
    is_reserve_usable: AtomicBool,
}

impl SpaceBudget {
    pub(super) fn new(path: &Path, reserve_bytes: u64, amplification: u64) -> Self {
        Self {
            path: path.to_path_buf(),
            reserve_bytes,
            amplification,
            credit_bytes: AtomicU64::new(0),
            is_reserve_usable: AtomicBool::new(false),
        }
    }

    /// Returns the configured amount of disk space that writes must leave free.
    pub(super) const fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    pub(super) fn set_reserve_usable(&self, is_usable: bool) {
        self.is_reserve_usable.store(is_usable, Ordering::Relaxed);
    }

    /// Claims disk space for `batch` and for padding, which is written only once, or returns `DiskFull`.
    pub(super) fn claim(&self, batch: &Batch, padding_bytes: u64) -> Result<(), StorageError> {
        let records = batch.len().saturating_as::<u64>();
        let bytes = batch.size_bytes().saturating_as::<u64>() + padding_bytes / self.amplification;
        self.claim_bytes(bytes.saturating_add(records.saturating_mul(RECORD_OVERHEAD_BYTES)))
    }

    /// Claims disk space for a write of `bytes` bytes, or returns `DiskFull`.
    pub(super) fn claim_bytes(&self, bytes: u64) -> Result<(), StorageError> {
        let spend = |credit: u64| credit.checked_sub(bytes);
        if self
            .credit_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .is_ok()
        {
            return Ok(());
        }

        let disk = FreeSpace::measure(&self.path)?;
        let mut reserve_bytes = disk.effective_reserve(self.reserve_bytes);
        if self.is_reserve_usable.load(Ordering::Relaxed) {
            reserve_bytes /= LAST_RESERVE_DIVISOR;
        }
        let credit = grant_credit(disk, reserve_bytes, self.amplification, bytes)?;
        self.credit_bytes.store(credit, Ordering::Relaxed);
        Ok(())
    }

    /// Returns `DiskFull` unless a flush of `bytes` leaves the last part of the reserve free.
    pub(super) fn check_flush(&self, bytes: u64) -> Result<(), StorageError> {
        let disk = FreeSpace::measure(&self.path)?;
        let last_bytes = disk.effective_reserve(self.reserve_bytes) / LAST_RESERVE_DIVISOR;
        grant_credit(disk, last_bytes, 1, bytes).map(drop)
    }

    /// Returns the `DiskFull` error for a write that the operating system rejected for lack of
    /// space.
    pub(super) fn disk_full_error(&self) -> StorageError {
        StorageError::DiskFull {
            free_bytes: FreeSpace::measure(&self.path).map_or(0, |disk| disk.free_bytes),
            reserve_bytes: self.reserve_bytes,
        }
    }
}

/// Returns how many more bytes may be written, after a write of `bytes`, before the free space must
/// be queried again. Returns `DiskFull` if the write does not fit.
fn grant_credit(
    disk: FreeSpace,
    reserve_bytes: u64,
    amplification: u64,
    bytes: u64,
) -> Result<u64, StorageError> {
    let reserve_bytes = disk.effective_reserve(reserve_bytes);
    let usable = disk.free_bytes.saturating_sub(reserve_bytes) / amplification;
    if usable <= bytes {
        return Err(StorageError::DiskFull {
            free_bytes: disk.free_bytes,
            reserve_bytes,
        });
    }
    Ok((usable - bytes).min(CREDIT_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn disk_with_free(free_bytes: u64) -> FreeSpace {
        FreeSpace {
            free_bytes,
            total_bytes: 100 * GIB,
        }
    }

    #[test]
    fn disk_with_ample_space_grants_the_largest_credit() {
        assert_eq!(
            grant_credit(disk_with_free(50 * GIB), GIB, AMPLIFICATION, 100),
            Ok(CREDIT_BYTES_MAX)
        );
    }

    #[test]
    fn credit_shrinks_as_free_space_nears_the_reserve() {
        assert_eq!(
            grant_credit(disk_with_free(GIB + 8_000), GIB, AMPLIFICATION, 100),
            Ok(900)
        );
    }

    #[test]
    fn write_into_the_reserve_is_rejected_with_free_and_reserve_bytes() {
        let full = StorageError::DiskFull {
            free_bytes: GIB + 80,
            reserve_bytes: GIB,
        };
        assert_eq!(
            grant_credit(disk_with_free(GIB + 80), GIB, AMPLIFICATION, 100),
            Err(full)
        );
        assert!(grant_credit(disk_with_free(0), GIB, AMPLIFICATION, 1).is_err());
        assert!(grant_credit(disk_with_free(0), 0, AMPLIFICATION, 1).is_err());
    }

    #[test]
    fn old_hard_links_are_removed_and_their_targets_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let links_dir = dir.path().join(HARD_LINKS_DIR);
        let table = dir.path().join("000001.sst");
        std::fs::create_dir(&links_dir).unwrap();
        std::fs::write(&table, "kept").unwrap();
        std::fs::hard_link(&table, links_dir.join("7")).unwrap();
        remove_old_hard_links(dir.path());
        remove_old_hard_links(dir.path());
        assert!(!links_dir.exists());
        assert_eq!(std::fs::read(&table).unwrap(), b"kept");
    }

    #[test]
    fn headroom_threshold_is_reached_well_before_space_is_low() {
        let threshold = 100 * GIB / 8;
        assert!(!disk_with_free(threshold).is_below_headroom(GIB));
        assert!(disk_with_free(threshold - 1).is_below_headroom(GIB));
        assert!(!disk_with_free(threshold - 1).is_low(GIB));
        assert!(
            disk_with_free(threshold).is_below_headroom(5 * GIB),
            "it is short of room"
        );
    }

    #[test]
    fn small_file_system_reserves_an_eighth() {
        let small = FreeSpace {
            free_bytes: 40 << 20,
            total_bytes: 64 << 20,
        };
        assert!(grant_credit(small, GIB, AMPLIFICATION, 100).is_ok());
        let nearly_full = FreeSpace {
            free_bytes: 8 << 20,
            total_bytes: 64 << 20,
        };
        assert!(grant_credit(nearly_full, GIB, AMPLIFICATION, 100).is_err());
    }
}
