//! Tests of which directories are accepted as backup destinations, and of the detection of an
//! unmounted destination.

use super::{Bench, told};

#[tokio::test]
async fn a_folder_of_something_else_is_left_alone() {
    let bench = Bench::new().await;
    std::fs::create_dir(bench.folder.path().join("b")).unwrap();
    std::fs::write(bench.folder.path().join("b/letter"), "dear").unwrap();
    let refused = told(&bench.kv(1, "backup create b").await);
    assert!(refused.contains("empty directory"), "{refused}");
    let refused = told(&bench.kv(1, "backup list b").await);
    assert!(refused.contains("no backups"), "{refused}");
    assert_eq!(bench.files("").len(), 1);
    std::fs::write(bench.folder.path().join("b/meridian-backup"), "2\n").unwrap();
    let refused = told(&bench.kv(1, "backup list b").await);
    assert!(refused.contains("newer kv"), "{refused}");
}

#[tokio::test]
async fn what_a_system_has_put_on_a_new_disk_is_nothing() {
    let bench = Bench::new().await;
    let disk = bench.folder.path().join("b");
    for name in ["lost+found", "System Volume Information", ".Trash-1000"] {
        std::fs::create_dir_all(disk.join(name)).unwrap();
    }
    bench.kv(0, "backup create b").await;
    bench.kv(0, "backup verify b").await;
    assert!(disk.join("lost+found").is_dir());
}

#[tokio::test]
async fn a_place_whose_backups_are_gone_is_taken_for_one_that_is_not_mounted() {
    let bench = Bench::new().await;
    let [place, away] = ["b", "away"].map(|name| bench.folder.path().join(name));
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create b").await;
    std::fs::rename(&place, &away).unwrap();
    for is_there in [false, true] {
        if is_there {
            std::fs::create_dir(&place).unwrap();
        }
        let refused = told(&bench.kv(1, "backup create b").await);
        assert!(
            refused.contains("mounted. If") && refused.contains("--anew"),
            "{refused}"
        );
        assert!(bench.files("").is_empty(), "nothing is written there");
    }
    std::fs::remove_dir(&place).unwrap();
    std::fs::rename(&away, &place).unwrap();
    bench.kv(0, "backup create b").await;
    std::fs::remove_dir_all(&place).unwrap();
    bench.kv(0, "backup create b --anew").await;
    bench.kv(0, "backup create b").await;
}

/// A backup was once written to the mount point while the share was not mounted, before the share
/// was known to contain backups. The disk under the mount point therefore has a backup too.
#[tokio::test]
async fn an_older_backup_below_a_share_does_not_pass_for_those_of_the_share() {
    let bench = Bench::new().await;
    let [place, below] = ["b", "below"].map(|name| bench.folder.path().join(name));
    bench.kv(0, "backup create b").await;
    std::fs::rename(&place, &below).unwrap();
    bench.kv(0, "backup create b --anew").await;
    std::fs::remove_dir_all(&place).unwrap();
    std::fs::rename(&below, &place).unwrap();
    let refused = told(&bench.kv(1, "backup create b").await);
    assert!(refused.contains("mounted. If"), "{refused}");
    assert_eq!(bench.files("manifest.json").len(), 1);
    assert!(bench.files("running").is_empty());
}
