//! Tests full disks with real nodes.
//!
//! Each node runs on a FUSE file system, which needs no root privileges and reports the amount of
//! free space that the test sets.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use meridian_chaos::processes::cluster::{Cluster, Setting};
use meridian_chaos::processes::lossy::{LossyDisk, unavailable};
use meridian_chaos::processes::plan::Shape;
use meridian_client::proto::admin::v1::{StatusRequest, StatusResponse};
use meridian_client::{Client, Error, Health, ReadOptions, WriteOptions};

use super::{ONE, node};

const MIB: u64 = 1 << 20;

/// Free space at which a node rejects puts but accepts deletes, given the default reserve of 256
/// MiB.
const LOW: u64 = 400 * MIB;

/// Free space at which a node rejects all writes, including deletes.
const FULL: u64 = 280 * MIB;

const ROOMY: u64 = 4096 * MIB;

/// The maximum time that the test waits for any condition.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster with one zone of three nodes, each on its own disk.
struct World {
    cluster: Cluster,
    disks: BTreeMap<String, LossyDisk>,
    client: Client,
}

impl World {
    async fn start(folder: &Path) -> Self {
        let setting = Setting {
            shape: Shape {
                zones: 1,
                nodes_per_zone: 3,
            },
            program: Some(node()),
            folder: folder.to_owned(),
            core_threads: 1,
            first_subnet: 40,
        };
        let mut cluster = Cluster::create(&setting).unwrap();
        let mount = |name: String| {
            let disk = LossyDisk::mount(&cluster.data(&name)).unwrap();
            (name, disk)
        };
        let nodes = cluster.plan.nodes().into_iter();
        let disks = nodes.map(|node| mount(node.name)).collect();
        cluster.start_all().await.unwrap();
        let zone = cluster.plan.zones().remove(0);
        let client = cluster.client(&zone, Duration::from_secs(5)).await.unwrap();
        Self {
            cluster,
            disks,
            client,
        }
    }

    fn leave(&self, free_bytes: u64) {
        self.disks.values().for_each(|disk| disk.leave(free_bytes));
    }

    async fn statuses(&self) -> BTreeMap<String, StatusResponse> {
        let admin = self.client.admin();
        let answers = admin.each_node(|node| async move {
            let status = node.status(StatusRequest {}).await?;
            Ok((node.node, status))
        });
        let answers = answers.await.into_iter();
        answers.map(|(_, answer)| answer.unwrap()).collect()
    }

    /// Returns, for each node, whether its health check reports that it is serving.
    async fn all_serve(&self) -> Vec<bool> {
        let admin = self.client.admin();
        let answers = admin.each_node(|node| async move { node.health().await });
        let answers = answers.await.into_iter();
        answers
            .map(|(_, health)| health.unwrap() == Health::Serving)
            .collect()
    }

    /// Writes keys in every shard, and returns the first error.
    async fn put_everywhere(&self) -> Result<(), Error> {
        for key in 0..50 {
            let options = WriteOptions::default();
            self.client.put(format!("k{key}"), "v", &options).await?;
        }
        Ok(())
    }
}

/// Polls `condition` until it is true. Panics with `description` after `TIMEOUT`.
async fn until<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < TIMEOUT, "never: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn led(status: &StatusResponse) -> u32 {
    status.keyspaces.iter().map(|keyspace| keyspace.led).sum()
}

async fn one_disk_fills(world: &World) {
    let statuses = world.statuses().await;
    let (full, _) = statuses
        .iter()
        .max_by_key(|(_, status)| led(status))
        .unwrap();
    world.disks[full].leave(LOW);
    let begun = Instant::now();
    loop {
        // No put may be rejected at any time, because the client's retries find the new leaders.
        world.put_everywhere().await.unwrap();
        let status = world.statuses().await.remove(full).unwrap();
        if status.disk == "low" && led(&status) == 0 {
            break;
        }
        assert!(begun.elapsed() < TIMEOUT, "it leads on: {status:?}");
    }
    world.put_everywhere().await.unwrap();
    assert_eq!(world.all_serve().await, [true; 3]);
}

async fn all_disks_fill(world: &World) {
    world.leave(LOW);
    until("a put is refused", || async {
        let refusal = world.put_everywhere().await.err();
        refusal.is_some_and(|error| error.reason() == "DISK_FULL")
    })
    .await;
    let options = WriteOptions::default();
    world.client.delete("k0", &options).await.unwrap();
    until("health tells", || async {
        world.all_serve().await == [false; 3]
    })
    .await;
    for (node, status) in world.statuses().await {
        let refused = status.refused.first().unwrap();
        assert_eq!(
            (refused.reason.as_str(), refused.reads),
            ("DISK_FULL", false)
        );
        assert!(
            !status.serving && status.reason.contains("DISK_FULL"),
            "{node}"
        );
    }

    world.leave(FULL);
    until("a delete is refused", || async {
        let refusal = world.client.delete("k1", &options).await.err();
        refusal.is_some_and(|error| error.reason() == "DISK_FULL")
    })
    .await;
    let read = world.client.get("k2", &ReadOptions::default()).await;
    assert_eq!(read.unwrap().siblings.len(), 1);
}

#[test]
fn a_zone_takes_puts_while_one_disk_is_full_and_deletes_while_all_are() {
    if let Some(why) = unavailable() {
        println!("SKIPPED: no file system of our own can be mounted here: {why}");
        return;
    }
    let _one = ONE.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut world = World::start(folder.path()).await;
        one_disk_fills(&world).await;
        all_disks_fill(&world).await;
        world.leave(ROOMY);
        until("puts are taken again", || async {
            world.put_everywhere().await.is_ok()
        })
        .await;
        until("health tells", || async {
            world.all_serve().await == [true; 3]
        })
        .await;
        assert!(world.cluster.ended().is_empty());
    });
}
