//! Reports to the control group whether this node is so busy that the leaders in its zone should be spread.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::load_judge::{LoadJudge, LoadSample};
use meridian_core::api::request::ControlRequest;
use meridian_core::catalog::leader_layout::LeaderChange;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::cpu_load::CpuReading;
use crate::access::Authorized;
use crate::core_client::{CoreClient, control_call, millis};
use crate::support::log_limiter::LogLimiter;
use crate::support::task::AbortOnDrop;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the task, which runs until the returned handle is dropped.
pub fn spawn(calls: &Arc<CoreClient>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(watch(Arc::clone(calls))))
}

async fn watch(calls: Arc<CoreClient>) {
    let io_threads = Handle::current().metrics().num_workers() as u64;
    let (mut judge, mut previous) = (LoadJudge::default(), None);
    let log_limiter = LogLimiter::default();
    loop {
        let result = match CpuReading::now(io_threads) {
            Ok(reading) => match previous.replace(reading).zip(previous.as_ref()) {
                Some((earlier, reading)) => report(&calls, &mut judge, &earlier, reading).await,
                None => Ok(()),
            },
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = result
            && let Some(suppressed) = log_limiter.allow()
        {
            tracing::warn!(
                error,
                suppressed,
                "cannot report this node's CPU load, so leaders do not adapt to it"
            );
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Judges the load between two readings, and corrects the catalog if it disagrees.
async fn report(
    calls: &CoreClient,
    judge: &mut LoadJudge,
    earlier: &CpuReading,
    reading: &CpuReading,
) -> Result<(), String> {
    let (catalog, local) = (calls.cluster.catalog(), &calls.cluster.local);
    let sample = LoadSample {
        elapsed_ms: millis(reading.at - earlier.at),
        percent: reading.percent_since(earlier),
        is_reported: catalog.busy_nodes.contains(&local.id),
        is_zone_busy: catalog.has_busy_node(local.zone),
    };
    let is_busy = judge.observe(sample);
    tracing::debug!(sample.percent, is_busy, "measured the CPU load");

    let has_choice = catalog.live_nodes(local.zone).nth(1).is_some();
    if is_busy == sample.is_reported || !has_choice {
        return Ok(());
    }

    let change = LeaderChange::Load {
        node: local.id,
        is_busy,
    };
    let call = control_call(ControlRequest::Leaders(change), Authorized::internal());
    calls
        .call(call, REPORT_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    if is_busy {
        tracing::info!(
            sample.percent,
            "this node is busy, so the leaders in its zone are spread"
        );
    } else {
        tracing::info!(
            "this node is no longer busy; once no node is, the leaders in its zone gather"
        );
    }
    Ok(())
}
