//! An in-memory disk that loses unsynced changes in a crash. This module uses neither FUSE nor a
//! clock.
//!
//! The model is as strict as POSIX allows:
//! * Writes, length changes and truncations of a file are durable after an fsync or fdatasync of
//!   that file.
//! * Changes to a directory's entries (creations, removals, renames) are durable only after an
//!   fsync of that directory. Syncing a file does not make its name durable.
//! * In each directory, a crash reverts all changes after some point since the last sync.
//! * In each file, a crash does the same, and also tears the remaining unsynced writes. Appended
//!   data may end at any byte, and each sector has either its contents from the last sync or its
//!   new contents. Writes can therefore be reordered and truncated, and a range that had no data
//!   before may contain zeros.
//!
//! The caller decides how much survives.
//!
//! The model does not include corrupted sectors, which only a faulty disk produces, nor
//! permissions, links or persistent timestamps.
//!
//! The disk stores the complete latest state, plus an undo log of the changes since the last sync.
//! A sync clears the undo log, and a crash applies part of it in reverse. The cost is therefore
//! proportional to the data written, not to the data stored.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

/// The inode number of a file or directory.
pub type Inode = u64;
/// The inode number of the root directory.
pub const ROOT: Inode = 1;
/// The number of bytes that a disk writes atomically.
const SECTOR: usize = 512;
/// The maximum size of a file.
const FILE_SIZE_BYTES_MAX: u64 = 4 << 30;

/// The reason why a disk operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The file or directory does not exist.
    Absent,
    /// The name already exists.
    Exists,
    /// The directory is not empty.
    NotEmpty,
    /// The operation needs a directory, but found a file.
    NotFolder,
    /// The operation needs a file, but found a directory.
    IsFolder,
    /// The file would exceed the maximum size.
    TooLarge,
}

/// The undo record of one change to a file: the previous length, and the bytes that the change
/// overwrote or truncated.
#[derive(Debug)]
struct FileUndo {
    size: usize,
    at: usize,
    bytes: Vec<u8>,
}

/// The undo record of one change to a directory: the inode, if any, to which each affected name
/// referred before.
type FolderUndo = Vec<(OsString, Option<Inode>)>;

#[derive(Debug)]
enum Node {
    File {
        bytes: Vec<u8>,
        undo: Vec<FileUndo>,
    },
    Folder {
        names: BTreeMap<OsString, Inode>,
        undo: Vec<FolderUndo>,
    },
}

/// The metadata of a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// The inode number.
    pub inode: Inode,
    /// Whether the inode is a directory.
    pub folder: bool,
    /// The length of a file in bytes, or 0 for a directory.
    pub size: u64,
}

/// The number of unsynced changes that a crash discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// The number of discarded changes to files.
    pub writes: usize,
    /// The number of discarded changes to directories.
    pub entries: usize,
}

/// The capacity that the disk reports.
pub const TOTAL_BYTES: u64 = 64 << 30;

/// An in-memory file system that tracks which changes have been synced.
#[derive(Debug)]
pub struct Disk {
    nodes: BTreeMap<Inode, Node>,
    open: BTreeMap<Inode, usize>,
    last: Inode,
    deaf: bool,
    free_bytes: u64,
}

impl Default for Disk {
    fn default() -> Self {
        let root = Node::Folder {
            names: BTreeMap::new(),
            undo: Vec::new(),
        };
        Self {
            nodes: BTreeMap::from([(ROOT, root)]),
            open: BTreeMap::new(),
            last: ROOT,
            deaf: false,
            free_bytes: TOTAL_BYTES,
        }
    }
}

impl Disk {
    /// Returns the free space that the disk reports. The limit is not enforced: writes still
    /// succeed, so a node notices a full disk only if it checks the free space.
    pub const fn free_bytes(&self) -> u64 {
        self.free_bytes
    }

    /// Sets the free space that the disk reports from now on.
    pub fn leave(&mut self, free_bytes: u64) {
        self.free_bytes = free_bytes.min(TOTAL_BYTES);
    }

    fn names(&self, folder: Inode) -> Result<&BTreeMap<OsString, Inode>, Refused> {
        match self.nodes.get(&folder) {
            Some(Node::Folder { names, undo: _ }) => Ok(names),
            Some(Node::File { .. }) => Err(Refused::NotFolder),
            None => Err(Refused::Absent),
        }
    }

