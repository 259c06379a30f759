//! Handles a Prometheus scrape: queries the core threads for the values that only they have, and
//! then encodes all metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::{GroupStatus, WitnessLogUsage, ZoneLag};
use meridian_core::catalog::Mode;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_storage::Engine;
use prometheus_client::encoding::text::encode;

use crate::access::AccessLayer;
use crate::connections::tls::NodeTls;
use crate::core_client::CoreClient;
use crate::memory::{ClientBuffers, MemoryBudget};
use crate::metrics::{
    ClockLabels, ConnectionCount, CoreLabel, KeyspaceLabel, PeerLabels, ReplicationLabels,
};
use crate::reports::catch_up_progress::CatchUpReports;
use crate::reports::{mirror_ages, peer_status, sizes};
use crate::status::health::Rejected;

/// How long a Prometheus scrape waits for the core threads to report their values.
const CORE_TIMEOUT: Duration = Duration::from_secs(1);

/// Collects and encodes the metrics for each scrape.
pub struct Scraper {
    /// Queries the cores.
    pub calls: Arc<CoreClient>,
    /// The node's certificate.
    pub tls: Arc<NodeTls>,
    /// The node's memory limit.
    pub memory: MemoryBudget,
    /// The memory budget that the buffers of all clients share.
    pub client_buffers: Arc<ClientBuffers>,
    /// The progress of the catch-ups from the groups that this node leads.
    pub catch_ups: CatchUpReports,
    /// Reports the size and the statistics of the store.
    pub engine: Arc<dyn Engine>,
    /// Authorizes scrapes.
    pub access: AccessLayer,
    /// Counts the open client connections.
    pub connections: ConnectionCount,
}

impl Scraper {
    /// Updates the gauges and returns all metrics in the OpenMetrics text format.
    pub(crate) async fn render(&self) -> Result<String, std::fmt::Error> {
        let mut last_response = self.calls.metrics.last_core_response.lock().await;
        if self.update_from_cores().await.is_some() {
            *last_response = Instant::now();
        }
        // If the cores responded to this scrape, report no staleness, however long the scrape took.
        let staleness = last_response.elapsed().as_secs_f64();
        let staleness = if staleness < CORE_TIMEOUT.as_secs_f64() {
            0.0
        } else {
            staleness
        };
        self.calls.metrics.core_staleness.set(staleness);
        self.update_node();
        self.update_resources();
        self.update_dead_nodes();
        self.update_keyspaces();
        self.calls
            .metrics
            .scrub
            .update(&self.calls.status.scrub_status());
        self.update_queues();
        self.update_clocks();
        self.update_reachability();
        let metrics = &self.calls.metrics;
        let expiry = self.tls.expiry_ms().unwrap_or_default() / 1000;
        metrics.cert_expiry.set(to_i64(expiry));
        let mut text = String::new();
        encode(&mut text, &metrics.registry)?;
        Ok(text)
    }

    fn update_resources(&self) {
        let calls = &self.calls;
        let resources = &calls.metrics.resources;
        resources.update(
            &self.connections,
            &self.client_buffers,
            self.memory.limit_bytes(),
        );

        let catalog = calls.cluster.catalog();
        resources.round_trip.clear();
        for (zone, time) in calls.cluster.round_trips.current() {
            if let Some(name) = catalog.zones.get(&zone) {
                resources
                    .round_trip
                    .get_or_create(&[("to", name.clone())])
                    .set(time.as_secs_f64());
            }
        }

        resources.rate_limited.clear();
        for (user, count) in calls.usage.rate_limits.limited_requests() {
            resources
                .rate_limited
                .get_or_create(&[("user", user)])
                .inc_by(count);
        }

        match self.engine.stats() {
            Ok(stats) => resources.update_engine(stats),
            Err(error) => tracing::warn!(%error, "cannot read the statistics of the store"),
        }
    }

    /// Updates the sizes of the shards that this node leads, so that only one node reports each group.
    async fn update_sizes(&self, groups: &[GroupStatus]) {
        let (calls, catalog) = (&self.calls, self.calls.cluster.catalog());
        let mut led = sizes::of_groups(&self.calls, groups, true).await;
        led.retain(|replica| replica.is_leader);

        let totals: Vec<_> = catalog
            .open_keyspaces()
            .map(|keyspace| sizes::total(&catalog, keyspace, calls.cluster.local.zone, &led))
            .collect();
        let ratios = calls.usage.sizes.borrow().quota_ratios(&catalog);
        calls.metrics.keyspaces.set_sizes(&totals, ratios);
    }

