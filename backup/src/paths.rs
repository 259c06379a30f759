//! Paths of backup files, relative to the backup destination.

use crate::Id;

/// The file that marks a backup destination and contains its format version.
pub const MARK: &str = "meridian-backup";

/// The directory that contains all backups.
pub const BACKUPS: &str = "backups";

const MANIFEST: &str = "manifest.json";
/// The name contains a dot, so it cannot collide with a keyspace's directory.
const RUNNING: &str = "running.json";

/// Returns the directory of backup `id`.
pub fn folder(id: Id) -> String {
    format!("{BACKUPS}/{id}")
}

/// Returns the path of the manifest, whose presence makes a backup valid.
pub fn manifest(id: Id) -> String {
    format!("{BACKUPS}/{id}/{MANIFEST}")
}

/// Returns the path of the running marker, which a backup writes first.
pub fn running(id: Id) -> String {
    format!("{BACKUPS}/{id}/{RUNNING}")
}

/// Returns the path prefix of the objects of a layer written by backup `id`. Each object's path is
/// this prefix followed by a number.
pub fn layer(id: Id, keyspace: &str, shard: u32, layer: u32) -> String {
    let keyspace = folder_of(keyspace);
    format!("{BACKUPS}/{id}/{keyspace}/{shard:03}-{layer}-")
}

/// Returns the directory name of a keyspace, with each upper-case letter escaped as `!` and its
/// lower-case form.
///
/// This gives `Orders` and `orders` separate directories (`!orders` and `orders`) on
/// case-insensitive file systems, such as FAT and many network shares. Keyspace names never contain
/// `!`, and object stores list it unchanged, whereas they return `~` as `%7E`.
fn folder_of(keyspace: &str) -> String {
    let mut folder = String::new();
    for letter in keyspace.chars() {
        if letter.is_ascii_uppercase() {
            folder.push('!');
        }
        folder.push(letter.to_ascii_lowercase());
    }
    folder
}

/// The kind of file at a path, with the backup that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The backup's manifest.
    Manifest(Id),
    /// The marker that the backup is in progress.
    Running(Id),
    /// An object that the backup wrote.
    Object(Id),
}

/// Returns the kind of file at `path`, or `None` if the path does not belong to a backup.
pub fn part(path: &str) -> Option<Part> {
    let (folder, rest) = path.split_once('/')?;
    let (id, name) = rest.split_once('/')?;
    let id = id.parse().ok().filter(|_| folder == BACKUPS)?;
    Some(match name {
        MANIFEST => Part::Manifest(id),
        RUNNING => Part::Running(id),
        _ => Part::Object(id),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_is_known_for_what_it_is() {
        let id = Id::at(1_000);
        assert_eq!(part(&manifest(id)), Some(Part::Manifest(id)));
        assert_eq!(part(&running(id)), Some(Part::Running(id)));
        let object = layer(id, "running", 3, 0) + "0";
        assert_eq!(object, "backups/19700101T000001Z/running/003-0-0");
        assert_eq!(part(&object), Some(Part::Object(id)));
    }

    #[test]
    fn keyspaces_whose_names_differ_in_case_alone_have_folders_that_differ_in_more() {
        let id = Id::at(1_000);
        let folders = ["orders", "Orders", "ORders", "oRders"];
        let folders = folders.map(|name| layer(id, name, 0, 0).to_ascii_lowercase());
        let distinct: std::collections::BTreeSet<_> = folders.iter().collect();
        assert_eq!(distinct.len(), folders.len(), "{folders:?}");
    }

    #[test]
    fn what_is_not_ours_is_not_taken_for_a_part() {
        for path in [
            MARK,
            "backups",
            "backups/letters/a",
            "other/19700101T000001Z/a",
            "backups/19700101T000001Z",
        ] {
            assert_eq!(part(path), None, "{path}");
        }
    }
}
