//! Tests that an unreadable file does not prevent the use of the other backups in a destination.

use super::{Bench, told};

#[tokio::test]
async fn beside_a_manifest_that_cannot_be_read_others_are_listed_and_a_full_backup_is_made() {
    let bench = Bench::new().await;
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create b").await;
    std::fs::write(bench.files("manifest.json").remove(0), "").unwrap();
    let refused = told(&bench.kv(1, "backup create b").await);
    assert!(refused.contains("--full"), "{refused}");
    bench.kv(0, "backup create b --full").await;
    let listed = bench.kv(1, "backup list b").await;
    let said = told(&listed);
    assert!(said.contains("cannot be read"), "{said}");
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(listed.contains("default"), "{listed}");
    let refused = told(&bench.kv(1, "backup prune b --keep 1").await);
    assert!(refused.contains("nothing was deleted"), "{refused}");
}

#[tokio::test]
async fn a_note_that_cannot_be_read_is_of_a_backup_that_may_run_and_build_on_any() {
    let bench = Bench::new().await;
    for value in [1, 2] {
        bench.kv(0, &format!("put a {value}")).await;
        bench.kv(0, "backup create b").await;
    }
    let other = bench.folder.path().join("b/backups/29990101T000000Z");
    std::fs::create_dir(&other).unwrap();
    std::fs::write(other.join("running.json"), "").unwrap();
    bench.kv(0, "backup prune b --keep 1").await;
    assert_eq!(bench.files("manifest.json").len(), 2);
    std::fs::remove_dir_all(&other).unwrap();
    bench.kv(0, "backup prune b --keep 1").await;
    assert_eq!(bench.files("manifest.json").len(), 1);
}

#[tokio::test]
async fn a_note_that_stayed_beside_a_whole_backup_goes_with_it() {
    let bench = Bench::new().await;
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create b").await;
    let whole = bench.files("manifest.json").remove(0);
    let note = whole.with_file_name("running.json");
    std::fs::write(&note, r#"{"builds_on":[]}"#).unwrap();
    bench.kv(0, "backup create b --full").await;
    bench.kv(0, "backup prune b --keep 1").await;
    assert!(!whole.exists() && !note.exists());
}
