//! The `Status` RPC, which reports the state of this node, its shards, and its view of its peers.

use std::collections::BTreeSet;
use std::time::Duration;

use az::SaturatingAs;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::replica_health::{self, ReplicaHealth};
use meridian_core::api::request::{GroupStatus, WitnessLogUsage};
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::KeyspaceId;
use meridian_core::limits::ROUND_TRIP_MS_MAX;
use meridian_proto::admin::v1 as pb;

use crate::cluster::ClusterState;
use crate::config::LoopbackName;
use crate::convert::keyspace_policy::keyspace_to_wire;
use crate::redis_state::RedisState;
use crate::reports::mirror_ages::{self, MirrorAge};
use crate::reports::peer_status;
use crate::service::AdminService;
use crate::status::health::{NodeFault, NodeHealth, Rejected};
use crate::status::scrub::ScrubTracker;

fn saturated_links(links: &crate::links::Links) -> Vec<pb::SaturatedLink> {
    let saturated = links
        .load_by_zone()
        .into_iter()
        .filter(|(_, load)| load.is_saturated);
    saturated
        .map(|(zone, load)| pb::SaturatedLink {
            zone,
            queue_delay_ms: load.queue_delay_ms,
        })
        .collect()
}

fn upgrade_problem_to_wire((problem, advice): (String, &str)) -> pb::UpgradeProblem {
    let advice = advice.to_owned();
    pb::UpgradeProblem { problem, advice }
}

impl AdminService {
    pub(super) async fn current_status(&self, timeout: Duration) -> pb::StatusResponse {
        let calls = &self.calls;
        let (catalog, health) = (calls.cluster.catalog(), calls.status.health());
        let problem = self.describe_problem(&catalog, &health);

        // Waiting for cores that hang would keep the fault from being reported.
        let (groups, replicas, mirrors) = match health.fault {
            Some(NodeFault::DiskStalled | NodeFault::CoreHung) => (None, None, Vec::new()),
            Some(_) | None => self.query_cores(&catalog, timeout).await,
        };
        let (cores_unresponsive, groups) = (groups.is_none(), groups.unwrap_or_default());

        let backlog = peer_status::zone_backlogs(&self.calls, &catalog, &groups).await;
        let (disk_free_bytes, disk_total_bytes) = calls.metrics.disk_space();
        let sizes = calls.usage.sizes.borrow().clone();
        pb::StatusResponse {
            cluster: calls.cluster.name.clone(),
            zone: calls.cluster.local.zone_name.clone(),
            node: calls.cluster.local.name.clone(),
            node_id: calls.cluster.local.id.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: calls.cluster.clock.uptime_ms(),
            serving: problem.is_none(),
            reason: problem.unwrap_or_default(),
            control_leader: control_leader(&catalog, &groups).unwrap_or_default(),
            keyspaces: catalog
                .open_keyspaces()
                .map(|keyspace| keyspace_status(&catalog, keyspace, &groups, &calls.status.scrub))
                .collect(),
            peers: peer_status::peer_statuses(&self.calls, &catalog),
            waiting: backlog,
            store_bytes: self.store_bytes(),
            differences: calls.cluster.config_mismatches(),
            level: catalog.level.0,
            upgrade_problem: calls.status.floor.problem().map(upgrade_problem_to_wire),
            level_known: calls.cluster.local.announcement.level.0,
            rise_by_hand: calls.cluster.local.announcement.manual_upgrade,
            refused: rejections_to_wire(&catalog, &health, false),
            refused_default_reads: rejections_to_wire(&catalog, &health, true),
            disk: disk_state(calls.status.disk_space.condition()).to_owned(),
            disk_free_bytes,
            disk_total_bytes,
            disk_kept_free_bytes: calls.status.disk_space.kept_free_bytes(),
            memory_bytes: crate::memory::resident_bytes().unwrap_or(0),
            memory_limit_bytes: self.memory.limit_bytes().unwrap_or(0),
            clocks_apart: skewed_clocks(&calls.cluster),
            lacks_cluster_time: !calls.cluster.clock.is_certain(),
            tls: self.tls.mode.as_str().to_owned(),
            grants: self.user_directory.enforced_policy().to_owned(),
            has_users: Some(!self.user_directory.users().users.is_empty()),
            certificate_ends_ms: self.tls.expiry_ms().unwrap_or_default(),
            certificate_trouble: self.tls.cert_error(),
            copies: replicas.map(|replicas| replica_health_to_wire(&catalog, &replicas)),
            only_here: calls
                .cluster
                .local
                .loopback_names
                .iter()
                .map(loopback_name_to_wire)
                .collect(),
            cores_silent: cores_unresponsive,
            damaged_records: calls.status.store.damaged_records().saturating_as::<u32>(),
            scrub: Some(calls.status.scrub_status()),
            saturated_links: saturated_links(&self.calls.links),
            catch_ups: self.catch_ups.borrow().clone(),
            distant_zones: distant_zones(&calls.cluster, &catalog),
            slow_disk_sync_us: calls.status.disk_latency.slow_sync_us(),
            redis_rejections: redis_rejections(&self.redis),
            largest_keyspaces: sizes.largest.clone(),
            keyspaces_over_quota: sizes.over_quota(&catalog),
            stale_mirrors: mirrors.iter().filter_map(stale_mirror_to_wire).collect(),
        }
    }

