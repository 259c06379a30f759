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

use az::SaturatingAs;

/// The inode number of a file or directory.
pub type Inode = u64;
/// The inode number of the root directory.
pub const ROOT: Inode = 1;
/// The number of bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The maximum size of a file.
const FILE_SIZE_BYTES_MAX: u64 = 4 << 30;

/// The reason why a disk operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// The file or directory does not exist.
    NotFound,
    /// The name already exists.
    AlreadyExists,
    /// The directory is not empty.
    NotEmpty,
    /// The operation needs a directory, but found a file.
    NotDir,
    /// The operation needs a file, but found a directory.
    IsDir,
    /// The file would exceed the maximum size.
    TooLarge,
}

/// The undo record of one change to a file: the previous length, and the bytes that the change
/// overwrote or truncated.
#[derive(Debug)]
struct FileUndo {
    size: usize,
    offset: usize,
    bytes: Vec<u8>,
}

/// The undo record of one change to a directory: the inode, if any, to which each affected name
/// referred before.
type DirUndo = Vec<(OsString, Option<Inode>)>;

#[derive(Debug)]
enum InodeData {
    File {
        bytes: Vec<u8>,
        undo: Vec<FileUndo>,
    },
    Dir {
        names: BTreeMap<OsString, Inode>,
        undo: Vec<DirUndo>,
    },
}

/// The metadata of a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InodeAttributes {
    /// The inode number.
    pub inode: Inode,
    /// Whether the inode is a directory.
    pub is_dir: bool,
    /// The length of a file in bytes, or 0 for a directory.
    pub size: u64,
}

/// The number of unsynced changes that a crash discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LostChanges {
    /// The number of discarded changes to files.
    pub writes: usize,
    /// The number of discarded changes to directories.
    pub entries: usize,
}

/// The capacity that the disk reports.
pub const TOTAL_BYTES: u64 = 64 << 30;

/// An in-memory file system that tracks which changes have been synced.
#[derive(Debug)]
pub struct InMemoryDisk {
    nodes: BTreeMap<Inode, InodeData>,
    open_handles: BTreeMap<Inode, usize>,
    last_inode: Inode,
    ignores_fsync: bool,
    free_bytes: u64,
}

impl Default for InMemoryDisk {
    fn default() -> Self {
        let root = InodeData::Dir {
            names: BTreeMap::new(),
            undo: Vec::new(),
        };
        Self {
            nodes: BTreeMap::from([(ROOT, root)]),
            open_handles: BTreeMap::new(),
            last_inode: ROOT,
            ignores_fsync: false,
            free_bytes: TOTAL_BYTES,
        }
    }
}

impl InMemoryDisk {
    /// Returns the free space that the disk reports. The limit is not enforced: writes still
    /// succeed, so a node notices a full disk only if it checks the free space.
    pub const fn free_bytes(&self) -> u64 {
        self.free_bytes
    }

    /// Sets the free space that the disk reports from now on.
    pub fn set_free_bytes(&mut self, free_bytes: u64) {
        self.free_bytes = free_bytes.min(TOTAL_BYTES);
    }

    fn names(&self, dir: Inode) -> Result<&BTreeMap<OsString, Inode>, DiskError> {
        match self.nodes.get(&dir) {
            Some(InodeData::Dir { names, undo: _ }) => Ok(names),
            Some(InodeData::File { .. }) => Err(DiskError::NotDir),
            None => Err(DiskError::NotFound),
        }
    }

    /// Returns the metadata of an inode.
    pub fn attributes(&self, inode: Inode) -> Result<InodeAttributes, DiskError> {
        match self.nodes.get(&inode) {
            Some(InodeData::File { bytes, undo: _ }) => Ok(InodeAttributes {
                inode,
                is_dir: false,
                size: bytes.len() as u64,
            }),
            Some(InodeData::Dir { .. }) => Ok(InodeAttributes {
                inode,
                is_dir: true,
                size: 0,
            }),
            None => Err(DiskError::NotFound),
        }
    }

