//! Reads the memory limit of this process's control group, in cgroup v1 or v2.

use std::io;
use std::path::Path;

use crate::support::cgroup::{self, read_optional};

/// cgroup v1 reports the absence of a limit as a number close to 2^63.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// Returns the lowest memory limit of this process's cgroup and its ancestors, or `None` if there is
/// none. A limit that cannot be read is logged and ignored.
pub(super) fn cgroup_limit_bytes() -> Option<u64> {
    let limit = cgroup::memberships().and_then(|own| lowest_limit(Path::new(cgroup::ROOT), &own));
    limit.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the cgroup's memory limit; if there is one, set memory_limit_bytes");
        None
    })
}

/// Returns the lowest limit for `memberships`, the text of `/proc/self/cgroup`.
fn lowest_limit(root: &Path, memberships: &str) -> io::Result<Option<u64>> {
    let mut limits = Vec::new();
    for directory in cgroup::directories(root, memberships, "memory") {
        // Above `memory.high`, the kernel throttles a process until it misses its deadlines.
        for file in ["memory.max", "memory.high", "memory.limit_in_bytes"] {
            limits.extend(read_limit(&directory.join(file))?);
        }
    }
    Ok(limits.into_iter().min())
}

fn read_limit(path: &Path) -> io::Result<Option<u64>> {
    let Some(text) = read_optional(path)?.filter(|text| text.trim() != "max") else {
        return Ok(None);
    };
    let bytes: u64 = text.trim().parse().map_err(|_not_a_number| {
        io::Error::other(format!("{} does not contain a number", path.display()))
    })?;
    Ok(Some(bytes).filter(|bytes| *bytes < UNLIMITED_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(memberships: &str, files: &[(&str, &str)]) -> io::Result<Option<u64>> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        lowest_limit(root.path(), memberships)
    }

    #[test]
    fn lowest_limit_among_the_ancestors_applies() {
        let files = [
            ("pods/a/node/memory.max", "max\n"),
            ("pods/a/memory.max", "500\n"),
            ("pods/memory.max", "900\n"),
            ("pods/b/memory.max", "100\n"),
        ];
        assert_eq!(limit("0::/pods/a/node\n", &files).unwrap(), Some(500));
    }

    #[test]
    fn throttling_threshold_counts_as_a_limit() {
        let files = |high| [("memory.max", "900"), ("memory.high", high)];
        assert_eq!(limit("0::/\n", &files("600")).unwrap(), Some(600));
        assert_eq!(limit("0::/\n", &files("max")).unwrap(), Some(900));
    }

    #[test]
    fn container_that_sees_only_its_own_cgroup_finds_its_limit() {
        let v1 = [("memory/memory.limit_in_bytes", "700\n")];
        let memberships = "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n";
        assert_eq!(limit(memberships, &v1).unwrap(), Some(700));
        assert_eq!(
            limit("0::/\n", &[("memory.max", "700")]).unwrap(),
            Some(700)
        );
    }

    #[test]
    fn absent_limit_is_none_and_a_malformed_one_is_an_error() {
        let unlimited = [("memory/memory.limit_in_bytes", "9223372036854771712\n")];
        assert_eq!(limit("4:memory:/\n0::/\n", &unlimited).unwrap(), None);
        assert_eq!(limit("", &[]).unwrap(), None);
        assert!(limit("0::/\n", &[("memory.max", "plenty")]).is_err());
    }
}
