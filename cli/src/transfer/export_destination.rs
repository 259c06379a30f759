//! The destination of an export. An existing file keeps its old content until the new content is
//! complete.

use std::fs::{File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use super::resume::{hidden_path, is_stream};
use crate::exit::Failure;

/// The paths that refer to standard output. They must not be reopened, because writing would then
/// restart at offset 0.
const STDOUT_PATHS: [&str; 4] = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

pub(super) enum ExportDestination {
    Stdout,
    /// A pipe or a device.
    Stream(File),
    /// A partial file next to the destination, which is renamed to the destination when the export
    /// finishes.
    PartFile {
        part: File,
        part_path: PathBuf,
        path: PathBuf,
    },
    /// A temporary file that is copied to the destination when the export finishes. Used if no file
    /// can be created in the destination's directory.
    TempFile {
        part: File,
        path: PathBuf,
    },
}

impl ExportDestination {
    /// Opens the destination. Keeps the first `keep_bytes` bytes of the partial file from an
    /// earlier run, and appends after them.
    pub(super) fn open(path: &Path, keep_bytes: u64) -> Result<Self, Failure> {
        if STDOUT_PATHS.iter().any(|name| path == Path::new(name)) {
            return Ok(Self::Stdout);
        }
        Self::try_open(path, keep_bytes).map_err(|error| {
            Failure::other(format!("cannot export to {}: {error}", path.display()))
        })
    }

    fn try_open(path: &Path, keep_bytes: u64) -> io::Result<Self> {
        if is_stream(path) {
            return Ok(Self::Stream(OpenOptions::new().write(true).open(path)?));
        }
        // Resolve symlinks, so that the export replaces the link's target and not the link.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let part_path = part_file_path(&path).ok_or(io::ErrorKind::IsADirectory)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let part = match options.open(&part_path) {
            Ok(part) => part,
            Err(_) if path.exists() => {
                // Check now that the destination is writable, so that the export does not fail at
                // the end.
                OpenOptions::new().write(true).open(&path)?;
                let part = tempfile::tempfile()?;
                return Ok(Self::TempFile { part, path });
            }
            Err(error) => return Err(error),
        };
        match part.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other(
                    "another `kv export` is writing this file; wait for it to finish or choose another file name",
                ));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
        part.set_len(keep_bytes)?;
        (&part).seek(SeekFrom::Start(keep_bytes))?;
        Ok(Self::PartFile {
            part,
            part_path,
            path,
        })
    }

    /// Appends `bytes`. Does nothing for standard output, which the caller writes to itself.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Stdout => Ok(()),
            Self::Stream(part) | Self::PartFile { part, .. } | Self::TempFile { part, .. } => {
                part.write_all(bytes)
            }
        }
    }

    /// Syncs the partial file to disk. Returns `false` if this kind of destination does not support
    /// resuming.
    pub(super) fn sync_for_resume(&self) -> io::Result<bool> {
        let Self::PartFile { part, .. } = self else {
            return Ok(false);
        };
        part.sync_data()?;
        Ok(true)
    }

    /// Replaces the destination's old content with the exported data.
    pub(super) fn finish(self) -> io::Result<()> {
        match self {
            Self::Stdout | Self::Stream(_) => Ok(()),
            Self::PartFile {
                part,
                part_path,
                path,
            } => {
                if let Ok(replaced) = path.metadata() {
                    // Preserve the owner and group of the replaced file, if this process is
                    // permitted to.
                    drop(fchown(&part, Some(replaced.uid()), Some(replaced.gid())));
                    part.set_permissions(Permissions::from_mode(replaced.mode() & 0o7777))?;
                }
                part.sync_all()?;
                std::fs::rename(&part_path, &path)
            }
            Self::TempFile { mut part, path } => {
                part.seek(SeekFrom::Start(0))?;
                let mut file = OpenOptions::new().write(true).truncate(true).open(path)?;
                io::copy(&mut part, &mut file)?;
                file.sync_all()
            }
        }
    }

    /// Abandons the export and deletes its partial file.
    pub(super) fn discard(self) {
        if let Self::PartFile { part_path, .. } = self {
            drop(std::fs::remove_file(part_path));
        }
    }
}

/// Returns the path of the partial file that an export to `path` writes, and leaves behind if it is
/// interrupted.
pub(super) fn part_file_path(path: &Path) -> Option<PathBuf> {
    hidden_path(path, ".kv-part")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_replaced_only_on_finish_and_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all.jsonl");
        std::fs::write(&path, "old").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let read = || std::fs::read_to_string(&path).unwrap();
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;

        let mut target = ExportDestination::open(&path, 0).unwrap();
        target.write(b"new").unwrap();
        assert!(
            ExportDestination::open(&path, 0).is_err(),
            "one writes it already"
        );
        target.discard();
        assert_eq!(read(), "old");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);

        let mut target = ExportDestination::open(&path, 0).unwrap();
        target.write(b"new").unwrap();
        target.finish().unwrap();
        assert_eq!((read().as_str(), mode(&path)), ("new", 0o640));

        let fresh = dir.path().join("fresh");
        ExportDestination::open(&fresh, 0)
            .unwrap()
            .finish()
            .unwrap();
        assert_eq!(mode(&fresh), 0o600);
    }

    #[test]
    fn device_is_written_in_place_and_never_replaced() {
        let mut target = ExportDestination::open(Path::new("/dev/null"), 0).unwrap();
        target.write(b"x").unwrap();
        assert!(matches!(target, ExportDestination::Stream(_)));
        target.finish().unwrap();
        assert!(is_stream(Path::new("/dev/null")));
        assert!(matches!(
            ExportDestination::open(Path::new("/dev/stdout"), 0),
            Ok(ExportDestination::Stdout)
        ));
    }
}
