//! `kv-chaos scale`: how the traffic between nodes grows with the size of a simulated cluster.
//!
//! The cluster has three zones, and its keyspace has as many shards as a zone has nodes. Sizes are the
//! core's estimates of its messages, without compression or framing.

use meridian_core::Error;
use meridian_core::api::request::Request;
use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;

use crate::scenario::Topology;
use crate::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, put};
use crate::wan_cluster::{WanCluster, ZoneTraffic};

/// The duration of each of the idle and the loaded period, in seconds.
const PERIOD_S: usize = 5;

/// The pause between two writes of one node, in milliseconds.
const WRITE_INTERVAL_MS: usize = 20;

const VALUE_BYTES: usize = 100;

/// The traffic of one cluster, idle and with 50 writes per second through each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScaleCost {
    /// The messages that an idle node sends per second.
    pub idle_messages: usize,
    /// The messages that a node sends per second under load.
    pub loaded_messages: usize,
    /// The bytes that each write adds to the idle traffic of the cluster.
    pub bytes_per_write: usize,
}

/// Returns the traffic since the last call.
fn take_traffic(cluster: &mut WanCluster) -> ZoneTraffic {
    let mut total = ZoneTraffic::default();
    for pair in std::mem::take(&mut cluster.script.traffic).into_values() {
        total.messages += pair.messages;
        total.total_bytes += pair.total_bytes;
    }
    total
}

/// Measures a cluster of three zones with `nodes_per_zone` nodes each.
pub fn measure(nodes_per_zone: u16, mode: Mode) -> Result<ScaleCost, String> {
    let topology = Topology {
        zones: 3,
        nodes_per_zone,
    };
    let mut cluster = WanCluster::new(topology, benchmark_delay_ms, InjectedBugs::default());
    let spec = KeyspaceSpec {
        mode,
        home: None,
        shards: nodes_per_zone,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "data")?;
    take_traffic(&mut cluster);
    cluster.run(PERIOD_S as u64 * 1_000);
    let idle = take_traffic(&mut cluster);
    let mut writes = Vec::new();
    for ms in 0..PERIOD_S * 1_000 {
        for node in (ms % WRITE_INTERVAL_MS..topology.nodes()).step_by(WRITE_INTERVAL_MS) {
            let write = put(
                &mut cluster,
                keyspace,
                &format!("key-{}", writes.len()),
                vec![0; VALUE_BYTES],
            );
            let request = Request::from(write);
            writes.push((cluster.submit(node, request.clone()), node, request));
        }
        cluster.run(1);
    }
    let loaded = take_traffic(&mut cluster);
    for (id, node, request) in &writes {
        let mut response = cluster
            .await_response(*id, 5_000)
            .ok_or("a write got no response")?;
        // The load makes `sync` leaders move, and a client retries a write that meets such a move.
        if response.as_ref().is_err_and(Error::is_retryable) {
            response = cluster.call(*node, request.clone());
        }
        response.map_err(|error| format!("a write failed: {error}"))?;
    }
    check(&cluster)?;
    let node_seconds = topology.nodes() * PERIOD_S;
    Ok(ScaleCost {
        idle_messages: idle.messages / node_seconds,
        loaded_messages: loaded.messages / node_seconds,
        bytes_per_write: loaded.total_bytes.saturating_sub(idle.total_bytes) / writes.len(),
    })
}

/// Measures 9, 27 and 81 nodes, and returns the results as the lines of a Markdown table.
pub fn report() -> Result<Vec<String>, String> {
    let mut lines = vec![
        "| Mode | Nodes | Messages per node and second, idle | Under load | Bytes per write |"
            .to_owned(),
        "|---|--:|--:|--:|--:|".to_owned(),
    ];
    for mode in [Mode::Async, Mode::Sync] {
        for nodes_per_zone in [3, 9, 27] {
            let ScaleCost {
                idle_messages,
                loaded_messages,
                bytes_per_write,
            } = measure(nodes_per_zone, mode)?;
            let (mode, nodes) = (mode.name(), 3 * nodes_per_zone);
            lines.push(format!(
                "| `{mode}` | {nodes} | {idle_messages} | {loaded_messages} | {bytes_per_write} |"
            ));
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_is_sent_to_each_of_the_other_eight_replicas() {
        let cost = measure(3, Mode::Async).unwrap();
        assert!(cost.bytes_per_write > 8 * VALUE_BYTES, "{cost:?}");
        assert!(cost.loaded_messages > cost.idle_messages, "{cost:?}");
    }
}
