//! The task that starts a rebuild when one is needed and permitted, and that ends it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::catalog::Catalog;
use meridian_core::scrub::rebuild_policy::{RebuildCause, check_complete, sole_groups};
use meridian_storage::Engine;
use tokio::time::sleep;

use super::{handover, permit, value_repair};
use crate::convert::cluster_file::{format_cluster_file, join_response};
use crate::core_client::CoreClient;
use crate::support::task::AbortOnDrop;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long damage must be known before it causes a rebuild. In that time an overwrite or a Raft
/// snapshot may repair it, and other nodes may find that they are damaged too.
const DAMAGE_DELAY: Duration = Duration::from_secs(10);

/// How long a transient obstacle may block a rebuild before the node repairs its values in place. A
/// restart or an election ends sooner. A node with one of only two copies tries that repair for this
/// long before it is rebuilt.
const VALUE_REPAIR_DELAY: Duration = Duration::from_mins(1);

/// Starts the task. Without `is_automatic`, only an operator starts a rebuild.
pub fn spawn(is_automatic: bool, calls: &Arc<CoreClient>, engine: &Arc<dyn Engine>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(poll(
        is_automatic,
        Arc::clone(calls),
        Arc::clone(engine),
    )))
}

async fn poll(is_automatic: bool, calls: Arc<CoreClient>, engine: Arc<dyn Engine>) {
    let mut damaged_since = None;
    let state = &calls.status.rebuild;
    loop {
        sleep(POLL_INTERVAL).await;
        if let Some(detail) = engine.table_damage() {
            state.record_damage(&detail, false);
        }
        if state.has_damage() {
            calls.publish_condition();
        }
        if state.is_refilling() {
            finish_if_complete(&calls).await;
            continue;
        }
        // A grant from before a restart blocks all other rebuilds until it is used.
        let has_grant = calls.cluster.catalog().rebuilding_node() == Some(calls.cluster.local.id);
        if has_grant {
            state.request();
        }
        let cause = state.cause(calls.status.store.damaged_records() > 0);
        damaged_since = cause.map(|_| damaged_since.unwrap_or_else(Instant::now));
        let is_overdue = damaged_since.is_some_and(|since| since.elapsed() >= VALUE_REPAIR_DELAY);
        let obstacle = match cause.map(|cause| cause.when_overdue(is_overdue)) {
            None => String::new(),
            Some(cause) if cause != RebuildCause::Operator && !is_automatic => {
                format!(
                    "scrub.rebuild is off; to start a rebuild: kv node rebuild {}",
                    calls.cluster.local.name
                )
            }
            Some(RebuildCause::Damage)
                if damaged_since.is_some_and(|since| since.elapsed() < DAMAGE_DELAY) =>
            {
                String::new()
            }
            Some(cause) => match permit::check(&calls, calls.cluster.local.id, cause).await {
                Ok(catalog) => match start(&calls, &engine, cause, &catalog).await {
                    Ok(()) => return state.restart.notify_one(),
                    Err(obstacle) => obstacle,
                },
                Err(obstacle) => {
                    if obstacle.calls_for_value_repair(is_overdue)
                        && let Err(error) = value_repair::repair_values(&calls, &engine).await
                    {
                        format!(
                            "{obstacle}, and the damaged values cannot be repaired in place: {error}"
                        )
                    } else {
                        obstacle.to_string()
                    }
                }
            },
        };
        state.set_obstacle(obstacle);
    }
}

/// Starts a rebuild whose conditions hold as of `catalog`. On success the process must restart.
async fn start(
    calls: &CoreClient,
    engine: &Arc<dyn Engine>,
    cause: RebuildCause,
    catalog: &Catalog,
) -> Result<(), String> {
    let files = &calls.status.rebuild.files;
    let sole = sole_groups(catalog, calls.cluster.local.id);
    files.check_space()?;
    handover::check_lag(calls, &sole).await?;
    permit::request_grant(calls, calls.cluster.local.id, catalog).await?;
    tracing::warn!(?cause, "rebuilding this node from its peers");
    let is_handed_over = handover::run(calls, engine, &sole).await;
    // A group that was created or moved during the handover has not been checked.
    let latest = calls.cluster.catalog();
    if !is_handed_over || sole_groups(&latest, calls.cluster.local.id) != sole {
        tracing::error!(
            "the rebuild is postponed, because other nodes may not have all of this node's writes"
        );
    } else if let Err(error) = files.schedule(&format_cluster_file(&join_response(
        &calls.cluster.name,
        &latest,
    ))) {
        tracing::error!(%error, "the rebuild is postponed, because it cannot be recorded in the data directory");
    }
    Ok(())
}

async fn finish_if_complete(calls: &CoreClient) {
    let catalog = calls.cluster.catalog();
    if !calls.status.is_member()
        || check_complete(&catalog, None, &permit::collect_reports(calls).await).is_err()
    {
        return;
    }
    let files = calls.status.rebuild.files.clone();
    let finished = tokio::task::spawn_blocking(move || files.finish()).await;
    match finished.map_err(std::io::Error::other).flatten() {
        Ok(()) => {
            tracing::info!("the rebuild is complete, and the old store was deleted");
            calls.status.rebuild.end_refill();
            calls.status.rebuild.set_obstacle(String::new());
        }
        Err(error) => calls
            .status
            .rebuild
            .set_obstacle(format!("cannot delete the old store: {error}")),
    }
}
