//! Divides a node's memory limit among its caches and buffers.
//!
//! Each gets a fixed share of the limit, and only the block cache gets more than without a limit. The shares
//! add up to about half. The other half is for the copies that a write goes through on its way to the
//! disk and to other nodes, the allocator's fragmentation, the code and the page cache.

use az::SaturatingAs;
use meridian_core::config::ConfigurableLimits;
use meridian_storage::RocksOptions;

use crate::limits::{
    CLIENT_BUFFER_BYTES_MAX, CORE_PEER_BYTES_MAX, LINK_BYTES_MAX, MEMORY_BYTES_MIN,
    MEMORY_BYTES_PER_CORE_THREAD, RECORD_CACHE_NODE_BYTES,
};

const MIB: u64 = 1 << 20;

/// The number of write buffers of the store: four for each of its two column families.
const WRITE_BUFFERS: u64 = 8;

/// The smallest size of a queue or pool. It fits the largest transaction twice.
const QUEUE_BYTES_MIN: u64 = 4 * MIB;

/// A node's memory limit, from which the default sizes of its caches and buffers follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryBudget {
    limit_bytes: Option<u64>,
}

impl MemoryBudget {
    /// Creates the budget for a limit. `None` and 0 mean that there is no limit.
    pub(crate) fn new(limit_bytes: Option<u64>) -> Self {
        Self {
            limit_bytes: limit_bytes.filter(|bytes| *bytes > 0),
        }
    }

    pub(crate) const fn limit_bytes(self) -> Option<u64> {
        self.limit_bytes
    }

    /// Returns the limit divided by `divisor`, but at least `min` and at most `unlimited`.
    fn share(self, divisor: u64, min: u64, unlimited: u64) -> u64 {
        let share = self.limit_bytes.map(|limit| (limit / divisor).max(min));
        share.map_or(unlimited, |share| share.min(unlimited))
    }

    fn queue_share(self, divisor: u64, unlimited: usize) -> usize {
        let unlimited = unlimited.saturating_as::<u64>();
        self.share(divisor, QUEUE_BYTES_MIN, unlimited)
            .saturating_as::<usize>()
    }

    /// Returns the default number of core threads on a machine with `cpus` CPUs.
    pub fn core_threads(self, cpus: u32) -> u32 {
        let threads = self.share(MEMORY_BYTES_PER_CORE_THREAD, 1, cpus.into());
        u32::try_from(threads).unwrap_or(cpus)
    }

    /// Returns the defaults of the `[bounds]` section.
    pub(crate) fn default_bounds(self, core_threads: u32) -> ConfigurableLimits {
        let unlimited = ConfigurableLimits::default();
        let record_cache = self.share(16, 0, RECORD_CACHE_NODE_BYTES);
        let per_core = record_cache / u64::from(core_threads.max(1));
        ConfigurableLimits {
            record_cache_bytes: per_core.min(unlimited.record_cache_bytes),
            log_bytes_max: self.share(512, MIB, unlimited.log_bytes_max),
            changed_keys_bytes: self.share(512, MIB, unlimited.changed_keys_bytes),
            output_value_bytes_max: self.queue_share(64, usize::MAX),
            ..unlimited
        }
    }

    /// Returns the defaults of the `[store]` section.
    pub(crate) fn default_store(self) -> RocksOptions {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let unlimited = RocksOptions::for_cpus(cpus.saturating_as());
        RocksOptions {
            block_cache_bytes: self
                .limit_bytes
                .map_or(unlimited.block_cache_bytes, |limit| (limit / 8).max(MIB)),
            write_buffer_bytes: self.share(16 * WRITE_BUFFERS, MIB, unlimited.write_buffer_bytes),
            ..unlimited
        }
    }

    /// Returns the maximum size of the values in pending writes, and separately of those in unsent
    /// responses. Without a memory limit, only the number of requests is bounded.
    pub(crate) fn request_bytes(self) -> usize {
        self.queue_share(64, usize::MAX)
    }

    /// Returns the maximum size of the messages from other nodes that are queued for one core thread.
    pub(crate) fn core_inbox_bytes(self) -> usize {
        self.queue_share(64, CORE_PEER_BYTES_MAX)
    }

    /// Returns the maximum size of the messages in one send queue of a link to another node.
    pub(crate) fn link_queue_bytes(self) -> usize {
        self.queue_share(32, LINK_BYTES_MAX)
    }

