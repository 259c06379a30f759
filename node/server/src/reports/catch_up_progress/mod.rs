//! Measures how fast the members, zones and mirrors catch up with the groups that this node leads, for
//! the status report and the metrics.

mod tracker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::api::catch_up::{CatchUp, CatchUpTarget};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{GroupId, KeyspaceId};
use meridian_proto::admin::v1 as pb;
use meridian_storage::Engine;
use tokio::sync::watch;

use crate::core_client::{CoreClient, millis};
use crate::support::task::{AbortOnDrop, read_blocking};
use tracker::{Progress, ProgressTracker};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// The latest progress of each catch-up.
pub type CatchUpReports = watch::Sender<Vec<pb::CatchUp>>;

/// Starts the task that publishes the progress. It runs until the returned handle is dropped.
pub fn spawn(
    calls: &Arc<CoreClient>,
    engine: &Arc<dyn Engine>,
    latest: CatchUpReports,
) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(poll(
        Arc::clone(calls),
        Arc::clone(engine),
        latest,
    )))
}

async fn poll(calls: Arc<CoreClient>, engine: Arc<dyn Engine>, latest: CatchUpReports) {
    let (mut tracker, started) = (ProgressTracker::default(), Instant::now());
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        // A core that does not respond is reported as such.
        let Some(groups) = calls.recent_group_statuses(SAMPLE_INTERVAL).await else {
            continue;
        };
        let catch_ups = groups.iter().flat_map(|status| {
            let catch_ups = status.backlogs.catch_ups.iter().cloned();
            catch_ups.map(move |catch_up| (status.group, catch_up))
        });
        let catch_ups: Vec<_> = catch_ups.collect();

        let now_ms = millis(started.elapsed());
        tracker.record(now_ms, &catch_ups);
        if tracker.needs_estimates(now_ms) {
            estimate_copies(&mut tracker, &engine, &catch_ups, now_ms).await;
        }

        let catalog = calls.cluster.catalog();
        let reports = tracker
            .reports()
            .filter_map(|progress| to_wire(&catalog, &progress));
        latest.send_replace(reports.collect());
    }
}

/// Estimates the sizes of the ranges that remain to be copied.
async fn estimate_copies(
    tracker: &mut ProgressTracker,
    engine: &Arc<dyn Engine>,
    catch_ups: &[(GroupId, CatchUp)],
    now_ms: u64,
) {
    let ranges = catch_ups
        .iter()
        .flat_map(|(_, catch_up)| catch_up.copy.remaining.clone());
    let (ranges, engine): (Vec<_>, _) = (ranges.collect(), Arc::clone(engine));
    let mut sizes = match read_blocking(move || engine.estimate_bytes(&ranges)).await {
        Ok(sizes) => sizes.into_iter(),
        Err(error) => return tracing::warn!(%error, "cannot estimate the size of a catch-up"),
    };

    for (group, catch_up) in catch_ups {
        let bytes = sizes.by_ref().take(catch_up.copy.remaining.len()).sum();
        tracker.record_estimate(now_ms, *group, catch_up.target, bytes);
    }
}

/// Returns `None` if the keyspace or the receiver has been removed.
fn to_wire(catalog: &Catalog, progress: &Progress) -> Option<pb::CatchUp> {
    let keyspace = if progress.keyspace == KeyspaceId::CONTROL {
        String::new()
    } else {
        catalog.keyspaces.get(&progress.keyspace)?.name.clone()
    };
    let (zone, node) = match progress.target {
        CatchUpTarget::Node(node) => {
            let record = catalog.nodes.get(&node)?;
            (record.zone, record.name.clone())
        }
        CatchUpTarget::Zone(zone) => (zone, String::new()),
    };

    Some(pb::CatchUp {
        keyspace,
        zone: catalog.zones.get(&zone)?.clone(),
        node,
        method: progress.method.name().to_owned(),
        shards: progress.shards,
        remaining_bytes: progress.remaining_bytes,
        gain_bytes_per_s: progress.gain_bytes_per_s,
        eta_ms: progress.eta_ms(),
        not_gaining: progress.is_not_gaining,
    })
}
