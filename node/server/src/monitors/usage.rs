//! Rotates the windows of the request sampler, and measures the keyspaces that have a quota or fill the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use meridian_health_summary::format_bytes;
use meridian_proto::peer::v1::{ReplicaSize, ReplicaSizesRequest, SpaceRequest};
use meridian_storage::Engine;
use tokio::time::{sleep, timeout};

use crate::core_client::CoreClient;
use crate::limits::USAGE_REPORT_TIMEOUT;
use crate::links::PeerRpcClient;
use crate::reports::{sizes, space};
use crate::support::task::AbortOnDrop;

/// The length of a sampler's window, and the time for which writes can continue beyond a quota.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of keyspaces that a message about a full disk names.
const LARGEST_COUNT: usize = 3;

/// Starts the task. It runs until the returned handle is dropped.
pub fn spawn(calls: &Arc<CoreClient>, engine: &Arc<dyn Engine>) -> AbortOnDrop {
    let (calls, engine) = (Arc::clone(calls), Arc::clone(engine));
    AbortOnDrop(tokio::spawn(async move {
        join(rotate_samples(&calls), monitor_sizes(&calls, &engine)).await;
    }))
}

async fn rotate_samples(calls: &CoreClient) {
    loop {
        calls.usage.sampler.rotate(Instant::now());
        sleep(INTERVAL).await;
    }
}

/// A measurement for which the cores do not respond keeps its previous result.
async fn monitor_sizes(calls: &CoreClient, engine: &Arc<dyn Engine>) {
    let published = &calls.usage.sizes;
    loop {
        if let Some(bytes) = measure_quotas(calls).await {
            published.send_modify(|sizes| sizes.quota_bytes = Arc::new(bytes));
        }
        if let Some(largest) = name_largest(calls, engine).await {
            published.send_modify(|sizes| sizes.largest = largest);
        }
        sleep(INTERVAL).await;
    }
}

async fn measure_quotas(calls: &CoreClient) -> Option<BTreeMap<KeyspaceId, u64>> {
    let catalog = calls.cluster.catalog();
    let mut limited: Vec<&Keyspace> = catalog
        .open_keyspaces()
        .filter(|keyspace| catalog.max_bytes(keyspace).is_some())
        .collect();
    if limited.is_empty() {
        return Some(BTreeMap::new());
    }

    let mut replicas = sizes::of_node(calls, false).await?;
    limited.retain(|keyspace| {
        replicas
            .iter()
            .any(|replica| replica.keyspace == keyspace.id.0)
    });
    let peers = holders_of_other_shards(calls, &catalog, &limited).into_iter();
    let reports = join_all(peers.map(|node| fetch_sizes(calls, node))).await;
    replicas.extend(reports.into_iter().flatten().flatten());

    let previous = Arc::clone(&calls.usage.sizes.borrow().quota_bytes);
    let measure = |keyspace: &Keyspace| {
        let size = sizes::total(&catalog, keyspace, calls.cluster.local.zone, &replicas);
        // A shard that does not report must not lift the quota.
        let floor = previous.get(&keyspace.lineage).filter(|_| !size.complete);
        (
            keyspace.lineage,
            size.bytes.max(floor.copied().unwrap_or(0)),
        )
    };
    Some(limited.into_iter().map(measure).collect())
}

/// Returns a responsive node for each shard that has no replica on this one, preferably in this zone.
fn holders_of_other_shards(
    calls: &CoreClient,
    catalog: &Catalog,
    keyspaces: &[&Keyspace],
) -> BTreeSet<NodeId> {
    let cluster = &calls.cluster;
    let shards = keyspaces
        .iter()
        .flat_map(|keyspace| (0..keyspace.shards).map(|shard| (keyspace.id, ShardId(shard))));
    let groups = shards
        .filter_map(|(keyspace, shard)| catalog.serving_group(keyspace, shard, cluster.local.zone));
    let elsewhere = groups.filter(|group| {
        catalog
            .data_nodes(group)
            .all(|node| node != cluster.local.id)
    });

    let is_remote = |node: &NodeId| {
        catalog
            .nodes
            .get(node)
            .is_none_or(|record| record.zone != cluster.local.zone)
    };
    let nearest = |group| {
        catalog
            .data_nodes(group)
            .filter(|node| calls.links.is_responsive(*node))
            .min_by_key(is_remote)
    };
    elsewhere.filter_map(nearest).collect()
}

async fn fetch_sizes(calls: &CoreClient, node: NodeId) -> Option<Vec<ReplicaSize>> {
    let rpc = |mut peer: PeerRpcClient| async move {
        peer.replica_sizes(ReplicaSizesRequest::default()).await
    };
    let time_limit = USAGE_REPORT_TIMEOUT + calls.cluster.round_trips.longest();
    Some(
        timeout(time_limit, calls.links.call_peer(node, rpc))
            .await
            .ok()??
            .replicas,
    )
}

/// Names the keyspaces with the most data and backlog on this node, or none if it has enough disk space.
async fn name_largest(calls: &CoreClient, engine: &Arc<dyn Engine>) -> Option<String> {
    let catalog = calls.cluster.catalog();
    if calls.status.disk_space.condition() == NodeCondition::Healthy {
        return Some(String::new());
    }

    // A core that waits for disk space may not respond. The engine's estimate then covers every keyspace.
    let groups = calls.group_statuses(USAGE_REPORT_TIMEOUT).await;
    let mut bytes: BTreeMap<KeyspaceId, u64> = BTreeMap::new();
    for status in groups.iter().flatten() {
        *bytes.entry(status.group.keyspace).or_default() +=
            status.counts.live_bytes + status.outbox_bytes;
    }

    // Mirrors, and shards at an older feature level, do not count their bytes.
    let is_uncounted = |keyspace: &&Keyspace| {
        let mut own = groups
            .iter()
            .flatten()
            .filter(|status| status.group.keyspace == keyspace.id);
        groups.is_none()
            || keyspace.policy.mode == Mode::Snapshot
            || own.any(|status| !status.counts.is_size_complete)
    };
    let keyspaces: Vec<u32> = catalog
        .open_keyspaces()
        .filter(is_uncounted)
        .map(|keyspace| keyspace.id.0)
        .collect();
    if !keyspaces.is_empty() {
        let request = SpaceRequest {
            keyspaces: keyspaces.clone(),
        };
        let estimates = space::measure(&calls.status, &calls.metrics, engine, request)
            .await
            .ok()?
            .keyspace_bytes;
        for (id, estimate) in keyspaces.into_iter().zip(estimates) {
            let size = bytes.entry(KeyspaceId(id)).or_default();
            *size = estimate.max(*size);
        }
    }
    Some(describe_largest(
        &catalog,
        &calls.cluster.local.name,
        &bytes,
    ))
}

fn describe_largest(catalog: &Catalog, node: &str, bytes: &BTreeMap<KeyspaceId, u64>) -> String {
    let sized = catalog
        .open_keyspaces()
        .filter_map(|keyspace| Some((*bytes.get(&keyspace.id)?, &keyspace.name)));
    let mut sized: Vec<_> = sized.filter(|(bytes, _)| *bytes > 0).collect();
    if sized.is_empty() {
        return String::new();
    }

    sized.sort_unstable();
    let largest = sized.iter().rev().take(LARGEST_COUNT);
    let names: Vec<String> = largest
        .map(|(bytes, name)| format!("{name} ({})", format_bytes(*bytes)))
        .collect();
    format!("Largest keyspaces on node {node}: {}.", names.join(", "))
}
