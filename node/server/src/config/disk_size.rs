//! Measures the disk, from whose size some defaults are derived.

use std::path::Path;

/// Returns the size of the file system that has, or will have, the directory `data`. Returns 0 if it
/// cannot be measured, which the disk space monitor reports once the node runs.
pub(super) fn file_system_bytes(data: &Path) -> u64 {
    let mut candidates = data.ancestors().chain([Path::new(".")]);
    let stat = candidates.find_map(|directory| rustix::fs::statvfs(directory).ok());
    stat.map_or(0, |stat| stat.f_blocks.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directory_is_measured_by_its_nearest_ancestor() {
        let dir = tempfile::tempdir().unwrap();
        let bytes = file_system_bytes(&dir.path().join("not/yet"));
        assert!(bytes > 0 && bytes == file_system_bytes(dir.path()));
    }
}
