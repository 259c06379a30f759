//! The Redis scripts that this node has stored: one file per script in `scripts/`, named by its
//! SHA-1.
//!
//! The files are a cache that survives restarts. They are not fsynced: a file whose content does
//! not match its name counts as missing, the script is then fetched from a peer, and as a last
//! resort the client receives `NOSCRIPT` and sends it again.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use meridian_proto::peer::v1::scripts_request::Action;
use parking_lot::Mutex;
use sha1::{Digest as _, Sha1};

use crate::limits::{REDIS_SCRIPT_FILES_BYTES_MAX, REDIS_SCRIPT_FILES_MAX};

/// Returns the name of a script: its SHA-1 in lower-case hexadecimal.
pub fn script_name(text: &[u8]) -> String {
    let mut name = String::new();
    for byte in Sha1::digest(text) {
        // Writing to a string cannot fail.
        let _written = write!(name, "{byte:02x}");
    }
    name
}

/// Returns whether `name` is a well-formed script name, which also makes it safe to use as a file
/// name.
pub fn is_script_name(name: &str) -> bool {
    name.len() == 40
        && name
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// A number of files and their total size.
#[derive(Clone, Copy, Debug)]
struct ScriptDiskUsage {
    files: usize,
    bytes: u64,
}

/// The directory in which a node stores the Lua scripts of Redis clients, with least-recently-used
/// eviction.
#[derive(Debug)]
pub struct ScriptFiles {
    directory: PathBuf,
    limit: ScriptDiskUsage,
    /// The number and total size of the script files, or `None` until the directory has been
    /// listed. The lock also serializes all file operations.
    usage: Mutex<Option<ScriptDiskUsage>>,
    flushes: AtomicU64,
}

impl ScriptFiles {
    pub(crate) fn new(data_directory: &Path) -> Self {
        Self {
            directory: data_directory.join("scripts"),
            limit: ScriptDiskUsage {
                files: REDIS_SCRIPT_FILES_MAX,
                bytes: REDIS_SCRIPT_FILES_BYTES_MAX,
            },
            usage: Mutex::default(),
            flushes: AtomicU64::new(0),
        }
    }

    /// Returns how many times all scripts have been deleted by `SCRIPT FLUSH`. An in-memory script
    /// cache is stale once this number changes.
    pub fn flush_count(&self) -> u64 {
        self.flushes.load(Ordering::Acquire)
    }

    /// Fetches a script, stores one or deletes all of them, as `action` specifies, on a blocking
    /// thread. For a fetch, returns the script if it is stored.
    pub async fn execute(self: &Arc<Self>, action: Action) -> io::Result<Option<Bytes>> {
        let files = Arc::clone(self);
        tokio::task::spawn_blocking(move || files.execute_blocking(&action)).await?
    }

    fn execute_blocking(&self, action: &Action) -> io::Result<Option<Bytes>> {
        let mut usage = self.usage.lock();
        match action {
            Action::Fetch(name) => return self.read(name),
            Action::Store(text) => self.store(text, &mut usage)?,
            Action::Flush(_) => {
                *usage = None;
                let removed = fs::remove_dir_all(&self.directory);
                self.flushes.fetch_add(1, Ordering::Release);
                ignore_not_found(removed)?;
            }
        }
        Ok(None)
    }

    /// Reads a script, and marks it as recently used.
    fn read(&self, name: &str) -> io::Result<Option<Bytes>> {
        if !is_script_name(name) {
            return Ok(None);
        }
        let path = self.directory.join(name);
        let Some(text) =
            ignore_not_found(fs::read(&path))?.filter(|text| script_name(text) == name)
        else {
            return Ok(None);
        };
        File::open(path)?.set_modified(SystemTime::now())?;
        Ok(Some(text.into()))
    }

    fn store(&self, text: &[u8], usage: &mut Option<ScriptDiskUsage>) -> io::Result<()> {
        let name = script_name(text);
        if self.read(&name)?.is_some() {
            return Ok(());
        }
        meridian_storage::create_dir_durably(&self.directory)?;
        fs::write(self.directory.join(name), text)?;
        let grown = usage.take().map(|usage| ScriptDiskUsage {
            files: usage.files + 1,
            bytes: usage.bytes + text.len() as u64,
        });
        let within = grown
            .filter(|grown| grown.files <= self.limit.files && grown.bytes <= self.limit.bytes);
        *usage = Some(within.map_or_else(|| self.evict(), Ok)?);
        Ok(())
    }

    /// Deletes the least recently used script files until their number and total size are at most
    /// 90% of the limits. The margin ensures that the directory rarely has to be listed.
    fn evict(&self) -> io::Result<ScriptDiskUsage> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            files.push((metadata.modified()?, metadata.len(), entry.path()));
        }
        files.sort();
        let mut usage = ScriptDiskUsage {
            files: files.len(),
            bytes: files.iter().map(|(_, bytes, _)| bytes).sum(),
        };
        for (_, bytes, path) in files {
            if usage.files <= self.limit.files / 10 * 9 && usage.bytes <= self.limit.bytes / 10 * 9
            {
                break;
            }
            fs::remove_file(path)?;
            (usage.files, usage.bytes) = (usage.files - 1, usage.bytes - bytes);
        }
        Ok(usage)
    }
}

fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(files: &ScriptFiles, text: &str) -> String {
        files
            .execute_blocking(&Action::Store(text.to_owned().into()))
            .unwrap();
        script_name(text.as_bytes())
    }

    fn fetch(files: &ScriptFiles, name: &str) -> Option<Bytes> {
        files
            .execute_blocking(&Action::Fetch(name.to_owned()))
            .unwrap()
    }

    #[test]
    fn script_survives_a_restart_but_not_a_flush() {
        let data = tempfile::tempdir().unwrap();
        let name = store(&ScriptFiles::new(data.path()), "return 1");
        let files = ScriptFiles::new(data.path());
        assert_eq!(fetch(&files, &name), Some("return 1".into()));
        files.execute_blocking(&Action::Flush(true)).unwrap();
        assert_eq!((fetch(&files, &name), files.flush_count()), (None, 1));
    }

    #[test]
    fn damaged_file_and_invalid_name_are_not_found() {
        let data = tempfile::tempdir().unwrap();
        let files = ScriptFiles::new(data.path());
        let name = store(&files, "return 1");
        assert_eq!(fetch(&files, &format!("../scripts/{name}")), None);
        fs::write(files.directory.join(&name), "return 2").unwrap();
        assert_eq!(fetch(&files, &name), None);
        store(&files, "return 1");
        assert_eq!(fetch(&files, &name), Some("return 1".into()));
    }

    #[test]
    fn least_recently_used_files_are_deleted_at_the_limit() {
        let data = tempfile::tempdir().unwrap();
        let mut files = ScriptFiles::new(data.path());
        files.limit.files = 20;
        let unused = store(&files, "return 'unused'");
        let file = File::open(files.directory.join(&unused)).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        for number in 0..25 {
            store(&files, &format!("return {number}"));
        }
        assert!(fs::read_dir(&files.directory).unwrap().count() <= 20);
        assert_eq!(fetch(&files, &unused), None);
    }
}
