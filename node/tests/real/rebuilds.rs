//! Tests of the scrub, and of rebuilding a node whose store is damaged.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use meridian_core::store::keys::{RecordKind, VersionKey};
use meridian_node_server::datadir::open_store;
use meridian_proto::admin::v1::nodes_client::NodesClient;
use meridian_proto::admin::v1::{NodeRebuildRequest, ScrubRequest, ScrubStatus};
use meridian_storage::{Batch, DiskEngine, Durability, Engine, Read, RocksOptions};
use tonic::transport::Channel;

use crate::cluster::{Cluster, eventually, run_to_exit};

const KEYS: usize = 40;

fn value(key: usize) -> String {
    format!("{key:04}").repeat(500)
}

async fn nodes_api(cluster: &Cluster, node: usize) -> Result<NodesClient<Channel>, String> {
    let address = format!("http://{}:7400", cluster.nodes[node].ip);
    NodesClient::connect(address)
        .await
        .map_err(|error| error.to_string())
}

/// Polls the scrub status of `node` until it matches.
async fn expect_status(
    cluster: &Cluster,
    node: usize,
    matches: impl Fn(&ScrubStatus) -> bool,
) -> ScrubStatus {
    let matched = eventually(async || {
        let status = nodes_api(cluster, node)
            .await?
            .scrub(ScrubRequest { start: false })
            .await;
        let status = status.map_err(|error| error.to_string())?.into_inner();
        if matches(&status) {
            Ok(status)
        } else {
            Err(format!("{status:?}"))
        }
    });
    matched.await.unwrap()
}

async fn scrub(cluster: &Cluster, node: usize) -> ScrubStatus {
    let mut api = nodes_api(cluster, node).await.unwrap();
    api.scrub(ScrubRequest { start: true }).await.unwrap();
    expect_status(cluster, node, |status| status.stage.is_empty()).await
}

async fn request_rebuild(cluster: &Cluster, node: usize) -> Result<(), String> {
    let response = nodes_api(cluster, node)
        .await?
        .rebuild(NodeRebuildRequest {})
        .await;
    response
        .map(drop)
        .map_err(|error| error.message().to_owned())
}

async fn expect_keys(cluster: &Cluster, node: usize) {
    for key in 0..KEYS {
        cluster
            .expect_local(node, &format!("key{key}"), &[&value(key)])
            .await;
    }
}

async fn expect_rebuilt(cluster: &Cluster, node: usize) {
    expect_status(cluster, node, |status| {
        status.rebuilt_ms > 0 && !status.rebuilding
    })
    .await;
    assert!(!cluster.nodes[node].data.join("store.damaged").exists());
    expect_keys(cluster, node).await;
    let status = scrub(cluster, node).await;
    assert!(
        status.store_damage.is_empty() && status.mismatches.is_empty(),
        "{status:?}"
    );
}

/// Starts a cluster with `KEYS` keys, and stops its first node. Returns that node's open store, in which
/// all records are in tables.
async fn start_and_stop_first(zones: &[usize]) -> (Cluster, DiskEngine) {
    let mut cluster = Cluster::start(zones, &[]);
    let journal = cluster.nodes[0].data.join("store/journal/000001.journal");
    let has_frames = async || {
        cluster.put_until_acknowledged(0, "key0", &value(0)).await;
        let file = journal.metadata().map_err(|error| error.to_string())?;
        (file.len() > 0)
            .then_some(())
            .ok_or("the journal is empty".to_owned())
    };
    eventually(has_frames).await.unwrap();

    for key in 0..KEYS {
        cluster
            .put_until_acknowledged(0, &format!("key{key}"), &value(key))
            .await;
    }
    for node in 0..cluster.nodes.len() {
        expect_keys(&cluster, node).await;
    }
    cluster.terminate(0);
    let engine = open_store(&cluster.nodes[0].data, &RocksOptions::default()).unwrap();
    (cluster, engine)
}

