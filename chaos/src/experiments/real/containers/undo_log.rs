//! The undo log, which records each change that an experiment makes to the container cluster before
//! the change is made.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use meridian_client::proto::admin::v1 as admin;
use serde::{Deserialize, Serialize};

use super::error_text;

const FILE_NAME: &str = "experiment.json";

/// The information needed to restore the cluster after an experiment. The file exists only from the
/// start of an experiment until the cluster is restored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct UndoLog {
    /// The id of the process that runs the experiment.
    pub(super) owner: u32,
    /// The nodes whose containers the experiment has modified.
    pub(super) struck: BTreeSet<String>,
    /// The state of the links before the experiment, or `None` if the nodes do not allow fault
    /// injection.
    pub(super) faults: Option<Vec<SavedLinkFaults>>,
}

/// The injected faults (block, delay and loss) that the link from one zone to another already had
/// before the experiment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SavedLinkFaults {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) blocked: bool,
    pub(super) delay_ms: u64,
    pub(super) loss: f64,
}

impl UndoLog {
    pub(super) fn new(faults: Option<&[admin::Fault]>) -> Self {
        // A fault with an expiry time is not recorded, because restoring it would make it
        // permanent.
        let link = |fault: &admin::Fault| SavedLinkFaults {
            from: fault.from.clone(),
            to: fault.to.clone(),
            blocked: fault.blocked && fault.block_for_ms == 0,
            delay_ms: if fault.delay_for_ms == 0 {
                fault.delay_ms
            } else {
                0
            },
            loss: if fault.loss_for_ms == 0 {
                fault.loss
            } else {
                0.0
            },
        };
        Self {
            owner: std::process::id(),
            struck: BTreeSet::new(),
            faults: faults.map(|faults| faults.iter().map(link).collect()),
        }
    }

    /// Reads the undo log in `dir`, or returns `None` if there is none.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, String> {
        let path = log_path(dir);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        let undo_log = serde_json::from_str(&text);
        undo_log
            .map(Some)
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Writes the undo log to `dir` atomically.
    pub(super) fn save(&self, dir: &Path) -> Result<(), String> {
        let path = log_path(dir);
        let temp_path = path.with_extension("new");
        std::fs::write(&temp_path, serde_json::to_string(self).map_err(error_text)?)
            .map_err(error_text)?;
        std::fs::rename(&temp_path, &path).map_err(error_text)
    }

    /// Records that the containers of `nodes` are about to be modified, and saves the log if it
    /// changed.
    pub(super) fn record_nodes(&mut self, nodes: &[String], dir: &Path) -> Result<(), String> {
        let before = self.struck.len();
        self.struck.extend(nodes.iter().cloned());
        if self.struck.len() == before {
            return Ok(());
        }
        self.save(dir)
    }

    /// Deletes the undo log. Call this once every change has been undone.
    pub(super) fn remove(dir: &Path) -> Result<(), String> {
        std::fs::remove_file(log_path(dir)).map_err(error_text)
    }
}

fn log_path(dir: &Path) -> PathBuf {
    dir.join(FILE_NAME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permanent_fault_is_recorded_and_expiring_fault_is_not() {
        let faults = [40, 0].map(|delay_for_ms| admin::Fault {
            delay_ms: 30,
            delay_for_ms,
            ..admin::Fault::default()
        });
        let recorded = UndoLog::new(Some(&faults)).faults.unwrap();
        assert_eq!((recorded[0].delay_ms, recorded[1].delay_ms), (0, 30));
    }

    #[test]
    fn recorded_nodes_are_saved_and_a_corrupt_file_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(UndoLog::read(dir.path()).unwrap(), None);
        let mut undo_log = UndoLog::new(Some(&[admin::Fault::default()]));
        undo_log
            .record_nodes(&["n1".to_owned()], dir.path())
            .unwrap();
        assert_eq!(UndoLog::read(dir.path()).unwrap(), Some(undo_log));
        std::fs::write(log_path(dir.path()), "{").unwrap();
        assert!(UndoLog::read(dir.path()).unwrap_err().contains(FILE_NAME));
    }
}
