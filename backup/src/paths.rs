//! Where the parts of a backup lie, from the place of all backups.

use crate::Id;

/// Marks a place of backups, and holds the number of its format.
pub const MARK: &str = "meridian-backup";

/// The folder of all backups.
pub const BACKUPS: &str = "backups";

const MANIFEST: &str = "manifest.json";
/// With a dot, which no keyspace has in its name.
const RUNNING: &str = "running.json";

/// The folder of one backup.
pub fn folder(id: Id) -> String {
    format!("{BACKUPS}/{id}")
}

/// What makes a backup valid.
pub fn manifest(id: Id) -> String {
    format!("{BACKUPS}/{id}/{MANIFEST}")
}

/// What a backup begins with.
pub fn running(id: Id) -> String {
    format!("{BACKUPS}/{id}/{RUNNING}")
}

/// Where the objects of a layer lie that backup `id` has made: each has a number behind this.
pub fn layer(id: Id, keyspace: &str, shard: u32, layer: u32) -> String {
    let keyspace = folder_of(keyspace);
    format!("{BACKUPS}/{id}/{keyspace}/{shard:03}-{layer}-")
}

/// Where file systems do not tell `Orders` from `orders`, as FAT and many shares, each has a folder of its own: `!orders` and `orders`. No
/// keyspace has a `!` in its name, and stores list it as it is: a `~` comes back as `%7E`.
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

/// What lies at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The manifest of a backup.
    Manifest(Id),
    /// The note that a backup runs.
    Running(Id),
    /// An object that this backup has made.
    Object(Id),
}

/// What lies at a path; `None` where it is nothing of ours.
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
