//! Tests of frequent backups, and of restoring to a point in time.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{Fixture, json, stderr_text};
use crate::support::MockNode;

impl Fixture {
    /// Creates a backup, and changes its manifest to say that its snapshot was taken between two times.
    async fn create_between(&self, start_s: u64, end_s: u64) {
        let created = json(&self.kv(0, "backup create b --json --anew").await);
        let file = self
            .files(&format!(
                "{}/manifest.json",
                created.get("id").and_then(Value::as_str).unwrap()
            ))
            .remove(0);
        let mut manifest: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        for (field, seconds) in [("cut_time_ms", start_s), ("cut_end_ms", end_s)] {
            *manifest
                .pointer_mut(&format!("/keyspaces/0/{field}"))
                .unwrap() = (seconds * 1_000).into();
        }
        std::fs::write(&file, manifest.to_string()).unwrap();
    }
}

fn time(seconds: u64) -> String {
    humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}

#[tokio::test]
async fn time_selects_the_newest_backup_that_was_taken_entirely_before_it() {
    let fixture = Fixture::new().await;
    for (value, start_s) in [(1, 100), (2, 200), (3, 300)] {
        fixture.kv(0, &format!("put a {value}")).await;
        fixture.create_between(start_s, start_s + 10).await;
    }
    for (at, value, gap) in [(205, "a=1", 105.0), (210, "a=2", 10.0), (900, "a=3", 600.0)] {
        let restored = fixture
            .kv(
                0,
                &format!("restore b --as at{at} --at {} --json", time(at)),
            )
            .await;
        assert_eq!(json(&restored)["gap_seconds"], gap);
        assert_eq!(fixture.restored(&format!("at{at}")), [value]);
    }
    let rejected = fixture
        .kv(1, &format!("restore b --as early --at {}", time(105)))
        .await;
    assert!(stderr_text(&rejected).contains("no suitable backup from before"));
    fixture
        .kv(2, "restore b --as local --at 2026-12-22T14:05:00")
        .await;

    fixture.kv(2, "backup prune b").await;
    fixture.kv(0, "backup prune b --keep-within 50s").await;
    assert_eq!(fixture.files("manifest.json").len(), 2);
}

#[tokio::test]
async fn backups_stay_incremental_beyond_the_layer_limit() {
    let fixture = Fixture::new().await;
    // A value that does not compress keeps the full copy larger than the changes.
    let large: String = (0..2_000)
        .map(|_| format!("{:x}", rand::random::<u16>()))
        .collect::<Vec<_>>()
        .concat();
    for pair in [
        format!("a {large}"),
        "b 0".to_owned(),
        "c 0".to_owned(),
        "d 0".to_owned(),
    ] {
        fixture.kv(0, &format!("put {pair}")).await;
    }
    fixture.kv(0, "backup create b").await;
    for key in ["b", "c"] {
        fixture.kv(0, &format!("delete {key}")).await;
    }
    fixture.kv(0, "backup create b").await;
    fixture.node.state.lock().unwrap().backups.entries_sent = 0;
    for value in 1..=33 {
        fixture.kv(0, &format!("put d {value}")).await;
        fixture.kv(0, "backup create b").await;
    }
    assert_eq!(fixture.node.state.lock().unwrap().backups.entries_sent, 33);
    fixture.kv(0, "backup prune b --keep 1").await;
    assert!(fixture.files("/default/").len() < 12);
    fixture.kv(0, "restore b --as new").await;
    assert_eq!(
        fixture.restored("new"),
        [format!("a={large}"), "d=33".to_owned()]
    );
}

#[tokio::test]
async fn repeated_backups_continue_until_the_command_is_stopped() {
    let fixture = Fixture::new().await;
    let mut command = fixture.node.command(
        fixture.dir.path(),
        &["backup", "create", "b", "--every", "1s", "--json"],
    );
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for _ in 0..2 {
        lines.next_line().await.unwrap().unwrap();
    }
    child.kill().await.unwrap();
    assert!(fixture.files("manifest.json").len() >= 2);
}

#[tokio::test]
async fn repeated_backups_use_another_zone_while_the_first_is_down() {
    let (fixture, other) = (Fixture::new().await, MockNode::start().await);
    other.state.lock().unwrap().backups.zone = Some("b");
    // Each mock lists only its own zone, so a client must never reach both.
    other.state.lock().unwrap().backups.is_down = true;
    let line = format!(
        "--endpoints {} backup create b --every 1s --json",
        other.addr
    );
    let arguments: Vec<&str> = line.split(' ').collect();
    let mut command = fixture.node.command(fixture.dir.path(), &arguments);
    let mut child = command.kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();

    for (is_down, zone) in [(false, "a"), (true, "b"), (false, "a")] {
        fixture.node.state.lock().unwrap().backups.is_down = is_down;
        other.state.lock().unwrap().backups.is_down = !is_down;
        let backup_from_zone = async {
            let expected = format!(r#""zone":"{zone}""#);
            while !lines
                .next_line()
                .await
                .unwrap()
                .unwrap()
                .contains(&expected)
            {}
        };
        let found = tokio::time::timeout(Duration::from_mins(1), backup_from_zone).await;
        assert!(found.is_ok(), "no backup from zone {zone}");
    }
}

#[tokio::test]
async fn repeated_backups_end_if_the_first_one_fails_or_the_options_are_invalid() {
    let fixture = Fixture::new().await;
    fixture.kv(1, "backup create b --every 1s -k unknown").await;
    fixture.kv(2, "backup create b --every 10ms").await;
    fixture.kv(2, "backup create b --every 1s --full").await;
}
