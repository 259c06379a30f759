//! Mounts an [`InMemoryDisk`] with FUSE, and translates the kernel's requests into calls of that
//! disk.
//!
//! There is no write-back cache, so every write of the node reaches the disk before its system call
//! returns. Unmounting discards the kernel's cache.

use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use az::SaturatingAs;
use fuser::{
    BackgroundSession, BsdFileFlags, Config, Errno, FileAttr, FileHandle, FileType, Filesystem,
    FopenFlags, Generation, INodeNo, LockOwner, MountOption, OpenFlags, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, TimeOrNow, WriteFlags,
};
use parking_lot::Mutex;
use rand::Rng;

use super::disk::{DiskError, InMemoryDisk, Inode, InodeAttributes, LostChanges, TOTAL_BYTES};

/// How long the kernel may cache entries and attributes. All changes pass through this mount, so
/// the cache stays valid for as long as the mount exists.
const CACHE_TTL: Duration = Duration::from_mins(1);
const BLOCK_BYTES: u32 = 4096;
const BLOCKS: u64 = TOTAL_BYTES / BLOCK_BYTES as u64;
const NAME_BYTES_MAX: u32 = 255;

/// Returns the reason why this machine cannot mount a FUSE file system, or `None` if it can.
pub fn unavailable_reason() -> Option<String> {
    let device = OpenOptions::new().read(true).write(true).open("/dev/fuse");
    device
        .err()
        .map(|error| format!("cannot open /dev/fuse: {error}"))
}

/// An in-memory disk that is mounted on a directory, and that loses unsynced changes in a simulated
/// crash.
#[derive(Debug)]
pub struct LossyDisk {
    disk: Arc<Mutex<InMemoryDisk>>,
    dir: PathBuf,
    session: Option<BackgroundSession>,
}

impl LossyDisk {
    /// Mounts an empty disk on `dir`.
    pub fn mount(dir: &Path) -> io::Result<Self> {
        let mut mounted = Self {
            disk: Arc::default(),
            dir: dir.to_owned(),
            session: None,
        };
        mounted.attach()?;
        Ok(mounted)
    }

    fn attach(&mut self) -> io::Result<()> {
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName("lossy".to_owned()),
            MountOption::NoAtime,
        ];
        let adapter = FuseAdapter(Arc::clone(&self.disk));
        self.session = Some(fuser::spawn_mount(adapter, &self.dir, &config)?);
        Ok(())
    }

    /// Makes the disk ignore fsyncs of files until its next crash.
    pub fn ignore_fsync(&self) {
        self.disk.lock().ignore_fsync();
    }

    /// Sets the free space that the disk reports from now on.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        self.disk.lock().set_free_bytes(free_bytes);
    }

    /// Simulates a power loss, and mounts the disk again. Call this after the node's process has
    /// exited. Given the number of unsynced changes to a file or directory, `keep` returns how many
    /// of them survive.
    pub fn crash(&mut self, keep: impl FnMut(usize) -> usize) -> io::Result<LostChanges> {
        if let Some(session) = self.session.take() {
            session.umount_and_join()?;
        }
        let lost = self.disk.lock().crash(keep);
        self.attach()?;
        Ok(lost)
    }

    /// Crashes the disk. Half of the time, all unsynced changes are lost. Otherwise a random part of them survives in each file and
    /// directory.
    pub fn lose_power(&mut self, rng: &mut impl Rng) -> io::Result<LostChanges> {
        let loses_all = rng.random_bool(0.5);
        self.crash(|changes| {
            if loses_all {
                0
            } else {
                rng.random_range(0..=changes)
            }
        })
    }
}

#[derive(Debug)]
struct FuseAdapter(Arc<Mutex<InMemoryDisk>>);

fn errno(error: DiskError) -> Errno {
    match error {
        DiskError::NotFound => Errno::ENOENT,
        DiskError::AlreadyExists => Errno::EEXIST,
        DiskError::NotEmpty => Errno::ENOTEMPTY,
        DiskError::NotDir => Errno::ENOTDIR,
        DiskError::IsDir => Errno::EISDIR,
        DiskError::TooLarge => Errno::EFBIG,
    }
}

fn file_attr(attributes: InodeAttributes) -> FileAttr {
    let (kind, perm) = if attributes.is_dir {
        (FileType::Directory, 0o755)
    } else {
        (FileType::RegularFile, 0o644)
    };
    FileAttr {
        ino: INodeNo(attributes.inode),
        size: attributes.size,
        blocks: attributes.size.div_ceil(512),
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind,
        perm,
        nlink: 1,
        uid: rustix::process::getuid().as_raw(),
        gid: rustix::process::getgid().as_raw(),
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

fn reply_empty(result: Result<(), DiskError>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(error)),
    }
}

fn reply_entry(result: Result<InodeAttributes, DiskError>, reply: ReplyEntry) {
    match result {
        Ok(found) => reply.entry(&CACHE_TTL, &file_attr(found), Generation(0)),
        Err(error) => reply.error(errno(error)),
    }
}

