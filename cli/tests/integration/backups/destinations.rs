//! Tests of which directories are accepted as backup destinations, and of the detection of an
//! unmounted destination.

use super::{Fixture, stderr_text};

#[tokio::test]
async fn directory_with_unrelated_files_is_not_modified() {
    let fixture = Fixture::new().await;
    std::fs::create_dir(fixture.dir.path().join("b")).unwrap();
    std::fs::write(fixture.dir.path().join("b/letter"), "dear").unwrap();
    let error = stderr_text(&fixture.kv(1, "backup create b").await);
    assert!(error.contains("empty directory"), "{error}");
    let error = stderr_text(&fixture.kv(1, "backup list b").await);
    assert!(error.contains("no backups"), "{error}");
    assert_eq!(fixture.files("").len(), 1);
    std::fs::write(fixture.dir.path().join("b/meridian-backup"), "3\n").unwrap();
    let error = stderr_text(&fixture.kv(1, "backup list b").await);
    assert!(error.contains("newer kv"), "{error}");
}

#[tokio::test]
async fn system_entries_on_a_new_disk_are_ignored() {
    let fixture = Fixture::new().await;
    let disk = fixture.dir.path().join("b");
    for name in ["lost+found", "System Volume Information", ".Trash-1000"] {
        std::fs::create_dir_all(disk.join(name)).unwrap();
    }
    fixture.kv(0, "backup create b").await;
    fixture.kv(0, "backup verify b").await;
    assert!(disk.join("lost+found").is_dir());
}

#[tokio::test]
async fn destination_whose_backups_disappeared_is_treated_as_unmounted() {
    let fixture = Fixture::new().await;
    let [dest, moved] = ["b", "away"].map(|name| fixture.dir.path().join(name));
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create b").await;
    std::fs::rename(&dest, &moved).unwrap();
    for dir_exists in [false, true] {
        if dir_exists {
            std::fs::create_dir(&dest).unwrap();
        }
        let error = stderr_text(&fixture.kv(1, "backup create b").await);
        assert!(
            error.contains("mounted. If") && error.contains("--anew"),
            "{error}"
        );
        assert!(fixture.files("").is_empty(), "nothing is written there");
    }
    std::fs::remove_dir(&dest).unwrap();
    std::fs::rename(&moved, &dest).unwrap();
    fixture.kv(0, "backup create b").await;
    std::fs::remove_dir_all(&dest).unwrap();
    fixture.kv(0, "backup create b --anew").await;
    fixture.kv(0, "backup create b").await;
}

/// `kv backup create` must notice that a network share is not mounted, even if the local directory
/// under the mount point contains an older backup.
///
/// That happens if a backup was once written there while the share was not mounted, before `kv`
/// knew that the share contains backups.
#[tokio::test]
async fn older_backup_under_the_mount_point_does_not_hide_an_unmounted_share() {
    let fixture = Fixture::new().await;
    let [dest, underlying] = ["b", "below"].map(|name| fixture.dir.path().join(name));
    fixture.kv(0, "backup create b").await;
    std::fs::rename(&dest, &underlying).unwrap();
    fixture.kv(0, "backup create b --anew").await;
    std::fs::remove_dir_all(&dest).unwrap();
    std::fs::rename(&underlying, &dest).unwrap();
    let error = stderr_text(&fixture.kv(1, "backup create b").await);
    assert!(error.contains("mounted. If"), "{error}");
    assert_eq!(fixture.files("manifest.json").len(), 1);
    assert!(fixture.files("running").is_empty());
}