    /// Returns the metadata of an inode.
    pub fn attributes(&self, inode: Inode) -> Result<Attributes, Refused> {
        match self.nodes.get(&inode) {
            Some(Node::File { bytes, undo: _ }) => Ok(Attributes {
                inode,
                folder: false,
                size: bytes.len() as u64,
            }),
            Some(Node::Folder { .. }) => Ok(Attributes {
                inode,
                folder: true,
                size: 0,
            }),
            None => Err(Refused::Absent),
        }
    }

    /// Returns the metadata of the entry `name` in a directory.
    pub fn lookup(&self, folder: Inode, name: &OsStr) -> Result<Attributes, Refused> {
        let inode = self
            .names(folder)?
            .get(name)
            .copied()
            .ok_or(Refused::Absent)?;
        self.attributes(inode)
    }

    /// Returns the entries of a directory, sorted by name.
    pub fn list(&self, folder: Inode) -> Result<Vec<(OsString, Attributes)>, Refused> {
        let entries = self.names(folder)?.iter();
        entries
            .map(|(name, inode)| Ok((name.clone(), self.attributes(*inode)?)))
            .collect()
    }

    /// Applies `changes` to the entries of a directory as one atomic change.
    fn rename_to(
        &mut self,
        folder: Inode,
        changes: Vec<(OsString, Option<Inode>)>,
    ) -> Result<(), Refused> {
        let Some(Node::Folder { names, undo }) = self.nodes.get_mut(&folder) else {
            return Err(Refused::NotFolder);
        };
        let mut step = Vec::with_capacity(changes.len());
        for (name, inode) in changes {
            let before = set(names, name.clone(), inode);
            step.push((name, before));
        }
        undo.push(step);
        Ok(())
    }

    /// Creates an empty file or directory.
    pub fn create(
        &mut self,
        parent: Inode,
        name: &OsStr,
        folder: bool,
    ) -> Result<Attributes, Refused> {
        if self.names(parent)?.contains_key(name) {
            return Err(Refused::Exists);
        }
        self.last += 1;
        let inode = self.last;
        let node = if folder {
            Node::Folder {
                names: BTreeMap::new(),
                undo: Vec::new(),
            }
        } else {
            Node::File {
                bytes: Vec::new(),
                undo: Vec::new(),
            }
        };
        self.nodes.insert(inode, node);
        self.rename_to(parent, vec![(name.to_owned(), Some(inode))])?;
        self.attributes(inode)
    }

    /// Removes a file or an empty directory from its parent directory.
    pub fn remove(&mut self, parent: Inode, name: &OsStr, folder: bool) -> Result<(), Refused> {
        let found = self.lookup(parent, name)?;
        self.check_removable(found, folder)?;
        self.rename_to(parent, vec![(name.to_owned(), None)])
    }

    fn check_removable(&self, found: Attributes, folder: bool) -> Result<(), Refused> {
        match (found.folder, folder) {
            (true, false) => Err(Refused::IsFolder),
            (false, true) => Err(Refused::NotFolder),
            (true, true) if !self.names(found.inode)?.is_empty() => Err(Refused::NotEmpty),
            (true, true) | (false, false) => Ok(()),
        }
    }

    /// Renames an entry. An existing entry with the new name is replaced if `replace` is set. A
    /// rename within one directory is one atomic change; a rename between two directories is two
    /// changes.
    pub fn rename(
        &mut self,
        from: (Inode, &OsStr),
        to: (Inode, &OsStr),
        replace: bool,
    ) -> Result<(), Refused> {
        let moved = self.lookup(from.0, from.1)?;
        match self.lookup(to.0, to.1) {
            Ok(_) if !replace => return Err(Refused::Exists),
            Ok(found) if found.inode == moved.inode => return Ok(()),
            Ok(found) => self.check_removable(found, moved.folder)?,
            Err(Refused::Absent) => {}
            Err(refused) => return Err(refused),
        }
        let (gone, there) = (
            (from.1.to_owned(), None),
            (to.1.to_owned(), Some(moved.inode)),
        );
        if from.0 == to.0 {
            return self.rename_to(from.0, vec![gone, there]);
        }
        self.rename_to(to.0, vec![there])?;
        self.rename_to(from.0, vec![gone])
    }

