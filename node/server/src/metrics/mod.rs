//! The node's Prometheus metrics. `Metrics::new` registers every name and unit.
//!
//! Per-request metrics are updated where the event occurs. Values that can be queried from the
//! cores (lag, log size, queue depths) are collected only during a scrape, so they cost nothing
//! otherwise.

mod catch_up;
mod keyspaces;
mod links;
mod resources;
mod scrub;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_storage::Durability;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use crate::access::RejectionCounters;
use crate::usage::RequestKind;

pub use resources::ConnectionCount;

type Labels<const N: usize> = [(&'static str, String); N];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabels {
    kind: &'static str,
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestKindLabel {
    kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct KeyspaceLabel {
    pub(crate) keyspace: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DirectionLabel {
    direction: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ReplicationLabels {
    pub(crate) to: String,
    pub(crate) keyspace: String,
}

/// Labels that identify the node whose clock is measured. Prometheus uses the label `node` for the
/// scraped node and renames an exported label of that name, so the name is also exported as
/// `of_node`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ClockLabels {
    pub(crate) of_node: String,
    pub(crate) of_zone: String,
    pub(crate) node: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct PeerLabels {
    pub(crate) of_node: String,
    pub(crate) of_zone: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct CoreLabel {
    pub(crate) core: String,
}

/// The metric labels of a Redis command that the node has rejected although Redis would run it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RedisRejectionLabels {
    keyspace: String,
    reason: &'static str,
}

/// Upper bound of the first latency bucket, in seconds. The buckets range from 50 microseconds to
/// 13 seconds.
const LATENCY_START: f64 = 50e-6;
const LATENCY_BUCKETS: u16 = 19;

/// The node's metrics.
pub struct Metrics {
    pub(crate) registry: Registry,
    /// The time at which the core threads last responded to a Prometheus scrape.
    ///
    /// The lock also serializes scrapes. A scrape removes obsolete series and sets the others
    /// again, and a concurrent scrape must not see that half done.
    pub(crate) last_core_response: tokio::sync::Mutex<Instant>,
    pub(crate) core_staleness: Gauge<f64, std::sync::atomic::AtomicU64>,
    requests: Family<OutcomeLabels, Counter>,
    latency: Family<RequestKindLabel, Histogram, fn() -> Histogram>,
    /// The series of `requests` and `latency` for each kind, so that a successful request hashes no labels.
    successes: [OnceLock<(Counter, Histogram)>; RequestKind::Admin as usize + 1],
    commit: Histogram,
    apply: Histogram,
    fsync: Histogram,
    written_bytes: Counter,
    siblings: Histogram,
    conflicts_read: Counter,
    dropped: Family<DirectionLabel, Counter>,
    rejected_links: Counter,
    damaged: Counter,
    pub(crate) damaged_records: Gauge,
    pub(crate) lag_seconds: Family<ReplicationLabels, Gauge<f64, std::sync::atomic::AtomicU64>>,
    pub(crate) lag_entries: Family<ReplicationLabels, Gauge>,
    pub(crate) lag_unknown: Family<ReplicationLabels, Gauge>,
    pub(crate) mirror_age_seconds:
        Family<ReplicationLabels, Gauge<f64, std::sync::atomic::AtomicU64>>,
    pub(crate) mirror_stale_seconds:
        Family<KeyspaceLabel, Gauge<f64, std::sync::atomic::AtomicU64>>,
    pub(crate) watch_lag_seconds: Family<KeyspaceLabel, Gauge<f64, std::sync::atomic::AtomicU64>>,
    pub(crate) mirror_bytes: Family<ReplicationLabels, Gauge>,
    pub(crate) backup_age_seconds: Family<KeyspaceLabel, Gauge<f64, std::sync::atomic::AtomicU64>>,
    pub(crate) keyspace_shards: Family<KeyspaceLabel, Gauge>,
    pub(crate) links: links::LinkMetrics,
    pub(crate) keyspaces: keyspaces::KeyspaceMetrics,
    pub(crate) resources: resources::ResourceMetrics,
    pub(crate) log_entries: Gauge,
    pub(crate) log_bytes: Gauge,
    pub(crate) outbox_bytes: Gauge,
    pub(crate) store_bytes: Gauge,
    pub(crate) groups_led: Gauge,
    pub(crate) degraded: Gauge,
    pub(crate) witness_log_ratio: Gauge<f64, std::sync::atomic::AtomicU64>,
    pub(crate) disk_lost: Gauge,
    pub(crate) replicas_missing: Gauge,
    pub(crate) dead_nodes: Gauge,
    pub(crate) catch_up: catch_up::CatchUpMetrics,
    pub(crate) scrub: scrub::ScrubMetrics,
    redis_rejections: Family<RedisRejectionLabels, Counter>,
    pub(crate) unreplaceable_replicas: Gauge,
    pub(crate) unwritable_shards: Gauge,
    pub(crate) disk_state: Gauge,
    pub(crate) disk_slow: Gauge,
    disk_free_bytes: Gauge,
    disk_size_bytes: Gauge,
    pub(crate) groups: Gauge,
    pub(crate) groups_awake: Gauge,
    pub(crate) in_flight: Gauge,
    pub(crate) core_requests: Family<CoreLabel, Gauge>,
    pub(crate) core_peer_bytes: Family<CoreLabel, Gauge>,
    pub(crate) link_messages: Gauge,
    pub(crate) clock_ahead_seconds: Family<ClockLabels, Gauge<f64, std::sync::atomic::AtomicU64>>,
    pub(crate) unreachable_seconds: Family<PeerLabels, Gauge<f64, std::sync::atomic::AtomicU64>>,
    pub(crate) cert_expiry: Gauge,
}

fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(LATENCY_START, 2.0, LATENCY_BUCKETS))
}

impl Metrics {
    /// Registers every metric, including the counters that exist before the node runs.
    pub fn new(rejections: &RejectionCounters) -> Self {
        let mut metrics = Self {
            registry: Registry::with_prefix("meridian"),
            last_core_response: tokio::sync::Mutex::new(Instant::now()),
            core_staleness: Gauge::default(),
            requests: Family::default(),
            latency: Family::new_with_constructor(latency_histogram),
            successes: Default::default(),
            commit: latency_histogram(),
            apply: latency_histogram(),
            fsync: latency_histogram(),
            written_bytes: Counter::default(),
            siblings: Histogram::new(exponential_buckets(1.0, 2.0, 7)),
            conflicts_read: Counter::default(),
            dropped: Family::default(),
            rejected_links: Counter::default(),
            damaged: Counter::default(),
            damaged_records: Gauge::default(),
            lag_seconds: Family::default(),
            lag_entries: Family::default(),
            lag_unknown: Family::default(),
            mirror_age_seconds: Family::default(),
            mirror_stale_seconds: Family::default(),
            watch_lag_seconds: Family::default(),
            mirror_bytes: Family::default(),
            backup_age_seconds: Family::default(),
            keyspace_shards: Family::default(),
            links: links::LinkMetrics::default(),
            keyspaces: keyspaces::KeyspaceMetrics::new(),
            resources: resources::ResourceMetrics::default(),
            log_entries: Gauge::default(),
            log_bytes: Gauge::default(),
            outbox_bytes: Gauge::default(),
            store_bytes: Gauge::default(),
            groups_led: Gauge::default(),
            degraded: Gauge::default(),
            witness_log_ratio: Gauge::default(),
            disk_lost: Gauge::default(),
            replicas_missing: Gauge::default(),
            dead_nodes: Gauge::default(),
            catch_up: catch_up::CatchUpMetrics::default(),
            scrub: scrub::ScrubMetrics::default(),
            redis_rejections: Family::default(),
            unreplaceable_replicas: Gauge::default(),
            unwritable_shards: Gauge::default(),
            disk_state: Gauge::default(),
            disk_slow: Gauge::default(),
            disk_free_bytes: Gauge::default(),
            disk_size_bytes: Gauge::default(),
            groups: Gauge::default(),
            groups_awake: Gauge::default(),
            in_flight: Gauge::default(),
            core_requests: Family::default(),
            core_peer_bytes: Family::default(),
            link_messages: Gauge::default(),
            clock_ahead_seconds: Family::default(),
            unreachable_seconds: Family::default(),
            cert_expiry: Gauge::default(),
        };
        metrics.register_requests();
        metrics.register_store();
        metrics.register_groups();
        metrics.register_zones();
        metrics.register_self_healing();
        metrics.register_access(rejections);
        metrics
    }

    fn register_access(&mut self, rejections: &RejectionCounters) {
        let all = &mut self.registry;
        all.register(
            "tls_handshakes_failed",
            "Failed TLS handshakes, by cause",
            rejections.handshakes.clone(),
        );
        all.register(
            "calls_denied",
            "Requests denied by authentication or authorization, by error reason",
            rejections.calls.clone(),
        );
        all.register(
            "redis_commands_rejected",
            "Redis commands that were rejected although Redis would run them, by keyspace and reason",
            self.redis_rejections.clone(),
        );
        all.register_with_unit(
            "certificate_ends_timestamp",
            "Expiry time of this node's TLS certificate as a Unix timestamp, or 0 without TLS",
            Unit::Seconds,
            self.cert_expiry.clone(),
        );
    }

    fn register_requests(&mut self) {
        let all = &mut self.registry;
        self.keyspaces.register(all);
        self.resources.register(all);
        all.register(
            "requests",
            "Completed requests, by kind and outcome (ok or the error reason)",
            self.requests.clone(),
        );
        all.register_with_unit(
            "latency",
            "Request latency from arrival at this node to the response, by kind",
            Unit::Seconds,
            self.latency.clone(),
        );
        all.register_with_unit(
            "commit",
            "Latency of successful writes, from arrival at this node until they are committed and applied",
            Unit::Seconds,
            self.commit.clone(),
        );
        all.register(
            "read_siblings",
            "Number of siblings, including tombstones, found by each single-key read",
            self.siblings.clone(),
        );
        all.register(
            "reads_in_conflict",
            "Single-key reads that found conflicting versions of the key",
            self.conflicts_read.clone(),
        );
        all.register(
            "requests_in_flight",
            "Requests that were passed to the core threads and have not completed",
            self.in_flight.clone(),
        );
        all.register(
            "core_queue_requests",
            "Requests waiting in the input queue of each core thread",
            self.core_requests.clone(),
        );
        all.register_with_unit(
            "core_queue_peer",
            "Size of the messages from other nodes waiting in the input queue of each core thread",
            Unit::Bytes,
            self.core_peer_bytes.clone(),
        );
    }

    fn register_store(&mut self) {
        let all = &mut self.registry;
        let turn = "Duration of each batch write (Raft log entries and applied changes) to the store, with or without fsync";
        all.register_with_unit("apply", turn, Unit::Seconds, self.apply.clone());
        all.register_with_unit(
            "fsync",
            "Duration of each batch write to the store that includes an fsync",
            Unit::Seconds,
            self.fsync.clone(),
        );
        all.register_with_unit(
            "written",
            "Size of the keys and values written to the store, including Raft log entries",
            Unit::Bytes,
            self.written_bytes.clone(),
        );
        all.register_with_unit(
            "store",
            "Disk space used by this node's store",
            Unit::Bytes,
            self.store_bytes.clone(),
        );
        all.register(
            "log_entries",
            "Raft log entries retained by all groups on this node",
            self.log_entries.clone(),
        );
        all.register_with_unit(
            "log",
            "Size of the Raft logs retained by all groups on this node",
            Unit::Bytes,
            self.log_bytes.clone(),
        );
        all.register_with_unit(
            "outbox",
            "Size of the writes that this node retains for replication to other zones and for watchers",
            Unit::Bytes,
            self.outbox_bytes.clone(),
        );
        all.register(
            "shards_refusing",
            "Shards that this node has been unable to write to for several seconds, including shards without a live replica",
            self.unwritable_shards.clone(),
        );
        all.register(
            "disk_full",
            "Disk state: 0 if there is enough free space, 1 if puts are rejected for lack of space, 2 if all writes are rejected",
            self.disk_state.clone(),
        );
        let slow = "Disk speed: 0 if normal, 1 if much slower than the disks of the node's peers, 2 if an fsync does not return";
        all.register("disk_slow", slow, self.disk_slow.clone());
        let free = "Free space on the file system that holds the store";
        all.register_with_unit("disk_free", free, Unit::Bytes, self.disk_free_bytes.clone());
        let size = "Total size of the file system that holds the store";
        all.register_with_unit("disk_size", size, Unit::Bytes, self.disk_size_bytes.clone());
        all.register(
            "damaged",
            "Number of times that stored or received data was found to be corrupt",
            self.damaged.clone(),
        );
        all.register(
            "damaged_records",
            "Stored records whose value is known to be corrupt",
            self.damaged_records.clone(),
        );
    }

    fn register_groups(&mut self) {
        let all = &mut self.registry;
        let unresponsive_help = "How out of date this node's group, replica, mirror and lag metrics are. Normally 0; it grows while the worker \
         threads that report these metrics do not respond";
        all.register_with_unit(
            "cores_silent",
            unresponsive_help,
            Unit::Seconds,
            self.core_staleness.clone(),
        );
        all.register(
            "groups",
            "Raft groups that have a replica on this node",
            self.groups.clone(),
        );
        all.register(
            "groups_awake",
            "Raft groups on this node that are not resting",
            self.groups_awake.clone(),
        );
        all.register(
            "groups_led",
            "Raft groups that this node leads",
            self.groups_led.clone(),
        );
        all.register(
            "groups_degraded",
            "Raft groups led by this node that have fallen back from waiting for all zones (ack = all) to waiting for a majority, \
             because a zone is unreachable",
            self.degraded.clone(),
        );
        all.register("witness_log_ratio", "How full the fullest witness log is among the Raft groups that this node leads, from 0 to 1", self.witness_log_ratio.clone());
        all.register(
            "groups_disk_lost",
            "Raft groups led by this node that lost acknowledged writes in a disk failure and have not yet recovered them",
            self.disk_lost.clone(),
        );
        all.register(
            "copies_missing",
            "Replicas that are missing or incomplete in the Raft groups that this node leads. Also counts mirrors \
             that are missing on this node",
            self.replicas_missing.clone(),
        );
    }

    fn register_self_healing(&mut self) {
        let all = &mut self.registry;
        self.scrub.register(all);
        self.catch_up.register(all);
        let dead = "Nodes of the cluster that are marked as dead";
        all.register("dead_nodes", dead, self.dead_nodes.clone());
        all.register(
            "unreplaceable_replicas",
            "Replicas on dead nodes that cannot be replaced, because their zone has no spare node or their Raft group has no quorum",
            self.unreplaceable_replicas.clone(),
        );
    }

    fn register_zones(&mut self) {
        let all = &mut self.registry;
        let lag = "Replication lag: age of the oldest write that the destination zone has not received. Covers the shards that this \
            node leads";
        all.register_with_unit("lag", lag, Unit::Seconds, self.lag_seconds.clone());
        let entries = "Replication backlog: number of writes that the destination zone has not received. Covers the shards that this \
            node leads";
        all.register("lag_entries", entries, self.lag_entries.clone());
        let unknown_help = "Shards led by this node whose lag is unknown because the destination zone has not reported its progress";
        all.register("lag_untold_shards", unknown_help, self.lag_unknown.clone());
        let age = "Age of the snapshot that a mirror zone serves. Exported by the leader of the keyspace's first shard";
        let ages = self.mirror_age_seconds.clone();
        all.register_with_unit("mirror_age", age, Unit::Seconds, ages);
        self.links.register(all);
        let stale = "Age of the snapshot that this node serves from a mirror, or 0 while the mirror keeps up with its interval";
        let ages = self.mirror_stale_seconds.clone();
        all.register_with_unit("mirror_stale", stale, Unit::Seconds, ages);
        let lag = "Age of the oldest change that this node has not yet sent to an open watch";
        all.register_with_unit(
            "watch_lag",
            lag,
            Unit::Seconds,
            self.watch_lag_seconds.clone(),
        );
        let bytes = "Bytes that were transferred to build the snapshot that a mirror zone now serves. Exported by the leader of the \
         keyspace's first shard";
        let shipped = self.mirror_bytes.clone();
        all.register_with_unit("mirror_generation", bytes, Unit::Bytes, shipped);
        let backups = "Age of the data in a keyspace's last complete backup. Exported by the leader of the keyspace's first shard";
        let ages = self.backup_age_seconds.clone();
        all.register_with_unit("backup_age", backups, Unit::Seconds, ages);
        let shards = "Number of shards of a keyspace. Exported by every node";
        all.register("keyspace_shards", shards, self.keyspace_shards.clone());
        let clocks = "Offset of a node's wall clock from the cluster's reference time (positive if the node's clock is ahead)";
        let ahead = self.clock_ahead_seconds.clone();
        all.register_with_unit("clock_ahead", clocks, Unit::Seconds, ahead);
        let unresponsive_help = "Time since this node last received a message from an unreachable peer, or 0 if the peer is reachable";
        let unreachable = self.unreachable_seconds.clone();
        all.register_with_unit("silence", unresponsive_help, Unit::Seconds, unreachable);
        all.register(
            "link_messages_dropped",
            "Messages between nodes that were dropped, for example because a queue was full or the peer was disconnected",
            self.dropped.clone(),
        );
        all.register(
            "link_queue_messages",
            "Messages waiting to be sent to other nodes",
            self.link_messages.clone(),
        );
        all.register(
            "links_refused",
            "Connections from other nodes that were rejected or closed because of an invalid identity or message",
            self.rejected_links.clone(),
        );
    }

    /// Records the outcome and latency of a completed request.
    pub(crate) fn record_request(
        &self,
        kind: RequestKind,
        outcome: &'static str,
        elapsed: Duration,
    ) {
        let look_up = || {
            let kind = kind.name();
            let count = self
                .requests
                .get_or_create(&OutcomeLabels { kind, outcome })
                .clone();
            (
                count,
                self.latency
                    .get_or_create(&RequestKindLabel { kind })
                    .clone(),
            )
        };
        let (count, latency) = match self.successes.get(kind as usize) {
            Some(series) if outcome == "ok" => series.get_or_init(look_up),
            _ => &look_up(),
        };
        count.inc();
        latency.observe(elapsed.as_secs_f64());

        if outcome == "ok"
            && matches!(
                kind,
                RequestKind::Put
                    | RequestKind::Delete
                    | RequestKind::Add
                    | RequestKind::Expire
                    | RequestKind::Fields
                    | RequestKind::Transact
            )
        {
            self.commit.observe(elapsed.as_secs_f64());
        }
    }

    /// Records the number of siblings that a read found, and whether they conflict.
    pub(crate) fn record_read(&self, siblings: usize, in_conflict: bool) {
        self.siblings
            .observe(f64::from(siblings.saturating_as::<u32>()));
        if in_conflict {
            self.conflicts_read.inc();
        }
    }

    /// Records the duration and size of one batch that a core thread wrote to the store.
    pub(crate) fn record_write(&self, elapsed: Duration, bytes: usize, durability: Durability) {
        self.apply.observe(elapsed.as_secs_f64());
        self.written_bytes.inc_by(bytes.saturating_as::<u64>());
        match durability {
            Durability::Synced => self.fsync.observe(elapsed.as_secs_f64()),
            Durability::Buffered => {}
        }
    }

    /// Sets the free space and the total size of the store's file system, in bytes.
    pub(crate) fn set_disk_space(&self, free: u64, total: u64) {
        let signed = |bytes: u64| bytes.saturating_as::<i64>();
        self.disk_free_bytes.set(signed(free));
        self.disk_size_bytes.set(signed(total));
    }

    /// Returns the free and the total disk space of the last measurement, or zeros before the first.
    pub(crate) fn disk_space(&self) -> (u64, u64) {
        let (free, total) = (self.disk_free_bytes.get(), self.disk_size_bytes.get());
        (free.unsigned_abs(), total.unsigned_abs())
    }

    /// Counts a command that was rejected although Redis would run it.
    pub fn record_redis_rejection(&self, keyspace: &str, reason: &'static str) {
        let keyspace = keyspace.to_owned();
        let labels = RedisRejectionLabels { keyspace, reason };
        self.redis_rejections.get_or_create(&labels).inc();
    }

    pub(crate) fn record_damage(&self) {
        self.damaged.inc();
    }

    pub(crate) fn record_dropped_in(&self, messages: usize) {
        self.record_dropped("in", messages);
    }

    pub(crate) fn record_dropped_out(&self, messages: usize) {
        self.record_dropped("out", messages);
    }

    fn record_dropped(&self, direction: &'static str, messages: usize) {
        let counter = self.dropped.get_or_create(&DirectionLabel { direction });
        counter.inc_by(messages.saturating_as::<u64>());
    }

    pub(crate) fn record_rejected_link(&self) {
        self.rejected_links.inc();
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}
