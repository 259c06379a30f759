//! A FUSE file system that simulates power loss: when the node on it is killed, it discards data
//! that was not fsynced.
//!
//! Killing a process does not test its use of fsync, because the kernel keeps everything that the
//! process has written. Here the data is stored in an [`InMemoryDisk`](disk::InMemoryDisk) that is
//! mounted with FUSE. After a kill, the file system is unmounted, so that the kernel drops its
//! caches. The disk then simulates a crash and is mounted again.
//!
//! `disk` describes the crash model, and `mount` handles the FUSE requests from the kernel.

pub mod disk;
mod mount;

pub use mount::{LossyDisk, unavailable_reason};
