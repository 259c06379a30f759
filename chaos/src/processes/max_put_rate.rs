//! Measures the maximum put rate of all zones combined, with the network delays in effect. The load
//! is a short closed loop, in which each put starts as soon as the previous one completes.
//!
//! There are two rates. The *acknowledged* rate counts a put when it is acknowledged. The
//! *replicated* rate counts a put only when it is also in every zone. If CPU is scarce, the cluster
//! can temporarily acknowledge puts faster than it replicates them, and the replication backlog
//! grows for as long as that load lasts. A sustained load must therefore be a fraction of the
//! replicated rate, which is the number of puts in the loop divided by the time until all of them
//! are in every zone.

use std::time::{Duration, Instant};

use super::put_load::PutLoad;
use super::replication_backlog;
use super::three_zone_cluster::ThreeZoneCluster;

/// The initial period of the load, which does not count towards the rate of acknowledged puts.
const WARM_UP: Duration = Duration::from_secs(2);
/// The maximum time to wait until all puts are replicated to every zone.
const DRAIN_TIME_MAX: Duration = Duration::from_mins(3);

/// The maximum put rates of a cluster, in puts per second.
#[derive(Clone, Copy, Debug)]
pub(super) struct MaxPutRate {
    /// The rate at which puts were acknowledged while the load ran.
    pub(super) acknowledged: f64,
    /// The rate at which puts were replicated to every zone.
    pub(super) replicated: f64,
}

/// Measures the highest rates at which the cluster acknowledges puts and replicates them to every
/// zone, with `in_flight` concurrent puts.
pub(super) async fn measure_max_rate(
    zones: &ThreeZoneCluster,
    puts: &PutLoad,
    in_flight: usize,
    seconds: u64,
) -> Result<MaxPutRate, String> {
    let start = Instant::now();
    let load = puts.start_closed_loop(in_flight.max(1));
    tokio::time::sleep(WARM_UP).await;
    let window_start = Instant::now();
    tokio::time::sleep(Duration::from_secs(seconds.max(1))).await;
    let window_end = Instant::now();
    let results = load.finish().await?;
    replication_backlog::wait_until_drained(zones, DRAIN_TIME_MAX).await?;
    let total_seconds = start.elapsed().as_secs_f64();
    let acked = results.acked_between(window_start, window_end).len();
    if acked == 0 {
        return Err(format!("no put was acknowledged: {:?}", results.errors));
    }
    Ok(MaxPutRate {
        acknowledged: acked as f64
            / window_end
                .saturating_duration_since(window_start)
                .as_secs_f64(),
        replicated: results.acked.len() as f64 / total_seconds,
    })
}
