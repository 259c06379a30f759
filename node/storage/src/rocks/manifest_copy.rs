//! A second copy of RocksDB's manifest, from which a damaged one is repaired.
//!
//! Only the manifest records that a table was ingested, and RocksDB takes a lost end of the manifest for a torn
//! write. It would then delete the table, and report its keys as absent.
//!
//! ```text
//! manifest.copy  the name of the manifest, a line feed, the manifest's complete edits
//! ```
//!
//! Invariants:
//! * An ingestion or a requested flush succeeds only once the copy has its edit. Other edits follow within a
//!   second. Without one of those, the journal is replayed from an earlier frame, or a table is missing.
//! * Only edits with valid checksums are copied, in either direction.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::{Path, PathBuf};

use az::SaturatingAs;
use parking_lot::Mutex;

use super::errors;
use super::recovery::CURRENT_FILE;
use super::wal::{BLOCK_BYTES, has_record_after, valid_end};
use crate::{StorageError, write_atomically};

const COPY_FILE: &str = "manifest.copy";

/// Keeps the copy of an open database's manifest up to date.
#[derive(Debug)]
pub(super) struct ManifestCopy {
    dir: PathBuf,
    followed: Mutex<Option<FollowedManifest>>,
}

#[derive(Debug)]
struct FollowedManifest {
    name: String,
    /// It stays open, because RocksDB continues to write a manifest that has been deleted.
    file: File,
    copied_bytes: usize,
}

impl ManifestCopy {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            followed: Mutex::default(),
        }
    }

    /// Copies the manifest's new edits, durably.
    pub(super) fn update(&self) -> Result<(), StorageError> {
        self.update_locked(&mut self.followed.lock())
    }

    /// Repairs the manifest from the copy, and then replaces the copy, which may be the damaged one.
    pub(super) fn repair_both(&self) -> Result<(), StorageError> {
        let mut followed = self.followed.lock();
        self.update_locked(&mut followed)?;
        repair_manifest(&self.dir)?;

        let Some(manifest) = &*followed else {
            return Ok(());
        };
        let path = self.dir.join(&manifest.name);
        let mut edits =
            fs::read(&path).map_err(|error| errors::from_read("read", &path, &error))?;
        if valid_end(&edits, 0) < manifest.copied_bytes {
            return Err(damaged(&path));
        }
        edits.truncate(manifest.copied_bytes);
        self.replace(&manifest.name, &edits)
    }

    /// Returns whether RocksDB appends to a manifest that has been deleted. The repaired file then receives no
    /// further edits.
    pub(super) fn is_manifest_unlinked(&self) -> Result<bool, StorageError> {
        let Some(manifest) = &*self.followed.lock() else {
            return Ok(false);
        };
        let metadata = manifest.file.metadata();
        let fail = |error| errors::from_read("read", &self.dir.join(&manifest.name), &error);
        Ok(metadata.map_err(fail)?.nlink() == 0)
    }

    fn update_locked(&self, followed: &mut Option<FollowedManifest>) -> Result<(), StorageError> {
        let known = followed.as_ref().map(|manifest| &manifest.name);
        if let Some(name) = current_name(&self.dir).filter(|name| Some(name) != known) {
            let path = self.dir.join(&name);
            match File::open(&path) {
                Ok(file) => {
                    *followed = Some(FollowedManifest {
                        name,
                        file,
                        copied_bytes: 0,
                    });
                }
                // `CURRENT` is damaged, and RocksDB still writes the known manifest.
                Err(error) if error.kind() == ErrorKind::NotFound && known.is_some() => {}
                Err(error) => return Err(errors::from_read("open", &path, &error)),
            }
        }

        let manifest = followed.as_mut();
        self.copy_new_edits(manifest.ok_or_else(|| damaged(&self.dir.join(CURRENT_FILE)))?)
    }

    fn copy_new_edits(&self, manifest: &mut FollowedManifest) -> Result<(), StorageError> {
        // The position of an edit in its block determines how it is split.
        let (path, start) = (
            self.dir.join(&manifest.name),
            manifest.copied_bytes % BLOCK_BYTES,
        );
        let blocks = read_from(&manifest.file, manifest.copied_bytes - start)
            .map_err(|error| errors::from_read("read", &path, &error))?;
        let end = valid_end(&blocks, start);
        if has_record_after(&blocks, end) {
            return Err(damaged(&path));
        }

        let edits = blocks.get(start..end).unwrap_or_default();
        if edits.is_empty() {
            return Ok(());
        }
        if manifest.copied_bytes == 0 {
            self.replace(&manifest.name, edits)?;
        } else {
            let (path, offset) = (
                self.dir.join(COPY_FILE),
                manifest.name.len() + 1 + manifest.copied_bytes,
            );
            write_at(&path, offset, edits)
                .map_err(|error| errors::from_io("write", &path, &error))?;
        }
        manifest.copied_bytes += edits.len();
        Ok(())
    }

    fn replace(&self, name: &str, edits: &[u8]) -> Result<(), StorageError> {
        let path = self.dir.join(COPY_FILE);
        write_atomically(&path, &[name.as_bytes(), b"\n", edits].concat())
            .map_err(|error| errors::from_io("write", &path, &error))
    }
}