    /// Returns the maximum size of the data that is buffered for all clients.
    pub fn client_buffer_bytes(self) -> usize {
        self.queue_share(8, CLIENT_BUFFER_BYTES_MAX)
    }

    /// Returns a warning if the limit is too small for a node, or for caches of `cache_bytes`.
    fn warning(self, cache_bytes: u64) -> Option<String> {
        let (limit, limit_mib) = self.limit_bytes.map(|limit| (limit, limit / MIB))?;
        if limit < MEMORY_BYTES_MIN {
            let min_mib = MEMORY_BYTES_MIN / MIB;
            return Some(format!(
                "the memory limit of {limit_mib} MiB is too small, and the node may be killed under load: raise it to at least \
                 {min_mib} MiB"
            ));
        }
        let cache_mib = cache_bytes / MIB;
        (cache_bytes > limit / 2).then(|| {
            format!(
                "the configured caches take {cache_mib} MiB, which is more than half of the memory limit of {limit_mib} MiB, and the \
                 node may be killed under load: raise the limit, or lower store.block_cache_bytes, store.write_buffer_bytes or \
                 bounds.record_cache_bytes (which is per core thread)"
            )
        })
    }

    /// Logs the sizes that are in effect, and warns if they do not fit into the limit.
    pub fn log(self, store: &RocksOptions, bounds: &ConfigurableLimits, core_threads: u32) {
        let write_buffers = store.write_buffer_bytes.saturating_mul(WRITE_BUFFERS);
        let record_cache = bounds
            .record_cache_bytes
            .saturating_mul(core_threads.into());
        tracing::info!(
            limit_mib = self.limit_bytes.map(|limit| limit / MIB),
            core_threads,
            block_cache_mib = store.block_cache_bytes / MIB,
            write_buffers_mib = write_buffers / MIB,
            record_cache_mib = record_cache / MIB,
            raft_log_per_replica_mib = bounds.log_bytes_max / MIB,
            pending_writes_mib = self.limit_bytes.map(|_| self.request_bytes() >> 20),
            "memory budget"
        );
        let caches = [store.block_cache_bytes, write_buffers, record_cache];
        if let Some(warning) = self.warning(caches.into_iter().fold(0, u64::saturating_add)) {
            tracing::warn!("{warning}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache_bytes(budget: MemoryBudget, cpus: u32) -> u64 {
        let (store, threads) = (budget.default_store(), budget.core_threads(cpus));
        store.block_cache_bytes
            + WRITE_BUFFERS * store.write_buffer_bytes
            + u64::from(threads) * budget.default_bounds(threads).record_cache_bytes
    }

    #[test]
    fn default_caches_take_at_most_a_quarter_of_any_supported_limit() {
        for limit in [512 * MIB, 700 * MIB, 4096 * MIB, 1 << 40] {
            for cpus in [1, 2, 64, 256] {
                let budget = MemoryBudget::new(Some(limit));
                assert!(cache_bytes(budget, cpus) <= limit / 4, "{limit} {cpus}");
                assert_eq!(budget.warning(cache_bytes(budget, cpus)), None);
            }
        }
    }

    #[test]
    fn block_cache_grows_with_the_memory() {
        let cache = |limit| {
            MemoryBudget::new(Some(limit))
                .default_store()
                .block_cache_bytes
        };
        assert_eq!([1, 64 << 30].map(cache), [MIB, 8 << 30]);
    }

    #[test]
    fn record_cache_is_bounded_per_node_even_without_a_limit() {
        let budget = MemoryBudget::new(Some(0));
        assert_eq!(budget.core_threads(64), 64);
        assert_eq!(budget.default_bounds(2).record_cache_bytes, 64 * MIB);
        assert_eq!(budget.default_bounds(64).record_cache_bytes, 4 * MIB);
        assert_eq!(budget.request_bytes(), usize::MAX);
    }

    #[test]
    fn small_limit_or_large_configured_caches_cause_a_warning() {
        let warning = |limit, caches| MemoryBudget::new(Some(limit)).warning(caches).unwrap();
        assert!(warning(1, 0).contains("at least 512 MiB"));
        assert!(warning(512 * MIB, 300 * MIB).contains("take 300 MiB"));
        assert_eq!(MemoryBudget::new(Some(1)).core_threads(8), 1);
    }
}