    fn update_dead_nodes(&self) {
        let calls = &self.calls;
        let catalog = calls.cluster.catalog();
        let dead = &catalog.failures.dead;
        let progress = dead.iter().map(|node| catalog.replacement_progress(*node));
        let blocked = progress.map(|node| node.without_spare + node.without_quorum);
        let metrics = &calls.metrics;
        metrics.dead_nodes.set(usize_to_i64(dead.len()));
        metrics
            .unreplaceable_replicas
            .set(usize_to_i64(blocked.sum()));
    }

    fn update_keyspaces(&self) {
        let calls = &self.calls;
        let (catalog, shards) = (calls.cluster.catalog(), &calls.metrics.keyspace_shards);
        shards.clear();
        let keyspaces = catalog.keyspaces.values();
        for keyspace in keyspaces.filter(|keyspace| keyspace.is_open()) {
            let labels = KeyspaceLabel {
                keyspace: keyspace.name.clone(),
            };
            shards.get_or_create(&labels).set(keyspace.shards.into());
        }
    }

    /// Updates the metrics that only the cores can provide. If a core does not respond in time,
    /// this returns `None` and the previous values are kept.
    async fn update_from_cores(&self) -> Option<()> {
        let groups = self.calls.group_statuses(CORE_TIMEOUT).await?;
        let health = self.calls.replica_health(CORE_TIMEOUT).await?;
        let missing = health.missing.values().copied().sum();
        let metrics = &self.calls.metrics;
        metrics.replicas_missing.set(usize_to_i64(missing));
        metrics.catch_up.update(&groups, &self.catch_ups.borrow());
        self.update_groups(&groups);
        self.update_lag(&groups).await;
        self.update_sizes(&groups).await;
        self.update_mirrors(&groups).await;
        self.update_stale_mirrors().await;
        self.update_watch_lags();
        self.update_links();
        self.update_backups(&groups);
        Some(())
    }

    fn update_groups(&self, groups: &[GroupStatus]) {
        let metrics = &self.calls.metrics;
        let sum = |field: fn(&GroupStatus) -> u64| {
            to_i64(groups.iter().map(field).fold(0, u64::saturating_add))
        };
        metrics.log_entries.set(sum(|group| group.log_entries));
        metrics.log_bytes.set(sum(|group| group.log_bytes));
        metrics.outbox_bytes.set(sum(|group| group.outbox_bytes));
        metrics.groups.set(sum(|_| 1));
        metrics
            .groups_awake
            .set(sum(|group| u64::from(group.rested_ms.is_none())));
        metrics
            .groups_led
            .set(sum(|group| u64::from(group.is_leader)));
        let degraded =
            |group: &GroupStatus| u64::from(group.is_leader && !group.degraded.is_empty());
        metrics.degraded.set(sum(degraded));
        let fullest = groups
            .iter()
            .filter_map(|group| group.witness_log)
            .map(WitnessLogUsage::percent)
            .max();
        metrics
            .witness_log_ratio
            .set(f64::from(fullest.unwrap_or(0)) / 100.0);
        let disk_lost = |group: &GroupStatus| u64::from(group.is_leader && group.disk_lost);
        metrics.disk_lost.set(sum(disk_lost));
    }

    fn update_node(&self) {
        let metrics = &self.calls.metrics;
        let health = self.calls.status.health();
        let unwritable = health
            .rejections
            .iter()
            .filter(|shards| shards.rejection.requests != Rejected::DefaultReads)
            .map(|shards| shards.shards.len());
        metrics
            .unwritable_shards
            .set(usize_to_i64(unwritable.sum()));
        metrics
            .disk_state
            .set(match self.calls.status.disk_space.condition() {
                NodeCondition::Healthy
                | NodeCondition::DiskTight
                | NodeCondition::Stopping
                | NodeCondition::Slow
                | NodeCondition::Damaged => 0,
                NodeCondition::DiskLow => 1,
                NodeCondition::DiskFull => 2,
            });
        let latency = &self.calls.status.disk_latency;
        metrics.disk_slow.set(if latency.is_stalled() {
            2
        } else {
            latency.is_slow().into()
        });
        let damaged = self.calls.status.store.damaged_records();
        metrics.damaged_records.set(usize_to_i64(damaged));
        match self.engine.size_bytes() {
            Ok(bytes) => {
                metrics.store_bytes.set(to_i64(bytes));
            }
            Err(error) => tracing::warn!(%error, "cannot measure the size of the store"),
        }
    }

