//! Keeps the node's health up to date, and publishes it.
//!
//! The node's own faults are checked apart from its shards, because a hung core delays every probe.
//!
//! * `probe` sends requests through the path that a client's requests take.
//! * `evidence` decides when a shard is probed, and when its failures have lasted long enough.

mod evidence;
mod probe;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::GroupStatus;
use meridian_core::ids::{GroupId, NodeId, ShardId};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::grpc_health::{CLIENT_SERVICES, READS, set_health};
use crate::cluster::ClusterState;
use crate::config::TlsMode;
use crate::connections::tls::NodeTls;
use crate::core_client::CoreClient;
use crate::status::health::{NodeFault, NodeHealth, Rejected, RejectingShards};
use evidence::ShardEvidence;
use probe::ShardProbe;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a round of probes waits for the cores to report the status of their replicas.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of consecutive checks without a turn after which a core has hung: 10 s. An overloaded core
/// completes many turns in that time.
const HUNG_CHECKS: u32 = 20;

/// The result of the latest round of probes.
#[derive(Clone, Debug, Default)]
struct ShardHealth {
    rejections: Vec<RejectingShards>,
    /// Whether shards of this zone fail, and this node leads none of the zone's groups.
    is_alone: bool,
}

/// The facts whose change can affect a shard of which this node has no replica.
#[derive(Debug, PartialEq, Eq)]
struct ClusterOutline {
    revision: u64,
    /// The nodes that have missed a heartbeat.
    silent: Vec<NodeId>,
    /// The number of this node's replicas that expect requests to fail, as those of others may.
    rejecting: usize,
}

impl ClusterOutline {
    fn of(cluster: &ClusterState, groups: &[GroupStatus]) -> Self {
        let (catalog, contacts) = (cluster.catalog(), &cluster.reachability);
        let nodes = catalog.nodes.keys().copied();
        Self {
            revision: catalog.revision,
            silent: nodes
                .filter(|node| contacts.is_overdue(*node) || contacts.is_silent(*node))
                .collect(),
            rejecting: groups
                .iter()
                .filter(|status| status.rejections.writes.is_some())
                .count(),
        }
    }
}

/// Checks the node's health periodically and publishes the result. Never returns.
pub async fn run(calls: &CoreClient, tls: &NodeTls, reporter: &HealthReporter) {
    let shards = watch::Sender::default();
    tokio::join!(
        probe_shards(calls, &shards),
        publish(calls, tls, reporter, shards.subscribe())
    );
}

