//! Tests of encrypted backups.

use super::{Fixture, json, stderr_text};

/// Returns a fixture with the key `key` and an encrypted backup in `b`.
async fn encrypted() -> Fixture {
    let fixture = Fixture::new().await;
    fixture.kv(0, "backup keygen key").await;
    fixture.kv(0, "put a confidential").await;
    fixture.kv(0, "backup create b --encryption-key key").await;
    fixture
}

#[tokio::test]
async fn every_manifest_and_data_file_is_encrypted_and_can_be_restored() {
    let fixture = encrypted().await;
    fixture.kv(0, "put b 2").await;
    for command in [
        "backup create b",
        "backup prune b --keep 1",
        "backup verify b",
        "restore b --as new",
    ] {
        fixture
            .kv(0, &format!("{command} --encryption-key key"))
            .await;
    }
    assert_eq!(fixture.restored("new"), ["a=confidential", "b=2"]);
    let files = fixture.files("/backups/");
    assert!(files.len() >= 3);
    for file in files {
        assert!(
            std::fs::read(file)
                .unwrap()
                .starts_with(b"age-encryption.org/v1")
        );
    }
}

/// Returns a fixture like `encrypted`, with the further key files `next` and `both`.
async fn encrypted_with_next_key() -> Fixture {
    let fixture = encrypted().await;
    fixture.kv(0, "backup keygen next").await;
    let read = |name| std::fs::read(fixture.dir.path().join(name)).unwrap();
    let both = [read("key"), read("next")].concat();
    std::fs::write(fixture.dir.path().join("both"), both).unwrap();
    fixture
}

#[tokio::test]
async fn each_key_in_use_restores_a_backup_on_its_own() {
    let fixture = encrypted_with_next_key().await;
    let steps = [
        ("both", 2, &["key", "next"][..]),
        ("both", 1, &["key", "next"]),
        ("next", 2, &["next"]),
        ("next", 1, &["next"]),
    ];

    for (step, (file, copied, keys)) in steps.into_iter().enumerate() {
        fixture.kv(0, &format!("put b {step}")).await;
        let create = format!("backup create b -k default --json --encryption-key {file}");
        let created = json(&fixture.kv(0, &create).await);
        assert_eq!(created["keyspaces"][0]["keys"], copied, "step {step}");

        for key in keys {
            let restore = format!("restore b --as {key}{step} --encryption-key {key}");
            fixture.kv(0, &restore).await;
            let expected = ["a=confidential".to_owned(), format!("b={step}")];
            assert_eq!(fixture.restored(&format!("{key}{step}")), expected);
        }
    }
    fixture.kv(1, "backup verify b --encryption-key key").await;
}

#[tokio::test]
async fn backups_of_a_removed_key_need_it_for_pruning_but_not_for_new_backups() {
    let fixture = encrypted_with_next_key().await;
    fixture.kv(0, "backup create b --encryption-key both").await;
    // This keyspace has no base, so the search for one reaches the oldest manifest.
    fixture
        .kv(0, "restore b --as added --encryption-key next")
        .await;
    fixture.kv(0, "backup create b --encryption-key next").await;

    let files = fixture.files("");
    let rejected = fixture.kv(1, "backup prune b --keep 1 --encryption-key next");
    let error = stderr_text(&rejected.await);
    assert!(error.contains("also contains that key"), "{error}");
    assert_eq!(fixture.files(""), files);

    fixture
        .kv(0, "backup prune b --keep 1 --encryption-key both")
        .await;
    fixture.kv(0, "backup list b --encryption-key next").await;
    fixture.kv(0, "backup verify b --encryption-key next").await;
}

#[tokio::test]
async fn missing_or_wrong_key_is_rejected_by_every_command() {
    let fixture = encrypted().await;
    fixture.kv(0, "backup keygen other").await;
    let files = fixture.files("");
    for command in [
        "backup create b --full",
        "backup list b",
        "backup verify b",
        "backup rehearse b",
        "backup prune b --keep 1",
        "restore b --as new",
    ] {
        for (option, message) in [
            ("", "the backups are encrypted"),
            (
                " --encryption-key other",
                "another key than the one in other",
            ),
        ] {
            let rejected = stderr_text(&fixture.kv(1, &format!("{command}{option}")).await);
            assert!(rejected.contains(message), "{command}: {rejected}");
        }
    }
    assert_eq!(fixture.files(""), files);
}

#[tokio::test]
async fn key_is_rejected_for_an_unencrypted_destination() {
    let fixture = encrypted().await;
    fixture.kv(0, "backup create plain").await;
    let rejected = stderr_text(
        &fixture
            .kv(1, "backup create plain --encryption-key key")
            .await,
    );
    assert!(rejected.contains("not encrypted"), "{rejected}");
}

#[tokio::test]
async fn key_is_never_overwritten_or_printed() {
    let fixture = encrypted().await;
    let file = fixture.dir.path().join("key");
    let text = std::fs::read_to_string(&file).unwrap();
    fixture.kv(1, "backup keygen key").await;
    assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
    let secret = text.lines().last().unwrap();
    let passed = fixture
        .kv(2, &format!("backup list b --encryption-key {secret}"))
        .await;
    std::fs::write(&file, format!("{secret}X")).unwrap();
    let malformed = fixture.kv(1, "backup list b --encryption-key key").await;
    for output in [passed, malformed] {
        assert!(!stderr_text(&output).contains("AGE-SECRET"));
    }
}

#[tokio::test]
async fn flipped_bit_in_an_encrypted_manifest_is_reported_as_damage() {
    let fixture = encrypted().await;
    let manifest = fixture.files("manifest.json").remove(0);
    let mut bytes = std::fs::read(&manifest).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&manifest, bytes).unwrap();
    let rejected = stderr_text(&fixture.kv(1, "backup verify b --encryption-key key").await);
    assert!(rejected.contains("is damaged"), "{rejected}");
}

#[tokio::test]
async fn keys_are_classic_by_default_and_both_kinds_work_also_together() {
    let fixture = Fixture::new().await;
    let mut both = String::new();
    for (name, flag, prefix) in [
        ("classic", "", "AGE-SECRET-KEY-1"),
        ("pq", " --post-quantum", "AGE-SECRET-KEY-PQ-1"),
    ] {
        fixture
            .kv(0, &format!("backup keygen {name}.key{flag}"))
            .await;
        both += &std::fs::read_to_string(fixture.dir.path().join(format!("{name}.key"))).unwrap();
        assert!(both.contains(prefix));
        for command in ["create", "verify"] {
            fixture
                .kv(
                    0,
                    &format!("backup {command} {name} --encryption-key {name}.key"),
                )
                .await;
        }
    }

    std::fs::write(fixture.dir.path().join("both.key"), both).unwrap();
    fixture
        .kv(0, "backup create both --encryption-key both.key")
        .await;
    for key in ["classic", "pq"] {
        fixture
            .kv(0, &format!("backup verify both --encryption-key {key}.key"))
            .await;
    }
    fixture
        .kv(1, "backup verify pq --encryption-key classic.key")
        .await;
}
