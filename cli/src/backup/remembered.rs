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

/// The time of the latest backup, by destination name. Times are cluster time in Unix milliseconds.
type Places = BTreeMap<String, u64>;

/// Returns the path of the state file, or `None` if neither `XDG_STATE_HOME` nor `HOME` is set.
fn file() -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).filter(|folder| !folder.is_empty());
    let home = || Some(PathBuf::from(named("HOME")?).join(".local/state"));
    let state = named("XDG_STATE_HOME").map(PathBuf::from).or_else(home)?;
    Some(state.join("meridian/backup-places.json"))
}

/// Returns a name for a destination that does not depend on the working directory.
fn name_of(place: &str) -> String {
    if place.starts_with("s3://") {
        let place = place.trim_end_matches('/');
        // Include the endpoint, because two services may have buckets with the same name.
        let endpoint = endpoint(|name| std::env::var(name).ok());
        return endpoint.map_or_else(|| place.to_owned(), |(_, url)| format!("{place} at {url}"));
    }
    let folder = place.strip_prefix("file:").unwrap_or(place);
    let folder = folder.strip_prefix("//").unwrap_or(folder);
    let folder: PathBuf = Path::new(folder).components().collect();
    let folder = std::path::absolute(&folder).unwrap_or(folder);
    folder.to_string_lossy().into_owned()
}

fn places(file: &Path) -> Places {
    let bytes = std::fs::read(file).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Returns the time of the latest backup that this user wrote to `location`, if one is recorded.
pub(super) fn taken_ms(place: &str) -> Option<u64> {
    places(&file()?).get(&name_of(place)).copied()
}

/// Records that `location` contains a backup taken at `taken_ms`.
pub(super) fn note(place: &str, taken_ms: u64) -> std::io::Result<()> {
    let file = file().ok_or_else(|| {
        std::io::Error::other(
            "cannot locate the state directory: neither XDG_STATE_HOME nor HOME is set",
        )
    })?;
    note_in(&file, name_of(place), taken_ms)
}

fn note_in(file: &Path, place: String, taken_ms: u64) -> std::io::Result<()> {
    let folder = file.parent().unwrap_or(file);
    std::fs::create_dir_all(folder)?;
    let mut places = places(file);
    places.insert(place, taken_ms);
    let mut written = tempfile::NamedTempFile::new_in(folder)?;
    written.write_all(&serde_json::to_vec(&places)?)?;
    written.persist(file)?;
    Ok(())
}

/// Returns the error for a destination from which the latest recorded backup is missing.
pub(super) fn gone(place: &str) -> Failure {
    Failure::other(format!(
        "{place}: the latest backup written to this destination is missing; check that the disk or network share is mounted. If you \
         deleted the backups on purpose, start a new series of backups with `kv backup create {place} --anew`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_known_by_whichever_name_it_is_given() {
        let here = std::env::current_dir().unwrap().join("b");
        let here = here.to_str().unwrap();
        for name in ["b", "./b", "b/", "file:b", here] {
            assert_eq!(name_of(name), here, "{name}");
        }
        assert_eq!(name_of("s3://b/shop/"), name_of("s3://b/shop"));
    }

    #[test]
    fn the_last_backup_of_each_place_is_remembered_and_a_damaged_file_forgets() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("state/places.json");
        for (place, taken_ms) in [("a", 1), ("b", 2), ("a", 3)] {
            note_in(&file, place.to_owned(), taken_ms).unwrap();
        }
        let known = [("a".to_owned(), 3), ("b".to_owned(), 2)];
        assert_eq!(places(&file), known.into());
        std::fs::write(&file, "half").unwrap();
        assert!(places(&file).is_empty());
    }
}
