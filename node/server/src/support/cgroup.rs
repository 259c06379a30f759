//! Finds the files of this process's control group, in cgroup v1 or v2.

use std::io;
use std::path::{Path, PathBuf};

/// The directory in which control groups are mounted.
pub(crate) const ROOT: &str = "/sys/fs/cgroup";

/// Returns the text of `/proc/self/cgroup`.
pub(crate) fn memberships() -> io::Result<String> {
    Ok(read_optional(Path::new("/proc/self/cgroup"))?.unwrap_or_default())
}

/// Returns the directories of the groups in `memberships` that may configure `controller`, and of their ancestors.
///
/// A container may see only its own cgroup, mounted at `root`, while its membership names the path
/// on the host. The search upward then ends at the right directory.
pub(crate) fn directories(root: &Path, memberships: &str, controller: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for line in memberships.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let mount = if controllers.is_empty() {
            root.to_owned()
        } else if controllers.split(',').any(|name| name == controller) {
            root.join(controller)
        } else {
            continue;
        };
        let groups = Path::new(path.trim_start_matches('/')).ancestors();
        found.extend(groups.map(|group| mount.join(group)));
    }
    found
}

/// Reads a file, or returns `None` if it does not exist.
pub(crate) fn read_optional(path: &Path) -> io::Result<Option<String>> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
