//! Which places this user's backups went to, and when the last one was taken.
//!
//! Where a share is not mounted an empty folder of the system's own disk is in its place. A backup there would look like the first one, and be
//! whole, until the disk is full or the share is back.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use super::dest::endpoint;
use crate::exit::Failure;

/// By their names, in milliseconds since 1970 by the cluster's time.
type Places = BTreeMap<String, u64>;

/// Where it is kept, if there is a home for it.
fn file() -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).filter(|folder| !folder.is_empty());
    let home = || Some(PathBuf::from(named("HOME")?).join(".local/state"));
    let state = named("XDG_STATE_HOME").map(PathBuf::from).or_else(home)?;
    Some(state.join("meridian/backup-places.json"))
}

/// One name for one place, from whatever folder it is named.
fn name_of(place: &str) -> String {
    if place.starts_with("s3://") {
        let place = place.trim_end_matches('/');
        // Two services may have buckets of one name.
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

/// When the last backup was taken that this user has made there.
pub(super) fn taken_ms(place: &str) -> Option<u64> {
    places(&file()?).get(&name_of(place)).copied()
}

/// Notes that a place has a backup of that time.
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

/// What is said of a place whose backups have gone.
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
