//! A cluster of real processes with three zones of one node each and configurable network delays.
//! It provides operations to partition zones and to create keyspaces.
//!
//! Messages between nodes are delayed by the sending node. Client requests are never delayed.
//! Measurements and checks are left to the experiments that use this module.
//!
//! Invariant: a call that injects a fault either applies it on every running node, or fails.

use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::kv::v1::read_level::Kind;
use meridian_client::{Admin, Client, Error, NodeAdmin};
use meridian_cluster::topology::ClusterShape;
use meridian_cluster::{Cluster, ClusterConfig};

use super::timed_client::{TimedClient, read_level_of};

/// The pairs of zones, in the order in which their delays are specified: 1-2, 2-3, 1-3.
pub(super) const PAIRS: [(usize, usize); 3] = [(0, 1), (1, 2), (0, 2)];

/// The timeout of one request whose latency is measured. It is longer than any guaranteed response
/// time, so that late responses are observed.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
const CALL_TIME_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of keys that are read to check that a zone serves a keyspace. It is large enough that
/// every shard of a small keyspace has a key.
const PROBE_KEYS: u32 = 32;

/// A running cluster of three zones, with a connection to each zone.
pub(super) struct ThreeZoneCluster {
    pub(super) cluster: Cluster,
    /// The names of the zones.
    pub(super) names: Vec<String>,
    /// For each zone, a client that measures the latency of its requests and never retries them.
    pub(super) timed_clients: Vec<TimedClient>,
    /// The client for administrative calls, which may go to any zone.
    pub(super) client: Client,
    /// The one-way delays between the zones, in the order of `PAIRS`.
    delays: [Duration; 3],
}

pub(super) fn error_text(error: impl ToString) -> String {
    error.to_string()
}

/// Converts the values of `--delays-ms` to an array. Fails unless there are exactly three.
pub(super) fn three_delays(delays_ms: &[u64]) -> Result<[u64; 3], String> {
    <[u64; 3]>::try_from(delays_ms).map_err(|_other| {
        format!(
            "--delays-ms needs three values such as 30,50,70, but got {} value(s)",
            delays_ms.len()
        )
    })
}

/// The options for starting a three-zone cluster: the directory for all its files, and the node
/// settings from the command line.
pub(super) struct ThreeZoneOptions<'a> {
    pub(super) dir: &'a std::path::Path,
    pub(super) program: Option<std::path::PathBuf>,
    pub(super) core_threads: u32,
    pub(super) delays_ms: [u64; 3],
}

impl ThreeZoneCluster {
    /// Starts the nodes, waits until each zone serves requests, and applies the network delays.
    pub(super) async fn start(options: ThreeZoneOptions<'_>) -> Result<Self, String> {
        let shape = ClusterShape {
            zones: 3,
            nodes_per_zone: 1,
        };
        let cluster = Cluster::create(&ClusterConfig::new(
            shape,
            options.program,
            options.dir,
            options.core_threads,
        ))?;
        let mut cluster = cluster.allow_faults();
        cluster.start_all().await?;
        let names = cluster.topology.zones();
        let mut timed_clients = Vec::new();
        for node in cluster.topology.nodes() {
            timed_clients.push(TimedClient::connect(&node.addr(), REQUEST_TIME_MAX).await?);
        }
        let first = names.first().ok_or("the cluster has no zones")?;
        let client = cluster
            .client(first, CALL_TIME_MAX)
            .await
            .map_err(error_text)?;
        let zones = Self {
            cluster,
            names,
            timed_clients,
            client,
            delays: options.delays_ms.map(Duration::from_millis),
        };
        zones.apply_delays().await?;
        Ok(zones)
    }

    pub(super) fn admin(&self) -> Admin {
        self.client.admin()
    }

    /// Returns the number of zones.
    pub(super) const fn count(&self) -> usize {
        self.names.len()
    }

    pub(super) fn timed_client(&self, zone: usize) -> Result<&TimedClient, String> {
        let timed_client = self.timed_clients.get(zone);
        timed_client.ok_or_else(|| format!("the cluster has no zone {}", zone + 1))
    }

    pub(super) fn name(&self, zone: usize) -> Result<String, String> {
        let name = self.names.get(zone).cloned();
        name.ok_or_else(|| format!("the cluster has no zone {}", zone + 1))
    }

    /// Returns the one-way delay between two zones.
    pub(super) fn delay(&self, from: usize, to: usize) -> Duration {
        let index = PAIRS
            .iter()
            .position(|pair| *pair == (from, to) || *pair == (to, from));
        index
            .and_then(|index| self.delays.get(index).copied())
            .unwrap_or_default()
    }

