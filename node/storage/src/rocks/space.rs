//! Refusing a write while refusing is still harmless.
//!
//! When RocksDB itself runs out of space, a record may be half in the log, and no later write can be trusted. So we
//! look at the free space ourselves and stop early, while all write buffers can still be written out (compaction may fail
//! for want of space, that does no harm). Asking the system for every batch would cost more than many a batch,
//! so an answer is good for a number of bytes, fewer the closer the end is.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::errors;
use super::options::RESERVE_PART;
use crate::{Batch, StorageError};

/// Bytes that may be written on one answer of the system, at most: other writers use the disk too.
const CREDIT_BYTES_MAX: u64 = 4 << 20;
/// A byte of a batch takes some more on disk: log, table file, and compaction of it.
pub(super) const AMPLIFICATION: u64 = 8;
/// What a record costs beside its bytes, roughly.
const RECORD_OVERHEAD_BYTES: u64 = 32;

/// Of a file system, one part in so many is kept free of dead values: more than the tenth below which operators are alerted.
const HEADROOM_PART: u64 = 8;

/// Second names that earlier releases gave the database's files: each kept the room of a file that is long deleted.
const SECOND_NAMES: &str = "deleted";

/// Gives that room back; what cannot go now may go at the next start.
pub(super) fn drop_second_names(path: &Path) {
    let folder = path.join(SECOND_NAMES);
    if let Err(error) = std::fs::remove_dir_all(&folder)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, folder = %folder.display(), "cannot remove hard links to deleted store files; their disk space is not \
        freed until the node restarts");
    }
}

/// What the system says of a file system.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    pub(super) free_bytes: u64,
    pub(super) total_bytes: u64,
}