    fn store_bytes(&self) -> u64 {
        self.engine.0.size_bytes().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot measure the size of the store");
            0
        })
    }

    async fn query_cores<'a>(
        &self,
        catalog: &'a Catalog,
        timeout: Duration,
    ) -> (
        Option<Vec<GroupStatus>>,
        Option<ReplicaHealth>,
        Vec<MirrorAge<'a>>,
    ) {
        let groups = self.calls.group_statuses(timeout).await;
        let (replicas, mirrors) = tokio::join!(
            self.calls.replica_health(timeout),
            mirror_ages::measure(&self.calls, catalog, timeout)
        );
        (groups, replicas, mirrors)
    }

    /// Describes why this node does not serve every request, with the details that only an
    /// authenticated caller may see.
    fn describe_problem(&self, catalog: &Catalog, health: &NodeHealth) -> Option<String> {
        let status = &self.calls.status;
        if let Some(failure) = status.store.failure() {
            return Some(failure);
        }

        match status.fault() {
            Some(NodeFault::Stopping) => Some("the node is shutting down".to_owned()),
            Some(NodeFault::NotAdmitted | NodeFault::InvalidStore) => {
                let waiting = || self.calls.links.join_wait_reason();
                let reason = status
                    .floor
                    .wait_reason()
                    .or_else(|| status.store.invalid_reason());
                Some(reason.unwrap_or_else(waiting))
            }
            Some(fault) => Some(fault.describe().to_owned()),
            None if status.disk_space.condition() == NodeCondition::DiskFull => {
                Some("the disk is full".to_owned())
            }
            None => health.describe_rejection(catalog),
        }
    }
}

fn redis_rejections(redis: &RedisState) -> Vec<pb::RedisRejection> {
    let has_subscribers = redis.pubsub.subscriptions().has_notification_topic();
    redis.rejections.report(has_subscribers)
}

fn distant_zones(cluster: &ClusterState, catalog: &Catalog) -> Vec<pb::DistantZone> {
    let round_trips = cluster.round_trips.current().into_iter();
    let zones = round_trips.filter_map(|(zone, round_trip)| {
        Some(pb::DistantZone {
            zone: catalog.zones.get(&zone)?.clone(),
            round_trip_ms: round_trip.as_millis().saturating_as(),
            limit_ms: ROUND_TRIP_MS_MAX,
        })
    });
    zones
        .filter(|zone| zone.round_trip_ms > zone.limit_ms)
        .collect()
}

/// Returns the name of the node that leads the control group, if it is known.
fn control_leader(catalog: &Catalog, groups: &[GroupStatus]) -> Option<String> {
    let control = groups
        .iter()
        .find(|group| group.group.keyspace == KeyspaceId::CONTROL)?;
    Some(catalog.nodes.get(&control.leader?)?.name.clone())
}

fn stale_mirror_to_wire(mirror: &MirrorAge<'_>) -> Option<pb::StaleMirror> {
    mirror.is_stale().then(|| pb::StaleMirror {
        keyspace: mirror.keyspace.name.clone(),
        age_ms: mirror.age_ms,
        interval_ms: mirror.keyspace.policy.interval_ms,
    })
}

fn loopback_name_to_wire(loopback: &LoopbackName) -> pb::OnlyHere {
    pb::OnlyHere {
        setting: loopback.setting.to_owned(),
        address: loopback.address.clone(),
        found: loopback.found.to_string(),
    }
}

fn replica_health_to_wire(catalog: &Catalog, replicas: &ReplicaHealth) -> pb::Copies {
    let count = |number: usize| number.saturating_as::<u32>();
    let missing = replicas.missing.iter().map(|((keyspace, node), missing)| {
        let (keyspace, node) = (catalog.keyspaces.get(keyspace), catalog.nodes.get(node));
        let zone = node.and_then(|node| catalog.zones.get(&node.zone));
        pb::MissingCopies {
            keyspace: keyspace.map(|found| found.name.clone()).unwrap_or_default(),
            zone: zone.cloned().unwrap_or_default(),
            node: node.map(|node| node.name.clone()).unwrap_or_default(),
            copies: count(*missing),
        }
    });
    pb::Copies {
        // The names and the target count come from the server's catalog, which may be newer than a
        // core's, so report the older revision.
        revision: replicas.revision.min(catalog.revision),
        wanted: count(replica_health::expected_groups(catalog)),
        led: count(replicas.led),
        missing: missing.collect(),
        fragile: count(replicas.fragile),
    }
}

