//! Tests of partial backups. An unreadable keyspace must not prevent the backup of the others, and
//! no command may treat such a backup as complete.

use super::{Bench, json, told};

impl Bench {
    /// Creates a fixture with one complete backup, and a newer one that is missing a keyspace
    /// because that keyspace was deleted during the backup.
    async fn with_one_missing() -> Self {
        let bench = Self::new().await;
        bench.kv(0, "put a 1").await;
        bench.kv(0, "backup create b").await;
        bench.kv(0, "put a 2").await;
        bench.node.kept.lock().unwrap().backups.deleted = Some("prices");
        let made = bench.kv(1, "backup create b --json").await;
        assert!(told(&made).contains("keyspace prices could not be backed up"));
        let missing = json(&made);
        assert_eq!(missing.pointer("/missing/0"), Some(&"prices".into()));
        bench
    }
}

#[tokio::test]
async fn the_others_are_backed_up_and_the_missing_one_is_named_everywhere() {
    let bench = Bench::with_one_missing().await;
    bench.kv(0, "restore b -k default --as new").await;
    assert_eq!(bench.restored("new"), ["a=2"]);
    let listed = bench.kv(0, "backup list b").await;
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(listed.contains("default (missing: prices)"), "{listed}");
    let shown = bench.kv(0, "backup show b").await;
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(shown.contains("prices could not be backed up: "), "{shown}");
    let verified = told(&bench.kv(1, "backup verify b").await);
    assert!(verified.contains("is partial"), "{verified}");
    let refused = told(&bench.kv(2, "restore b --as other").await);
    assert!(refused.contains("select one with -k"), "{refused}");
}

#[tokio::test]
async fn everything_comes_from_the_last_backup_that_has_everything() {
    let bench = Bench::with_one_missing().await;
    let newest = json(&bench.kv(1, "backup create b --json").await);
    bench.node.kept.lock().unwrap().backups.deleted = None;
    bench.kv(0, "backup prune b --keep 1").await;
    bench.kv(0, "delete a").await;
    let line = format!("restore b --all --at {}", newest["id"].as_str().unwrap());
    let refused = told(&bench.kv(1, &line).await);
    assert!(
        refused.contains("nothing was restored") && refused.contains("missing keyspaces (prices)"),
        "{refused}"
    );
    let done = told(&bench.kv(0, "restore b --all").await);
    assert!(done.contains("using an earlier backup"), "{done}");
    assert_eq!(bench.restored("default"), ["a=1"]);
}

#[tokio::test]
async fn where_no_keyspace_can_be_read_there_is_no_backup() {
    let bench = Bench::new().await;
    bench.node.kept.lock().unwrap().backups.deleted = Some("prices");
    bench.kv(1, "backup create b -k prices").await;
    assert!(bench.files("manifest.json").is_empty());
}
