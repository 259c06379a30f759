//! Tests that an unreadable file in a backup directory does not prevent the use of the other
//! backups in it.

use super::{Fixture, stderr_text};

#[tokio::test]
async fn unreadable_manifest_does_not_prevent_listing_or_a_full_backup() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    std::fs::write(fixture.files("manifest.json").remove(0), "").unwrap();
    let error = stderr_text(&fixture.kv(1, "backup create b").await);
    assert!(error.contains("--full"), "{error}");
    fixture.kv(0, "backup create b --full").await;
    let listed = fixture.kv(1, "backup list b").await;
    let stderr = stderr_text(&listed);
    assert!(stderr.contains("cannot be read"), "{stderr}");
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(listed.contains("default"), "{listed}");
    let error = stderr_text(&fixture.kv(1, "backup prune b --keep 1").await);
    assert!(error.contains("nothing was deleted"), "{error}");
}

#[tokio::test]
async fn unreadable_running_marker_protects_all_backups_from_pruning() {
    let fixture = Fixture::new().await;
    for value in [1, 2] {
        fixture.kv(0, &format!("put a {value}")).await;
        fixture.kv(0, "backup create b").await;
    }
    let other = fixture.dir.path().join("b/backups/29990101T000000Z");
    std::fs::create_dir(&other).unwrap();
    std::fs::write(other.join("running.json"), "").unwrap();
    fixture.kv(0, "backup prune b --keep 1").await;
    assert_eq!(fixture.files("manifest.json").len(), 2);
    std::fs::remove_dir_all(&other).unwrap();
    fixture.kv(0, "backup prune b --keep 1").await;
    assert_eq!(fixture.files("manifest.json").len(), 1);
}

#[tokio::test]
async fn leftover_running_marker_is_pruned_with_its_complete_backup() {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    let manifest = fixture.files("manifest.json").remove(0);
    let marker = manifest.with_file_name("running.json");
    std::fs::write(&marker, r#"{"builds_on":[]}"#).unwrap();
    fixture.kv(0, "backup create b --full").await;
    fixture.kv(0, "backup prune b --keep 1").await;
    assert!(!manifest.exists() && !marker.exists());
}
