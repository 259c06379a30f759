//! Tests of `kv backup` and `kv restore` against a mock node. Both a backup and a restore must
//! either complete or have no effect.

mod buckets;
mod damaged;
mod missing;
mod newest;
mod places;
mod server;

use std::path::{Path, PathBuf};
use std::process::Output;

use meridian_client::proto::kv::v1 as kv;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::Node;

struct Bench {
    node: Node,
    folder: TempDir,
}

impl Bench {
    async fn new() -> Self {
        Self {
            node: Node::start().await,
            folder: tempfile::tempdir().unwrap(),
        }
    }

    /// Runs `kv` with the space-separated arguments in `line`, and asserts that it exits with
    /// `code`.
    async fn kv(&self, code: i32, line: &str) -> Output {
        let words: Vec<_> = line.split(' ').collect();
        let output = self.node.kv(self.folder.path(), &words).await;
        let told = told(&output);
        assert_eq!(output.status.code(), Some(code), "{line}: {told}");
        output
    }

    /// Returns the versions in the restored keyspace `name`, formatted as `key=value`.
    fn restored(&self, name: &str) -> Vec<String> {
        let kept = self.node.kept.lock().unwrap();
        let keys = kept.backups.restored.get(name).unwrap().iter();
        let pairs = keys.flat_map(|(key, versions)| {
            versions.iter().map(|version| {
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                format!("{}={}", text(key), text(&version.value))
            })
        });
        pairs.collect()
    }

    /// Returns the files in the destination `b` whose paths contain `pattern`.
    fn files(&self, part: &str) -> Vec<PathBuf> {
        let mut found = Vec::new();
        walk(&self.folder.path().join("b"), &mut found);
        found.retain(|file| file.to_str().unwrap().contains(part));
        found
    }
}

fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            walk(&path, found);
        } else {
            found.push(path);
        }
    }
}

fn told(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test]
async fn the_second_backup_has_what_has_changed_and_each_is_restored_by_itself() {
    let bench = Bench::new().await;
    for pair in ["a 1", "b 1", "c 1", "d 1"] {
        bench.kv(0, &format!("put {pair}")).await;
    }
    let first = json(&bench.kv(0, "backup create b --json").await);
    bench.kv(0, "put b 2").await;
    bench.kv(0, "delete c").await;
    bench.node.kept.lock().unwrap().backups.told = 0;
    let second = json(&bench.kv(0, "backup create b --json").await);
    assert_eq!(bench.node.kept.lock().unwrap().backups.told, 2);
    assert_eq!(
        (
            &second["keyspaces"][0]["keys"],
            &second["keyspaces"][0]["gone"]
        ),
        (&1.into(), &1.into())
    );
    bench.kv(0, "restore b --as new").await;
    assert_eq!(bench.restored("new"), ["a=1", "b=2", "d=1"]);
    let id = first["id"].as_str().unwrap();
    bench.kv(0, &format!("restore b --as old --at {id}")).await;
    assert_eq!(bench.restored("old"), ["a=1", "b=1", "c=1", "d=1"]);
    bench.kv(0, "backup verify b").await;
    bench.kv(0, "backup prune b --keep 1").await;
    assert_eq!(bench.files("manifest.json").len(), 1);
    bench.kv(0, "restore b --as after").await;
    assert_eq!(bench.restored("after"), ["a=1", "b=2", "d=1"]);
}

#[tokio::test]
async fn of_a_cluster_that_is_being_upgraded_no_reader_sees_what_has_lost() {
    let bench = Bench::new().await;
    let sibling = |value: &'static str, written_at_ms| kv::Sibling {
        value: value.into(),
        written_at_ms,
        ..kv::Sibling::default()
    };
    let both = vec![sibling("new", 7), sibling("old", 5)];
    bench.node.kept.lock().unwrap().keys = [(b"k".to_vec(), both)].into();
    bench.kv(0, "backup create b").await;
    bench.kv(0, "restore b --as all --conflicts newest").await;
    assert_eq!(bench.restored("all"), ["k=old", "k=new"]);
    bench.node.kept.lock().unwrap().backups.is_old = true;
    let done = bench.kv(0, "restore b --as shown --conflicts newest").await;
    assert!(told(&done).contains("skipped 1 older conflicting values"));
    assert_eq!(bench.restored("shown"), ["k=new"]);
    let altered = &bench.node.kept.lock().unwrap().backups.altered;
    assert_eq!(*altered, [("shown".to_owned(), "newest".to_owned())]);
}

#[tokio::test]
async fn a_view_that_is_lost_is_a_base_for_the_next_and_no_part_of_it() {
    let bench = Bench::new().await;
    for pair in ["a 1", "b 1", "c 1", "d 1"] {
        bench.kv(0, &format!("put {pair}")).await;
    }
    bench.node.kept.lock().unwrap().backups.views_lost = 1;
    bench.kv(0, "backup create b").await;
    let kept = bench.node.kept.lock().unwrap().backups.told;
    assert_eq!(kept, 4, "the shard that had come is not read again");
    bench.kv(0, "restore b --as new").await;
    assert_eq!(bench.restored("new").len(), 4);
    bench.node.kept.lock().unwrap().backups.views_lost = usize::MAX;
    let refused = bench.kv(1, "backup create b --full").await;
    assert!(
        told(&refused).contains("the nodes lost the snapshot"),
        "{}",
        told(&refused)
    );
    assert_eq!(bench.files("manifest.json").len(), 1);
    assert!(bench.files("running").is_empty(), "it leaves nothing");
}

#[tokio::test]
async fn versions_that_are_lost_on_their_way_are_sent_again() {
    let bench = Bench::new().await;
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create b").await;
    bench.node.kept.lock().unwrap().backups.writes_lost = 1;
    bench.kv(0, "restore b --as new").await;
    assert_eq!(bench.restored("new"), ["a=1"]);
}

#[tokio::test]
async fn a_damaged_object_is_named_and_what_was_begun_is_given_up() {
    let bench = Bench::new().await;
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create b").await;
    let object = bench.files("default").remove(0);
    let mut bytes = std::fs::read(&object).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&object, bytes).unwrap();
    for line in ["restore b --as new", "backup verify b"] {
        let refused = told(&bench.kv(1, line).await);
        assert!(
            refused.contains("/default/") && refused.contains("bytes"),
            "{refused}"
        );
    }
    let kept = bench.node.kept.lock().unwrap();
    assert_eq!((kept.backups.given_up, kept.backups.restored.len()), (1, 0));
}

#[tokio::test]
async fn a_name_that_is_taken_and_a_cluster_with_keys_are_refused_before_anything_is_written() {
    let bench = Bench::new().await;
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create b").await;
    let refused = told(&bench.kv(1, "restore b --as default").await);
    assert!(refused.contains("kv keyspace delete default"), "{refused}");
    let refused = told(&bench.kv(1, "restore b --all").await);
    assert!(refused.contains("--as NAME"), "{refused}");
    bench.kv(0, "delete a").await;
    bench.kv(0, "restore b --all").await;
    assert_eq!(bench.restored("default"), ["a=1"]);
}
