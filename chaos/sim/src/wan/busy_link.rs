//! Measures small `sync` writes while an import into another keyspace fills links of 5 Mbit/s.

use meridian_core::api::request::{ReadLevel, Request};
use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use rand::RngCore;

use super::requests::{KeyspaceSpec, benchmark_delay_ms, check, get, put, value_of};
use crate::rng::RngStreams;
use crate::scenario::Topology;
use crate::wan_cluster::WanCluster;

const BITS_PER_S: u64 = 5_000_000;
const IMPORT_KEYS: usize = 16;
const IMPORT_SHARDS: u16 = 5;
const VALUE_BYTES: usize = 500_000;

/// Time after which the experiment stops waiting for the import, which needs 13 s of the links.
const IMPORT_MS_MAX: u64 = 60_000;

/// The result of one run.
#[derive(Debug, Default)]
pub struct BusyLinkResult {
    /// The number of small puts.
    pub puts: u64,
    /// The number of those that failed.
    pub failed: u64,
    /// The latency of the slowest.
    pub slowest_ms: u64,
    /// The number of elections in any group.
    pub elections: u64,
    /// The time until both other zones had the import.
    pub import_ms: u64,
    /// All traffic between zones, as a percentage of one copy of the import for each other zone.
    pub sent_percent: usize,
}

/// Imports into a keyspace of the given mode in the first zone, where one client sends the puts.
pub fn measure(mode: Mode, bugs: InjectedBugs) -> Result<BusyLinkResult, String> {
    let mut cluster = WanCluster::new(Topology::THREE_BY_ONE, benchmark_delay_ms, bugs);
    let orders = KeyspaceSpec::SYNC.create(&mut cluster, "orders")?;
    let home = (mode != Mode::Async).then_some(0);
    let bulk = KeyspaceSpec {
        mode,
        home,
        shards: IMPORT_SHARDS,
        ..KeyspaceSpec::SYNC
    }
    .create(&mut cluster, "bulk")?;
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        cluster
            .script
            .bandwidth
            .limit(from, to, BITS_PER_S, u64::MAX);
    }
    let (started_ms, elections) = (cluster.now_ms, cluster.script.elections);
    cluster.script.traffic.clear();
    let (mut missing, mut rng) = (Vec::new(), RngStreams::new(1).stream("import", 0));
    for key in (0..IMPORT_KEYS).map(|number| number.to_string()) {
        let mut value = vec![0; VALUE_BYTES];
        rng.fill_bytes(&mut value);
        let write = put(&mut cluster, bulk, &key, value);
        cluster.submit(0, Request::from(write));
        missing.extend([1, 2].map(|node| (node, get(bulk, &key, ReadLevel::Eventual))));
    }
    let mut result = BusyLinkResult::default();
    while let Some((node, read)) = missing.last().cloned() {
        result.import_ms = cluster.now_ms - started_ms;
        if result.import_ms > IMPORT_MS_MAX {
            return Err(format!(
                "the import into the {} keyspace was not replicated: {result:?}",
                mode.name()
            ));
        }
        if cluster
            .call(node, read)
            .is_ok_and(|response| value_of(&response).is_some())
        {
            missing.pop();
            continue;
        }
        let (write, sent_ms) = (put(&mut cluster, orders, "key", "value"), cluster.now_ms);
        result.puts += 1;
        result.failed += u64::from(cluster.call(0, Request::from(write)).is_err());
        result.slowest_ms = result.slowest_ms.max(cluster.now_ms - sent_ms);
        cluster.run(10);
    }
    result.elections = cluster.script.elections - elections;
    let sent: usize = cluster
        .script
        .traffic
        .values()
        .map(|traffic| traffic.total_bytes)
        .sum();
    result.sent_percent = 100 * sent / (2 * IMPORT_KEYS * VALUE_BYTES);
    check(&cluster).map(|()| result)
}
