//! Tests of a destination that has backups of several clusters.

use serde_json::Value;

use super::{Fixture, json, stderr_text};

/// The labels of the first cluster that the mock simulates, and of its replacement.
const ORIGINAL: &str = "00000000";
const REPLACEMENT: &str = "11111111";

impl Fixture {
    /// Creates two backups, of which the second has `a=2`. Returns the id of that one.
    async fn back_up_twice(&self) -> String {
        self.kv(0, "put a 1").await;
        self.kv(0, "backup create b").await;
        self.kv(0, "put a 2").await;
        let created = json(&self.kv(0, "backup create b --json").await);
        let id = created.get("id").and_then(Value::as_str);
        id.unwrap().to_owned()
    }

    /// Replaces the cluster with an empty one of the same name, whose schedule runs once.
    async fn replace_cluster(&self) {
        {
            let mut state = self.node.state.lock().unwrap();
            state.keys.clear();
            state.backups.changes.clear();
            state.backups.cluster += 1;
        }
        self.kv(0, "backup create b").await;
    }

    /// Changes all manifests to those of a release that recorded no cluster id.
    fn remove_cluster_ids(&self) {
        for file in self.files("manifest.json") {
            let mut manifest: Value =
                serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
            let fields = manifest.as_object_mut().unwrap();
            fields.remove("cluster_id").unwrap();
            std::fs::write(&file, manifest.to_string()).unwrap();
        }
    }
}

#[tokio::test]
async fn operator_must_choose_between_the_clusters_in_a_destination() {
    let fixture = Fixture::new().await;
    let id = fixture.back_up_twice().await;
    fixture.replace_cluster().await;

    for command in [
        "restore b --all",
        "restore b --as new",
        "restore b --as new --at 2999-01-01T00:00:00Z",
        "backup rehearse b",
        "backup show b",
        "backup verify b",
    ] {
        let error = stderr_text(&fixture.kv(2, command).await);
        for expected in ["--cluster", ORIGINAL, REPLACEMENT] {
            assert!(error.contains(expected), "{command}: {error}");
        }
    }
    let listed = String::from_utf8(fixture.kv(0, "backup list b").await.stdout).unwrap();
    assert_eq!(listed.matches(&format!("({ORIGINAL})")).count(), 2);

    fixture.kv(1, "restore b --all --cluster unknown").await;
    let contradiction = format!("restore b --all --at {id} --cluster {REPLACEMENT}");
    fixture.kv(2, &contradiction).await;
    fixture.kv(0, &format!("restore b --as x --at {id}")).await;
    assert_eq!(fixture.restored("x"), ["a=2"]);
    let chosen = format!("restore b --all --cluster {ORIGINAL}");
    fixture.kv(0, &chosen).await;
    assert_eq!(fixture.restored("default"), ["a=2"]);
}

#[tokio::test]
async fn prune_deletes_the_backups_of_one_cluster_only() {
    let fixture = Fixture::new().await;
    fixture.back_up_twice().await;
    fixture.replace_cluster().await;
    fixture.kv(0, "backup create b").await;

    let pruned = json(&fixture.kv(0, "backup prune b --keep 1 --json").await);
    assert_eq!(pruned["left"], 3);
    assert_eq!(pruned["clusters_not_pruned"][0], ORIGINAL);
    let chosen = format!("backup prune b --keep 1 --cluster {ORIGINAL}");
    fixture.kv(0, &chosen).await;
    assert_eq!(fixture.files("manifest.json").len(), 2);

    let delete = |cluster| format!("backup prune b --delete-cluster {cluster}");
    fixture.kv(1, &delete("unknown")).await;
    fixture.kv(0, &delete(REPLACEMENT)).await;
    fixture.kv(1, &delete(ORIGINAL)).await;
    fixture.kv(0, "restore b --all").await;
    assert_eq!(fixture.restored("default"), ["a=2"]);
}

#[tokio::test]
async fn upgraded_cluster_continues_its_backups_from_an_earlier_release() {
    let fixture = Fixture::new().await;
    fixture.back_up_twice().await;
    fixture.remove_cluster_ids();

    let created = json(&fixture.kv(0, "backup create b --json").await);
    assert_eq!(created["keyspaces"][0]["keys"], 0, "it is incremental");
    fixture.kv(0, "backup prune b --keep 1").await;
    assert_eq!(fixture.files("manifest.json").len(), 1);
    fixture.kv(0, "restore b --as new").await;
    assert_eq!(fixture.restored("new"), ["a=2"]);
}

#[tokio::test]
async fn replacement_neither_hides_nor_prunes_backups_from_an_earlier_release() {
    let fixture = Fixture::new().await;
    fixture.back_up_twice().await;
    fixture.remove_cluster_ids();
    fixture.replace_cluster().await;

    fixture.kv(0, "backup prune b --keep 1").await;
    assert_eq!(fixture.files("manifest.json").len(), 3);
    fixture.kv(2, "restore b --all").await;
    fixture.kv(2, "restore b --all --cluster mock").await;
    let chosen = "restore b --all --cluster unidentified-mock";
    fixture.kv(0, chosen).await;
    assert_eq!(fixture.restored("default"), ["a=2"]);
}