/// Returns the table with the versions of the keys, which is the largest one.
fn state_table(data: &Path) -> PathBuf {
    let files = std::fs::read_dir(data.join("store"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    files
        .filter(|path| path.extension().is_some_and(|ext| ext == "sst"))
        .max_by_key(|path| path.metadata().unwrap().len())
        .unwrap()
}

fn overwrite(path: &Path, offset: u64) {
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"damaged!", offset).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn scrub_finds_a_damaged_table_that_is_cached_and_the_node_is_rebuilt() {
    let (mut cluster, store) = start_and_stop_first(&[3]).await;
    drop(store);
    cluster.spawn(0);
    cluster.wait_ready(0);
    expect_keys(&cluster, 0).await;
    let clean = scrub(&cluster, 0).await;
    assert!(
        clean.store_damage.is_empty() && clean.mismatches.is_empty() && clean.shards_skipped == 0,
        "{clean:?}"
    );
    overwrite(&state_table(&cluster.nodes[0].data), 40_000);
    assert!(scrub(&cluster, 0).await.store_damage.contains("checksum"));
    expect_rebuilt(&cluster, 0).await;
}

/// Damages the footer of a table, without which the store cannot be opened.
fn damage_footer(cluster: &Cluster) {
    let table = state_table(&cluster.nodes[0].data);
    overwrite(&table, table.metadata().unwrap().len() - 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_cannot_open_its_store_is_rebuilt_with_the_grant_of_a_peer() {
    let (mut cluster, store) = start_and_stop_first(&[3]).await;
    drop(store);
    damage_footer(&cluster);
    cluster.spawn(0);
    expect_rebuilt(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_store_with_the_only_replicas_of_a_zone_is_kept() {
    let (cluster, store) = start_and_stop_first(&[1, 1, 1]).await;
    drop(store);
    damage_footer(&cluster);
    let (code, log) = run_to_exit(cluster.command(0));
    assert_eq!(code, Some(1));
    assert!(
        log.contains("may have writes that no other zone has"),
        "{log}"
    );
    assert!(state_table(&cluster.nodes[0].data).exists());
}

/// Damages the first frame of the journal, which later frames prove to have been synced.
fn damage_journal(cluster: &Cluster) {
    let segment = cluster.nodes[0].data.join("store/journal/000001.journal");
    overwrite(&segment, 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_damaged_journal_reports_it_and_is_rebuilt() {
    let (mut cluster, store) = start_and_stop_first(&[3]).await;
    drop(store);
    damage_journal(&cluster);
    cluster.spawn(0);
    expect_rebuilt(&cluster, 0).await;
    assert!(cluster.log(0).contains("acknowledged are damaged"));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_node_does_not_start_with_a_damaged_journal() {
    let (cluster, store) = start_and_stop_first(&[1]).await;
    drop(store);
    damage_journal(&cluster);
    let (code, log) = run_to_exit(cluster.command(0));
    assert_eq!(code, Some(1));
    assert!(log.contains("acknowledged are damaged"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_has_silently_lost_a_record_is_outvoted_and_rebuilt_on_request() {
    let (mut cluster, store) = start_and_stop_first(&[3]).await;
    let (kind, mut batch) = (RecordKind::Version.number(), Batch::new());
    let mut delete_first = |key: &[u8], _: &[u8]| {
        assert!(VersionKey::user_key(key).unwrap().starts_with(b"key"));
        batch.delete(key.to_vec());
        std::ops::ControlFlow::Break(())
    };
    store.scan(&[kind], &[kind + 1], &mut delete_first).unwrap();
    store.write(&batch, Durability::Synced).unwrap();
    drop(store);
    cluster.spawn(0);
    cluster.wait_ready(0);
    let own = scrub(&cluster, 0).await.mismatches;
    assert!(
        matches!(&own[..], [mismatch] if mismatch.outvoted),
        "{own:?}"
    );
    let other = scrub(&cluster, 2).await.mismatches;
    assert!(
        matches!(&other[..], [mismatch] if !mismatch.outvoted && mismatch.other_node == "n1"),
        "{other:?}"
    );
    eventually(async || request_rebuild(&cluster, 0).await)
        .await
        .unwrap();
    expect_rebuilt(&cluster, 0).await;
    assert!(scrub(&cluster, 2).await.mismatches.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_node_of_a_zone_hands_over_its_writes_and_is_refilled_from_other_zones() {
    let (mut cluster, store) = start_and_stop_first(&[1, 1, 1]).await;
    drop(store);
    cluster.spawn(0);
    cluster.wait_ready(0);
    cluster.put_until_acknowledged(0, "last", "write").await;
    eventually(async || request_rebuild(&cluster, 0).await)
        .await
        .unwrap();
    expect_rebuilt(&cluster, 0).await;
    cluster.expect_local(0, "last", &["write"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_is_rejected_while_another_node_is_down() {
    let mut cluster = Cluster::start(&[3], &[]);
    cluster.kill(2);
    let error = request_rebuild(&cluster, 0).await.unwrap_err();
    assert!(
        error.contains("cannot be rebuilt now") && error.contains("is unreachable"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_are_all_damaged_in_different_values_repair_each_other() {
    let cluster = Cluster::start(&[3], &[]);
    let large = |key: usize| format!("<{key}>").repeat(100_000);
    for key in 0..3 {
        cluster
            .put_until_acknowledged(0, &format!("key{key}"), &large(key))
            .await;
    }
    for node in 0..3 {
        let (key, value) = (format!("key{node}"), large(node));
        cluster.expect_local(node, &key, &[&value]).await;
        let file = cluster.nodes[node].data.join("store/values/000000.values");
        let stored = std::fs::read(&file).unwrap();
        let mut windows = stored.windows(6);
        let offset = windows.position(|window| window == &value.as_bytes()[..6]);
        overwrite(&file, u64::try_from(offset.unwrap()).unwrap() + 100);
    }
    for node in 0..3 {
        let mut api = nodes_api(&cluster, node).await.unwrap();
        api.scrub(ScrubRequest { start: true }).await.unwrap();
    }
    let is_repaired = eventually(async || {
        let has_repaired = |node| cluster.log(node).contains("repaired a damaged value");
        (0..3)
            .any(has_repaired)
            .then_some(())
            .ok_or("no value was repaired in place")
    });
    is_repaired.await.unwrap();
    for node in 0..3 {
        let is_intact = eventually(async || {
            let mut api = nodes_api(&cluster, node).await?;
            let started = api.scrub(ScrubRequest { start: true }).await;
            started.map_err(|error| error.to_string())?;
            let status = expect_status(&cluster, node, |status| status.stage.is_empty()).await;
            let is_intact = status.damaged_values == 0 && !status.rebuilding;
            is_intact.then_some(()).ok_or(format!("{status:?}"))
        });
        is_intact.await.unwrap();
    }
    for (node, key) in (0..3).flat_map(|node| (0..3).map(move |key| (node, key))) {
        cluster
            .expect_local(node, &format!("key{key}"), &[&large(key)])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_node_of_its_cluster_file_is_rebuilt_through_its_join_peers() {
    let (mut cluster, store) = start_and_stop_first(&[3]).await;
    drop(store);
    damage_footer(&cluster);
    let path = cluster.dir.path().join("cluster.toml");
    let listed = std::fs::read_to_string(&path).unwrap();
    std::fs::write(
        &path,
        listed.split_once("[[node]]\nname = \"n2\"").unwrap().0,
    )
    .unwrap();
    assert!(
        run_to_exit(cluster.command(0))
            .1
            .contains("`join` is not set")
    );

    let mut command = cluster.command(0);
    command.arg(format!("--join={}:7401", cluster.nodes[1].ip));
    cluster.spawn_with(0, command);
    expect_rebuilt(&cluster, 0).await;
}
