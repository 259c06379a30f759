//! Measures `async` replication between seven zones in regions of three, two and two zones.

use meridian_core::api::request::{ControlRequest, Request, WanChange};
use meridian_core::config::InjectedBugs;
use meridian_core::ids::KeyspaceId;

use super::requests::{benchmark_delay_ms, check, put};
use crate::rng::MS;
use crate::scenario::Topology;
use crate::wan_cluster::WanCluster;

/// The number of zones.
pub const ZONES: u16 = 7;
const IN_REGION_DELAY_MS: u64 = 5;
const WRITES: usize = 1_400;
const WRITE_INTERVAL_MS: u64 = 2;
const VALUE_BYTES: usize = 1_000;

/// The result of one run.
#[derive(Debug)]
pub struct RegionsResult {
    /// The bytes of replicated writes between regions, per write.
    pub effect_bytes: usize,
    /// All bytes between regions, per write. They include acknowledgments and heartbeats.
    pub total_bytes: usize,
    /// The median time until a write is in all zones.
    pub median_lag_ms: u64,
    /// The longest time until a write is in all zones.
    pub max_lag_ms: u64,
}

const fn region_of(zone: usize) -> usize {
    zone.saturating_sub(1) / 2
}

fn delay_ms(from: usize, to: usize) -> u64 {
    let (from, to) = (region_of(from), region_of(to));
    if from == to {
        IN_REGION_DELAY_MS
    } else {
        benchmark_delay_ms(from, to)
    }
}

/// Starts the seven zones, and assigns them to their regions if `has_regions` is true.
pub fn start(has_regions: bool) -> Result<WanCluster, String> {
    let topology = Topology {
        zones: ZONES,
        nodes_per_zone: 1,
    };
    let mut cluster = WanCluster::new(topology, delay_ms, InjectedBugs::default());
    for (zone, name) in cluster.catalog().zones.values().enumerate() {
        let region = has_regions.then(|| format!("region-{}", region_of(zone)));
        let change = WanChange::Region {
            zones: vec![name.clone()],
            region,
        };
        cluster
            .call(0, Request::Control(ControlRequest::Wan(change)))
            .map_err(|error| error.to_string())?;
    }
    cluster.run(2_000);
    Ok(cluster)
}

/// Writes to one shard from all zones in rotation.
pub fn measure(has_regions: bool) -> Result<RegionsResult, String> {
    let (mut cluster, zones) = (start(has_regions)?, usize::from(ZONES));
    cluster.script.traffic.clear();
    for number in 0..WRITES {
        let write = put(
            &mut cluster,
            KeyspaceId::DEFAULT,
            &number.to_string(),
            vec![0; VALUE_BYTES],
        );
        cluster
            .call(number % zones, Request::from(write))
            .map_err(|error| error.to_string())?;
        cluster.run(WRITE_INTERVAL_MS);
    }
    cluster.run(500);
    let lags: Option<Vec<u64>> = cluster.script.arrivals.spread_ns(zones).collect();
    let mut lags = lags.ok_or("a write has not reached all zones")?;
    lags.sort_unstable();
    let crossing = || {
        cluster
            .script
            .traffic
            .iter()
            .filter(|((from, to), _)| region_of(*from) != region_of(*to))
    };
    check(&cluster)?;
    Ok(RegionsResult {
        effect_bytes: crossing()
            .map(|(_, traffic)| traffic.effect_bytes)
            .sum::<usize>()
            / WRITES,
        total_bytes: crossing()
            .map(|(_, traffic)| traffic.total_bytes)
            .sum::<usize>()
            / WRITES,
        median_lag_ms: lags.get(WRITES / 2).map_or(0, |ns| ns / MS),
        max_lag_ms: lags.last().map_or(0, |ns| ns / MS),
    })
}