fn checks() -> Interval {
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

async fn probe_shards(calls: &CoreClient, results: &watch::Sender<ShardHealth>) {
    let (mut ticks, mut evidence) = (checks(), ShardEvidence::default());
    let (mut previous, mut outline, mut changed_at) = (Arc::default(), None, Instant::now());
    loop {
        ticks.tick().await;
        // Cores that are too busy to report give no evidence either way.
        let Some(groups) = calls.recent_group_statuses(STATUS_TIMEOUT).await else {
            continue;
        };
        if Arc::ptr_eq(
            &std::mem::replace(&mut previous, Arc::clone(&groups)),
            &groups,
        ) {
            continue;
        }

        let current = Some(ClusterOutline::of(&calls.cluster, &groups));
        if outline != current {
            (outline, changed_at) = (current, Instant::now());
        }
        probe_round(calls, &groups, changed_at.elapsed(), &mut evidence).await;

        let zone = calls.cluster.local.zone;
        let leads_in_zone = groups
            .iter()
            .any(|status| status.is_leader && status.group.zone == zone);
        let has_failure_in_zone = evidence
            .failing()
            .any(|(group, rejection)| group.zone == zone && rejection.requests == Rejected::All);
        results.send_replace(ShardHealth {
            rejections: evidence.rejections(),
            is_alone: has_failure_in_zone && !leads_in_zone,
        });
    }
}

/// Checks the shards that need no request, and those of the others that are due.
async fn probe_round(
    calls: &CoreClient,
    groups: &[GroupStatus],
    calm: Duration,
    evidence: &mut ShardEvidence,
) {
    let (catalog, started) = (calls.cluster.catalog(), Instant::now());
    let local: BTreeMap<GroupId, &GroupStatus> =
        groups.iter().map(|status| (status.group, status)).collect();
    let mut probes = BTreeMap::new();
    for keyspace in catalog.open_keyspaces() {
        for shard in (0..keyspace.shards).map(ShardId) {
            let status = |group| local.get(&group).copied();
            let probe =
                ShardProbe::new(&catalog, keyspace, shard, calls.cluster.local.zone, status);
            probes.extend(probe.map(|probe| (probe.group, probe)));
        }
    }
    evidence.retain(|group| probes.contains_key(group));

    let mut candidates = Vec::new();
    for probe in probes.values() {
        if probe.needs_requests() {
            candidates.push((probe.group, probe.expectation(calm)));
        } else {
            evidence.record(probe.group, started, started, probe.run(calls).await);
        }
    }

    let mut running = Vec::new();
    for group in evidence.select_due(started, candidates) {
        if let Some(probe) = probes.get(&group) {
            running.push(async move { (group, probe.run(calls).await, Instant::now()) });
        }
    }
    for (group, rejection, finished) in join_all(running).await {
        evidence.record(group, started, finished, rejection);
    }
}

async fn publish(
    calls: &CoreClient,
    tls: &NodeTls,
    reporter: &HealthReporter,
    shards: watch::Receiver<ShardHealth>,
) {
    let mut ticks = checks();
    // The last number of turns of each core, and the number of checks for which it has not changed.
    let mut progress = vec![(0, 0); calls.cores.count()];
    loop {
        ticks.tick().await;
        for ((last, checks), turns) in progress.iter_mut().zip(calls.cores.turns()) {
            *checks = if std::mem::replace(last, turns) == turns {
                *checks + 1
            } else {
                0
            };
        }
        let is_hung = progress.iter().any(|(_, checks)| *checks >= HUNG_CHECKS);

        let shards = shards.borrow().clone();
        let fault = find_fault(calls, tls, &shards, is_hung);
        let before = calls.status.health().fault;
        calls.status.set_health(NodeHealth {
            fault,
            is_disk_full: calls.status.disk_space.condition() == NodeCondition::DiskFull,
            rejections: shards.rejections,
        });
        if fault != before {
            log_change(fault);
            calls.publish_condition();
        }

        let (health, has_fault) = (calls.status.health(), calls.status.fault().is_some());
        let status = |is_rejecting: bool| {
            if is_rejecting || has_fault {
                ServingStatus::NotServing
            } else {
                ServingStatus::Serving
            }
        };
        set_health(
            reporter,
            &CLIENT_SERVICES,
            status(health.is_rejecting_writes()),
        )
        .await;
        set_health(reporter, &[READS], status(health.is_rejecting_reads())).await;
    }
}

fn find_fault(
    calls: &CoreClient,
    tls: &NodeTls,
    shards: &ShardHealth,
    is_hung: bool,
) -> Option<NodeFault> {
    if calls.status.disk_latency.is_stalled() {
        Some(NodeFault::DiskStalled)
    } else if is_hung {
        Some(NodeFault::CoreHung)
    } else if has_expired_certificate(tls) {
        Some(NodeFault::CertificateExpired)
    } else if is_cut_off(&calls.cluster, shards) {
        Some(NodeFault::CutOff)
    } else if calls.status.disk_latency.has_faster_neighbors() {
        Some(NodeFault::DiskSlow)
    } else {
        None
    }
}

/// A node that also accepts plain text can still serve without its certificate.
fn has_expired_certificate(tls: &NodeTls) -> bool {
    tls.has_expired() && tls.mode == TlsMode::Required
}

/// Returns whether this node receives no heartbeat from its zone, and either cannot serve or depends on relays
/// to several of its nodes. A zone of two nodes that use a relay stays ready, because both are affected equally.
fn is_cut_off(cluster: &ClusterState, shards: &ShardHealth) -> bool {
    silent_neighbors(cluster).is_some_and(|neighbors| {
        let relayed = neighbors
            .iter()
            .filter(|id| cluster.reachability.is_relayed(**id));
        shards.is_alone || relayed.count() > 1
    })
}

/// Returns the other nodes of this node's zone, if there are any and all of them are silent.
pub(super) fn silent_neighbors(cluster: &ClusterState) -> Option<Vec<NodeId>> {
    let mut neighbors = Vec::new();
    for (id, record) in &cluster.catalog().nodes {
        if *id != cluster.local.id && record.zone == cluster.local.zone && !record.is_pending_join()
        {
            neighbors.push(*id);
        }
    }

    let are_silent = neighbors
        .iter()
        .all(|id| cluster.reachability.is_silent(*id));
    (are_silent && !neighbors.is_empty()).then_some(neighbors)
}

fn log_change(fault: Option<NodeFault>) {
    if let Some(fault) = fault {
        tracing::warn!("the node is not ready: {}", fault.describe());
    } else {
        tracing::info!("the node is ready again");
    }
}
