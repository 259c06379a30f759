//! Resume files, which store the progress of an import or export in a small file next to the input
//! or output.
//!
//! A resume file is saved frequently and replaced atomically, so even a killed process leaves a
//! usable one. It identifies the source and the destination of the transfer, so that a different
//! transfer never resumes from it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use meridian_client::Client;
use meridian_client::proto::admin::v1::TopologyRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;

/// Identifies a keyspace by cluster id and keyspace id. Unlike a keyspace name or a cluster
/// address, these ids are not reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    cluster: String,
    keyspace: u64,
}

impl Place {
    pub(super) async fn of(client: &Client, keyspace: &str) -> Result<Self, Failure> {
        let admin = client.admin();
        let topology = admin
            .any_node(|node| async move { node.topology(TopologyRequest {}).await })
            .await?;
        let named = |known: &&meridian_client::proto::admin::v1::Keyspace| known.name == keyspace;
        Ok(Self {
            keyspace: topology
                .keyspaces
                .iter()
                .find(named)
                .map_or(0, |known| known.id),
            cluster: topology.cluster_id,
        })
    }
}

/// The progress of an import, as stored in its resume file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportProgress {
    /// Identifies the input file and the destination keyspace.
    pub(super) input: Input,
    /// Every record up to and including this number has been stored or can never be stored, except
    /// for the records in `left`.
    pub(super) last: u64,
    pub(super) left: BTreeSet<u64>,
    /// Records stored before the interruption.
    pub(super) imported: u64,
}

impl ImportProgress {
    /// Returns whether an earlier run has finished with the record that has this number.
    pub(super) fn has_done(&self, number: u64) -> bool {
        number <= self.last && !self.left.contains(&number)
    }
}

/// Identifies an import. It is compared on resume to check that the file, its detected format and
/// the destination keyspace are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Input {
    pub(super) place: Place,
    /// The `Debug` form of the file's `DetectedFormat`. It must stay the same across releases, or
    /// existing resume files no longer match.
    pub(super) shape: String,
    pub(super) bytes: u64,
    pub(super) modified_ms: u64,
}

impl Input {
    pub(super) fn of(metadata: &std::fs::Metadata, place: Place, shape: String) -> Self {
        let modified = metadata.modified().ok();
        let since = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Self {
            place,
            shape,
            bytes: metadata.len(),
            modified_ms: since.map_or(0, crate::json::millis),
        }
    }
}

/// The progress of an export, as stored in its resume file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportProgress {
    pub(super) place: Place,
    /// The `Debug` forms of the export `Format` and of the key range. They must stay the same
    /// across releases, or existing resume files no longer match.
    pub(super) query: String,
    /// The last key written, in base64.
    pub(super) last_key: String,
    /// The length of the output up to the end of the last record of `last_key`.
    pub(super) bytes: u64,
    pub(super) exported: u64,
}

/// The file that stores the progress of a transfer.
pub(super) struct ResumeFile {
    path: PathBuf,
}

impl ResumeFile {
    /// Returns the resume file at `explicit_path` if given, and otherwise a hidden file next to
    /// `file`. Returns `None` if `file` is a stream and there is no explicit path.
    pub(super) fn at(wanted: Option<&Path>, file: &Path, suffix: &str) -> Option<Self> {
        let path = match wanted {
            Some(path) => path.to_owned(),
            None if is_stream(file) => return None,
            None => beside(file, suffix)?,
        };
        Some(Self { path })
    }

    /// Loads the saved progress. Returns `None` if the file is missing or cannot be parsed.
    pub(super) fn load<T: DeserializeOwned>(&self) -> Option<T> {
        let text = std::fs::read(&self.path).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub(super) fn save<T: Serialize>(&self, progress: &T) -> Result<(), Failure> {
        let text = serde_json::to_vec(progress).map_err(|error| self.failure(&error))?;
        let mut next = self.path.clone().into_os_string();
        next.push(".next");
        let saved = std::fs::write(&next, text).and_then(|()| std::fs::rename(&next, &self.path));
        saved.map_err(|error| {
            // A full disk would otherwise leave a partially written temporary file.
            drop(std::fs::remove_file(&next));
            self.failure(&error)
        })
    }

    /// Deletes the resume file. Called when there is nothing left to resume.
    pub(super) fn remove(&self) {
        drop(std::fs::remove_file(&self.path));
    }

    fn failure(&self, error: &dyn std::fmt::Display) -> Failure {
        Failure::other(format!(
            "cannot save the resume file {}: {error}",
            self.path.display()
        ))
    }
}

/// Returns whether `path` is standard input or output, a pipe or a device, as opposed to a regular
/// file.
pub(super) fn is_stream(path: &Path) -> bool {
    let metadata = std::fs::metadata(path);
    path == Path::new("-") || metadata.is_ok_and(|metadata| !metadata.is_file())
}

/// Returns the path of a hidden file in the same directory as `file`, named `.` + its name +
/// `suffix`.
pub(super) fn beside(file: &Path, suffix: &str) -> Option<PathBuf> {
    let mut name = OsString::from(".");
    name.push(file.file_name()?);
    name.push(suffix);
    Some(file.with_file_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_kept_beside_the_file_until_it_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("data.jsonl");
        let resume = ResumeFile::at(None, &file, ".kv-import").unwrap();
        assert_eq!(resume.load::<ImportProgress>(), None);
        let progress = ImportProgress {
            last: 7,
            left: BTreeSet::from([3]),
            ..ImportProgress::default()
        };
        resume.save(&progress).unwrap();
        assert!(folder.path().join(".data.jsonl.kv-import").exists());
        assert_eq!(resume.load(), Some(progress.clone()));
        assert!(progress.has_done(7) && !progress.has_done(3) && !progress.has_done(8));
        resume.remove();
        assert_eq!(resume.load::<ImportProgress>(), None);
    }

    #[test]
    fn a_damaged_progress_file_and_one_of_an_older_release_count_as_none() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("progress");
        let resume = ResumeFile::at(Some(&path), Path::new("-"), "").unwrap();
        let older = r#"{"input":{"keyspace":"default","format":"jsonl","bytes":1,"modified_ms":1},"offset":1,"line":2,"imported":1}"#;
        for text in ["{\"last\":", older] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(resume.load::<ImportProgress>(), None);
        }
    }

    #[test]
    fn a_stream_keeps_no_progress_unless_told_where() {
        for path in ["-", "/dev/null"] {
            assert!(ResumeFile::at(None, Path::new(path), ".kv-import").is_none());
        }
    }
}