    /// Reads up to `len` bytes from a file. Returns fewer bytes at the end of the file.
    pub fn read(&self, inode: Inode, at: u64, len: usize) -> Result<&[u8], Refused> {
        match self.nodes.get(&inode) {
            Some(Node::File { bytes, undo: _ }) => {
                let begin = usize::try_from(at).unwrap_or(usize::MAX).min(bytes.len());
                let end = begin.saturating_add(len).min(bytes.len());
                Ok(bytes.get(begin..end).unwrap_or_default())
            }
            Some(Node::Folder { .. }) => Err(Refused::IsFolder),
            None => Err(Refused::Absent),
        }
    }

    fn file(&mut self, inode: Inode) -> Result<(&mut Vec<u8>, &mut Vec<FileUndo>), Refused> {
        match self.nodes.get_mut(&inode) {
            Some(Node::File { bytes, undo }) => Ok((bytes, undo)),
            Some(Node::Folder { .. }) => Err(Refused::IsFolder),
            None => Err(Refused::Absent),
        }
    }

    /// Writes `data` to a file at `offset`. A gap between the end of the file and `offset` is
    /// filled with zeros.
    pub fn write(&mut self, inode: Inode, at: u64, new: &[u8]) -> Result<(), Refused> {
        let end = at.saturating_add(new.len() as u64);
        if end > FILE_SIZE_BYTES_MAX {
            return Err(Refused::TooLarge);
        }
        let (at, end) = (to_usize(at), to_usize(end));
        let (bytes, undo) = self.file(inode)?;
        let size = bytes.len();
        let overwritten = bytes
            .get(at.min(size)..end.min(size))
            .unwrap_or_default()
            .to_vec();
        undo.push(FileUndo {
            size,
            at,
            bytes: overwritten,
        });
        if end > size {
            bytes.resize(end, 0);
        }
        if let Some(place) = bytes.get_mut(at..end) {
            place.copy_from_slice(new);
        }
        Ok(())
    }

    /// Truncates a file, or extends it with zeros.
    pub fn resize(&mut self, inode: Inode, size: u64) -> Result<(), Refused> {
        if size > FILE_SIZE_BYTES_MAX {
            return Err(Refused::TooLarge);
        }
        let size = to_usize(size);
        let (bytes, undo) = self.file(inode)?;
        let cut = bytes
            .get(size.min(bytes.len())..)
            .unwrap_or_default()
            .to_vec();
        undo.push(FileUndo {
            size: bytes.len(),
            at: size,
            bytes: cut,
        });
        bytes.resize(size, 0);
        Ok(())
    }

    /// Makes every later fsync of a file report success without doing anything, until the next
    /// crash. An experiment uses this to show that it can detect lost writes.
    pub fn deafen(&mut self) {
        self.deaf = true;
    }

    /// Makes the changes to a file, or to the entries of a directory, durable.
    pub fn sync(&mut self, inode: Inode) -> Result<(), Refused> {
        match self.nodes.get_mut(&inode) {
            Some(Node::File { .. }) if self.deaf => {}
            Some(Node::File { bytes: _, undo }) => undo.clear(),
            Some(Node::Folder { names: _, undo }) => {
                undo.clear();
                self.forget_unnamed();
            }
            None => return Err(Refused::Absent),
        }
        Ok(())
    }

    /// Records that a handle to `inode` was opened. An open file stays readable after its name is
    /// removed.
    pub fn opened(&mut self, inode: Inode) {
        *self.open.entry(inode).or_default() += 1;
    }

    /// Records that a handle to `inode` was closed.
    pub fn closed(&mut self, inode: Inode) {
        if let Some(handles) = self.open.get_mut(&inode) {
            *handles = handles.saturating_sub(1);
            if *handles == 0 {
                self.open.remove(&inode);
                self.forget_unnamed();
            }
        }
    }

    /// Frees every inode that is not open and to which no name refers, either now or after a
    /// possible crash.
    fn forget_unnamed(&mut self) {
        let mut kept: Vec<Inode> = vec![ROOT];
        kept.extend(self.open.keys());
        for node in self.nodes.values() {
            if let Node::Folder { names, undo } = node {
                kept.extend(names.values());
                kept.extend(undo.iter().flatten().filter_map(|(_, inode)| *inode));
            }
        }
        kept.sort_unstable();
        self.nodes
            .retain(|inode, _| kept.binary_search(inode).is_ok());
    }

