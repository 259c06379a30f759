//! Tests of partial backups. An unreadable keyspace must not prevent the backup of the others, and
//! no command may treat such a backup as complete.

use super::{Fixture, json, stderr_text};

impl Fixture {
    /// Creates a fixture with one complete backup, and a newer one that is missing a keyspace
    /// because that keyspace was deleted during the backup.
    async fn with_partial_backup() -> Self {
        let fixture = Self::new().await;
        fixture.kv(0, "put a 1").await;
        fixture.kv(0, "backup create b").await;
        fixture.kv(0, "put a 2").await;
        fixture.node.state.lock().unwrap().backups.deleted_keyspace = Some("prices");
        let output = fixture.kv(1, "backup create b --json").await;
        assert!(stderr_text(&output).contains("keyspace prices could not be backed up"));
        let report = json(&output);
        assert_eq!(report.pointer("/missing/0"), Some(&"prices".into()));
        fixture
    }
}

#[tokio::test]
async fn other_keyspaces_are_backed_up_and_the_missing_one_is_always_reported() {
    let fixture = Fixture::with_partial_backup().await;
    fixture.kv(0, "restore b -k default --as new").await;
    assert_eq!(fixture.restored("new"), ["a=2"]);
    let listed = fixture.kv(0, "backup list b").await;
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(listed.contains("default (missing: prices)"), "{listed}");
    let shown = fixture.kv(0, "backup show b").await;
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(shown.contains("prices could not be backed up: "), "{shown}");
    let verified = stderr_text(&fixture.kv(1, "backup verify b").await);
    assert!(verified.contains("is partial"), "{verified}");
    let error = stderr_text(&fixture.kv(2, "restore b --as other").await);
    assert!(error.contains("select one with -k"), "{error}");
}

#[tokio::test]
async fn restore_all_uses_the_newest_complete_backup() {
    let fixture = Fixture::with_partial_backup().await;
    let newest = json(&fixture.kv(1, "backup create b --json").await);
    fixture.node.state.lock().unwrap().backups.deleted_keyspace = None;
    fixture.kv(0, "backup prune b --keep 1").await;
    fixture.kv(0, "delete a").await;
    let line = format!("restore b --all --at {}", newest["id"].as_str().unwrap());
    let error = stderr_text(&fixture.kv(1, &line).await);
    assert!(
        error.contains("nothing was restored") && error.contains("missing keyspaces (prices)"),
        "{error}"
    );
    let stderr = stderr_text(&fixture.kv(0, "restore b --all").await);
    assert!(stderr.contains("using an earlier backup"), "{stderr}");
    assert_eq!(fixture.restored("default"), ["a=1"]);
}

#[tokio::test]
async fn no_backup_is_created_if_no_keyspace_can_be_read() {
    let fixture = Fixture::new().await;
    fixture.node.state.lock().unwrap().backups.deleted_keyspace = Some("prices");
    fixture.kv(1, "backup create b -k prices").await;
    assert!(fixture.files("manifest.json").is_empty());
}

#[tokio::test]
async fn partial_backup_prunes_but_keeps_the_last_complete_one_and_still_fails() {
    let fixture = Fixture::with_partial_backup().await;
    fixture.kv(2, "backup create b --keep 0").await;
    fixture
        .kv(1, "backup create b --keep 1 --allow-zone-down")
        .await;
    assert_eq!(fixture.files("manifest.json").len(), 2);
}