/// Returns the nodes whose clocks are skewed. The list is empty until this node has the cluster
/// metadata, which contains the nodes' names.
fn skewed_clocks(cluster: &ClusterState) -> Vec<pb::ClockStatus> {
    let to_wire = |(node, ahead_ms)| {
        let known = cluster.served_by_node(node)?;
        Some(pb::ClockStatus {
            zone: known.zone,
            node: known.node,
            ahead_ms,
        })
    };
    let skewed = cluster.clock.skewed_nodes().into_iter();
    skewed.filter_map(to_wire).collect()
}

const fn disk_state(condition: NodeCondition) -> &'static str {
    match condition {
        NodeCondition::Healthy
        | NodeCondition::DiskTight
        | NodeCondition::Stopping
        | NodeCondition::Slow
        | NodeCondition::Damaged => "ok",
        NodeCondition::DiskLow => "low",
        NodeCondition::DiskFull => "full",
    }
}

/// Returns either the rejections of reads at a default level, or all others.
fn rejections_to_wire(
    catalog: &Catalog,
    health: &NodeHealth,
    of_default_reads: bool,
) -> Vec<pb::Refusal> {
    let rejections = health.rejections.iter();
    let selected = rejections
        .filter(|found| (found.rejection.requests == Rejected::DefaultReads) == of_default_reads);
    let encoded = selected.filter_map(|found| {
        Some(pb::Refusal {
            keyspace: catalog.keyspaces.get(&found.keyspace)?.name.clone(),
            shards: found
                .shards
                .iter()
                .map(|shard| u32::from(shard.0))
                .collect(),
            reads: found.rejection.requests != Rejected::Writes,
            reason: found.rejection.reason.to_owned(),
        })
    });
    encoded.collect()
}

fn keyspace_status(
    catalog: &Catalog,
    keyspace: &Keyspace,
    groups: &[GroupStatus],
    scrub: &ScrubTracker,
) -> pb::KeyspaceStatus {
    let local_groups = groups
        .iter()
        .filter(|group| group.group.keyspace == keyspace.id);
    let count = |matches: fn(&GroupStatus) -> bool| {
        local_groups
            .clone()
            .filter(|group| matches(group))
            .count()
            .saturating_as::<u32>()
    };
    pb::KeyspaceStatus {
        keyspace: Some(keyspace_to_wire(catalog, keyspace)),
        groups: count(|_| true),
        largest_shard_bytes: scrub.largest_shard_bytes(keyspace.id),
        erased_replicas: count(|group| group.backlogs.has_erased_copy),
        with_leader: count(|group| group.leader.is_some()),
        led: count(|group| group.is_leader),
        degraded_zones: degraded_zones(catalog, local_groups.clone()),
        breach_lag_ms: local_groups
            .clone()
            .filter_map(|group| group.breach_ms)
            .max()
            .unwrap_or(0),
        disk_lost_zones: disk_lost_zones(catalog, keyspace),
        locks_from_ms: local_groups
            .clone()
            .filter_map(|group| group.lease_grace_until_ms)
            .max()
            .unwrap_or(0),
        witness_log_percent: local_groups
            .clone()
            .filter_map(|group| group.witness_log)
            .map(WitnessLogUsage::percent)
            .max(),
        backup_ms: local_groups
            .filter(|group| group.is_leader)
            .map(|group| group.backup_ms)
            .max()
            .unwrap_or(0),
    }
}

/// Returns the names of the zones in which a shard of the keyspace has lost its data.
fn disk_lost_zones(catalog: &Catalog, keyspace: &Keyspace) -> Vec<String> {
    let lost = keyspace.groups.iter().filter(|group| group.disk_lost);
    let zones: BTreeSet<_> = lost.map(|group| group.id.zone).collect();
    let names = zones.iter().filter_map(|zone| catalog.zones.get(zone));
    names.cloned().collect()
}

/// Returns the names of the unavailable zones for which writes with `ack = all` currently do not
/// wait. Only the Raft groups that this node leads are considered, because followers learn of a
/// change slightly later.
fn degraded_zones<'a>(
    catalog: &Catalog,
    groups: impl Iterator<Item = &'a GroupStatus>,
) -> Vec<String> {
    let led = groups.filter(|group| group.is_leader);
    let zones: BTreeSet<_> = led.flat_map(|group| &group.degraded).collect();
    let names = zones.into_iter().filter_map(|zone| catalog.zones.get(zone));
    names.cloned().collect()
}
