//! Tests that backups are ordered by cluster time, regardless of the clock from which their ids
//! were derived.

use super::{Bench, json};

impl Bench {
    /// Changes a backup's `id` to `future_id`, as if it had been created on a machine whose clock
    /// is far ahead.
    fn rename(&self, id: &str, ahead: &str) {
        let backups = self.folder.path().join("b/backups");
        std::fs::rename(backups.join(id), backups.join(ahead)).unwrap();
        let manifest = backups.join(ahead).join("manifest.json");
        let text = std::fs::read_to_string(&manifest).unwrap();
        std::fs::write(&manifest, text.replace(id, ahead)).unwrap();
    }
}

#[tokio::test]
async fn a_backup_from_a_clock_that_is_ahead_is_the_newest_only_until_the_next_one() {
    const AHEAD: &str = "20990101T000000Z";
    let bench = Bench::new().await;
    bench.kv(0, "put a 1").await;
    let first = json(&bench.kv(0, "backup create b --json").await);
    bench.rename(first["id"].as_str().unwrap(), AHEAD);
    bench.kv(0, "put b 2").await;
    let second = json(&bench.kv(0, "backup create b --json").await);
    assert_eq!(second["keyspaces"][0]["keys"], 1, "it builds on the other");
    bench.kv(0, "restore b --as new").await;
    assert_eq!(bench.restored("new"), ["a=1", "b=2"]);
    let listed = bench.kv(0, "backup list b").await;
    let listed = String::from_utf8(listed.stdout).unwrap();
    let last = listed.lines().last().unwrap();
    assert!(last.starts_with(second["id"].as_str().unwrap()), "{listed}");
    bench.kv(0, "backup prune b --keep 1").await;
    let left = bench.files("manifest.json");
    assert_eq!(left.len(), 1);
    assert!(!left[0].to_str().unwrap().contains(AHEAD));
    bench.kv(0, "restore b --as after").await;
    assert_eq!(bench.restored("after"), ["a=1", "b=2"]);
}
