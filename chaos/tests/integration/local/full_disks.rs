//! Tests full disks with real nodes.
//!
//! Each node runs on a FUSE file system, which needs no root privileges and reports the amount of
//! free space that the test sets.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::time::{Duration, Instant};

use meridian_chaos::processes::lossy_fs::{LossyDisk, unavailable_reason};
use meridian_client::proto::admin::v1::{StatusRequest, StatusResponse};
use meridian_client::{Client, Error, Health, ReadOptions, WriteOptions};
use meridian_cluster::topology::ClusterShape;
use meridian_cluster::{Cluster, ClusterConfig};

use super::{CLUSTER_LOCK, node_binary};

const MIB: u64 = 1 << 20;

/// Free space at which a node rejects puts but accepts deletes, given the default reserve of 256
/// MiB.
const LOW_FREE_BYTES: u64 = 400 * MIB;

/// Free space at which a node rejects all writes, including deletes.
const FULL_FREE_BYTES: u64 = 280 * MIB;

const AMPLE_FREE_BYTES: u64 = 4096 * MIB;

/// The maximum time that the test waits for any condition.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster with one zone of three nodes, each on its own disk.
struct TestCluster {
    cluster: Cluster,
    disks: BTreeMap<String, LossyDisk>,
    client: Client,
}

impl TestCluster {
    async fn start(dir: &Path) -> Self {
        let setting = ClusterConfig {
            shape: ClusterShape {
                zones: 1,
                nodes_per_zone: 3,
            },
            program: Some(node_binary()),
            dir: dir.to_owned(),
            core_threads: 1,
            first_subnet: 40,
        };
        let mut cluster = Cluster::create(&setting).unwrap();
        let mount = |name: String| {
            let disk = LossyDisk::mount(&cluster.data_dir(&name)).unwrap();
            (name, disk)
        };
        let nodes = cluster.topology.nodes().into_iter();
        let disks = nodes.map(|node| mount(node.name)).collect();
        cluster.start_all().await.unwrap();
        let zone = cluster.topology.zones().remove(0);
        let client = cluster.client(&zone, Duration::from_secs(5)).await.unwrap();
        Self {
            cluster,
            disks,
            client,
        }
    }

    fn set_free_space(&self, free_bytes: u64) {
        self.disks
            .values()
            .for_each(|disk| disk.set_free_bytes(free_bytes));
    }

    async fn statuses(&self) -> BTreeMap<String, StatusResponse> {
        let admin = self.client.admin();
        let responses = admin.each_node(|node| async move {
            let status = node.status(StatusRequest {}).await?;
            Ok((node.node, status))
        });
        let responses = responses.await.into_iter();
        responses.map(|(_, response)| response.unwrap()).collect()
    }

    /// Returns, for each node, whether its health check reports that it is serving.
    async fn serving_states(&self) -> Vec<bool> {
        let admin = self.client.admin();
        let responses = admin.each_node(|node| async move { node.health().await });
        let responses = responses.await.into_iter();
        responses
            .map(|(_, health)| health.unwrap() == Health::Serving)
            .collect()
    }

    /// Writes keys in every shard, and returns the first error.
    async fn put_to_all_shards(&self) -> Result<(), Error> {
        for key in 0..50 {
            let options = WriteOptions::default();
            self.client.put(format!("k{key}"), "v", &options).await?;
        }
        Ok(())
    }
}

/// Polls `condition` until it is true. Panics with `description` after `TIMEOUT`.
async fn wait_until<F: Future<Output = bool>>(description: &str, mut condition: impl FnMut() -> F) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < TIMEOUT, "never: {description}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn leader_count(status: &StatusResponse) -> u32 {
    status.keyspaces.iter().map(|keyspace| keyspace.led).sum()
}

async fn check_one_full_disk(cluster: &TestCluster) {
    let statuses = cluster.statuses().await;
    let (full_node, _) = statuses
        .iter()
        .max_by_key(|(_, status)| leader_count(status))
        .unwrap();
    cluster.disks[full_node].set_free_bytes(LOW_FREE_BYTES);
    let started = Instant::now();
    loop {
        // No put may be rejected at any time, because the client's retries find the new leaders.
        cluster.put_to_all_shards().await.unwrap();
        let status = cluster.statuses().await.remove(full_node).unwrap();
        if status.disk == "low" && leader_count(&status) == 0 {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "it leads on: {status:?}");
    }
    cluster.put_to_all_shards().await.unwrap();
    assert_eq!(cluster.serving_states().await, [true; 3]);
}

async fn check_all_disks_full(cluster: &TestCluster) {
    cluster.set_free_space(LOW_FREE_BYTES);
    wait_until("a put is refused", || async {
        let rejection = cluster.put_to_all_shards().await.err();
        rejection.is_some_and(|error| error.reason() == "DISK_FULL")
    })
    .await;
    let options = WriteOptions::default();
    cluster.client.delete("k0", &options).await.unwrap();
    wait_until("health tells", || async {
        cluster.serving_states().await == [false; 3]
    })
    .await;
    for (node, status) in cluster.statuses().await {
        let rejected = status.refused.first().unwrap();
        assert_eq!(
            (rejected.reason.as_str(), rejected.reads),
            ("DISK_FULL", false)
        );
        assert!(
            !status.serving && status.reason.contains("DISK_FULL"),
            "{node}"
        );
    }

    cluster.set_free_space(FULL_FREE_BYTES);
    wait_until("a delete is refused", || async {
        let rejection = cluster.client.delete("k1", &options).await.err();
        rejection.is_some_and(|error| error.reason() == "DISK_FULL")
    })
    .await;
    let read = cluster.client.get("k2", &ReadOptions::default()).await;
    assert_eq!(read.unwrap().siblings.len(), 1);
}

#[test]
fn zone_accepts_puts_with_one_full_disk_and_deletes_with_all_disks_full() {
    if let Some(reason) = unavailable_reason() {
        println!("SKIPPED: no file system of our own can be mounted here: {reason}");
        return;
    }
    let _guard = CLUSTER_LOCK.lock();
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut cluster = TestCluster::start(dir.path()).await;
        check_one_full_disk(&cluster).await;
        check_all_disks_full(&cluster).await;
        cluster.set_free_space(AMPLE_FREE_BYTES);
        wait_until("puts are taken again", || async {
            cluster.put_to_all_shards().await.is_ok()
        })
        .await;
        wait_until("health tells", || async {
            cluster.serving_states().await == [true; 3]
        })
        .await;
        assert!(cluster.cluster.exited_nodes().is_empty());
    });
}
