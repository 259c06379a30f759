//! Cleans up orphaned nodes. If an experiment on local processes is killed, its nodes keep running
//! until the next experiment or `kv-chaos heal` stops them.
//!
//! Before it starts any node, each experiment creates a directory that records the id of its own
//! process, the owner. Every node of the experiment has that directory on its command line. Only
//! such processes are killed.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

const DIR_PREFIX: &str = "kv-chaos-lab-";
const OWNER_FILE: &str = "owner";

fn error_text(error: impl ToString) -> String {
    error.to_string()
}

/// Creates a temporary directory for an experiment, with this process as its owner.
pub(super) fn create_owned_dir() -> Result<tempfile::TempDir, String> {
    let dir = tempfile::Builder::new()
        .prefix(DIR_PREFIX)
        .tempdir()
        .map_err(error_text)?;
    std::fs::write(dir.path().join(OWNER_FILE), std::process::id().to_string())
        .map_err(error_text)?;
    Ok(dir)
}

/// Kills the nodes and removes the directories of experiments whose `kv-chaos` process has exited.
/// Returns the number of processes killed.
pub(in crate::experiments) fn kill_all() -> Result<usize, String> {
    let mut killed = 0;
    for dir in find_abandoned_dirs(&std::env::temp_dir()) {
        for pid in find_node_pids(&dir) {
            // It is not an error if the process has exited in the meantime.
            killed += usize::from(kill_process(pid, Signal::KILL).is_ok());
        }
        unmount_disks(&dir)?;
        std::fs::remove_dir_all(&dir).map_err(error_text)?;
    }
    Ok(killed)
}

/// Detaches the FUSE file systems in `dir`, whose process has ended.
fn unmount_disks(dir: &Path) -> Result<(), String> {
    let mounts = std::fs::read_to_string("/proc/mounts").map_err(error_text)?;
    let points = mounts
        .lines()
        .filter_map(|line| line.strip_prefix("lossy ")?.split(' ').next());
    for point in points.filter(|point| Path::new(point).starts_with(dir)) {
        let status = Command::new("umount").args(["--lazy", point]).status();
        if !status.map_err(error_text)?.success() {
            return Err(format!("cannot unmount {point}; run fusermount -u on it"));
        }
    }
    Ok(())
}

fn find_abandoned_dirs(parent: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let dirs = entries.map(|entry| entry.path()).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let owner = std::fs::read_to_string(path.join(OWNER_FILE));
        name.starts_with(DIR_PREFIX) && owner.is_ok_and(|owner| !is_owner_running(&owner))
    });
    dirs.collect()
}

/// Returns whether `pid` is a running `kv-chaos` or Meridian process.
///
/// The name is checked because process ids are reused. The state is checked because a process that
/// has exited remains listed as a zombie until it is reaped.
pub(super) fn is_owner_running(pid: &str) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.trim()));
    let status = status.unwrap_or_default();
    let field = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value.map_or("", str::trim)
    };
    let is_ours = ["kv-chaos", "meridian"]
        .iter()
        .any(|prefix| field("Name:").starts_with(prefix));
    is_ours && !field("State:").starts_with('Z')
}

/// Returns the `kv-node` processes that have `dir` on their command line.
pub(super) fn find_node_pids(dir: &Path) -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let cmdline = std::fs::read(entry.path().join("cmdline")).ok()?;
        let cmdline = String::from_utf8_lossy(&cmdline).into_owned();
        let mut args = cmdline.split('\0');
        let is_node = args.next()?.ends_with("kv-node");
        (is_node && args.any(|arg| Path::new(arg).starts_with(dir))).then(|| Pid::from_raw(pid))?
    });
    pids.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_experiment_dirs_with_a_dead_owner_are_abandoned() {
        let parent = tempfile::tempdir().unwrap();
        let make_dir = |name: &str, owner: &str| {
            let dir = parent.path().join(name);
            std::fs::create_dir(&dir).unwrap();
            std::fs::write(dir.join(OWNER_FILE), owner).unwrap();
            dir
        };
        make_dir("kv-chaos-other", "0");
        let dead = make_dir("kv-chaos-lab-1", "0");
        assert_eq!(find_abandoned_dirs(parent.path()), [dead]);
    }
}