impl Room {
    /// Of the file system that `path` is on.
    pub(super) fn of(path: &Path) -> Result<Self, StorageError> {
        let stat = rustix::fs::statvfs(path)
            .map_err(|errno| errors::from_io("statvfs", path, &errno.into()))?;
        Ok(Self {
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }

    /// Of a reserve that was asked for, what is kept here.
    fn reserve_bytes(self, asked: u64) -> u64 {
        asked.min(self.total_bytes / RESERVE_PART)
    }

    /// Whether less is free than three times what is to stay free. The writes of clients are refused a little above twice of it, and
    /// taken again with a quarter more.
    pub(super) fn is_short_of(self, reserve_bytes: u64) -> bool {
        self.free_bytes < self.reserve_bytes(reserve_bytes).saturating_mul(3)
    }

    /// Whether dead values have to give their room back. They may fill the disk up to this mark and then keep it there, so what the
    /// database takes for a moment (a merge, its log) has to fit between it and the refusal.
    pub(super) fn lacks_headroom(self, reserve_bytes: u64) -> bool {
        self.free_bytes < self.total_bytes / HEADROOM_PART || self.is_short_of(reserve_bytes)
    }
}

/// The watch over the free space of one folder.
#[derive(Debug)]
pub(super) struct Space {
    path: PathBuf,
    reserve_bytes: u64,
    /// Bytes that one byte takes.
    amplification: u64,
    credit_bytes: AtomicU64,
}

impl Space {
    pub(super) fn new(path: &Path, reserve_bytes: u64, amplification: u64) -> Self {
        Self {
            path: path.to_path_buf(),
            reserve_bytes,
            amplification,
            credit_bytes: AtomicU64::new(0),
        }
    }

    /// What was asked to be kept free.
    pub(super) const fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    /// Asks for room for `batch`.
    pub(super) fn claim(&self, batch: &Batch) -> Result<(), StorageError> {
        let records = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        let bytes = u64::try_from(batch.size_bytes()).unwrap_or(u64::MAX);
        self.claim_bytes(bytes.saturating_add(records.saturating_mul(RECORD_OVERHEAD_BYTES)))
    }

    /// Asks for room for so many bytes.
    pub(super) fn claim_bytes(&self, bytes: u64) -> Result<(), StorageError> {
        let spend = |credit: u64| credit.checked_sub(bytes);
        if self
            .credit_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .is_ok()
        {
            return Ok(());
        }
        let (room, reserve_bytes) = (Room::of(&self.path)?, self.reserve_bytes);
        let credit = grant(room, reserve_bytes, self.amplification, bytes)?;
        self.credit_bytes.store(credit, Ordering::Relaxed);
        Ok(())
    }

    /// The refusal where the system has said that there is no room.
    pub(super) fn full(&self) -> StorageError {
        StorageError::DiskFull {
            free_bytes: Room::of(&self.path).map_or(0, |room| room.free_bytes),
            reserve_bytes: self.reserve_bytes,
        }
    }
}

/// The credit left after a write of `bytes`, or the refusal.
fn grant(
    room: Room,
    reserve_bytes: u64,
    amplification: u64,
    bytes: u64,
) -> Result<u64, StorageError> {
    let reserve_bytes = room.reserve_bytes(reserve_bytes);
    let usable = room.free_bytes.saturating_sub(reserve_bytes) / amplification;
    if usable <= bytes {
        return Err(StorageError::DiskFull {
            free_bytes: room.free_bytes,
            reserve_bytes,
        });
    }
    Ok((usable - bytes).min(CREDIT_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn room(free_bytes: u64) -> Room {
        Room {
            free_bytes,
            total_bytes: 100 * GIB,
        }
    }

    #[test]
    fn a_roomy_disk_grants_the_largest_credit() {
        assert_eq!(
            grant(room(50 * GIB), GIB, AMPLIFICATION, 100),
            Ok(CREDIT_BYTES_MAX)
        );
    }

    #[test]
    fn credit_shrinks_as_the_reserve_comes_near() {
        assert_eq!(grant(room(GIB + 8_000), GIB, AMPLIFICATION, 100), Ok(900));
    }

    #[test]
    fn a_write_into_the_reserve_is_refused_with_both_figures() {
        let full = StorageError::DiskFull {
            free_bytes: GIB + 80,
            reserve_bytes: GIB,
        };
        assert_eq!(grant(room(GIB + 80), GIB, AMPLIFICATION, 100), Err(full));
        assert!(grant(room(0), GIB, AMPLIFICATION, 1).is_err());
        assert!(grant(room(0), 0, AMPLIFICATION, 1).is_err());
    }

    #[test]
    fn second_names_of_earlier_releases_go_and_the_files_stay() {
        let folder = tempfile::tempdir().unwrap();
        let names = folder.path().join(SECOND_NAMES);
        let table = folder.path().join("000001.sst");
        std::fs::create_dir(&names).unwrap();
        std::fs::write(&table, "kept").unwrap();
        std::fs::hard_link(&table, names.join("7")).unwrap();
        drop_second_names(folder.path());
        drop_second_names(folder.path());
        assert!(!names.exists());
        assert_eq!(std::fs::read(&table).unwrap(), b"kept");
    }

    #[test]
    fn dead_values_go_well_before_the_disk_is_short_of_room() {
        let mark = 100 * GIB / 8;
        assert!(!room(mark).lacks_headroom(GIB));
        assert!(room(mark - 1).lacks_headroom(GIB));
        assert!(!room(mark - 1).is_short_of(GIB));
        assert!(room(mark).lacks_headroom(5 * GIB), "it is short of room");
    }

    #[test]
    fn a_small_file_system_keeps_an_eighth() {
        let small = Room {
            free_bytes: 40 << 20,
            total_bytes: 64 << 20,
        };
        assert!(grant(small, GIB, AMPLIFICATION, 100).is_ok());
        let nearly_full = Room {
            free_bytes: 8 << 20,
            total_bytes: 64 << 20,
        };
        assert!(grant(nearly_full, GIB, AMPLIFICATION, 100).is_err());
    }
}
