//! Tests that no command succeeds for something that it has not done, or silently ignores an option.

use serde_json::Value;

use super::{Fixture, json, stderr_text};

#[tokio::test]
async fn backup_must_contain_the_requested_keyspace() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    let created = json(&fixture.kv(0, "backup create b --json").await);
    let id = created["id"].as_str().unwrap();

    for command in ["rehearse", "verify", "show"] {
        for line in [
            format!("backup {command} b --at {id} -k orders"),
            format!("-k orders backup {command} b"),
        ] {
            let error = stderr_text(&fixture.kv(1, &line).await);
            assert!(error.contains("keyspace orders"), "{line}: {error}");
        }
    }
    fixture.kv(0, "backup verify b -k default").await;
    for (keyspace, is_listed) in [("default", true), ("orders", false)] {
        let listed = fixture.kv(0, &format!("backup list b -k {keyspace}")).await;
        assert_eq!(!listed.stdout.is_empty(), is_listed);
    }
}

#[tokio::test]
async fn option_that_cannot_take_effect_is_rejected_or_reported() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    fixture.kv(0, "delete a").await;

    let pruned = fixture.kv(0, "-k default backup prune b --keep 1").await;
    assert!(stderr_text(&pruned).contains("--keyspace has no effect"));
    fixture
        .kv(2, "-k default backup prune b --delete-cluster c --yes")
        .await;
    let restored = fixture.kv(0, "-k default restore b --all --ack all --max-lag 1s");
    let stderr = stderr_text(&restored.await);
    assert!(stderr.contains("despite --keyspace"), "{stderr}");
    assert!(stderr.contains("--ack has no effect"), "{stderr}");
    assert!(!stderr.contains("--max-lag"), "{stderr}");
}

#[tokio::test]
async fn restore_of_a_cluster_fails_if_it_would_restore_no_key() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "backup create b").await;

    let error = stderr_text(&fixture.kv(1, "restore b --all").await);
    assert!(error.contains("nothing was restored"), "{error}");
    assert_eq!(fixture.node.state.lock().unwrap().backups.aborted, 1);
    for line in ["restore b --as new --json", "restore b --all --allow-empty"] {
        let stderr = stderr_text(&fixture.kv(0, line).await);
        assert!(stderr.contains("no keys were restored"), "{stderr}");
    }
}

#[tokio::test]
async fn writes_that_a_backup_may_lack_are_reported_when_it_is_used() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    let file = fixture.files("manifest.json").remove(0);
    let mut manifest: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    manifest["keyspaces"][0]["zones_not_heard"] = ["far"].into();
    std::fs::write(&file, manifest.to_string()).unwrap();

    for line in ["backup verify b", "restore b --as new"] {
        let stderr = stderr_text(&fixture.kv(0, line).await);
        assert!(stderr.contains("from these zones: far"), "{stderr}");
    }
}

#[tokio::test]
async fn closed_output_does_not_turn_a_partial_backup_into_a_success() {
    let fixture = Fixture::new().await;
    fixture.node.state.lock().unwrap().backups.deleted_keyspace = Some("prices");

    for command in ["create", "verify"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let arguments = ["backup", command, "b"];
        let mut kv = fixture.node.command(fixture.dir.path(), &arguments);
        let status = kv.stdout(writer).spawn().unwrap().wait().await.unwrap();
        assert_eq!(status.code(), Some(1), "{command}");
    }
}
