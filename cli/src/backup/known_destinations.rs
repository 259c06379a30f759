//! A local record of this user's backup destinations and of the time of the latest backup in each.
//!
//! The record detects a network share that is not mounted. Its mount point is then an empty
//! directory on the system disk, which looks like a new destination. Backups to that directory
//! would succeed unnoticed, until the disk is full or the share is mounted again.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use super::dest::endpoint;
use crate::exit::Failure;

/// The time of the latest backup, by destination name. Times are in Unix milliseconds, as reported
/// by the cluster.
type LastBackupTimes = BTreeMap<String, u64>;

/// Returns the path of the local file that records the latest backup in each destination, or `None`
/// if neither `XDG_STATE_HOME` nor `HOME` is set.
fn state_file() -> Option<PathBuf> {
    let env_var = |name| std::env::var_os(name).filter(|dir| !dir.is_empty());
    let home = || Some(PathBuf::from(env_var("HOME")?).join(".local/state"));
    let state = env_var("XDG_STATE_HOME").map(PathBuf::from).or_else(home)?;
    Some(state.join("meridian/backup-places.json"))
}

/// Returns a name for a destination that does not depend on the working directory.
fn canonical_name(location: &str) -> String {
    if location.starts_with("s3://") {
        let location = location.trim_end_matches('/');
        // Include the endpoint, because two services may have buckets with the same name.
        let endpoint = endpoint(|name| std::env::var(name).ok());
        return endpoint.map_or_else(
            || location.to_owned(),
            |(_, url)| format!("{location} at {url}"),
        );
    }
    let dir = location.strip_prefix("file:").unwrap_or(location);
    let dir = dir.strip_prefix("//").unwrap_or(dir);
    let dir: PathBuf = Path::new(dir).components().collect();
    let dir = std::path::absolute(&dir).unwrap_or(dir);
    dir.to_string_lossy().into_owned()
}

fn load_times(file: &Path) -> LastBackupTimes {
    let bytes = std::fs::read(file).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Returns the time of the latest backup that this user wrote to `location`, if one is recorded.
pub(super) fn last_backup_ms(location: &str) -> Option<u64> {
    load_times(&state_file()?)
        .get(&canonical_name(location))
        .copied()
}

/// Records that `location` contains a backup taken at `taken_ms`.
pub(super) fn record(location: &str, taken_ms: u64) -> std::io::Result<()> {
    let file = state_file().ok_or_else(|| {
        std::io::Error::other(
            "cannot locate the state directory: neither XDG_STATE_HOME nor HOME is set",
        )
    })?;
    record_in(&file, canonical_name(location), taken_ms)
}

fn record_in(file: &Path, location: String, taken_ms: u64) -> std::io::Result<()> {
    let dir = file.parent().unwrap_or(file);
    std::fs::create_dir_all(dir)?;
    let mut times = load_times(file);
    times.insert(location, taken_ms);
    let mut temp_file = tempfile::NamedTempFile::new_in(dir)?;
    temp_file.write_all(&serde_json::to_vec(&times)?)?;
    temp_file.persist(file)?;
    Ok(())
}

/// Returns the error for a destination from which the latest recorded backup is missing.
pub(super) fn missing_backup_error(location: &str) -> Failure {
    Failure::other(format!(
        "{location}: the latest backup written to this destination is missing; check that the disk or network share is mounted. If you \
         deleted the backups on purpose, start a new series of backups with `kv backup create {location} --anew`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_destination_have_the_same_canonical_name() {
        let absolute = std::env::current_dir().unwrap().join("b");
        let absolute = absolute.to_str().unwrap();
        for name in ["b", "./b", "b/", "file:b", absolute] {
            assert_eq!(canonical_name(name), absolute, "{name}");
        }
        assert_eq!(
            canonical_name("s3://b/shop/"),
            canonical_name("s3://b/shop")
        );
    }

    #[test]
    fn last_backup_is_recorded_per_destination_and_a_damaged_file_reads_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state/places.json");
        for (location, taken_ms) in [("a", 1), ("b", 2), ("a", 3)] {
            record_in(&file, location.to_owned(), taken_ms).unwrap();
        }
        let expected = [("a".to_owned(), 3), ("b".to_owned(), 2)];
        assert_eq!(load_times(&file), expected.into());
        std::fs::write(&file, "half").unwrap();
        assert!(load_times(&file).is_empty());
    }
}
