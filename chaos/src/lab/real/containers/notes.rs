//! The undo log, which records each change that an experiment makes to the container cluster before
//! the change is made.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use meridian_client::proto::admin::v1 as admin;
use serde::{Deserialize, Serialize};

use super::text;

const FILE: &str = "experiment.json";

/// The information needed to restore the cluster after an experiment. The file exists only from the
/// start of an experiment until the cluster is restored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Notes {
    /// The id of the process that runs the experiment.
    pub(super) owner: u32,
    /// The nodes whose containers the experiment has modified.
    pub(super) struck: BTreeSet<String>,
    /// The state of the links before the experiment, or `None` if the nodes do not allow fault
    /// injection.
    pub(super) faults: Option<Vec<Link>>,
}

/// The state of the link from one zone to another before the experiment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) blocked: bool,
    pub(super) delay_ms: u64,
    pub(super) loss: f64,
}

impl Notes {
    pub(super) fn new(faults: Option<&[admin::Fault]>) -> Self {
        // A fault with an expiry time is not recorded, because restoring it would make it
        // permanent.
        let link = |fault: &admin::Fault| Link {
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
    pub(super) fn read(folder: &Path) -> Result<Option<Self>, String> {
        let path = file(folder);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        let notes = serde_json::from_str(&text);
        notes
            .map(Some)
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Writes the undo log to `dir` atomically.
    pub(super) fn keep(&self, folder: &Path) -> Result<(), String> {
        let path = file(folder);
        let begun = path.with_extension("new");
        std::fs::write(&begun, serde_json::to_string(self).map_err(text)?).map_err(text)?;
        std::fs::rename(&begun, &path).map_err(text)
    }

    /// Records that the containers of `nodes` are about to be modified, and saves the log if it
    /// changed.
    pub(super) fn strike(&mut self, nodes: &[String], folder: &Path) -> Result<(), String> {
        let before = self.struck.len();
        self.struck.extend(nodes.iter().cloned());
        if self.struck.len() == before {
            return Ok(());
        }
        self.keep(folder)
    }

    /// Deletes the undo log. Call this once every change has been undone.
    pub(super) fn remove(folder: &Path) -> Result<(), String> {
        std::fs::remove_file(file(folder)).map_err(text)
    }
}

fn file(folder: &Path) -> PathBuf {
    folder.join(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_that_stays_is_noted_and_one_that_ends_by_itself_is_not() {
        let faults = [40, 0].map(|delay_for_ms| admin::Fault {
            delay_ms: 30,
            delay_for_ms,
            ..admin::Fault::default()
        });
        let noted = Notes::new(Some(&faults)).faults.unwrap();
        assert_eq!((noted[0].delay_ms, noted[1].delay_ms), (0, 30));
    }

    #[test]
    fn what_is_struck_is_on_the_disk_and_a_damaged_file_is_told() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Notes::read(folder.path()).unwrap(), None);
        let mut notes = Notes::new(Some(&[admin::Fault::default()]));
        notes.strike(&["n1".to_owned()], folder.path()).unwrap();
        assert_eq!(Notes::read(folder.path()).unwrap(), Some(notes));
        std::fs::write(file(folder.path()), "{").unwrap();
        assert!(Notes::read(folder.path()).unwrap_err().contains(FILE));
    }
}
