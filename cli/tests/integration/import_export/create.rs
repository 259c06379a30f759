//! Tests of `kv import --create`. The keyspace must get the contents that puts give it, or not exist.

use std::fmt::Write as _;
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{Fixture, stderr_text};

impl Fixture {
    /// Returns the contents of a created keyspace in the form of `stored`.
    fn created(&self, name: &str) -> Vec<String> {
        let state = self.node.state.lock().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let keys = state.backups.restored.get(name).unwrap().iter();
        keys.flat_map(|(key, versions)| {
            versions
                .iter()
                .map(move |version| format!("{}={}", text(key), text(&version.value)))
        })
        .collect()
    }

    /// Checks that no keyspace was published, and that `aborted` hidden ones were deleted.
    fn assert_nothing_created(&self, aborted: usize) {
        let state = self.node.state.lock().unwrap();
        assert_eq!(
            (state.backups.restored.len(), state.backups.aborted),
            (0, aborted)
        );
    }
}

fn numbered_rows(rows: usize) -> String {
    (0..rows).fold(String::new(), |mut text, row| {
        writeln!(text, "k{row}\t{row}").unwrap();
        text
    })
}

#[tokio::test]
async fn each_format_gives_the_same_contents_as_puts() {
    let jsonl = r#"{"key":"z","value":"1"}
{"key":"a","value":"2","expires_at":"2999-01-01T00:00:00Z"}
{"key":"z","value":"3"}
{"key":"z","value":"4","expires_at":"2001-01-01T00:00:00Z"}
{"key_base64":"/wA=","value":""}"#;
    for (name, content, options) in [
        ("a.jsonl", jsonl, ""),
        ("a.tsv", &numbered_rows(300), " --header no --key-prefix p/"),
        ("a.csv", "key,value\nb,\"1,\n2\"\na,3\nb,4\n", ""),
        (
            "rows.csv",
            "id,name,city\n2,Ben,Oslo\n1,Anna,Rome\n",
            " --key id --row json",
        ),
        ("a.json", r#"{"b":"1","a":null,"c":"2"}"#, " --nulls skip"),
        ("a.env", "B=1\nA='2'\n", " --format env"),
    ] {
        let fixture = Fixture::new().await;
        fixture.write(name, content);
        let by_puts = fixture
            .kv(0, &format!("import {name} --json{options}"))
            .await;
        let created = fixture
            .kv(0, &format!("import {name} --json --create -k new{options}"))
            .await;

        assert_eq!(fixture.created("new"), fixture.stored(), "{name}");
        let [by_puts, created] = [by_puts, created]
            .map(|output| serde_json::from_slice::<Value>(&output.stdout).unwrap());
        for field in ["imported", "failed", "expired", "passed_over", "complete"] {
            assert_eq!(by_puts[field], created[field], "{name}: {field}");
        }
        assert_eq!(created["keys"], fixture.stored().len());
    }
}

#[tokio::test]
async fn piped_keys_with_a_hash_tag_reach_the_shard_of_their_tag() {
    let fixture = Fixture::new().await;
    let line = "import - --header no --create -k new --hash-tags --shards 7";
    fixture
        .kv_with_stdin(0, line, "b{1}\t1\na{1}\t2\nc\t3\n")
        .await;

    assert_eq!(
        fixture.created("new@hash-tags"),
        ["a{1}=2", "b{1}=1", "c=3"]
    );
}

#[tokio::test]
async fn invalid_record_rejects_the_import_unless_failures_are_allowed() {
    let fixture = Fixture::new().await;
    fixture.write(
        "a.jsonl",
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\n{\"key\":\"c\",\"value\":\"3\"}\n",
    );

    let stderr = stderr_text(&fixture.kv(1, "import a.jsonl --create -k new").await);
    assert!(
        stderr.contains("line 2") && stderr.contains("--max-failures"),
        "{stderr}"
    );
    fixture
        .kv(1, "import a.jsonl --create -k new --max-failures 1")
        .await;
    fixture.assert_nothing_created(2);

    let stderr = stderr_text(
        &fixture
            .kv(1, "import a.jsonl --create -k new --max-failures 2")
            .await,
    );
    assert!(stderr.contains("line 2"), "{stderr}");
    assert_eq!(fixture.created("new"), ["a=1", "c=3"]);
}

#[tokio::test]
async fn unusable_options_are_rejected_with_the_way_out() {
    let fixture = Fixture::new().await;
    fixture.write("a.csv", "key,value\na,1234\n");

    for (code, line, way_out) in [
        (1, "import a.csv --create", "name a new one with -k"),
        (
            1,
            "import a.csv --create -k new --sort-dir missing",
            "--sort-dir",
        ),
        (
            2,
            "import a.csv --create -k new --if-absent",
            "omit --if-absent",
        ),
        (2, "import a.csv --mode sync", "only with --create"),
        (2, "import a.csv --sort-dir .", "only with --create"),
        (
            2,
            &format!("import redis://{}/0 --create -k new", fixture.node.addr),
            "without --create",
        ),
        (
            0,
            "import a.csv --create -k new --preview",
            "without --preview",
        ),
    ] {
        let stderr = stderr_text(&fixture.kv(code, line).await);
        assert!(stderr.contains(way_out), "{line}: {stderr}");
    }
    fixture.assert_nothing_created(0);
    assert_eq!(fixture.stored(), [""; 0]);
}

#[tokio::test]
async fn records_beyond_the_quota_are_rejected() {
    let fixture = Fixture::new().await;
    fixture.write("a.csv", format!("key,value\na,{}\n", "x".repeat(1024)));

    let stderr = stderr_text(
        &fixture
            .kv(1, "import a.csv --create -k new --max-size 1KiB")
            .await,
    );
    assert!(stderr.contains("raise --max-size"), "{stderr}");
    fixture.assert_nothing_created(1);
}

const IMPORT: &str = "import a.csv --create -k new --sort-dir .";

/// Runs `IMPORT`, and sends it `signal` during its load.
async fn interrupted_import(signal: Signal) -> Fixture {
    let fixture = Fixture::new().await;
    fixture.write("a.csv", "key,value\na,1\n");
    let load_called = {
        let backups = &mut fixture.node.state.lock().unwrap().backups;
        backups.writes_to_drop = usize::MAX;
        Arc::clone(&backups.load_called)
    };

    let arguments: Vec<_> = IMPORT.split(' ').collect();
    let mut child = fixture
        .node
        .command(fixture.dir.path(), &arguments)
        .spawn()
        .unwrap();
    load_called.notified().await;
    kill_process(
        Pid::from_raw(child.id().unwrap().cast_signed()).unwrap(),
        signal,
    )
    .unwrap();
    assert!(!child.wait().await.unwrap().success());
    fixture
}

#[tokio::test]
async fn interrupted_import_leaves_no_file_and_can_be_repeated() {
    for (signal, aborted) in [(Signal::INT, 1), (Signal::KILL, 0)] {
        let fixture = interrupted_import(signal).await;

        fixture.assert_nothing_created(aborted);
        assert_eq!(std::fs::read_dir(fixture.dir.path()).unwrap().count(), 1);
        fixture.node.state.lock().unwrap().backups.writes_to_drop = 0;
        fixture.kv(0, IMPORT).await;
        assert_eq!(fixture.created("new"), ["a=1"]);
    }
}

#[tokio::test]
async fn copy_that_a_killed_import_leaves_is_listed_and_can_be_deleted() {
    for delete in [
        "keyspace delete new --yes",
        "keyspace delete new --yes --unfinished",
    ] {
        let fixture = interrupted_import(Signal::KILL).await;
        let listed = fixture.kv(0, "keyspace list").await.stdout;
        assert!(String::from_utf8_lossy(&listed).contains("kv keyspace delete new --unfinished"));
        assert_eq!(
            fixture.kv(0, "keyspace list --unfinished").await.stdout,
            b"new\n"
        );

        fixture.kv(0, delete).await;
        fixture.assert_nothing_created(1);
    }
}

#[tokio::test]
async fn open_keyspace_is_never_deleted_as_an_unfinished_one() {
    let fixture = Fixture::new().await;
    let output = fixture
        .kv(1, "keyspace delete default --yes --unfinished")
        .await;
    assert!(stderr_text(&output).contains("no restore or import of default is unfinished"));
}

#[tokio::test]
async fn import_fails_if_a_finished_shard_is_lost() {
    let fixture = Fixture::new().await;
    fixture.write("a.csv", "key,value\na,1\n");
    fixture
        .node
        .state
        .lock()
        .unwrap()
        .backups
        .loses_finished_shard = true;

    let output = fixture.kv(1, IMPORT).await;
    assert!(stderr_text(&output).contains("lost shard 0 after it was loaded"));
    fixture.assert_nothing_created(1);
}

#[tokio::test]
async fn only_a_large_import_into_an_empty_keyspace_mentions_create() {
    let fixture = Fixture::new().await;
    fixture.write("small.tsv", numbered_rows(1));
    fixture.write("large.tsv", numbered_rows(100_000));
    // The first record fails, which ends each import early.
    fixture.node.state.lock().unwrap().failing_key = b"k0".to_vec();

    for (name, is_mentioned) in [
        ("small.tsv", false),
        ("large.tsv", true),
        ("large.tsv", false),
    ] {
        let line = format!("import {name} --header no --max-failures 1 --in-flight 1");
        let stderr = stderr_text(&fixture.kv(1, &line).await);
        assert_eq!(
            stderr.contains("--create"),
            is_mentioned,
            "{name}: {stderr}"
        );

        if is_mentioned {
            fixture.kv(0, "put a 1").await;
        }
    }
}
