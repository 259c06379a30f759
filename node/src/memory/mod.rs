//! The memory use of this process.
//!
//! `cgroup` reads the limit of the node's container, `budget` divides it among caches and buffers,
//! and `byte_pool` accounts for the data of the requests in flight.

mod budget;
mod byte_pool;
mod cgroup;

pub(crate) use budget::MemoryBudget;
pub(crate) use byte_pool::{BytePool, Reservation};
pub(crate) use cgroup::cgroup_limit_bytes;

/// Returns the resident set size of this process, or `None` if the system does not report it.
pub(crate) fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    kibibytes.checked_mul(1024)
}
