//! Measures the latency of `sync` writes and linearizable reads from every zone.

use meridian_core::api::request::{ReadLevel, Request};
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::config::InjectedBugs;

use super::requests::{KeyspaceSpec, benchmark_delay_ms, check, get, put};
use crate::scenario::Topology;
use crate::wan_cluster::WanCluster;

/// Time for which all zones write before the measurement, so that the leader can move.
const WARM_UP_MS: u64 = 15_000;

/// Pause after each measured request, in which all replicas apply it.
const PAUSE_MS: u64 = 200;

/// The latencies through the slowest node of each zone.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ZoneLatencies {
    /// The latency of a put.
    pub put_ms: Vec<u64>,
    /// The latency of a linearizable get.
    pub get_ms: Vec<u64>,
}

/// Measures a keyspace without a home zone, while every zone reads and writes.
pub fn measure(topology: Topology, leases: ReadLeases) -> Result<ZoneLatencies, String> {
    let mut cluster = WanCluster::new(topology, benchmark_delay_ms, InjectedBugs::default());
    let keyspace = KeyspaceSpec {
        home: None,
        leases,
        ..KeyspaceSpec::SYNC
    }
    .create(&mut cluster, "orders")?;
    let read = get(keyspace, "key", ReadLevel::Linearizable);
    for _ in 0..WARM_UP_MS / PAUSE_MS {
        for node in 0..topology.nodes() {
            let write = put(&mut cluster, keyspace, "key", "value");
            cluster.submit(node, Request::from(write));
        }
        cluster.run(PAUSE_MS);
    }
    // The first read of each replica requests its lease.
    for node in 0..topology.nodes() {
        time_request(&mut cluster, node, read.clone())?;
    }
    let mut latencies = ZoneLatencies::default();
    for zone in 0..usize::from(topology.zones) {
        let (mut put_ms, mut get_ms) = (0, 0);
        for node in topology.nodes_of(zone) {
            let write = Request::from(put(&mut cluster, keyspace, "key", "value"));
            put_ms = put_ms.max(time_request(&mut cluster, node, write)?);
            get_ms = get_ms.max(time_request(&mut cluster, node, read.clone())?);
        }
        latencies.put_ms.push(put_ms);
        latencies.get_ms.push(get_ms);
    }
    check(&cluster).map(|()| latencies)
}

fn time_request(cluster: &mut WanCluster, node: usize, request: Request) -> Result<u64, String> {
    let started_ms = cluster.now_ms;
    cluster
        .call(node, request)
        .map_err(|error| format!("a request to n{} failed: {error}", node + 1))?;
    let elapsed_ms = cluster.now_ms - started_ms;
    cluster.run(PAUSE_MS);
    Ok(elapsed_ms)
}