    /// Updates the replication lag of the groups that this node leads, so that only one node in the
    /// zone reports each group.
    async fn update_lag(&self, groups: &[GroupStatus]) {
        let led = groups
            .iter()
            .filter(|group| group.is_leader && group.group.keyspace != KeyspaceId::CONTROL);
        let shards = led
            .map(|group| (group.group.keyspace, group.group.shard))
            .collect();
        let lags = self.calls.shard_lag(shards, CORE_TIMEOUT).await;
        let mut sums: BTreeMap<(KeyspaceId, ZoneId), KeyspaceLag> = BTreeMap::new();
        for (keyspace, lag) in lags {
            sums.entry((keyspace, lag.to)).or_default().add(lag);
        }
        let metrics = &self.calls.metrics;
        let catalog = self.calls.cluster.catalog();
        metrics.lag_seconds.clear();
        metrics.lag_entries.clear();
        metrics.lag_unknown.clear();
        for ((keyspace, zone), lag) in sums {
            // Skip a keyspace or zone that was deleted or has no name yet, because its lag would be
            // reported under another one's name.
            let open = catalog.keyspaces.get(&keyspace);
            let open = open.filter(|keyspace| keyspace.is_open());
            let Some((keyspace, to)) = open.zip(catalog.zones.get(&zone)) else {
                continue;
            };
            let labels = ReplicationLabels {
                to: to.clone(),
                keyspace: keyspace.name.clone(),
            };
            let unknown = to_i64(lag.unknown_shards);
            metrics.lag_unknown.get_or_create(&labels).set(unknown);
            if !lag.is_known {
                continue;
            }
            let seconds = Duration::from_millis(lag.oldest_ms).as_secs_f64();
            metrics.lag_seconds.get_or_create(&labels).set(seconds);
            let entries = to_i64(lag.entries);
            metrics.lag_entries.get_or_create(&labels).set(entries);
        }
    }

    /// Updates the age and transfer size of the mirrors of each `snapshot` keyspace whose first
    /// shard this node leads.
    async fn update_mirrors(&self, groups: &[GroupStatus]) {
        let catalog = self.calls.cluster.catalog();
        let metrics = &self.calls.metrics;
        metrics.mirror_age_seconds.clear();
        metrics.mirror_bytes.clear();
        let mirrored = catalog.open_keyspaces().filter(|keyspace| {
            let first = |group: &&GroupStatus| {
                group.group.keyspace == keyspace.id && group.group.shard == ShardId(0)
            };
            let led = groups
                .iter()
                .find(first)
                .is_some_and(|group| group.is_leader);
            led && keyspace.policy.mode == Mode::Snapshot
        });
        for keyspace in mirrored {
            let Some(status) = self.calls.mirror_status(keyspace.id, CORE_TIMEOUT).await else {
                continue;
            };
            for mirror in status.zones {
                let Some((age_ms, to)) = mirror.age_ms.zip(catalog.zones.get(&mirror.zone)) else {
                    continue;
                };
                let labels = ReplicationLabels {
                    to: to.clone(),
                    keyspace: keyspace.name.clone(),
                };
                let age = Duration::from_millis(age_ms).as_secs_f64();
                metrics.mirror_age_seconds.get_or_create(&labels).set(age);
                let bytes = to_i64(mirror.report.bytes);
                metrics.mirror_bytes.get_or_create(&labels).set(bytes);
            }
        }
    }

    /// Updates the staleness of the mirrors that this node serves.
    async fn update_stale_mirrors(&self) {
        let catalog = self.calls.cluster.catalog();
        let mirrors = mirror_ages::measure(&self.calls, &catalog, CORE_TIMEOUT).await;
        let metric = &self.calls.metrics.mirror_stale_seconds;
        metric.clear();
        for mirror in mirrors {
            let keyspace = mirror.keyspace.name.clone();
            let age = Duration::from_millis(if mirror.is_stale() { mirror.age_ms } else { 0 });
            metric
                .get_or_create(&KeyspaceLabel { keyspace })
                .set(age.as_secs_f64());
        }
    }

