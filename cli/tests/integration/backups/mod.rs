//! Tests of `kv backup` and `kv restore` against a mock node. Both a backup and a restore must
//! either complete or have no effect.

mod buckets;
mod clusters;
mod damaged;
mod destinations;
mod encryption;
mod ordering;
mod partial;
mod point_in_time;
mod s3_server;
mod sorted_stream;
mod truthful_results;
mod workload_identity;

use std::path::{Path, PathBuf};
use std::process::Output;

use meridian_client::proto::kv::v1 as kv;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::MockNode;

struct Fixture {
    node: MockNode,
    dir: TempDir,
}

impl Fixture {
    async fn new() -> Self {
        Self {
            node: MockNode::start().await,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Runs `kv` with the space-separated arguments in `line`, and asserts that it exits with
    /// `code`.
    async fn kv(&self, code: i32, line: &str) -> Output {
        let args: Vec<_> = line.split(' ').collect();
        let output = self.node.kv(self.dir.path(), &args).await;
        let stderr = stderr_text(&output);
        assert_eq!(output.status.code(), Some(code), "{line}: {stderr}");
        output
    }

    /// Returns the versions in the restored keyspace `name`, formatted as `key=value`.
    fn restored(&self, name: &str) -> Vec<String> {
        let state = self.node.state.lock().unwrap();
        let keys = state.backups.restored.get(name).unwrap().iter();
        let pairs = keys.flat_map(|(key, versions)| {
            versions.iter().map(|version| {
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                format!("{}={}", text(key), text(&version.value))
            })
        });
        pairs.collect()
    }

    /// Returns the files in the tests' backup directory, `b`, whose paths contain `pattern`.
    fn files(&self, pattern: &str) -> Vec<PathBuf> {
        let mut found = Vec::new();
        collect_files(&self.dir.path().join("b"), &mut found);
        found.retain(|file| file.to_str().unwrap().contains(pattern));
        found
    }
}

fn collect_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_files(&path, found);
        } else {
            found.push(path);
        }
    }
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test]
async fn second_backup_is_incremental_and_each_backup_can_be_restored() {
    let fixture = Fixture::new().await;
    for pair in ["a 1", "b 1", "c 1", "d 1"] {
        fixture.kv(0, &format!("put {pair}")).await;
    }
    let first = json(&fixture.kv(0, "backup create b --json").await);
    fixture.kv(0, "put b 2").await;
    fixture.kv(0, "delete c").await;
    fixture.node.state.lock().unwrap().backups.entries_sent = 0;
    let second = json(&fixture.kv(0, "backup create b --json").await);
    assert_eq!(fixture.node.state.lock().unwrap().backups.entries_sent, 2);
    assert_eq!(
        (
            &second["keyspaces"][0]["keys"],
            &second["keyspaces"][0]["gone"]
        ),
        (&1.into(), &1.into())
    );
    fixture.kv(0, "restore b --as new").await;
    assert_eq!(fixture.restored("new"), ["a=1", "b=2", "d=1"]);
    let id = first["id"].as_str().unwrap();
    fixture
        .kv(0, &format!("restore b --as old --at {id}"))
        .await;
    assert_eq!(fixture.restored("old"), ["a=1", "b=1", "c=1", "d=1"]);
    fixture.kv(0, "backup verify b").await;
    fixture.kv(0, "backup prune b --keep 1").await;
    assert_eq!(fixture.files("manifest.json").len(), 1);
    fixture.kv(0, "restore b --as after").await;
    assert_eq!(fixture.restored("after"), ["a=1", "b=2", "d=1"]);
}

#[tokio::test]
async fn restore_keeps_the_versions_that_lose_to_a_newer_one() {
    let fixture = Fixture::new().await;
    let sibling = |value: &'static str, written_at_ms| kv::Sibling {
        value: value.into(),
        written_at_ms,
        ..kv::Sibling::default()
    };
    let both = vec![sibling("new", 7), sibling("old", 5)];
    fixture.node.state.lock().unwrap().keys = [(b"k".to_vec(), both)].into();
    fixture.kv(0, "backup create b").await;
    fixture.kv(0, "restore b --as all --conflicts newest").await;
    assert_eq!(fixture.restored("all"), ["k=old", "k=new"]);
}

#[tokio::test]
async fn shards_of_a_lost_view_serve_only_as_bases_for_the_next_attempt() {
    let fixture = Fixture::new().await;
    for pair in ["a 1", "b 1", "c 1", "d 1"] {
        fixture.kv(0, &format!("put {pair}")).await;
    }
    fixture.node.state.lock().unwrap().backups.reads_to_fail = 1;
    fixture.kv(0, "backup create b").await;
    let entries_sent = fixture.node.state.lock().unwrap().backups.entries_sent;
    assert_eq!(entries_sent, 4, "the shard that had come is not read again");
    fixture.kv(0, "restore b --as new").await;
    assert_eq!(fixture.restored("new").len(), 4);
    fixture.node.state.lock().unwrap().backups.reads_to_fail = usize::MAX;
    let rejected = fixture.kv(1, "backup create b --full").await;
    assert!(
        stderr_text(&rejected).contains("the nodes lost the snapshot"),
        "{}",
        stderr_text(&rejected)
    );
    assert_eq!(fixture.files("manifest.json").len(), 1);
    assert!(fixture.files("running").is_empty(), "it leaves nothing");
}

#[tokio::test]
async fn versions_lost_in_transit_are_resent() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    fixture.node.state.lock().unwrap().backups.writes_to_drop = 1;
    fixture.kv(0, "restore b --as new").await;
    assert_eq!(fixture.restored("new"), ["a=1"]);
}

#[tokio::test]
async fn damaged_object_is_reported_and_the_restore_is_aborted() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    let object = fixture.files("default").remove(0);
    let mut bytes = std::fs::read(&object).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&object, bytes).unwrap();
    for line in ["restore b --as new", "backup verify b"] {
        let rejected = stderr_text(&fixture.kv(1, line).await);
        assert!(
            rejected.contains("/default/") && rejected.contains("bytes"),
            "{rejected}"
        );
    }
    let state = fixture.node.state.lock().unwrap();
    assert_eq!(
        (state.backups.aborted, state.backups.restored.len()),
        (1, 0)
    );
}

#[tokio::test]
async fn restore_rejects_an_existing_name_or_non_empty_keyspace_before_writing() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    let rejected = stderr_text(&fixture.kv(1, "restore b --as default").await);
    assert!(
        rejected.contains("kv keyspace delete default"),
        "{rejected}"
    );
    let rejected = stderr_text(&fixture.kv(1, "restore b --all").await);
    assert!(rejected.contains("--as NAME"), "{rejected}");
    fixture.kv(0, "delete a").await;
    fixture.kv(0, "restore b --all").await;
    assert_eq!(fixture.restored("default"), ["a=1"]);
}
