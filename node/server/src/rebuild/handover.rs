//! Prepares a running node for discarding its store: transfers its leaderships, and waits until other
//! zones have the writes of the shards whose only replica in this zone is here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::api::request::ZoneLag;
use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use meridian_core::ids::GroupId;
use meridian_core::scrub::rebuild_policy::is_handed_over;
use meridian_storage::Engine;
use tokio::time::sleep;

use crate::core_client::CoreClient;

/// The pause between checks. It also lets writes that were queued before the stop reach the store.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum time for which the node stops serving while it waits for another zone.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum wait for leadership transfers. Any remaining groups hold an election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The replication lag below which a handover is expected to succeed.
const LAG_MS_MAX: u64 = 5_000;

async fn lags(calls: &CoreClient, group: GroupId) -> Vec<ZoneLag> {
    let lags = calls
        .shard_lag(vec![(group.keyspace, group.shard)], TRANSFER_TIMEOUT)
        .await;
    lags.into_iter().map(|(_, lag)| lag).collect()
}

/// Checks that another zone is close enough behind each of the `sole` groups to justify a stop.
pub(super) async fn check_lag(calls: &CoreClient, sole: &[GroupId]) -> Result<(), String> {
    for group in sole {
        if !lags(calls, *group)
            .await
            .iter()
            .any(|lag| lag.lag_ms < LAG_MS_MAX)
        {
            return Err("no other zone has this node's recent writes; see kv lag, and overwrite any damaged keys".to_owned());
        }
    }
    Ok(())
}

/// Hands over this node's work. Returns whether the store may be discarded. The node must restart in
/// either case, because it may have stopped serving.
pub(super) async fn run(calls: &CoreClient, engine: &Arc<dyn Engine>, sole: &[GroupId]) -> bool {
    let started = Instant::now();
    calls.status.rebuild.request();
    calls.publish_condition();
    let leads_shared_group = || {
        let mut leaders = calls.cluster.leaders().into_iter();
        leaders
            .any(|(group, leader)| leader.node == calls.cluster.local.id && !sole.contains(&group))
    };
    while leads_shared_group() && started.elapsed() < TRANSFER_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    if sole.is_empty() {
        return true;
    }
    calls.cores.stop_serving(StoreRejection::Rebuilding);
    while started.elapsed() < HANDOVER_TIMEOUT {
        // Core 0 publishes the rejection after it has queued it for the other cores, so the queries
        // below reach each core after it.
        let has_stopped = matches!(
            *calls.status.store.watch_validity().borrow(),
            StoreValidity::Rejected(_)
        );
        sleep(POLL_INTERVAL).await;
        if has_stopped && is_complete(calls, engine, sole).await {
            return true;
        }
    }
    false
}

async fn is_complete(calls: &CoreClient, engine: &Arc<dyn Engine>, sole: &[GroupId]) -> bool {
    let Ok(view) = engine.view() else {
        return false;
    };
    for group in sole {
        let lags = lags(calls, *group).await;
        let is_done = is_handed_over(&*view, *group, &lags);
        if !is_done
            .inspect_err(
                |error| tracing::warn!(%group, %error, "cannot check for open transactions"),
            )
            .unwrap_or(false)
        {
            return false;
        }
    }
    true
}