    /// Simulates a power loss. `keep` decides which unsynced changes survive:
    /// * Of the `n` changes to each file or directory since its last sync, the first `keep(n)`
    ///   survive.
    /// * Of the `n` bytes that those changes append to a file, the first `keep(n)` survive.
    /// * Each sector that those changes modify gets its new contents if `keep(1)` is 1.
    pub fn crash(&mut self, mut keep: impl FnMut(usize) -> usize) -> Lost {
        let mut lost = Lost::default();
        self.open.clear();
        self.deaf = false;
        for node in self.nodes.values_mut() {
            match node {
                Node::File { bytes, undo } => {
                    let kept = keep(undo.len()).min(undo.len());
                    lost.writes += undo.len() - kept;
                    take_back(bytes, undo.drain(kept..));
                    if kept > 0 {
                        let newer = bytes.clone();
                        take_back(bytes, undo.drain(..));
                        tear(bytes, &newer, &mut keep);
                    }
                }
                Node::Folder { names, undo } => {
                    for step in undo.drain(keep(undo.len()).min(undo.len())..).rev() {
                        for (name, before) in step.into_iter().rev() {
                            set(names, name, before);
                        }
                        lost.entries += 1;
                    }
                    undo.clear();
                }
            }
        }
        self.forget_unnamed();
        lost
    }
}

/// Reverts changes to a file, starting with the latest.
fn take_back(bytes: &mut Vec<u8>, changes: std::vec::Drain<'_, FileUndo>) {
    for change in changes.rev() {
        bytes.resize(change.size, 0);
        let end = change.at + change.bytes.len();
        if let Some(place) = bytes.get_mut(change.at..end) {
            place.copy_from_slice(&change.bytes);
        }
    }
}

/// Simulates torn writes: copies some of the sectors and some of the added length of `newer` into
/// `bytes`, the synced contents of the file. If the file was truncated, it gets exactly the
/// contents `newer`.
fn tear(bytes: &mut Vec<u8>, newer: &[u8], keep: &mut impl FnMut(usize) -> usize) {
    let Some(added) = newer.len().checked_sub(bytes.len()) else {
        newer.clone_into(bytes);
        return;
    };
    let length = bytes.len() + keep(added).min(added);
    bytes.resize(length, 0);
    for (sector, newer) in bytes.chunks_mut(SECTOR).zip(newer.chunks(SECTOR)) {
        let newer = newer.get(..sector.len()).unwrap_or(newer);
        if sector != newer && keep(1) == 1 {
            sector.copy_from_slice(newer);
        }
    }
}