impl Drop for ManifestCopy {
    /// Copies the edits with which RocksDB has closed the database.
    fn drop(&mut self) {
        let is_following = self.followed.get_mut().is_some();
        if is_following && let Err(error) = self.update() {
            tracing::warn!(%error, "cannot copy the end of the manifest");
        }
    }
}

/// Restores the manifest in `dir` and the file that names it, as far as the copy has them.
pub(super) fn repair_manifest(dir: &Path) -> Result<(), StorageError> {
    let copy = read_if_possible(&dir.join(COPY_FILE));
    let Some((name, edits)) = split_name(&copy) else {
        return Ok(());
    };
    let (path, current) = (dir.join(name), current_name(dir));

    // RocksDB deletes a manifest once it has a later one, so the copy of such a manifest is outdated.
    if current.as_deref() != Some(name) {
        if !path.exists() || current.is_some_and(|other| dir.join(other).exists()) {
            return Ok(());
        }
        let current = dir.join(CURRENT_FILE);
        tracing::warn!(file = %current.display(), "repairing a damaged file; the disk may be failing");
        write_atomically(&current, format!("{name}\n").as_bytes())
            .map_err(|error| errors::from_io("repair", &current, &error))?;
    }

    let edits = edits.get(..valid_end(edits, 0)).unwrap_or_default();
    if read_if_possible(&path).starts_with(edits) {
        return Ok(());
    }
    tracing::warn!(file = %path.display(), "repairing a damaged file from its copy; the disk may be failing");
    write_at(&path, 0, edits).map_err(|error| errors::from_io("repair", &path, &error))
}

/// Returns the name of the manifest that RocksDB uses, unless the file with that name is damaged.
pub(super) fn current_name(dir: &Path) -> Option<String> {
    let current = read_if_possible(&dir.join(CURRENT_FILE));
    let (name, rest) = split_name(&current)?;
    rest.is_empty().then(|| name.to_owned())
}

/// Splits off a first line that is the name of a manifest.
fn split_name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let name = str::from_utf8(parts.next()?).ok()?;
    name.strip_prefix("MANIFEST-")?.parse::<u64>().ok()?;
    Some((name, parts.next()?))
}

/// Reads a file that has a second copy. A missing or unreadable one counts as empty.
fn read_if_possible(path: &Path) -> Vec<u8> {
    fs::read(path).unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!(%error, file = %path.display(), "cannot read a file of the store");
        }
        Vec::new()
    })
}

fn read_from(mut file: &File, offset: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset.saturating_as()))?;
    file.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn write_at(path: &Path, offset: usize, bytes: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    let file = options
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    file.write_all_at(bytes, offset.saturating_as())?;
    file.sync_data()
}

fn damaged(path: &Path) -> StorageError {
    let detail = format!("{} is damaged", path.display());
    StorageError::Corruption { detail }
}
