//! Handles a scrape: queries the cores for the values that only they have, and then encodes all
//! metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_causal::ZoneId;
use meridian_core::api::fitness::Fitness;
use meridian_core::api::request::{GroupStatus, ZoneLag};
use meridian_core::catalog::Mode;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_storage::Engine;
use prometheus_client::encoding::text::encode;

use super::{Clock, CoreOnly, KeyspaceOnly, Pair, Peer};
use crate::access::Access;
use crate::calls::Calls;
use crate::service::status_others;

/// How long a scrape waits for the cores.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Collects and encodes the metrics for each scrape.
pub(crate) struct Scraper {
    pub(crate) calls: Arc<Calls>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) access: Access,
}

impl Scraper {
    /// Updates the gauges and returns all metrics in the OpenMetrics text format.
    pub(super) async fn text(&self) -> Result<String, std::fmt::Error> {
        let mut told = self.calls.shared.metrics.told.lock().await;
        if self.cores().await.is_some() {
            *told = Instant::now();
        }
        // If the cores responded to this scrape, report no staleness, however long the scrape took.
        let silent = told.elapsed().as_secs_f64();
        let silent = if silent < TIMEOUT.as_secs_f64() {
            0.0
        } else {
            silent
        };
        self.calls.shared.metrics.cores_silent.set(silent);
        self.node();
        self.queues();
        self.clocks();
        self.silences();
        let shared = &self.calls.shared;
        let ends = shared.tls.ends_ms().unwrap_or_default() / 1000;
        shared.metrics.certificate_ends.set(signed(ends));
        let mut text = String::new();
        encode(&mut text, &self.calls.shared.metrics.registry)?;
        Ok(text)
    }

    /// Updates the metrics that only the cores can provide. If a core does not respond in time,
    /// this returns `None` and the previous values are kept.
    async fn cores(&self) -> Option<()> {
        let groups = self.calls.groups(TIMEOUT).await?;
        let copies = self.calls.copies(TIMEOUT).await?;
        let missing = copies.missing.values().copied().sum();
        let metrics = &self.calls.shared.metrics;
        metrics.copies_missing.set(signed_size(missing));
        self.groups(&groups);
        self.lag(&groups).await;
        self.mirrors(&groups).await;
        self.backups(&groups);
        Some(())
    }

    fn groups(&self, groups: &[GroupStatus]) {
        let metrics = &self.calls.shared.metrics;
        let sum = |field: fn(&GroupStatus) -> u64| {
            signed(groups.iter().map(field).fold(0, u64::saturating_add))
        };
        metrics.log_entries.set(sum(|group| group.log_entries));
        metrics.log_bytes.set(sum(|group| group.log_bytes));
        metrics.outbox_bytes.set(sum(|group| group.outbox_bytes));
        metrics.groups.set(sum(|_| 1));
        metrics.led.set(sum(|group| u64::from(group.leads)));
        let degraded = |group: &GroupStatus| u64::from(group.leads && !group.degraded.is_empty());
        metrics.degraded.set(sum(degraded));
        let disk_lost = |group: &GroupStatus| u64::from(group.leads && group.disk_lost);
        metrics.disk_lost.set(sum(disk_lost));
    }

    fn node(&self) {
        let metrics = &self.calls.shared.metrics;
        let health = self.calls.shared.health();
        let refusing = health.refusals.iter().map(|refusal| refusal.shards.len());
        metrics.refusing.set(signed_size(refusing.sum()));
        metrics.disk.set(match self.calls.shared.disk() {
            Fitness::Fit | Fitness::Stopping | Fitness::Damaged => 0,
            Fitness::Low => 1,
            Fitness::Full => 2,
        });
        let damaged = self.calls.shared.damaged_records();
        metrics.damaged_records.set(signed_size(damaged));
        match self.engine.size_bytes() {
            Ok(bytes) => {
                metrics.store_bytes.set(signed(bytes));
            }
            Err(error) => tracing::warn!(%error, "cannot measure the size of the store"),
        }
    }

    /// Updates the replication lag of the groups that this node leads, so that only one node in the
    /// zone reports each group.
    async fn lag(&self, groups: &[GroupStatus]) {
        let led = groups
            .iter()
            .filter(|group| group.leads && group.group.keyspace != KeyspaceId::CONTROL);
        let shards = led
            .map(|group| (group.group.keyspace, group.group.shard))
            .collect();
        let lags = self.calls.lag_of(shards, TIMEOUT).await;
        let mut sums: BTreeMap<(KeyspaceId, ZoneId), Lag> = BTreeMap::new();
        for (keyspace, lag) in lags {
            sums.entry((keyspace, lag.to)).or_default().add(lag);
        }
        let metrics = &self.calls.shared.metrics;
        let catalog = self.calls.shared.catalog();
        metrics.lag_seconds.clear();
        metrics.lag_entries.clear();
        metrics.lag_untold.clear();
        for ((keyspace, zone), lag) in sums {
            // Skip a keyspace or zone that was deleted or has no name yet, because its lag would be
            // reported under another one's name.
            let open = catalog.keyspaces.get(&keyspace);
            let open = open.filter(|keyspace| keyspace.is_open());
            let Some((keyspace, to)) = open.zip(catalog.zones.get(&zone)) else {
                continue;
            };
            let pair = Pair {
                to: to.clone(),
                keyspace: keyspace.name.clone(),
            };
            let untold = signed(lag.untold);
            metrics.lag_untold.get_or_create(&pair).set(untold);
            if !lag.is_told {
                continue;
            }
            let seconds = Duration::from_millis(lag.oldest_ms).as_secs_f64();
            metrics.lag_seconds.get_or_create(&pair).set(seconds);
            let entries = signed(lag.entries);
            metrics.lag_entries.get_or_create(&pair).set(entries);
        }
    }

