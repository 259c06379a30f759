//! The memory use of this process.
//!
//! `cgroup` reads the limit of the node's container, and `budget` divides it among caches and buffers.
//! `byte_pool` accounts for the data of the requests in flight, and `client_buffers` for the data that waits
//! for clients.

mod budget;
mod byte_pool;
mod cgroup;
mod client_buffers;

pub(crate) use budget::MemoryBudget;
pub(crate) use byte_pool::{BytePool, Reservation};
pub use client_buffers::{BufferAccount, BufferCharge, ClientBuffers};

/// Returns the memory that this process may use: the limit of its cgroup or the machine's RAM, whichever is less.
pub(crate) fn system_limit_bytes() -> Option<u64> {
    let limits = [
        cgroup::cgroup_limit_bytes(),
        read_size("/proc/meminfo", "MemTotal:"),
    ];
    limits.into_iter().flatten().min()
}

/// Returns the resident set size of this process, or `None` if the system does not report it.
pub fn resident_bytes() -> Option<u64> {
    read_size("/proc/self/status", "VmRSS:")
}

fn read_size(path: &str, field: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    kibibytes.checked_mul(1024)
}
