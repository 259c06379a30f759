//! Measures the round trip to each other zone once per second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use futures::future::join_all;
use meridian_causal::ZoneId;
use meridian_core::ids::NodeId;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::cluster::ClusterState;
use crate::core_client::CoreClient;
use crate::support::task::AbortOnDrop;

const INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of one measurement. It is far above the supported round trip, so that a longer one is
/// reported with its value.
const TIMEOUT: Duration = Duration::from_secs(4);

/// A node is measured only if its last heartbeat is younger than this.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// Starts the task that measures round trips. It runs until the returned handle is dropped.
pub fn spawn(calls: &Arc<CoreClient>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(poll(Arc::clone(calls))))
}

async fn poll(calls: Arc<CoreClient>) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let links = &calls.links;
        let measure = |(zone, node)| async move {
            let sample = timeout(TIMEOUT, links.measure_round_trip(node)).await;
            Some((zone, sample.ok()??))
        };
        let samples = join_all(choose_peers(&calls.cluster).into_iter().map(measure)).await;

        let catalog = calls.cluster.catalog();
        let samples = samples.into_iter().flatten().collect();
        calls
            .cluster
            .round_trips
            .record(samples, |zone| catalog.zones.contains_key(&zone));
    }
}

/// Chooses a responsive node in each other zone. The choice depends on this node's id, so that no
/// single node serves every measurement.
fn choose_peers(cluster: &ClusterState) -> Vec<(ZoneId, NodeId)> {
    let catalog = cluster.catalog();
    let mut by_zone: BTreeMap<ZoneId, Vec<NodeId>> = BTreeMap::new();
    for (node, age) in cluster.reachability.last_contact_ages() {
        if let Some(record) = catalog.nodes.get(&node)
            && record.zone != cluster.local.zone
            && age < HEARD_WITHIN
        {
            by_zone.entry(record.zone).or_default().push(node);
        }
    }

    let own: usize = cluster.local.id.0.saturating_as();
    let choose =
        |(zone, nodes): (ZoneId, Vec<NodeId>)| Some((zone, *nodes.get(own % nodes.len())?));
    by_zone.into_iter().filter_map(choose).collect()
}
