//! Tests of nodes whose journal or other files are damaged, and of `--salvage`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use crate::cluster::{Cluster, eventually, run_to_exit};

/// The length of each segment of a journal.
type Lengths = BTreeMap<PathBuf, usize>;

async fn journal_lengths(cluster: &Cluster, node: usize) -> Lengths {
    let directory = cluster.nodes[node].data.join("store/journal");
    let list = async || {
        let paths = fs::read_dir(&directory)?.map(|entry| entry.unwrap().path());
        let lengths: Lengths = paths
            .map(|path| (path.clone(), fs::read(path).unwrap().len()))
            .collect();
        let is_in_use = lengths.values().any(|length| *length > 0);
        is_in_use
            .then_some(lengths)
            .ok_or_else(|| std::io::Error::other("the journal is empty"))
    };
    eventually(list).await.unwrap()
}

/// Writes `key` until the node's journal has it, and returns the journal's lengths.
async fn write_into_journal(cluster: &Cluster, node: usize, key: &str) -> Lengths {
    let has_journal = async || {
        cluster.put(node, "filler", "x").await.map_err(drop)?;
        let segments =
            fs::read_dir(cluster.nodes[node].data.join("store/journal")).map_err(drop)?;
        let mut sizes = segments.map(|entry| entry.unwrap().metadata().unwrap().len());
        sizes.any(|size| size > 0).then_some(()).ok_or(())
    };
    eventually(has_journal).await.unwrap();
    cluster.put_until_acknowledged(node, key, "v").await;
    journal_lengths(cluster, node).await
}

/// Kills the node, and zeroes what its journal has written since it had the lengths `before`.
async fn lose_tail(cluster: &mut Cluster, node: usize, before: &Lengths) {
    cluster.kill(node);
    for path in journal_lengths(cluster, node).await.into_keys() {
        let mut bytes = fs::read(&path).unwrap();
        bytes[before.get(&path).copied().unwrap_or(0)..].fill(0);
        fs::write(path, bytes).unwrap();
    }
}

fn salvage(cluster: &mut Cluster, node: usize) {
    let mut command = cluster.command(node);
    command.arg("--salvage");
    cluster.spawn_with(node, command);
}

#[tokio::test]
async fn only_node_reports_a_lost_tail_and_salvages_the_rest() {
    let mut cluster = Cluster::start(&[1], &[]);
    let before = write_into_journal(&cluster, 0, "early").await;
    cluster.put_until_acknowledged(0, "late", "v").await;
    lose_tail(&mut cluster, 0, &before).await;

    let (code, message) = run_to_exit(cluster.command(0));
    assert!(
        code == Some(1) && message.contains("--salvage"),
        "{message}"
    );

    salvage(&mut cluster, 0);
    cluster.wait_ready(0);
    cluster.expect(&[0], "early", &["v"]).await;
    cluster.expect(&[0], "late", &[]).await;
    cluster.put_until_acknowledged(0, "new", "v").await;

    let original = cluster.nodes[0].data.join("store.original.1");
    let report = fs::read_to_string(original.join("SALVAGE.txt")).unwrap();
    assert!(
        report.contains("keyspace default is kept through"),
        "{report}"
    );
    assert!(original.join("journal").exists());
}

#[tokio::test]
async fn salvage_leaves_an_intact_store_alone() {
    let mut cluster = Cluster::start(&[1], &[]);
    cluster.put_until_acknowledged(0, "k", "v").await;
    cluster.kill(0);

    salvage(&mut cluster, 0);
    cluster.wait_ready(0);
    cluster.expect(&[0], "k", &["v"]).await;
    assert!(!cluster.nodes[0].data.join("store.original.1").exists());
}

#[tokio::test]
async fn salvaged_zone_reads_no_overwritten_value_and_gets_its_writes_back() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    let before = write_into_journal(&cluster, 0, "early").await;
    cluster.put_until_acknowledged(0, "late", "v").await;
    cluster.expect(&[1, 2], "late", &["v"]).await;
    lose_tail(&mut cluster, 0, &before).await;

    salvage(&mut cluster, 0);
    cluster.wait_ready(0);
    let first_read = eventually(async || cluster.get(0, "late").await).await;
    assert_eq!(first_read.unwrap(), ["v"]);
    cluster.put_until_acknowledged(0, "new", "v").await;
    cluster.expect(&[1, 2], "new", &["v"]).await;
}

#[tokio::test]
async fn salvaged_voter_does_not_elect_a_leader_that_lacks_its_writes() {
    let mut cluster = Cluster::start(&[3], &[]);
    let before = write_into_journal(&cluster, 1, "early").await;
    cluster.kill(2);
    cluster.put_until_acknowledged(0, "late", "v").await;
    cluster.kill(0);
    lose_tail(&mut cluster, 1, &before).await;

    salvage(&mut cluster, 1);
    cluster.spawn(2);
    cluster.wait_ready(1);
    cluster.wait_ready(2);
    // Each read waits for a leader until its deadline.
    for _ in 0..3 {
        assert!(cluster.get(2, "late").await.is_err());
    }

    cluster.spawn(0);
    cluster.wait_ready(0);
    for node in 0..3 {
        cluster.expect_local(node, "late", &["v"]).await;
    }
}

#[tokio::test]
async fn damaged_file_beside_the_store_is_reported_or_harmless() {
    let mut cluster = Cluster::start(&[1], &[]);
    cluster.put_until_acknowledged(0, "k", "v").await;
    cluster.kill(0);

    for name in ["FORMAT", "node.toml", "TIME", "LOCK"] {
        let path = cluster.nodes[0].data.join(name);
        let intact = fs::read(&path).unwrap_or_default();
        let is_needed = ["FORMAT", "node.toml"].contains(&name);
        for damaged in [vec![0; 8], intact.iter().map(|byte| byte ^ 0x40).collect()] {
            fs::write(&path, damaged).unwrap();
            if is_needed {
                let (code, message) = run_to_exit(cluster.command(0));
                assert!(code == Some(1) && message.contains(name), "{message}");
            } else {
                cluster.spawn(0);
                cluster.wait_ready(0);
                cluster.expect(&[0], "k", &["v"]).await;
                cluster.kill(0);
            }
        }
        fs::write(&path, intact).unwrap();
    }
}