/// Points `name` at `inode`, or removes the name if `inode` is `None`. Returns the inode to which
/// the name referred before.
fn set(
    names: &mut BTreeMap<OsString, Inode>,
    name: OsString,
    inode: Option<Inode>,
) -> Option<Inode> {
    match inode {
        Some(inode) => names.insert(name, inode),
        None => names.remove(&name),
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> &OsStr {
        OsStr::new(text)
    }

    /// Creates a disk with one synced file `f` that contains `durable`.
    fn with_file(durable: &[u8]) -> (Disk, Inode) {
        let mut disk = Disk::default();
        let file = disk.create(ROOT, name("f"), false).unwrap().inode;
        disk.write(file, 0, durable).unwrap();
        disk.sync(file).unwrap();
        disk.sync(ROOT).unwrap();
        (disk, file)
    }

    fn content(disk: &Disk, file: &str) -> Option<Vec<u8>> {
        let found = disk.lookup(ROOT, name(file)).ok()?;
        Some(disk.read(found.inode, 0, usize::MAX).unwrap().to_vec())
    }

    #[test]
    fn bytes_that_were_not_synced_are_gone_and_synced_ones_stay() {
        let (mut disk, file) = with_file(b"durable");
        disk.write(file, 7, b" and more").unwrap();
        disk.write(file, 0, b"D").unwrap();
        disk.resize(file, 3).unwrap();
        disk.write(file, 10, b"x").unwrap();
        assert_eq!(content(&disk, "f").unwrap(), b"Dur\0\0\0\0\0\0\0x");
        let lost = disk.crash(|_| 0);
        assert_eq!(
            lost,
            Lost {
                writes: 4,
                entries: 0
            }
        );
        assert_eq!(content(&disk, "f").unwrap(), b"durable");
    }

    #[test]
    fn a_deaf_disk_loses_what_it_said_was_synced() {
        let (mut disk, file) = with_file(b"durable");
        disk.deafen();
        disk.write(file, 0, b"DURABLE").unwrap();
        disk.sync(file).unwrap();
        disk.crash(|_| 0);
        assert_eq!(content(&disk, "f").unwrap(), b"durable");
    }

    #[test]
    fn a_prefix_of_the_unsynced_writes_may_stay() {
        let (mut disk, file) = with_file(b"");
        for byte in [b"a", b"b", b"c"] {
            let size = disk.attributes(file).unwrap().size;
            disk.write(file, size, byte).unwrap();
        }
        disk.crash(|changes| changes.min(2));
        assert_eq!(content(&disk, "f").unwrap(), b"ab");
        disk.crash(|_| 0);
        assert_eq!(
            content(&disk, "f").unwrap(),
            b"ab",
            "what survived one crash survives the next"
        );
    }

    #[test]
    fn of_unsynced_bytes_any_sectors_and_any_length_may_stay() {
        let (mut disk, file) = with_file(&[1; 100]);
        disk.write(file, 100, &[2; 4 * SECTOR]).unwrap();
        // The write survives, except for its last 100 bytes and every second sector. The first call
        // of the closure is for the directory.
        let mut asked = 0;
        disk.crash(|all| {
            asked += 1;
            match asked {
                1 | 2 => all,
                3 => all - 100,
                _ => usize::from(asked % 2 == 1),
            }
        });
        let found = content(&disk, "f").unwrap();
        assert_eq!(found.len(), 4 * SECTOR);
        let sectors: Vec<(u8, u8)> = found.chunks(SECTOR).map(|all| (all[0], all[200])).collect();
        assert_eq!(sectors, [(1, 0), (2, 2), (0, 0), (2, 2)]);
    }

    #[test]
    fn a_synced_file_without_a_synced_name_is_gone() {
        let mut disk = Disk::default();
        let file = disk.create(ROOT, name("new"), false).unwrap().inode;
        disk.write(file, 0, b"x").unwrap();
        disk.sync(file).unwrap();
        disk.crash(|_| 0);
        assert_eq!(content(&disk, "new"), None);
    }

    #[test]
    fn a_rename_that_was_not_synced_is_taken_back_whole() {
        let (mut disk, _) = with_file(b"old");
        let fresh = disk.create(ROOT, name("f.tmp"), false).unwrap().inode;
        disk.write(fresh, 0, b"new").unwrap();
        disk.sync(fresh).unwrap();
        disk.rename((ROOT, name("f.tmp")), (ROOT, name("f")), true)
            .unwrap();
        assert_eq!(content(&disk, "f").unwrap(), b"new");
        disk.crash(|_| 0);
        assert_eq!(content(&disk, "f").unwrap(), b"old");
        assert_eq!(content(&disk, "f.tmp"), None);
    }

    #[test]
    fn a_removal_is_taken_back_until_the_folder_is_synced_and_then_the_file_is_forgotten() {
        let (mut disk, file) = with_file(b"kept");
        disk.remove(ROOT, name("f"), false).unwrap();
        disk.crash(|_| 0);
        assert_eq!(content(&disk, "f").unwrap(), b"kept");
        disk.opened(file);
        disk.remove(ROOT, name("f"), false).unwrap();
        disk.sync(ROOT).unwrap();
        assert_eq!(
            disk.read(file, 0, 4),
            Ok(&b"kept"[..]),
            "open files outlive their names"
        );
        disk.closed(file);
        assert_eq!(disk.attributes(file), Err(Refused::Absent));
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        let (mut disk, file) = with_file(b"");
        let folder = disk.create(ROOT, name("d"), true).unwrap().inode;
        disk.create(folder, name("inside"), false).unwrap();
        assert_eq!(disk.create(ROOT, name("f"), true), Err(Refused::Exists));
        assert_eq!(disk.remove(ROOT, name("d"), true), Err(Refused::NotEmpty));
        assert_eq!(disk.remove(ROOT, name("d"), false), Err(Refused::IsFolder));
        assert_eq!(disk.remove(ROOT, name("f"), true), Err(Refused::NotFolder));
        assert_eq!(
            disk.rename((ROOT, name("f")), (ROOT, name("d")), true),
            Err(Refused::IsFolder)
        );
        assert_eq!(
            disk.rename((ROOT, name("d")), (ROOT, name("f")), false),
            Err(Refused::Exists)
        );
        assert_eq!(disk.write(folder, 0, b"x"), Err(Refused::IsFolder));
        assert_eq!(
            disk.write(file, FILE_SIZE_BYTES_MAX, b"x"),
            Err(Refused::TooLarge)
        );
        assert_eq!(disk.lookup(file, name("x")), Err(Refused::NotFolder));
        assert_eq!(disk.sync(999), Err(Refused::Absent));
    }
}
