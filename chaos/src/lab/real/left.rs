//! Cleans up orphaned nodes. If an experiment on local processes is killed, its nodes keep running
//! until the next experiment or `kv-chaos heal` stops them.
//!
//! Before it starts any node, each experiment creates a directory that records the id of its own
//! process, the owner. Every node of the experiment has that directory on its command line. Only
//! such processes are killed.

use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process};

const PREFIX: &str = "kv-chaos-lab-";
const OWNER: &str = "owner";

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// Creates a temporary directory for an experiment, with this process as its owner.
pub(super) fn folder() -> Result<tempfile::TempDir, String> {
    let folder = tempfile::Builder::new()
        .prefix(PREFIX)
        .tempdir()
        .map_err(text)?;
    std::fs::write(folder.path().join(OWNER), std::process::id().to_string()).map_err(text)?;
    Ok(folder)
}

/// Kills the nodes and removes the directories of experiments whose owner has exited. Returns the
/// number of processes killed.
pub(in crate::lab) fn end_all() -> Result<usize, String> {
    let mut ended = 0;
    for folder in abandoned(&std::env::temp_dir()) {
        for pid in nodes_of(&folder) {
            // It is not an error if the process has exited in the meantime.
            ended += usize::from(kill_process(pid, Signal::KILL).is_ok());
        }
        std::fs::remove_dir_all(&folder).map_err(text)?;
    }
    Ok(ended)
}

fn abandoned(parent: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let folders = entries.map(|entry| entry.path()).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let owner = std::fs::read_to_string(path.join(OWNER));
        name.starts_with(PREFIX) && owner.is_ok_and(|owner| !runs(&owner))
    });
    folders.collect()
}

/// Returns whether `pid` is a running `kv-chaos` or Meridian process.
///
/// The name is checked because process ids are reused. The state is checked because a process that
/// has exited remains listed as a zombie until it is reaped.
pub(super) fn runs(pid: &str) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.trim()));
    let status = status.unwrap_or_default();
    let field = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value.map_or("", str::trim)
    };
    let is_ours = ["kv-chaos", "meridian"]
        .iter()
        .any(|own| field("Name:").starts_with(own));
    is_ours && !field("State:").starts_with('Z')
}

/// Returns the `kv-node` processes that have `dir` on their command line.
fn nodes_of(folder: &Path) -> Vec<Pid> {
    let folder = folder.to_string_lossy().into_owned();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).into_owned();
        let mut words = line.split('\0');
        let is_node = words.next()?.ends_with("kv-node");
        (is_node && words.any(|word| word.starts_with(&folder))).then(|| Pid::from_raw(pid))?
    });
    pids.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_whose_owner_runs_is_left_alone_and_one_of_the_dead_is_found() {
        let parent = tempfile::tempdir().unwrap();
        let make = |name: &str, owner: &str| {
            let folder = parent.path().join(name);
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join(OWNER), owner).unwrap();
            folder
        };
        make("kv-chaos-other", "0");
        let dead = make("kv-chaos-lab-1", "0");
        assert_eq!(abandoned(parent.path()), [dead]);
    }
}
