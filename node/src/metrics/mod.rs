//! The node's Prometheus metrics. `Metrics::new` registers every name and unit.
//!
//! Per-request metrics are updated where the event occurs. Values that can be queried from the
//! cores (lag, log size, queue depths) are collected only during a scrape, so they cost nothing
//! otherwise.

mod http;
mod refused;
mod scrape;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::{Duration, Instant};

use meridian_storage::Durability;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use crate::cores::Kind;

pub(crate) use http::serve;
pub(crate) use refused::{Refused, Why};
pub(crate) use scrape::Scraper;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    kind: &'static str,
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindOnly {
    kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KeyspaceOnly {
    keyspace: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Direction {
    direction: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Pair {
    to: String,
    keyspace: String,
}

/// Labels that identify the node whose clock is measured. Prometheus uses the label `node` for the
/// scraped node and renames an exported label of that name, so the name is also exported as
/// `of_node`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Clock {
    of_node: String,
    of_zone: String,
    node: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Peer {
    of_node: String,
    of_zone: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CoreOnly {
    core: String,
}

/// Upper bound of the first latency bucket, in seconds. The buckets range from 50 microseconds to
/// 13 seconds.
const LATENCY_START: f64 = 50e-6;
const LATENCY_BUCKETS: u16 = 19;

/// The node's metrics.
pub(crate) struct Metrics {
    registry: Registry,
    /// The time at which the cores last responded to a scrape.
    ///
    /// The lock also serializes scrapes. A scrape removes obsolete series and sets the others
    /// again, and a concurrent scrape must not see that half done.
    told: tokio::sync::Mutex<Instant>,
    cores_silent: Gauge<f64, std::sync::atomic::AtomicU64>,
    requests: Family<Outcome, Counter>,
    latency: Family<KindOnly, Histogram, fn() -> Histogram>,
    commit: Histogram,
    apply: Histogram,
    fsync: Histogram,
    written_bytes: Counter,
    siblings: Histogram,
    conflicts_read: Counter,
    dropped: Family<Direction, Counter>,
    refused_links: Counter,
    damaged: Counter,
    damaged_records: Gauge,
    lag_seconds: Family<Pair, Gauge<f64, std::sync::atomic::AtomicU64>>,
    lag_entries: Family<Pair, Gauge>,
    lag_untold: Family<Pair, Gauge>,
    mirror_age_seconds: Family<Pair, Gauge<f64, std::sync::atomic::AtomicU64>>,
    mirror_bytes: Family<Pair, Gauge>,
    backup_age_seconds: Family<KeyspaceOnly, Gauge<f64, std::sync::atomic::AtomicU64>>,
    log_entries: Gauge,
    log_bytes: Gauge,
    outbox_bytes: Gauge,
    store_bytes: Gauge,
    led: Gauge,
    degraded: Gauge,
    disk_lost: Gauge,
    copies_missing: Gauge,
    refusing: Gauge,
    disk: Gauge,
    disk_free_bytes: Gauge,
    disk_size_bytes: Gauge,
    groups: Gauge,
    in_flight: Gauge,
    core_requests: Family<CoreOnly, Gauge>,
    core_peer_bytes: Family<CoreOnly, Gauge>,
    link_messages: Gauge,
    clock_ahead_seconds: Family<Clock, Gauge<f64, std::sync::atomic::AtomicU64>>,
    silence_seconds: Family<Peer, Gauge<f64, std::sync::atomic::AtomicU64>>,
    certificate_ends: Gauge,
}

fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(LATENCY_START, 2.0, LATENCY_BUCKETS))
}

impl Metrics {
    pub(crate) fn new(refused: &Refused) -> Self {
        let mut metrics = Self {
            registry: Registry::with_prefix("meridian"),
            told: tokio::sync::Mutex::new(Instant::now()),
            cores_silent: Gauge::default(),
            requests: Family::default(),
            latency: Family::new_with_constructor(latency_histogram),
            commit: latency_histogram(),
            apply: latency_histogram(),
            fsync: latency_histogram(),
            written_bytes: Counter::default(),
            siblings: Histogram::new(exponential_buckets(1.0, 2.0, 7)),
            conflicts_read: Counter::default(),
            dropped: Family::default(),
            refused_links: Counter::default(),
            damaged: Counter::default(),
            damaged_records: Gauge::default(),
            lag_seconds: Family::default(),
            lag_entries: Family::default(),
            lag_untold: Family::default(),
            mirror_age_seconds: Family::default(),
            mirror_bytes: Family::default(),
            backup_age_seconds: Family::default(),
            log_entries: Gauge::default(),
            log_bytes: Gauge::default(),
            outbox_bytes: Gauge::default(),
            store_bytes: Gauge::default(),
            led: Gauge::default(),
            degraded: Gauge::default(),
            disk_lost: Gauge::default(),
            copies_missing: Gauge::default(),
            refusing: Gauge::default(),
            disk: Gauge::default(),
            disk_free_bytes: Gauge::default(),
            disk_size_bytes: Gauge::default(),
            groups: Gauge::default(),
            in_flight: Gauge::default(),
            core_requests: Family::default(),
            core_peer_bytes: Family::default(),
            link_messages: Gauge::default(),
            clock_ahead_seconds: Family::default(),
            silence_seconds: Family::default(),
            certificate_ends: Gauge::default(),
        };
        metrics.register_requests();
        metrics.register_store();
        metrics.register_groups();
        metrics.register_zones();
        metrics.register_access(refused);
        metrics
    }

    fn register_access(&mut self, refused: &Refused) {
        let all = &mut self.registry;
        all.register(
            "tls_handshakes_failed",
            "Failed TLS handshakes, by cause",
            refused.handshakes.clone(),
        );
        all.register(
            "calls_denied",
            "Requests denied by authentication or authorization, by error reason",
            refused.calls.clone(),
        );
        all.register_with_unit(
            "certificate_ends_timestamp",
            "Expiry time of this node's TLS certificate as a Unix timestamp, or 0 without TLS",
            Unit::Seconds,
            self.certificate_ends.clone(),
        );
    }

    fn register_requests(&mut self) {
        let all = &mut self.registry;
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
            "Number of siblings (concurrent versions, including tombstones) found by each single-key read",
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
            self.refusing.clone(),
        );
        all.register(
            "disk_full",
            "Disk state: 0 if there is enough free space, 1 if puts are rejected for lack of space, 2 if all writes are rejected",
            self.disk.clone(),
        );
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
        let silence = "How out of date this node's group, replica, mirror and lag metrics are. Normally 0; it grows while the worker \
         threads that report these metrics do not respond";
        all.register_with_unit(
            "cores_silent",
            silence,
            Unit::Seconds,
            self.cores_silent.clone(),
        );
        all.register(
            "groups",
            "Raft groups that have a replica on this node",
            self.groups.clone(),
        );
        all.register(
            "groups_led",
            "Raft groups that this node leads",
            self.led.clone(),
        );
        all.register(
            "groups_degraded",
            "Raft groups led by this node that have fallen back from waiting for all zones (ack = all) to waiting for a majority, \
             because a zone is unreachable",
            self.degraded.clone(),
        );
        all.register(
            "groups_disk_lost",
            "Raft groups led by this node that lost acknowledged writes in a disk failure and have not yet recovered them",
            self.disk_lost.clone(),
        );
        all.register(
            "copies_missing",
            "Replicas that are missing or incomplete in the Raft groups that this node leads. Also counts mirrors (read-only copies) \
             that are missing on this node",
            self.copies_missing.clone(),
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
        let untold = "Shards led by this node whose lag is unknown because the destination zone has not reported its progress";
        all.register("lag_untold_shards", untold, self.lag_untold.clone());
        let age = "Age of the snapshot that a mirror zone serves. Exported by the leader of the keyspace's first shard";
        let ages = self.mirror_age_seconds.clone();
        all.register_with_unit("mirror_age", age, Unit::Seconds, ages);
        let bytes = "Bytes that were transferred to build the snapshot that a mirror zone now serves. Exported by the leader of the \
         keyspace's first shard";
        let shipped = self.mirror_bytes.clone();
        all.register_with_unit("mirror_generation", bytes, Unit::Bytes, shipped);
        let backups = "Age of the data in a keyspace's last complete backup. Exported by the leader of the keyspace's first shard";
        let ages = self.backup_age_seconds.clone();
        all.register_with_unit("backup_age", backups, Unit::Seconds, ages);
        let clocks = "Offset of a node's wall clock from the cluster's reference time (positive if the node's clock is ahead)";
        let ahead = self.clock_ahead_seconds.clone();
        all.register_with_unit("clock_ahead", clocks, Unit::Seconds, ahead);
        let silence = "Time since this node last received a message from an unreachable peer, or 0 if the peer is reachable";
        let silences = self.silence_seconds.clone();
        all.register_with_unit("silence", silence, Unit::Seconds, silences);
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
            self.refused_links.clone(),
        );
    }

    /// Records the outcome and latency of a completed request.
    pub(crate) fn answered(&self, kind: Kind, outcome: &'static str, took: Duration) {
        let name = kind_name(kind);
        self.requests
            .get_or_create(&Outcome {
                kind: name,
                outcome,
            })
            .inc();
        self.latency
            .get_or_create(&KindOnly { kind: name })
            .observe(took.as_secs_f64());
        if outcome == "ok"
            && matches!(
                kind,
                Kind::Put | Kind::Delete | Kind::Add | Kind::Expire | Kind::Fields | Kind::Transact
            )
        {
            self.commit.observe(took.as_secs_f64());
        }
    }

    /// Records the number of siblings that a read found, and whether they conflict.
    pub(crate) fn found(&self, siblings: usize, in_conflict: bool) {
        self.siblings
            .observe(f64::from(u32::try_from(siblings).unwrap_or(u32::MAX)));
        if in_conflict {
            self.conflicts_read.inc();
        }
    }

    /// Records the duration and size of a turn's write to the store.
    pub(crate) fn wrote(&self, took: Duration, bytes: usize, durability: Durability) {
        self.apply.observe(took.as_secs_f64());
        self.written_bytes
            .inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
        match durability {
            Durability::Synced => self.fsync.observe(took.as_secs_f64()),
            Durability::Buffered => {}
        }
    }

    /// Sets the free space and the total size of the store's file system, in bytes.
    pub(crate) fn has_room(&self, free: u64, total: u64) {
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        self.disk_free_bytes.set(signed(free));
        self.disk_size_bytes.set(signed(total));
    }

    pub(crate) fn damaged(&self) {
        self.damaged.inc();
    }

    pub(crate) fn dropped_incoming(&self, messages: usize) {
        self.drop_messages("in", messages);
    }

    pub(crate) fn dropped_outgoing(&self, messages: usize) {
        self.drop_messages("out", messages);
    }

    fn drop_messages(&self, direction: &'static str, messages: usize) {
        let counter = self.dropped.get_or_create(&Direction { direction });
        counter.inc_by(u64::try_from(messages).unwrap_or(u64::MAX));
    }

    pub(crate) fn refused_link(&self) {
        self.refused_links.inc();
    }
}

const fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Get => "get",
        Kind::Put => "put",
        Kind::Delete => "delete",
        Kind::Add => "add",
        Kind::Expire => "expire",
        Kind::Fields => "fields",
        Kind::Transact => "transact",
        Kind::Validate => "validate",
        Kind::View => "view",
        Kind::Lease => "lease",
        Kind::Page => "scan",
        Kind::Digest => "digest",
        Kind::Touched => "touched",
        Kind::Admin => "admin",
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}
