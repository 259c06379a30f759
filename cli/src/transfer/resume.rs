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

use super::source::ImportSource;
use crate::args::ImportArgs;
use crate::exit::Failure;

/// Identifies a keyspace by cluster id and keyspace id. Unlike a keyspace name or a cluster
/// address, these ids are not reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyspaceIdentity {
    cluster: String,
    keyspace: u64,
}

impl KeyspaceIdentity {
    pub(super) async fn fetch(client: &Client, keyspace: &str) -> Result<Self, Failure> {
        let admin = client.admin();
        let topology = admin
            .any_node(|node| async move { node.topology(TopologyRequest {}).await })
            .await?;
        let has_name =
            |candidate: &&meridian_client::proto::admin::v1::Keyspace| candidate.name == keyspace;
        Ok(Self {
            keyspace: topology
                .keyspaces
                .iter()
                .find(has_name)
                .map_or(0, |candidate| candidate.id),
            cluster: topology.cluster_id,
        })
    }
}

/// The progress of an import, as stored in its resume file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportProgress {
    /// Identifies the input file and the destination keyspace.
    pub(super) input: ImportIdentity,
    /// The number of the last record that the import has taken from the file. Every record up to
    /// and including it has been stored or can never be stored, except for those in `left`, which
    /// must be retried.
    pub(super) last: u64,
    pub(super) left: BTreeSet<u64>,
    /// Records stored before the interruption.
    pub(super) imported: u64,
}

impl ImportProgress {
    /// Returns whether an earlier run has finished with the record that has this number.
    pub(super) fn is_done(&self, number: u64) -> bool {
        number <= self.last && !self.left.contains(&number)
    }
}

/// Identifies an import. It is compared on resume to check that the input, its detected format, the
/// options and the destination keyspace are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportIdentity {
    pub(super) place: KeyspaceIdentity,
    /// The file's format and parse settings, as the `Debug` form of its `DetectedFormat`. That form
    /// must stay the same across releases, or existing resume files no longer match.
    pub(super) shape: String,
    pub(super) bytes: u64,
    pub(super) modified_ms: u64,
    /// The options that determine which records are stored, and how. Earlier releases did not record them, so
    /// their resume files match no import.
    #[serde(default)]
    options: String,
    /// A fingerprint of a stream, which has no size and no modification time.
    #[serde(default)]
    stream: Option<u64>,
}

impl ImportIdentity {
    pub(super) fn new(args: &ImportArgs, source: &ImportSource, place: KeyspaceIdentity) -> Self {
        let metadata = std::fs::metadata(&args.file)
            .ok()
            .filter(|_| !is_stream(&args.file));
        let modified = metadata
            .as_ref()
            .and_then(|metadata| metadata.modified().ok());
        let since_epoch = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Self {
            place,
            shape: format!("{:?}", source.format),
            options: format!("{:?} {}", args.parsing, args.if_absent),
            stream: metadata.is_none().then(|| source.findings.fingerprint()),
            bytes: metadata.map_or(0, |metadata| metadata.len()),
            modified_ms: since_epoch.map_or(0, crate::json::millis),
        }
    }
}

/// The progress of an export, as stored in its resume file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportProgress {
    pub(super) place: KeyspaceIdentity,
    /// The `Debug` forms of the `ExportFormat` and of the exported key range. They must stay the
    /// same across releases, or existing resume files no longer match.
    pub(super) query: String,
    /// The last key written, in base64.
    pub(super) last_key: String,
    /// The length of the output up to the end of the last record of `last_key`.
    pub(super) bytes: u64,
    pub(super) exported: u64,
    /// The `Debug` form of the read level. Earlier releases did not record it.
    #[serde(default)]
    pub(super) level: Option<String>,
    /// The numbers of exported keys in conflict, records with a TTL, and collections.
    #[serde(default)]
    pub(super) in_conflict: u64,
    #[serde(default)]
    pub(super) expiring: u64,
    #[serde(default)]
    pub(super) maps: u64,
}

/// The file that stores the progress of a transfer.
pub(super) struct ResumeFile {
    path: PathBuf,
}

impl ResumeFile {
    /// Returns the resume file at `explicit_path` if given, and otherwise a hidden file next to
    /// `file`. Returns `None` if `file` is a stream and there is no explicit path.
    pub(super) fn locate(explicit_path: Option<&Path>, file: &Path, suffix: &str) -> Option<Self> {
        let path = match explicit_path {
            Some(path) => path.to_owned(),
            None if is_stream(file) => return None,
            None => hidden_path(file, suffix)?,
        };
        Some(Self { path })
    }

    /// Loads the saved progress. Returns `None` if the file is missing or cannot be parsed.
    pub(super) fn load<T: DeserializeOwned>(&self) -> Option<T> {
        let text = std::fs::read(&self.path).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub(super) fn save<T: Serialize>(&self, progress: &T) -> Result<(), Failure> {
        let text = serde_json::to_vec(progress).map_err(|error| self.save_error(&error))?;
        let mut temp_path = self.path.clone().into_os_string();
        temp_path.push(".next");
        let saved =
            std::fs::write(&temp_path, text).and_then(|()| std::fs::rename(&temp_path, &self.path));
        saved.map_err(|error| {
            // A full disk would otherwise leave a partially written temporary file.
            drop(std::fs::remove_file(&temp_path));
            self.save_error(&error)
        })
    }

    pub(super) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Deletes the resume file. Called when there is nothing left to resume.
    pub(super) fn remove(&self) {
        drop(std::fs::remove_file(&self.path));
    }

    fn save_error(&self, error: &dyn std::fmt::Display) -> Failure {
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
pub(super) fn hidden_path(file: &Path, suffix: &str) -> Option<PathBuf> {
    let mut name = OsString::from(".");
    name.push(file.file_name()?);
    name.push(suffix);
    Some(file.with_file_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_stored_next_to_the_file_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("data.jsonl");
        let resume = ResumeFile::locate(None, &file, ".kv-import").unwrap();
        assert_eq!(resume.load::<ImportProgress>(), None);
        let progress = ImportProgress {
            last: 7,
            left: BTreeSet::from([3]),
            ..ImportProgress::default()
        };
        resume.save(&progress).unwrap();
        assert!(dir.path().join(".data.jsonl.kv-import").exists());
        assert_eq!(resume.load(), Some(progress.clone()));
        assert!(progress.is_done(7) && !progress.is_done(3) && !progress.is_done(8));
        resume.remove();
        assert_eq!(resume.load::<ImportProgress>(), None);
    }

    #[test]
    fn corrupt_or_outdated_resume_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("progress");
        let resume = ResumeFile::locate(Some(&path), Path::new("-"), "").unwrap();
        let older = r#"{"input":{"keyspace":"default","format":"jsonl","bytes":1,"modified_ms":1},"offset":1,"line":2,"imported":1}"#;
        for text in ["{\"last\":", older] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(resume.load::<ImportProgress>(), None);
        }
    }

    #[test]
    fn stream_has_no_resume_file_by_default() {
        for path in ["-", "/dev/null"] {
            assert!(ResumeFile::locate(None, Path::new(path), ".kv-import").is_none());
        }
    }
}
