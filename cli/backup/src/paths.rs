//! Paths of backup files, relative to the backup destination.

use crate::BackupId;

/// The file that marks a backup destination and contains its format version.
pub const FORMAT_MARKER: &str = "meridian-backup";

/// The directory that contains all backups.
pub const BACKUPS: &str = "backups";

const MANIFEST: &str = "manifest.json";
/// The name of the file that marks a backup as in progress. It contains a dot, so it cannot collide
/// with a keyspace's directory.
const RUNNING: &str = "running.json";

/// Returns the directory of backup `id`.
pub fn backup_dir(id: BackupId) -> String {
    format!("{BACKUPS}/{id}")
}

/// Returns the path of the manifest, whose presence makes a backup valid.
pub fn manifest(id: BackupId) -> String {
    format!("{BACKUPS}/{id}/{MANIFEST}")
}

/// Returns the path of the file that marks backup `id` as in progress. A backup writes this file
/// first.
pub fn running(id: BackupId) -> String {
    format!("{BACKUPS}/{id}/{RUNNING}")
}

/// Returns the path prefix of the data files in which backup `id` stores one layer (a full copy or
/// incremental changes) of a shard. Each file's path is this prefix followed by a number.
pub fn layer(id: BackupId, keyspace: &str, shard: u32, layer: u32) -> String {
    let keyspace = keyspace_dir(keyspace);
    format!("{BACKUPS}/{id}/{keyspace}/{shard:03}-{layer}-")
}

/// Returns the directory name of a keyspace, with each upper-case letter escaped as `!` and its
/// lower-case form.
///
/// This gives `Orders` and `orders` separate directories (`!orders` and `orders`) on
/// case-insensitive file systems, such as FAT and many network shares. Keyspace names never contain
/// `!`, and object stores list it unchanged, whereas they return `~` as `%7E`.
fn keyspace_dir(keyspace: &str) -> String {
    let mut dir = String::new();
    for letter in keyspace.chars() {
        if letter.is_ascii_uppercase() {
            dir.push('!');
        }
        dir.push(letter.to_ascii_lowercase());
    }
    dir
}

/// The kind of file at a path, with the backup that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// The backup's manifest.
    Manifest(BackupId),
    /// The marker that the backup is in progress.
    Running(BackupId),
    /// A data file that the backup wrote.
    Object(BackupId),
}

/// Returns the kind of file at `path`, or `None` if the path does not belong to a backup.
pub fn classify(path: &str) -> Option<FileKind> {
    let (dir, rest) = path.split_once('/')?;
    let (id, name) = rest.split_once('/')?;
    let id = id.parse().ok().filter(|_| dir == BACKUPS)?;
    Some(match name {
        MANIFEST => FileKind::Manifest(id),
        RUNNING => FileKind::Running(id),
        _ => FileKind::Object(id),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_is_classified_correctly() {
        let id = BackupId::from_ms(1_000);
        assert_eq!(classify(&manifest(id)), Some(FileKind::Manifest(id)));
        assert_eq!(classify(&running(id)), Some(FileKind::Running(id)));
        let object = layer(id, "running", 3, 0) + "0";
        assert_eq!(object, "backups/19700101T000001Z/running/003-0-0");
        assert_eq!(classify(&object), Some(FileKind::Object(id)));
    }

    #[test]
    fn keyspace_dirs_are_distinct_on_case_insensitive_file_systems() {
        let id = BackupId::from_ms(1_000);
        let dirs = ["orders", "Orders", "ORders", "oRders"];
        let dirs = dirs.map(|name| layer(id, name, 0, 0).to_ascii_lowercase());
        let distinct: std::collections::BTreeSet<_> = dirs.iter().collect();
        assert_eq!(distinct.len(), dirs.len(), "{dirs:?}");
    }

    #[test]
    fn unrelated_paths_are_not_classified() {
        for path in [
            FORMAT_MARKER,
            "backups",
            "backups/letters/a",
            "other/19700101T000001Z/a",
            "backups/19700101T000001Z",
        ] {
            assert_eq!(classify(path), None, "{path}");
        }
    }
}