    /// Returns the metadata of the entry `name` in a directory.
    pub fn lookup(&self, dir: Inode, name: &OsStr) -> Result<InodeAttributes, DiskError> {
        let inode = self
            .names(dir)?
            .get(name)
            .copied()
            .ok_or(DiskError::NotFound)?;
        self.attributes(inode)
    }

    /// Returns the entries of a directory, sorted by name.
    pub fn list(&self, dir: Inode) -> Result<Vec<(OsString, InodeAttributes)>, DiskError> {
        let entries = self.names(dir)?.iter();
        entries
            .map(|(name, inode)| Ok((name.clone(), self.attributes(*inode)?)))
            .collect()
    }

    /// Applies `changes` to the entries of a directory as one atomic change.
    fn update_entries(
        &mut self,
        dir: Inode,
        changes: Vec<(OsString, Option<Inode>)>,
    ) -> Result<(), DiskError> {
        let Some(InodeData::Dir { names, undo }) = self.nodes.get_mut(&dir) else {
            return Err(DiskError::NotDir);
        };
        let mut step = Vec::with_capacity(changes.len());
        for (name, inode) in changes {
            let before = set_entry(names, name.clone(), inode);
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
        is_dir: bool,
    ) -> Result<InodeAttributes, DiskError> {
        if self.names(parent)?.contains_key(name) {
            return Err(DiskError::AlreadyExists);
        }
        self.last_inode += 1;
        let inode = self.last_inode;
        let node = if is_dir {
            InodeData::Dir {
                names: BTreeMap::new(),
                undo: Vec::new(),
            }
        } else {
            InodeData::File {
                bytes: Vec::new(),
                undo: Vec::new(),
            }
        };
        self.nodes.insert(inode, node);
        self.update_entries(parent, vec![(name.to_owned(), Some(inode))])?;
        self.attributes(inode)
    }

    /// Removes a file or an empty directory from its parent directory.
    pub fn remove(&mut self, parent: Inode, name: &OsStr, is_dir: bool) -> Result<(), DiskError> {
        let found = self.lookup(parent, name)?;
        self.check_removable(found, is_dir)?;
        self.update_entries(parent, vec![(name.to_owned(), None)])
    }

    fn check_removable(&self, found: InodeAttributes, is_dir: bool) -> Result<(), DiskError> {
        match (found.is_dir, is_dir) {
            (true, false) => Err(DiskError::IsDir),
            (false, true) => Err(DiskError::NotDir),
            (true, true) if !self.names(found.inode)?.is_empty() => Err(DiskError::NotEmpty),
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
    ) -> Result<(), DiskError> {
        let moved = self.lookup(from.0, from.1)?;
        match self.lookup(to.0, to.1) {
            Ok(_) if !replace => return Err(DiskError::AlreadyExists),
            Ok(found) if found.inode == moved.inode => return Ok(()),
            Ok(found) => self.check_removable(found, moved.is_dir)?,
            Err(DiskError::NotFound) => {}
            Err(error) => return Err(error),
        }
        let (unlink, link) = (
            (from.1.to_owned(), None),
            (to.1.to_owned(), Some(moved.inode)),
        );
        if from.0 == to.0 {
            return self.update_entries(from.0, vec![unlink, link]);
        }
        self.update_entries(to.0, vec![link])?;
        self.update_entries(from.0, vec![unlink])
    }

    /// Reads up to `len` bytes from a file. Returns fewer bytes at the end of the file.
    pub fn read(&self, inode: Inode, offset: u64, len: usize) -> Result<&[u8], DiskError> {
        match self.nodes.get(&inode) {
            Some(InodeData::File { bytes, undo: _ }) => {
                let begin = offset.saturating_as::<usize>().min(bytes.len());
                let end = begin.saturating_add(len).min(bytes.len());
                Ok(bytes.get(begin..end).unwrap_or_default())
            }
            Some(InodeData::Dir { .. }) => Err(DiskError::IsDir),
            None => Err(DiskError::NotFound),
        }
    }

    fn file_mut(&mut self, inode: Inode) -> Result<(&mut Vec<u8>, &mut Vec<FileUndo>), DiskError> {
        match self.nodes.get_mut(&inode) {
            Some(InodeData::File { bytes, undo }) => Ok((bytes, undo)),
            Some(InodeData::Dir { .. }) => Err(DiskError::IsDir),
            None => Err(DiskError::NotFound),
        }
    }

    /// Writes `data` to a file at `offset`. A gap between the end of the file and `offset` is
    /// filled with zeros.
    pub fn write(&mut self, inode: Inode, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        let end = offset.saturating_add(data.len() as u64);
        if end > FILE_SIZE_BYTES_MAX {
            return Err(DiskError::TooLarge);
        }
        let (offset, end) = (to_usize(offset), to_usize(end));
        let (bytes, undo) = self.file_mut(inode)?;
        let size = bytes.len();
        let overwritten = bytes
            .get(offset.min(size)..end.min(size))
            .unwrap_or_default()
            .to_vec();
        undo.push(FileUndo {
            size,
            offset,
            bytes: overwritten,
        });
        if end > size {
            bytes.resize(end, 0);
        }
        if let Some(target) = bytes.get_mut(offset..end) {
            target.copy_from_slice(data);
        }
        Ok(())
    }

    /// Truncates a file, or extends it with zeros.
    pub fn resize(&mut self, inode: Inode, size: u64) -> Result<(), DiskError> {
        if size > FILE_SIZE_BYTES_MAX {
            return Err(DiskError::TooLarge);
        }
        let size = to_usize(size);
        let (bytes, undo) = self.file_mut(inode)?;
        let truncated = bytes
            .get(size.min(bytes.len())..)
            .unwrap_or_default()
            .to_vec();
        undo.push(FileUndo {
            size: bytes.len(),
            offset: size,
            bytes: truncated,
        });
        bytes.resize(size, 0);
        Ok(())
    }

    /// Makes every later fsync of a file report success without doing anything, until the next
    /// crash. An experiment uses this to show that it can detect lost writes.
    pub fn ignore_fsync(&mut self) {
        self.ignores_fsync = true;
    }

    /// Makes the changes to a file, or to the entries of a directory, durable.
    pub fn sync(&mut self, inode: Inode) -> Result<(), DiskError> {
        match self.nodes.get_mut(&inode) {
            Some(InodeData::File { .. }) if self.ignores_fsync => {}
            Some(InodeData::File { bytes: _, undo }) => undo.clear(),
            Some(InodeData::Dir { names: _, undo }) => {
                undo.clear();
                self.free_unreferenced();
            }
            None => return Err(DiskError::NotFound),
        }
        Ok(())
    }

    /// Records that a handle to `inode` was opened. An open file stays readable after its name is
    /// removed.
    pub fn open_handle(&mut self, inode: Inode) {
        *self.open_handles.entry(inode).or_default() += 1;
    }

    /// Records that a handle to `inode` was closed.
    pub fn close_handle(&mut self, inode: Inode) {
        if let Some(handles) = self.open_handles.get_mut(&inode) {
            *handles = handles.saturating_sub(1);
            if *handles == 0 {
                self.open_handles.remove(&inode);
                self.free_unreferenced();
            }
        }
    }

    /// Frees every inode that is not open and to which no name refers, either now or after a
    /// possible crash.
    fn free_unreferenced(&mut self) {
        let mut referenced: Vec<Inode> = vec![ROOT];
        referenced.extend(self.open_handles.keys());
        for node in self.nodes.values() {
            if let InodeData::Dir { names, undo } = node {
                referenced.extend(names.values());
                referenced.extend(undo.iter().flatten().filter_map(|(_, inode)| *inode));
            }
        }
        referenced.sort_unstable();
        self.nodes
            .retain(|inode, _| referenced.binary_search(inode).is_ok());
    }

    /// Simulates a power loss. `keep` decides which unsynced changes survive:
    /// * Of the `n` changes to each file or directory since its last sync, the first `keep(n)`
    ///   survive.
    /// * Of the `n` bytes that those changes append to a file, the first `keep(n)` survive.
    /// * Each sector that those changes modify gets its new contents if `keep(1)` is 1.
    pub fn crash(&mut self, mut keep: impl FnMut(usize) -> usize) -> LostChanges {
        let mut lost = LostChanges::default();
        self.open_handles.clear();
        self.ignores_fsync = false;
        for node in self.nodes.values_mut() {
            match node {
                InodeData::File { bytes, undo } => {
                    let kept = keep(undo.len()).min(undo.len());
                    lost.writes += undo.len() - kept;
                    undo_changes(bytes, undo.drain(kept..));
                    if kept > 0 {
                        let newer = bytes.clone();
                        undo_changes(bytes, undo.drain(..));
                        tear_writes(bytes, &newer, &mut keep);
                    }
                }
                InodeData::Dir { names, undo } => {
                    for step in undo.drain(keep(undo.len()).min(undo.len())..).rev() {
                        for (name, before) in step.into_iter().rev() {
                            set_entry(names, name, before);
                        }
                        lost.entries += 1;
                    }
                    undo.clear();
                }
            }
        }
        self.free_unreferenced();
        lost
    }
}

/// Reverts changes to a file, starting with the latest.
fn undo_changes(bytes: &mut Vec<u8>, changes: std::vec::Drain<'_, FileUndo>) {
    for change in changes.rev() {
        bytes.resize(change.size, 0);
        let end = change.offset + change.bytes.len();
        if let Some(target) = bytes.get_mut(change.offset..end) {
            target.copy_from_slice(&change.bytes);
        }
    }
}

/// Simulates a crash that persisted a file's unsynced writes only in part. `bytes` holds the synced
/// contents and `newer` the contents after those writes; `keep` chooses which sectors and how much
/// of the added length are copied into `bytes`. If the file was truncated, it gets exactly the
/// contents `newer`.
fn tear_writes(bytes: &mut Vec<u8>, newer: &[u8], keep: &mut impl FnMut(usize) -> usize) {
    let Some(added) = newer.len().checked_sub(bytes.len()) else {
        newer.clone_into(bytes);
        return;
    };
    let length = bytes.len() + keep(added).min(added);
    bytes.resize(length, 0);
    for (sector, newer) in bytes
        .chunks_mut(SECTOR_BYTES)
        .zip(newer.chunks(SECTOR_BYTES))
    {
        let newer = newer.get(..sector.len()).unwrap_or(newer);
        if sector != newer && keep(1) == 1 {
            sector.copy_from_slice(newer);
        }
    }
}

/// Points `name` at `inode`, or removes the name if `inode` is `None`. Returns the inode to which
/// the name referred before.
fn set_entry(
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
    bytes.saturating_as::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> &OsStr {
        OsStr::new(text)
    }

    /// Creates a disk with one synced file `f` that contains `durable`.
    fn with_file(durable: &[u8]) -> (InMemoryDisk, Inode) {
        let mut disk = InMemoryDisk::default();
        let file = disk.create(ROOT, name("f"), false).unwrap().inode;
        disk.write(file, 0, durable).unwrap();
        disk.sync(file).unwrap();
        disk.sync(ROOT).unwrap();
        (disk, file)
    }

    fn content(disk: &InMemoryDisk, file: &str) -> Option<Vec<u8>> {
        let found = disk.lookup(ROOT, name(file)).ok()?;
        Some(disk.read(found.inode, 0, usize::MAX).unwrap().to_vec())
    }

    #[test]
    fn crash_discards_unsynced_bytes_and_keeps_synced_bytes() {
        let (mut disk, file) = with_file(b"durable");
        disk.write(file, 7, b" and more").unwrap();
        disk.write(file, 0, b"D").unwrap();
        disk.resize(file, 3).unwrap();
        disk.write(file, 10, b"x").unwrap();
        assert_eq!(content(&disk, "f").unwrap(), b"Dur\0\0\0\0\0\0\0x");
        let lost = disk.crash(|_| 0);
        assert_eq!(
            lost,
            LostChanges {
                writes: 4,
                entries: 0
            }
        );
        assert_eq!(content(&disk, "f").unwrap(), b"durable");
    }

    #[test]
    fn disk_that_ignores_fsync_loses_synced_writes() {
        let (mut disk, file) = with_file(b"durable");
        disk.ignore_fsync();
        disk.write(file, 0, b"DURABLE").unwrap();
        disk.sync(file).unwrap();
        disk.crash(|_| 0);
        assert_eq!(content(&disk, "f").unwrap(), b"durable");
    }

    #[test]
    fn prefix_of_the_unsynced_writes_may_survive() {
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
    fn any_sectors_and_any_length_of_an_unsynced_write_may_survive() {
        let (mut disk, file) = with_file(&[1; 100]);
        disk.write(file, 100, &[2; 4 * SECTOR_BYTES]).unwrap();
        // The write survives, except for its last 100 bytes and every second sector. The first call
        // of the closure is for the directory.
        let mut calls = 0;
        disk.crash(|all| {
            calls += 1;
            match calls {
                1 | 2 => all,
                3 => all - 100,
                _ => usize::from(calls % 2 == 1),
            }
        });
        let found = content(&disk, "f").unwrap();
        assert_eq!(found.len(), 4 * SECTOR_BYTES);
        let sectors: Vec<(u8, u8)> = found
            .chunks(SECTOR_BYTES)
            .map(|all| (all[0], all[200]))
            .collect();
        assert_eq!(sectors, [(1, 0), (2, 2), (0, 0), (2, 2)]);
    }

    #[test]
    fn synced_file_is_lost_if_its_directory_was_not_synced() {
        let mut disk = InMemoryDisk::default();
        let file = disk.create(ROOT, name("new"), false).unwrap().inode;
        disk.write(file, 0, b"x").unwrap();
        disk.sync(file).unwrap();
        disk.crash(|_| 0);
        assert_eq!(content(&disk, "new"), None);
    }

    #[test]
    fn unsynced_rename_is_reverted_completely() {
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
    fn removal_is_durable_and_frees_the_file_only_after_the_directory_is_synced() {
        let (mut disk, file) = with_file(b"kept");
        disk.remove(ROOT, name("f"), false).unwrap();
        disk.crash(|_| 0);
        assert_eq!(content(&disk, "f").unwrap(), b"kept");
        disk.open_handle(file);
        disk.remove(ROOT, name("f"), false).unwrap();
        disk.sync(ROOT).unwrap();
        assert_eq!(
            disk.read(file, 0, 4),
            Ok(&b"kept"[..]),
            "open files outlive their names"
        );
        disk.close_handle(file);
        assert_eq!(disk.attributes(file), Err(DiskError::NotFound));
    }

    #[test]
    fn invalid_operations_are_rejected() {
        let (mut disk, file) = with_file(b"");
        let dir = disk.create(ROOT, name("d"), true).unwrap().inode;
        disk.create(dir, name("inside"), false).unwrap();
        assert_eq!(
            disk.create(ROOT, name("f"), true),
            Err(DiskError::AlreadyExists)
        );
        assert_eq!(disk.remove(ROOT, name("d"), true), Err(DiskError::NotEmpty));
        assert_eq!(disk.remove(ROOT, name("d"), false), Err(DiskError::IsDir));
        assert_eq!(disk.remove(ROOT, name("f"), true), Err(DiskError::NotDir));
        assert_eq!(
            disk.rename((ROOT, name("f")), (ROOT, name("d")), true),
            Err(DiskError::IsDir)
        );
        assert_eq!(
            disk.rename((ROOT, name("d")), (ROOT, name("f")), false),
            Err(DiskError::AlreadyExists)
        );
        assert_eq!(disk.write(dir, 0, b"x"), Err(DiskError::IsDir));
        assert_eq!(
            disk.write(file, FILE_SIZE_BYTES_MAX, b"x"),
            Err(DiskError::TooLarge)
        );
        assert_eq!(disk.lookup(file, name("x")), Err(DiskError::NotDir));
        assert_eq!(disk.sync(999), Err(DiskError::NotFound));
    }
}
