//! The metrics of the resources that all keyspaces share: the process, the storage engine and the connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use az::SaturatingAs;
use meridian_storage::EngineStats;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::Semaphore;

use super::Labels;
use crate::memory::{ClientBuffers, resident_bytes};

/// Counts the open connections of a listener by the permits that they hold.
pub struct ConnectionCount {
    permits: Arc<Semaphore>,
    limit: usize,
}

impl ConnectionCount {
    /// Must be called before the listener accepts a connection.
    pub fn new(permits: Arc<Semaphore>) -> Self {
        Self {
            limit: permits.available_permits(),
            permits,
        }
    }
}

/// These metrics are set during a scrape, except for `elections`.
#[derive(Debug, Default)]
pub(crate) struct ResourceMetrics {
    pub(crate) elections: Counter,
    pub(crate) round_trip: Family<Labels<1>, Gauge<f64, AtomicU64>>,
    pub(crate) rate_limited: Family<Labels<1>, Counter>,
    connections: Gauge,
    buffer_bytes: Gauge,
    evictions: Counter,
    compaction_debt: Gauge,
    write_stall: Counter<f64, AtomicU64>,
    cache_hits: Counter,
    cache_misses: Counter,
    cache_bytes: Gauge,
    cpu: Counter<f64, AtomicU64>,
    memory: Gauge,
    memory_limit: Gauge,
}

impl ResourceMetrics {
    pub(super) fn register(&self, all: &mut Registry) {
        let help = "Raft elections that this node has won, including transfers of leadership";
        all.register("elections", help, self.elections.clone());
        let help = "Round-trip time to another zone";
        all.register_with_unit("round_trip", help, Unit::Seconds, self.round_trip.clone());

        let help = "Requests that a user's rate limit has rejected or delayed";
        all.register("rate_limited", help, self.rate_limited.clone());
        let help = "Open gRPC and Redis connections of clients";
        all.register("client_connections", help, self.connections.clone());
        let help = "Size of the data that is buffered for clients";
        all.register_with_unit(
            "client_buffer",
            help,
            Unit::Bytes,
            self.buffer_bytes.clone(),
        );
        let help = "Connections of stalled clients that were closed to free their buffers";
        all.register("client_evictions", help, self.evictions.clone());

        let help = "Estimated size of the data that compactions must still rewrite";
        all.register_with_unit(
            "compaction_debt",
            help,
            Unit::Bytes,
            self.compaction_debt.clone(),
        );
        let help = "Time for which writes have waited for flushes and compactions";
        all.register_with_unit("write_stall", help, Unit::Seconds, self.write_stall.clone());
        let help = "Reads that found their block in the block cache";
        all.register("block_cache_hits", help, self.cache_hits.clone());
        let help = "Reads of a block from a file";
        all.register("block_cache_misses", help, self.cache_misses.clone());
        let help = "Memory that the block cache uses";
        all.register_with_unit("block_cache", help, Unit::Bytes, self.cache_bytes.clone());

        let help = "CPU time of this process";
        all.register_with_unit("process_cpu", help, Unit::Seconds, self.cpu.clone());
        let help = "Resident memory of this process";
        all.register_with_unit("process_memory", help, Unit::Bytes, self.memory.clone());
        let help =
            "The memory to which this node sizes its caches and buffers, or 0 without a limit";
        all.register_with_unit("memory_limit", help, Unit::Bytes, self.memory_limit.clone());
    }

    pub(crate) fn update(
        &self,
        connections: &ConnectionCount,
        buffers: &ClientBuffers,
        memory_limit: Option<u64>,
    ) {
        let open = connections.limit - connections.permits.available_permits();
        self.connections.set(open.saturating_as());
        self.buffer_bytes.set(buffers.used_bytes().saturating_as());
        self.evictions.inner().store(buffers.evictions(), Relaxed);

        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        set_seconds(
            &self.cpu,
            Duration::new(cpu.tv_sec.saturating_as(), cpu.tv_nsec.saturating_as()),
        );
        self.memory
            .set(resident_bytes().unwrap_or(0).saturating_as());
        self.memory_limit
            .set(memory_limit.unwrap_or(0).saturating_as());
    }

    pub(crate) fn update_engine(&self, stats: EngineStats) {
        self.compaction_debt
            .set(stats.compaction_debt_bytes.saturating_as());
        set_seconds(
            &self.write_stall,
            Duration::from_micros(stats.write_stall_us),
        );
        self.cache_hits.inner().store(stats.cache_hits, Relaxed);
        self.cache_misses.inner().store(stats.cache_misses, Relaxed);
        self.cache_bytes.set(stats.cache_bytes.saturating_as());
    }
}

fn set_seconds(counter: &Counter<f64, AtomicU64>, total: Duration) {
    counter.inc_by(total.as_secs_f64() - counter.get());
}
