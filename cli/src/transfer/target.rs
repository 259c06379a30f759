//! Where an export goes. A file has its old content until the new one is whole.

use std::fs::{File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use super::resume::{beside, is_stream};
use crate::exit::Failure;

/// Names of standard output, which must not be opened anew: that begins at its start again.
const OUTPUT: [&str; 4] = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

pub(super) enum Target {
    Output,
    /// A pipe or a device.
    Stream(File),
    /// Written beside the file, and renamed at the end.
    Beside {
        part: File,
        part_path: PathBuf,
        path: PathBuf,
    },
    /// Written elsewhere, and copied at the end: nothing may be made in the file's folder.
    Elsewhere {
        part: File,
        path: PathBuf,
    },
}

impl Target {
    /// Opens it, to go on behind so many bytes of what an earlier export has left.
    pub(super) fn open(path: &Path, keep_bytes: u64) -> Result<Self, Failure> {
        if OUTPUT.iter().any(|name| path == Path::new(name)) {
            return Ok(Self::Output);
        }
        Self::try_open(path, keep_bytes).map_err(|error| {
            Failure::other(format!("cannot export to {}: {error}", path.display()))
        })
    }

    fn try_open(path: &Path, keep_bytes: u64) -> io::Result<Self> {
        if is_stream(path) {
            return Ok(Self::Stream(OpenOptions::new().write(true).open(path)?));
        }
        // A link stays one.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let part_path = part_of(&path).ok_or(io::ErrorKind::IsADirectory)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let part = match options.open(&part_path) {
            Ok(part) => part,
            Err(_) if path.exists() => {
                // Whether it may be written at all is better known before.
                OpenOptions::new().write(true).open(&path)?;
                let part = tempfile::tempfile()?;
                return Ok(Self::Elsewhere { part, path });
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
        Ok(Self::Beside {
            part,
            part_path,
            path,
        })
    }

    /// Appends bytes; nothing for standard output, which is not ours.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Output => Ok(()),
            Self::Stream(part) | Self::Beside { part, .. } | Self::Elsewhere { part, .. } => {
                part.write_all(bytes)
            }
        }
    }

    /// What was written is on the disk, where it can be gone on with.
    pub(super) fn keep(&self) -> io::Result<bool> {
        let Self::Beside { part, .. } = self else {
            return Ok(false);
        };
        part.sync_data()?;
        Ok(true)
    }

    /// The new content takes the place of the old one.
    pub(super) fn finish(self) -> io::Result<()> {
        match self {
            Self::Output | Self::Stream(_) => Ok(()),
            Self::Beside {
                part,
                part_path,
                path,
            } => {
                if let Ok(replaced) = path.metadata() {
                    // Another owner's file stays theirs where we may say so.
                    drop(fchown(&part, Some(replaced.uid()), Some(replaced.gid())));
                    part.set_permissions(Permissions::from_mode(replaced.mode() & 0o7777))?;
                }
                part.sync_all()?;
                std::fs::rename(&part_path, &path)
            }
            Self::Elsewhere { mut part, path } => {
                part.seek(SeekFrom::Start(0))?;
                let mut file = OpenOptions::new().write(true).truncate(true).open(path)?;
                io::copy(&mut part, &mut file)?;
                file.sync_all()
            }
        }
    }

    /// Nothing is left of it.
    pub(super) fn give_up(self) {
        if let Self::Beside { part_path, .. } = self {
            drop(std::fs::remove_file(part_path));
        }
    }
}

/// What an export that was interrupted has left.
pub(super) fn part_of(path: &Path) -> Option<PathBuf> {
    beside(path, ".kv-part")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_its_content_until_the_new_one_is_whole_and_its_mode_for_ever() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("all.jsonl");
        std::fs::write(&path, "old").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let read = || std::fs::read_to_string(&path).unwrap();
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;

        let mut target = Target::open(&path, 0).unwrap();
        target.write(b"new").unwrap();
        assert!(Target::open(&path, 0).is_err(), "one writes it already");
        target.give_up();
        assert_eq!(read(), "old");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);

        let mut target = Target::open(&path, 0).unwrap();
        target.write(b"new").unwrap();
        target.finish().unwrap();
        assert_eq!((read().as_str(), mode(&path)), ("new", 0o640));

        let fresh = folder.path().join("fresh");
        Target::open(&fresh, 0).unwrap().finish().unwrap();
        assert_eq!(mode(&fresh), 0o600);
    }

    #[test]
    fn a_device_is_written_and_never_replaced() {
        let mut target = Target::open(Path::new("/dev/null"), 0).unwrap();
        target.write(b"x").unwrap();
        assert!(matches!(target, Target::Stream(_)));
        target.finish().unwrap();
        assert!(is_stream(Path::new("/dev/null")));
        assert!(matches!(
            Target::open(Path::new("/dev/stdout"), 0),
            Ok(Target::Output)
        ));
    }
}
