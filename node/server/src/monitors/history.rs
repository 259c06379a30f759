//! Samples this node's metrics for the web console's charts of the last hour. All nodes take their
//! samples at the same times. In between, the task records cluster changes and faults, such as
//! unreachable peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::api::node_condition::NodeCondition;
use meridian_core::ids::KeyspaceId;
use meridian_proto::peer::v1::{Behind, Event, Sample, Traffic};
use meridian_storage::Engine;

use crate::core_client::{CoreClient, millis};
use crate::history::{STEP_MS, traffic};
use crate::memory::resident_bytes;
use crate::reports::peer_status;
use crate::support::task::AbortOnDrop;

const POLL_INTERVAL_MS: u64 = 1_000;

/// The timeout for querying this node's replicas for their status and replication lag.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the task that samples metrics for the web console's charts. It runs until the returned
/// handle is dropped.
pub fn spawn(calls: &Arc<CoreClient>, engine: &Arc<dyn Engine>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(poll(Arc::clone(calls), Arc::clone(engine))))
}

async fn poll(calls: Arc<CoreClient>, engine: Arc<dyn Engine>) {
    let now_ms = || calls.cluster.clock.times().wall_ms;
    let (mut step, mut step_start, mut catalog) =
        (now_ms() / STEP_MS, Instant::now(), calls.cluster.catalog());
    loop {
        tokio::time::sleep(Duration::from_millis(
            POLL_INTERVAL_MS - now_ms() % POLL_INTERVAL_MS,
        ))
        .await;
        let previous = std::mem::replace(&mut catalog, calls.cluster.catalog());
        if previous.revision > 0 && previous.revision != catalog.revision {
            calls
                .history
                .events()
                .record_changes(&previous, &catalog, now_ms());
        }
        for fault in current_faults(&calls, now_ms()) {
            calls.history.events().record(fault);
        }
        if now_ms() / STEP_MS != step {
            let length_ms = millis(std::mem::replace(&mut step_start, Instant::now()).elapsed());
            let (store_bytes, memory_bytes) = (engine.size_bytes().ok(), resident_bytes());
            finish_sample(
                &calls,
                Sample {
                    step,
                    length_ms,
                    store_bytes,
                    memory_bytes,
                    ..Sample::default()
                },
            )
            .await;
            step = now_ms() / STEP_MS;
        }
    }
}

async fn finish_sample(calls: &CoreClient, mut sample: Sample) {
    let mut by_keyspace = calls.history.take_current();
    sample.lag_unknown = add_lag(calls, &mut by_keyspace).await.is_none();
    let (catalog, mut by_lineage) = (calls.cluster.catalog(), BTreeMap::new());
    for (id, part) in by_keyspace {
        let lineage = catalog
            .keyspaces
            .get(&id)
            .map_or(id, |keyspace| keyspace.lineage);
        traffic::add(by_lineage.entry(u64::from(lineage.0)).or_default(), &part);
    }
    calls.history.push_sample(sample, &by_lineage);
}

async fn add_lag(
    calls: &CoreClient,
    by_keyspace: &mut BTreeMap<KeyspaceId, Traffic>,
) -> Option<()> {
    let groups = calls.recent_group_statuses(TIMEOUT).await?;
    // A leader rests only if every running replica and zone has its writes.
    let (catalog, contacts) = (calls.cluster.catalog(), &calls.cluster.reachability);
    let has_absent_node = catalog.nodes.keys().any(|node| {
        *node != calls.cluster.local.id && (contacts.is_overdue(*node) || contacts.is_silent(*node))
    });
    let led = groups
        .iter()
        .filter(|status| status.rested_ms.is_none() || has_absent_node)
        .filter(|status| status.is_leader && status.group.keyspace != KeyspaceId::CONTROL);
    let lags = calls
        .shard_lag(
            led.map(|status| (status.group.keyspace, status.group.shard))
                .collect(),
            TIMEOUT,
        )
        .await;
    for (keyspace, lag) in lags.into_iter().filter(|(_, lag)| lag.entries > 0) {
        let behind = Behind {
            zone: lag.to.0.into(),
            ms: lag.is_reported().then_some(lag.lag_ms),
        };
        traffic::record_lag(by_keyspace.entry(keyspace).or_default(), behind);
    }
    Some(())
}

fn current_faults(calls: &CoreClient, now_ms: u64) -> Vec<Event> {
    let peers = peer_status::peer_statuses(calls, &calls.cluster.catalog());
    let unreachable = peers
        .iter()
        .filter(|peer| peer.silent_ms > 0)
        .filter_map(|peer| {
            let zone_peers = || peers.iter().filter(|other| other.zone == peer.zone);
            // Wait while a peer in the same zone is overdue, because the entire zone may be about
            // to become unreachable.
            let is_settled = !zone_peers().any(|other| other.overdue);
            let zone_silence_ms = zone_peers()
                .map(|other| other.silent_ms)
                .min()
                .filter(|ms| *ms > 0 && peer.zone != calls.cluster.local.zone_name);
            let (name, ms) =
                zone_silence_ms.map_or((&peer.node, peer.silent_ms), |ms| (&peer.zone, ms));
            is_settled.then(|| Event {
                what: format!("{name} is not heard"),
                zone: peer.zone.clone(),
                from_ms: now_ms.saturating_sub(ms),
                to_ms: now_ms,
                subjective: true,
            })
        });
    let disk = matches!(
        calls.status.disk_space.condition(),
        NodeCondition::DiskLow | NodeCondition::DiskFull
    )
    .then(|| Event {
        what: format!("{} has no room for puts", calls.cluster.local.name),
        zone: calls.cluster.local.zone_name.clone(),
        from_ms: now_ms.saturating_sub(POLL_INTERVAL_MS),
        to_ms: now_ms,
        subjective: false,
    });
    unreachable.chain(disk).collect()
}