    /// Updates the mirror metrics of the keyspaces whose cuts this node takes.
    async fn mirrors(&self, groups: &[GroupStatus]) {
        let catalog = self.calls.shared.catalog();
        let metrics = &self.calls.shared.metrics;
        metrics.mirror_age_seconds.clear();
        metrics.mirror_bytes.clear();
        let mirrored = catalog.open_keyspaces().filter(|keyspace| {
            let first = |group: &&GroupStatus| {
                group.group.keyspace == keyspace.id && group.group.shard == ShardId(0)
            };
            let led = groups.iter().find(first).is_some_and(|group| group.leads);
            led && keyspace.policy.mode == Mode::Snapshot
        });
        for keyspace in mirrored {
            let Some(status) = self.calls.mirror_status(keyspace.id, TIMEOUT).await else {
                continue;
            };
            for mirror in status.zones {
                let Some((age_ms, to)) = mirror.age_ms.zip(catalog.zones.get(&mirror.zone)) else {
                    continue;
                };
                let pair = Pair {
                    to: to.clone(),
                    keyspace: keyspace.name.clone(),
                };
                let age = Duration::from_millis(age_ms).as_secs_f64();
                metrics.mirror_age_seconds.get_or_create(&pair).set(age);
                let bytes = signed(mirror.report.bytes);
                metrics.mirror_bytes.get_or_create(&pair).set(bytes);
            }
        }
    }

    /// Updates the backup age of the keyspaces that have been backed up at least once.
    fn backups(&self, groups: &[GroupStatus]) {
        let shared = &self.calls.shared;
        let (catalog, now_ms) = (shared.catalog(), shared.clock.now().wall_ms);
        let ages = &shared.metrics.backup_age_seconds;
        ages.clear();
        let first = groups
            .iter()
            .filter(|group| group.group.shard == ShardId(0));
        for group in first.filter(|group| group.leads && group.backup_ms > 0) {
            let keyspace = catalog.keyspaces.get(&group.group.keyspace);
            let Some(keyspace) = keyspace.filter(|keyspace| keyspace.is_open()) else {
                continue;
            };
            let of = KeyspaceOnly {
                keyspace: keyspace.name.clone(),
            };
            let age = Duration::from_millis(now_ms.saturating_sub(group.backup_ms));
            ages.get_or_create(&of).set(age.as_secs_f64());
        }
    }

    fn clocks(&self) {
        let shared = &self.calls.shared;
        let ahead = &shared.metrics.clock_ahead_seconds;
        ahead.clear();
        for (node, ahead_ms) in shared.clock.ahead_ms() {
            let Some(known) = shared.served_by_node(node) else {
                continue;
            };
            let seconds = Duration::from_millis(ahead_ms.unsigned_abs()).as_secs_f64();
            let of = Clock {
                of_node: known.node.clone(),
                of_zone: known.zone,
                node: known.node,
            };
            ahead
                .get_or_create(&of)
                .set(if ahead_ms < 0 { -seconds } else { seconds });
        }
    }

    fn silences(&self) {
        let shared = &self.calls.shared;
        let silences = &shared.metrics.silence_seconds;
        silences.clear();
        for peer in status_others::peers(&self.calls, &shared.catalog()) {
            let of = Peer {
                of_node: peer.node,
                of_zone: peer.zone,
            };
            let silence = Duration::from_millis(peer.silent_ms);
            silences.get_or_create(&of).set(silence.as_secs_f64());
        }
    }

    fn queues(&self) {
        let metrics = &self.calls.shared.metrics;
        for (core, (requests, bytes)) in self.calls.cores.depths().into_iter().enumerate() {
            let core = CoreOnly {
                core: core.to_string(),
            };
            metrics
                .core_requests
                .get_or_create(&core)
                .set(signed_size(requests));
            metrics
                .core_peer_bytes
                .get_or_create(&core)
                .set(signed_size(bytes));
        }
        metrics
            .in_flight
            .set(signed_size(self.calls.shared.in_flight()));
        metrics
            .link_messages
            .set(signed_size(self.calls.links.queued_messages()));
    }
}

/// The replication lag of one zone, aggregated over the shards of a keyspace for which that zone
/// has reported its progress.
#[derive(Debug, Default)]
struct Lag {
    oldest_ms: u64,
    entries: u64,
    /// Whether the zone has reported its progress for at least one shard.
    is_told: bool,
    /// Number of shards for which the zone has not reported its progress.
    untold: u64,
}

impl Lag {
    fn add(&mut self, lag: ZoneLag) {
        if lag.is_told() {
            self.is_told = true;
            self.oldest_ms = self.oldest_ms.max(lag.lag_ms);
            self.entries = self.entries.saturating_add(lag.entries);
        } else {
            self.untold = self.untold.saturating_add(1);
        }
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn signed_size(value: usize) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