    fn update_watch_lags(&self) {
        let (calls, catalog) = (&self.calls, self.calls.cluster.catalog());
        let metric = &calls.metrics.watch_lag_seconds;
        metric.clear();
        for (id, lag_ms) in calls
            .cores
            .change_notifier()
            .lags_ms(calls.cluster.clock.times().wall_ms)
        {
            if let Some(keyspace) = catalog.keyspaces.get(&id).map(|record| record.name.clone()) {
                metric
                    .get_or_create(&KeyspaceLabel { keyspace })
                    .set(Duration::from_millis(lag_ms).as_secs_f64());
            }
        }
    }

    fn update_links(&self) {
        let metrics = &self.calls.metrics.links;
        metrics.clear_load();
        for (zone, load) in self.calls.links.load_by_zone() {
            metrics.set_load(zone, load.queue_delay_ms, load.is_saturated);
        }
    }

    /// Updates the backup age of the keyspaces that have been backed up at least once.
    fn update_backups(&self, groups: &[GroupStatus]) {
        let calls = &self.calls;
        let (catalog, now_ms) = (calls.cluster.catalog(), calls.cluster.clock.now().wall_ms);
        let ages = &calls.metrics.backup_age_seconds;
        ages.clear();
        let first = groups
            .iter()
            .filter(|group| group.group.shard == ShardId(0));
        for group in first.filter(|group| group.is_leader && group.backup_ms > 0) {
            let keyspace = catalog.keyspaces.get(&group.group.keyspace);
            let Some(keyspace) = keyspace.filter(|keyspace| keyspace.is_open()) else {
                continue;
            };
            let labels = KeyspaceLabel {
                keyspace: keyspace.name.clone(),
            };
            let age = Duration::from_millis(now_ms.saturating_sub(group.backup_ms));
            ages.get_or_create(&labels).set(age.as_secs_f64());
        }
    }

    fn update_clocks(&self) {
        let calls = &self.calls;
        let ahead = &calls.metrics.clock_ahead_seconds;
        ahead.clear();
        for (node, ahead_ms) in calls.cluster.clock.ahead_ms() {
            let Some(identity) = calls.cluster.served_by_node(node) else {
                continue;
            };
            let seconds = Duration::from_millis(ahead_ms.unsigned_abs()).as_secs_f64();
            let labels = ClockLabels {
                of_node: identity.node.clone(),
                of_zone: identity.zone,
                node: identity.node,
            };
            ahead
                .get_or_create(&labels)
                .set(if ahead_ms < 0 { -seconds } else { seconds });
        }
    }

    fn update_reachability(&self) {
        let calls = &self.calls;
        let gauges = &calls.metrics.unreachable_seconds;
        gauges.clear();
        for peer in peer_status::peer_statuses(&self.calls, &calls.cluster.catalog()) {
            let labels = PeerLabels {
                of_node: peer.node,
                of_zone: peer.zone,
            };
            let since_contact = Duration::from_millis(peer.silent_ms);
            gauges
                .get_or_create(&labels)
                .set(since_contact.as_secs_f64());
        }
    }

    fn update_queues(&self) {
        let metrics = &self.calls.metrics;
        for (core, (requests, bytes)) in self.calls.cores.depths().into_iter().enumerate() {
            let core = CoreLabel {
                core: core.to_string(),
            };
            metrics
                .core_requests
                .get_or_create(&core)
                .set(usize_to_i64(requests));
            metrics
                .core_peer_bytes
                .get_or_create(&core)
                .set(usize_to_i64(bytes));
        }
        metrics
            .in_flight
            .set(usize_to_i64(self.calls.status.lifecycle.in_flight()));
        metrics
            .link_messages
            .set(usize_to_i64(self.calls.links.queued_messages()));
    }
}

/// The replication lag of one zone, aggregated over the shards of a keyspace for which that zone
/// has reported its progress.
#[derive(Debug, Default)]
struct KeyspaceLag {
    oldest_ms: u64,
    entries: u64,
    /// Whether the zone has reported its progress for at least one shard.
    is_known: bool,
    /// Number of shards for which the zone has not reported its progress.
    unknown_shards: u64,
}

impl KeyspaceLag {
    fn add(&mut self, lag: ZoneLag) {
        if lag.is_reported() {
            self.is_known = true;
            self.oldest_ms = self.oldest_ms.max(lag.lag_ms);
            self.entries = self.entries.saturating_add(lag.entries);
        } else {
            self.unknown_shards = self.unknown_shards.saturating_add(1);
        }
    }
}

fn to_i64(value: u64) -> i64 {
    value.saturating_as::<i64>()
}

fn usize_to_i64(value: usize) -> i64 {
    value.saturating_as::<i64>()
}