    /// Connects one client per zone for `keyspace`. Each client sends requests only to its own
    /// zone.
    pub(super) async fn clients(&self, keyspace: &str) -> Result<Vec<Client>, String> {
        let mut clients = Vec::new();
        for name in &self.names {
            let client = self.cluster.client(name, CALL_TIME_MAX).await;
            clients.push(client.map_err(error_text)?.keyspace(keyspace));
        }
        Ok(clients)
    }

    /// Sets the network delays between the zones on every node.
    pub(super) async fn apply_delays(&self) -> Result<(), String> {
        for (from, to) in PAIRS {
            let delay_ms = self.delay(from, to).as_millis().saturating_as::<u64>();
            let request = admin::FaultDelayRequest {
                from: self.name(from)?,
                to: self.name(to)?,
                delay_ms,
                one_way: false,
            };
            self.call_every_node(|node| {
                let request = request.clone();
                async move { node.fault_delay(request).await.map(drop) }
            })
            .await?;
        }
        Ok(())
    }

    /// Partitions `zone` from the other zones.
    pub(super) async fn partition(&self, zone: usize) -> Result<(), String> {
        for (from, to) in self.links_of(zone)? {
            self.call_every_node(|node| {
                let (from, to) = (from.clone(), to.clone());
                let block = admin::FaultBlockRequest {
                    from,
                    to,
                    one_way: false,
                };
                async move { node.fault_block(block).await.map(drop) }
            })
            .await?;
        }
        Ok(())
    }

    /// Reconnects `zone` to the other zones after a call of `partition`.
    pub(super) async fn heal(&self, zone: usize) -> Result<(), String> {
        for (from, to) in self.links_of(zone)? {
            self.call_every_node(|node| {
                let heal = admin::FaultHealRequest {
                    from: from.clone(),
                    to: to.clone(),
                };
                async move { node.fault_heal(heal).await.map(drop) }
            })
            .await?;
        }
        Ok(())
    }

    fn links_of(&self, zone: usize) -> Result<Vec<(String, String)>, String> {
        let from = self.name(zone)?;
        let others = self.names.iter().filter(|name| **name != from);
        Ok(others.map(|to| (from.clone(), to.clone())).collect())
    }

    async fn call_every_node<F>(&self, call: impl Fn(NodeAdmin) -> F) -> Result<(), String>
    where
        F: Future<Output = Result<(), Error>>,
    {
        let results = self.admin().each_node(call).await;
        results
            .into_iter()
            .try_for_each(|(_, result)| result.map_err(error_text))
    }

    /// Creates a keyspace, and waits until every zone serves reads for every shard.
    pub(super) async fn create_keyspace(
        &self,
        name: &str,
        shards: u32,
        policy: admin::Policy,
    ) -> Result<(), String> {
        let request = admin::KeyspaceCreateRequest {
            name: name.to_owned(),
            shards,
            policy: Some(policy),
            ..admin::KeyspaceCreateRequest::default()
        };
        let admin = self.admin();
        let created = admin.any_node(|node| {
            let request = request.clone();
            async move { node.keyspace_create(request).await }
        });
        Box::pin(created).await.map_err(error_text)?;
        for zone in 0..self.count() {
            self.wait_until_serving(name, zone).await?;
        }
        Ok(())
    }

    /// Waits until `zone` serves reads for every shard of `keyspace`. The values that it returns
    /// are ignored.
    pub(super) async fn wait_until_serving(
        &self,
        keyspace: &str,
        zone: usize,
    ) -> Result<(), String> {
        let deadline = Instant::now() + CALL_TIME_MAX;
        let timed_client = self.timed_client(zone)?;
        for n in 0..PROBE_KEYS {
            let key = format!("probe-{n}");
            while let (_, Err(error)) = timed_client
                .get(keyspace, &key, read_level_of(Kind::Eventual))
                .await
            {
                if Instant::now() >= deadline {
                    let zone = zone + 1;
                    return Err(format!(
                        "keyspace {keyspace} is unavailable in zone {zone}: {error}"
                    ));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_three_delays_are_accepted() {
        assert_eq!(three_delays(&[30, 50, 70]), Ok([30, 50, 70]));
        assert!(three_delays(&[30, 50]).is_err());
        assert!(three_delays(&[1, 2, 3, 4]).is_err());
    }
}