impl FuseAdapter {
    fn sync(&self, inode: Inode, reply: ReplyEmpty) {
        reply_empty(self.0.lock().sync(inode), reply);
    }
}

impl Filesystem for FuseAdapter {
    fn lookup(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply_entry(self.0.lock().lookup(parent.0, name), reply);
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        match self.0.lock().attributes(ino.0) {
            Ok(found) => reply.attr(&CACHE_TTL, &file_attr(found)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn setattr(
        &self,
        _req: &Request,
        ino: INodeNo,
        _mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        _atime: Option<TimeOrNow>,
        _mtime: Option<TimeOrNow>,
        _ctime: Option<std::time::SystemTime>,
        _fh: Option<FileHandle>,
        _crtime: Option<std::time::SystemTime>,
        _chgtime: Option<std::time::SystemTime>,
        _bkuptime: Option<std::time::SystemTime>,
        _flags: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        let mut disk = self.0.lock();
        let resized = size.map_or(Ok(()), |size| disk.resize(ino.0, size));
        match resized.and_then(|()| disk.attributes(ino.0)) {
            Ok(found) => reply.attr(&CACHE_TTL, &file_attr(found)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn mkdir(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: u32,
        _umask: u32,
        reply: ReplyEntry,
    ) {
        reply_entry(self.0.lock().create(parent.0, name, true), reply);
    }

    fn create(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: u32,
        _umask: u32,
        _flags: i32,
        reply: ReplyCreate,
    ) {
        let mut disk = self.0.lock();
        match disk.create(parent.0, name, false) {
            Ok(created) => {
                disk.open_handle(created.inode);
                reply.created(
                    &CACHE_TTL,
                    &file_attr(created),
                    Generation(0),
                    FileHandle(0),
                    FopenFlags::empty(),
                );
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn unlink(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.0.lock().remove(parent.0, name, false), reply);
    }

    fn rmdir(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.0.lock().remove(parent.0, name, true), reply);
    }

    fn rename(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        if !(flags - RenameFlags::RENAME_NOREPLACE).is_empty() {
            return reply.error(Errno::EINVAL);
        }
        let replace = !flags.contains(RenameFlags::RENAME_NOREPLACE);
        reply_empty(
            self.0
                .lock()
                .rename((parent.0, name), (newparent.0, newname), replace),
            reply,
        );
    }

    fn open(&self, _req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        self.0.lock().open_handle(ino.0);
        reply.opened(FileHandle(0), FopenFlags::empty());
    }

    fn release(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.0.lock().close_handle(ino.0);
        reply.ok();
    }

    fn read(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self
            .0
            .lock()
            .read(ino.0, offset, size.saturating_as::<usize>())
        {
            Ok(bytes) => reply.data(bytes),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn write(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.0.lock().write(ino.0, offset, data) {
            Ok(()) => reply.written(data.len().saturating_as::<u32>()),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn flush(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        // Closing a file does not make it durable.
        reply.ok();
    }

    fn fsync(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        self.sync(ino.0, reply);
    }

    fn fsyncdir(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        self.sync(ino.0, reply);
    }

    fn readdir(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let entries = match self.0.lock().list(ino.0) {
            Ok(entries) => entries,
            Err(error) => return reply.error(errno(error)),
        };
        let skip = offset.saturating_as::<usize>();
        for (next, (name, found)) in (1..).zip(entries).skip(skip) {
            let kind = if found.is_dir {
                FileType::Directory
            } else {
                FileType::RegularFile
            };
            if reply.add(INodeNo(found.inode), next, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        let free = self.0.lock().free_bytes() / u64::from(BLOCK_BYTES);
        reply.statfs(
            BLOCKS,
            free,
            free,
            BLOCKS,
            BLOCKS,
            BLOCK_BYTES,
            NAME_BYTES_MAX,
            BLOCK_BYTES,
        );
    }

    fn fallocate(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _offset: u64,
        _length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        /// The flag `FALLOC_FL_KEEP_SIZE`, which reserves space without changing the file's length.
        /// This needs no action in memory.
        const KEEP_SIZE: i32 = 1;
        if mode == KEEP_SIZE {
            reply.ok();
        } else {
            reply.error(Errno::EOPNOTSUPP);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write as _;

    use super::*;

    #[test]
    fn crash_of_a_mounted_disk_keeps_only_synced_bytes() {
        if let Some(reason) = unavailable_reason() {
            println!("skipped: {reason}");
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut disk = LossyDisk::mount(dir.path()).unwrap();
        let path = dir.path().join("log");
        let mut file = File::create(&path).unwrap();
        file.write_all(b"synced").unwrap();
        file.sync_data().unwrap();
        File::open(dir.path()).unwrap().sync_all().unwrap();
        file.write_all(b", not synced").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"synced, not synced");
        drop(file);
        fs::write(dir.path().join("nameless"), b"x").unwrap();
        let lost = disk.crash(|_| 0).unwrap();
        assert!(lost.writes > 0 && lost.entries == 1, "{lost:?}");
        assert_eq!(fs::read(&path).unwrap(), b"synced");
        assert!(!dir.path().join("nameless").exists());
    }
}
