//! Tests that backups are ordered by the cluster's time, and not by their ids, which are timestamps
//! that may come from a wrong clock.

use super::{Fixture, json};

impl Fixture {
    /// Changes a backup's `id` to `future_id`, as if it had been created on a machine whose clock
    /// is far ahead.
    fn change_backup_id(&self, id: &str, future_id: &str) {
        let backups = self.dir.path().join("b/backups");
        std::fs::rename(backups.join(id), backups.join(future_id)).unwrap();
        let manifest = backups.join(future_id).join("manifest.json");
        let text = std::fs::read_to_string(&manifest).unwrap();
        std::fs::write(&manifest, text.replace(id, future_id)).unwrap();
    }
}

#[tokio::test]
async fn backup_with_a_future_id_is_the_newest_only_until_the_next_backup() {
    const FUTURE_ID: &str = "20990101T000000Z";
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    let first = json(&fixture.kv(0, "backup create b --json").await);
    fixture.change_backup_id(first["id"].as_str().unwrap(), FUTURE_ID);
    fixture.kv(0, "put b 2").await;
    let second = json(&fixture.kv(0, "backup create b --json").await);
    assert_eq!(second["keyspaces"][0]["keys"], 1, "it builds on the other");
    fixture.kv(0, "restore b --as new").await;
    assert_eq!(fixture.restored("new"), ["a=1", "b=2"]);
    let listed = fixture.kv(0, "backup list b").await;
    let listed = String::from_utf8(listed.stdout).unwrap();
    let last = listed.lines().last().unwrap();
    assert!(last.starts_with(second["id"].as_str().unwrap()), "{listed}");
    fixture.kv(0, "backup prune b --keep 1").await;
    let remaining = fixture.files("manifest.json");
    assert_eq!(remaining.len(), 1);
    assert!(!remaining[0].to_str().unwrap().contains(FUTURE_ID));
    fixture.kv(0, "restore b --as after").await;
    assert_eq!(fixture.restored("after"), ["a=1", "b=2"]);
}
