//! Tests of the `kv` binary against a mock node: output, exit codes, transactions, import and
//! export.

use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::MockNode;

struct Fixture {
    node: MockNode,
    dir: TempDir,
}

impl Fixture {
    async fn new() -> Self {
        Self {
            node: MockNode::start().await,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    async fn kv(&self, arguments: &[&str]) -> Output {
        self.node.kv(self.dir.path(), arguments).await
    }

    /// Runs `kv`, asserts that it exits with `code`, and returns its standard output.
    async fn expect(&self, code: i32, arguments: &[&str]) -> String {
        let output = self.kv(arguments).await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::write(self.dir.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.dir.path().join(name)).ok()
    }

    fn value(&self, key: &str) -> Option<String> {
        let state = self.node.state.lock().unwrap();
        let last = state.keys.get(key.as_bytes())?.last()?;
        Some(String::from_utf8(last.value.to_vec()).unwrap())
    }

    /// Writes two siblings to `key`.
    async fn create_conflict(&self, key: &str) {
        self.expect(0, &["put", key, "1"]).await;
        self.expect(0, &["put", key, "2", "--context", ""]).await;
    }
}

#[tokio::test]
async fn get_returns_the_put_value_and_exits_with_3_for_a_missing_key() {
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "k", "v"]).await;
    assert_eq!(fixture.expect(0, &["get", "k", "--raw"]).await, "v");
    let got: Value =
        serde_json::from_str(&fixture.expect(0, &["get", "k", "--json"]).await).unwrap();
    assert_eq!(got["siblings"][0]["value"], "v");
    assert_eq!(got["served_by"]["node"], "n1");
    fixture.expect(0, &["delete", "k"]).await;
    fixture.expect(3, &["get", "k"]).await;
}

#[tokio::test]
async fn raw_get_of_a_conflict_prints_nothing_and_exits_with_4() {
    let fixture = Fixture::new().await;
    fixture.create_conflict("k").await;
    assert_eq!(fixture.expect(4, &["get", "k", "--raw"]).await, "");
    assert_eq!(fixture.expect(0, &["conflicts", "--count"]).await, "1\n");
}

#[tokio::test]
async fn conflicts_are_resolved_by_a_command_or_by_choosing_a_sibling() {
    let fixture = Fixture::new().await;
    for key in ["a", "b", "c", "d"] {
        fixture.create_conflict(key).await;
    }
    fixture
        .expect(0, &["resolve", "a", "--choose", "a.1:1"])
        .await;
    assert_eq!(fixture.value("a").unwrap(), "1");
    fixture
        .expect(2, &["resolve", "b", "--choose", "a.1:999"])
        .await;
    fixture
        .expect(0, &["resolve", "--all", "--with", "echo merged"])
        .await;
    assert_eq!(fixture.value("d").unwrap(), "merged");
    assert_eq!(fixture.expect(0, &["conflicts", "--count"]).await, "0\n");
    fixture.create_conflict("e").await;
    fixture
        .expect(1, &["resolve", "--all", "--with", "exit 1"])
        .await;
    assert_eq!(fixture.expect(0, &["conflicts", "--count"]).await, "1\n");
}

#[tokio::test]
async fn counter_prints_its_sum_and_rejects_a_non_numeric_value() {
    let fixture = Fixture::new().await;
    let counter = async |code, arguments: &[&str]| {
        let arguments = [&["counter"], arguments].concat();
        fixture.expect(code, &arguments).await
    };
    assert_eq!(counter(0, &["get", "likes"]).await, "0\n");
    assert_eq!(counter(0, &["add", "likes"]).await, "1\n");
    assert_eq!(counter(0, &["add", "likes", "-3"]).await, "-2\n");
    let printed: Value =
        serde_json::from_str(&counter(0, &["get", "likes", "--json"]).await).unwrap();
    assert_eq!(
        (&printed["key"], &printed["number"]),
        (&"likes".into(), &(-2).into())
    );
    fixture.expect(0, &["put", "name", "anna"]).await;
    assert_eq!(counter(7, &["add", "name"]).await, "");
    assert_eq!(counter(7, &["get", "name"]).await, "");
    assert_eq!(counter(2, &["add", "likes", "many"]).await, "");
    assert_eq!(fixture.value("name").unwrap(), "anna");
}

#[tokio::test]
async fn json_error_is_one_object_on_stderr() {
    let fixture = Fixture::new().await;
    fixture.node.state.lock().unwrap().failing_key = b"k".to_vec();
    let output = fixture.kv(&["put", "k", "v", "--json"]).await;
    assert_eq!(output.status.code(), Some(5));
    let error: Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(error["error"]["reason"], "NO_QUORUM");
    assert_eq!(error["error"]["effect"], "none");
    assert!(error["error"]["op_id"].is_string());
}

#[tokio::test]
async fn export_and_import_round_trip_as_jsonl_and_tsv() {
    let fixture = Fixture::new().await;
    let records = "{\"key\":\"a\",\"value\":\"tab\\t line\\n\"}\n\
                   {\"key\":\"b\",\"value_base64\":\"/wA=\"}\n\
                   {\"key\":\"c\",\"value\":\"\"}\n";
    fixture.write("in.jsonl", records);
    fixture.expect(0, &["import", "in.jsonl"]).await;
    fixture.expect(0, &["export", "out.jsonl"]).await;
    assert_eq!(fixture.read("out.jsonl").unwrap(), records);

    fixture.expect(0, &["export", "out.tsv"]).await;
    fixture.node.state.lock().unwrap().keys.clear();
    fixture.expect(0, &["import", "out.tsv"]).await;
    assert_eq!(fixture.expect(0, &["export", "-"]).await, records);
}

impl Fixture {
    /// Returns the remaining TTL of the only version of `key`.
    fn ttl_ms(&self, key: &str) -> u64 {
        let state = self.node.state.lock().unwrap();
        let siblings = state.keys.get(key.as_bytes()).unwrap();
        assert_eq!(siblings.len(), 1, "{key}");
        siblings.last().unwrap().expires_in_ms
    }
}

#[tokio::test]
async fn ttl_is_printed_and_survives_export_import_and_resolve() {
    const HOUR_MS: u64 = 3_600_000;
    let within = |ttl_ms| (1..=HOUR_MS).contains(&ttl_ms);
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "k", "v", "--ttl", "1h"]).await;
    let got: Value =
        serde_json::from_str(&fixture.expect(0, &["get", "k", "--json"]).await).unwrap();
    let sibling = &got["siblings"][0];
    assert!(within(sibling["expires_in_ms"].as_u64().unwrap()), "{got}");
    assert!(sibling["expires_at"].as_str().unwrap().ends_with('Z'));

    fixture.expect(0, &["put", "for-ever", "v"]).await;
    fixture.expect(0, &["export", "all.json"]).await;
    fixture.node.state.lock().unwrap().keys.clear();
    fixture.expect(0, &["import", "all.json"]).await;
    assert!(within(fixture.ttl_ms("k")));
    assert_eq!(fixture.ttl_ms("for-ever"), 0);

    let second = ["put", "k", "w", "--ttl", "2h", "--context", ""];
    fixture.expect(0, &second).await;
    fixture.expect(2, &["export", "all.csv"]).await;
    assert!(fixture.read("all.csv").is_none());
    let table = fixture.kv(&["export", "all.csv", "--lossy"]).await;
    let stderr = String::from_utf8(table.stderr).unwrap();
    assert!(
        stderr.contains("1 key has conflicting values")
            && stderr.contains("2 records were exported without their TTL"),
        "{stderr}"
    );
    let merge = ["resolve", "k", "--with", "echo merged"];
    fixture.expect(0, &merge).await;
    assert!(!within(fixture.ttl_ms("k")), "as long as the last of them");
}

#[tokio::test]
async fn resolve_keeps_the_ttl_of_the_chosen_sibling() {
    let fixture = Fixture::new().await;
    let second = ["put", "k", "w", "--ttl", "1h", "--context", ""];
    fixture.expect(0, &["put", "k", "v"]).await;
    fixture.expect(0, &second).await;
    fixture
        .expect(0, &["resolve", "k", "--choose", "a.1:2"])
        .await;
    assert!(fixture.ttl_ms("k") > 0);
    fixture.expect(0, &second).await;
    fixture.expect(0, &["put", "k", "x", "--context", ""]).await;
    fixture
        .expect(0, &["resolve", "k", "--choose", "a.1:5"])
        .await;
    assert_eq!(fixture.ttl_ms("k"), 0);
}

#[tokio::test]
async fn records_that_expired_after_the_export_are_not_imported() {
    let fixture = Fixture::new().await;
    let record =
        |value: &str, rest: &str| format!("{{\"key\":\"k\",\"value\":\"{value}\"{rest}}}\n");
    let expired = ",\"expires_at\":\"2020-01-01T00:00:00Z\"";
    fixture.write("in.jsonl", record("old", expired));
    let report = fixture.expect(0, &["import", "in.jsonl", "--json"]).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(
        (&report["imported"], &report["expired"]),
        (&0.into(), &1.into())
    );
    assert_eq!(fixture.value("k"), None);

    fixture.expect(0, &["put", "k", "before"]).await;
    fixture.expect(0, &["import", "in.jsonl"]).await;
    assert!(
        fixture.value("k").is_some(),
        "the file had no other record of the key"
    );
    fixture.write(
        "repeated.jsonl",
        record("earlier", "") + &record("old", expired),
    );
    fixture.expect(0, &["import", "repeated.jsonl"]).await;
    assert_eq!(fixture.value("k"), None);

    fixture.expect(0, &["put", "k", "before"]).await;
    let first = record("old", &format!("{expired},\"sibling\":1,\"siblings\":2"));
    let second = record("new", ",\"sibling\":2,\"siblings\":2");
    fixture.write("siblings.jsonl", first + &second);
    fixture.expect(0, &["import", "siblings.jsonl"]).await;
    assert_eq!(fixture.expect(0, &["get", "k", "--raw"]).await, "new");
    fixture.write("bad.jsonl", record("x", ",\"expires_at\":\"tomorrow\""));
    fixture.expect(1, &["import", "bad.jsonl"]).await;
}

#[tokio::test]
async fn malformed_lines_are_reported_and_the_others_are_imported() {
    let fixture = Fixture::new().await;
    let good = "{\"key\":\"k\",\"value\":\"v\"}\n";
    fixture.write(
        "in.jsonl",
        format!("not json\n\n{good}{{\"key\":\"malformed\",\"value\":\"\"}}\n"),
    );
    let output = fixture.kv(&["import", "in.jsonl"]).await;
    assert_eq!(output.status.code(), Some(1));
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("line 1:") && stderr.contains("line 4:"),
        "{stderr}"
    );
    assert_eq!(fixture.value("k").unwrap(), "v");
    assert!(
        fixture.read(".in.jsonl.kv-import").is_none(),
        "nothing is left to go on with"
    );
}

#[tokio::test]
async fn second_import_sends_only_the_records_that_failed() {
    let fixture = Fixture::new().await;
    let line = |n: u32| format!("key-{n}\tvalue\n");
    fixture.write("in.tsv", (1..=500).map(line).collect::<String>());
    fixture.node.state.lock().unwrap().failing_key = b"key-300".to_vec();
    fixture.expect(1, &["import", "in.tsv"]).await;
    assert!(fixture.read(".in.tsv.kv-import").is_some());

    fixture.node.state.lock().unwrap().failing_key.clear();
    fixture.expect(0, &["delete", "key-400"]).await;
    fixture.expect(0, &["put", "key-401", "newer"]).await;
    let report = fixture.expect(0, &["import", "in.tsv", "--json"]).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["imported"], 1);
    assert_eq!(fixture.value("key-300").unwrap(), "value");
    assert_eq!(fixture.value("key-400"), None);
    assert_eq!(fixture.value("key-401").unwrap(), "newer");
    assert!(fixture.read(".in.tsv.kv-import").is_none());
}

#[tokio::test]
async fn retried_record_never_overwrites_a_later_record_of_the_same_key() {
    let fixture = Fixture::new().await;
    let mut lines = vec!["k\told".to_owned(), "marker\tx".to_owned()];
    lines.extend((0..3000).map(|n| format!("filler-{n}\tx")));
    lines.push("k\tnew\n".to_owned());
    fixture.write("in.tsv", lines.join("\n"));
    fixture.node.state.lock().unwrap().failing_key = b"k".to_vec();
    let recover = async {
        while fixture.value("marker").is_none() {
            tokio::task::yield_now().await;
        }
        fixture.node.state.lock().unwrap().failing_key.clear();
    };
    let import = ["import", "in.tsv", "--in-flight", "1"];
    tokio::join!(fixture.expect(1, &import), recover);
    fixture.kv(&import).await;
    assert_eq!(fixture.value("k").unwrap(), "new");
}

#[tokio::test]
async fn failed_export_leaves_the_file_unchanged() {
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "k", "v"]).await;
    fixture.write("all.jsonl", "yesterday's\n");
    let output = fixture
        .kv(&["export", "all.jsonl", "--zone", "nowhere"])
        .await;
    assert!(!output.status.success());
    assert_eq!(fixture.read("all.jsonl").unwrap(), "yesterday's\n");
    fixture.expect(0, &["export", "all.jsonl"]).await;
    let stored = "{\"key\":\"k\",\"value\":\"v\"}\n";
    assert_eq!(fixture.read("all.jsonl").unwrap(), stored);
    let stdout = fixture.expect(0, &["export", "/dev/stdout"]).await;
    assert_eq!(stdout, stored);
}

#[tokio::test]
async fn delete_by_prefix_requires_confirmation() {
    let fixture = Fixture::new().await;
    for key in ["a/1", "a/2 with blanks", "b"] {
        fixture.expect(0, &["put", key, "v"]).await;
    }
    fixture.expect(2, &["delete", "--prefix", "a/"]).await;
    let stdout = fixture
        .expect(0, &["delete", "--prefix", "a/", "--yes"])
        .await;
    assert_eq!(stdout, "deleted 2 keys\n");
    assert_eq!(
        fixture.expect(0, &["scan", "--keys-only", "--null"]).await,
        "b\0"
    );
}

#[tokio::test]
async fn changed_file_is_imported_from_the_start() {
    let fixture = Fixture::new().await;
    fixture.write("in.tsv", "a\t1\nb\t1\n");
    fixture.node.state.lock().unwrap().failing_key = b"b".to_vec();
    fixture.expect(1, &["import", "in.tsv"]).await;
    fixture.write("in.tsv", "a\t2\nb\t2\nc\t2\n");
    fixture.node.state.lock().unwrap().failing_key.clear();
    fixture.expect(0, &["import", "in.tsv"]).await;
    assert_eq!(fixture.value("a").unwrap(), "2");
}

#[tokio::test]
async fn import_stops_when_too_many_records_fail() {
    let fixture = Fixture::new().await;
    let lines = (0..500).map(|n| format!("bad line {n}\n"));
    fixture.write("in.jsonl", lines.collect::<String>());
    let output = fixture
        .kv(&["import", "in.jsonl", "--max-failures", "10"])
        .await;
    assert_eq!(output.status.code(), Some(1));
    assert!(fixture.read(".in.jsonl.kv-import").is_some());
}

#[tokio::test]
async fn last_record_of_a_repeated_key_wins() {
    let fixture = Fixture::new().await;
    let line = |n: u32| format!("k\t{n}\nother-{n}\tx\n");
    fixture.write("in.tsv", (1..=200).map(line).collect::<String>());
    fixture.expect(0, &["import", "in.tsv"]).await;
    assert_eq!(fixture.value("k").unwrap(), "200");
}

/// Parses each line of standard output as JSON.
fn json_lines(output: &Output) -> Vec<Value> {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    let lines = text.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

impl Fixture {
    /// Runs `kv txn` with `text` on standard input, and asserts that it exits with `code`.
    async fn txn(&self, code: i32, flags: &[&str], text: &str) -> Output {
        let arguments = [&["txn"], flags].concat();
        let dir = self.dir.path();
        let output = self.node.kv_with_stdin(dir, &arguments, text).await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{text:?}: {stderr}");
        output
    }
}

#[tokio::test]
async fn one_shot_transaction_runs_the_branch_that_its_comparisons_select() {
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "a", "1"]).await;
    let text = r#"{"compare":[{"key":"a","value":"1"},{"key":"b","absent":true}],
        "then":[{"put":"a","value":"2"},{"get":"b"}],"else":[{"get":"a"}]}"#;
    fixture.write("move.json", text);
    let output = fixture.kv(&["txn", "move.json", "--json"]).await;
    let [output] = json_lines(&output).try_into().unwrap();
    assert_eq!(output["succeeded"], true);
    assert_eq!(output["results"][0]["key"], "a");
    assert!(output["results"][0]["receipt"]["dot"].is_string());
    assert_eq!(output["results"][1]["found"], false);
    assert!(output["op_id"].is_string());
    assert_eq!(fixture.value("a").unwrap(), "2");

    let output = fixture.txn(0, &["--json"], text).await;
    let [output] = json_lines(&output).try_into().unwrap();
    assert_eq!(output["succeeded"], false);
    assert_eq!(output["results"][0]["siblings"][0]["value"], "2");
}

#[tokio::test]
async fn failed_comparison_without_an_else_branch_exits_with_4() {
    let fixture = Fixture::new().await;
    let text = r#"{"compare":[{"key":"a","exists":true}],"then":[{"put":"a","value":"2"}]}"#;
    fixture.txn(4, &["-"], text).await;
    assert!(fixture.value("a").is_none());
}

#[tokio::test]
async fn txn_script_commits_its_writes_atomically_and_prints_its_reads() {
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "a", "1"]).await;
    let script = "# move\nget a\nput b 'from a'\ndelete a\nget a\nscan\ncommit\n";
    let output = fixture.txn(0, &["--json"], script).await;
    let [before, after, scanned, committed] = json_lines(&output).try_into().unwrap();
    assert_eq!(before["siblings"][0]["value"], "1");
    assert_eq!(after["found"], false);
    assert_eq!(scanned["key"], "b");
    assert_eq!(committed["committed"], true);
    assert!(fixture.value("a").is_none());
    assert_eq!(fixture.value("b").unwrap(), "from a");
}

#[tokio::test]
async fn txn_script_is_retried_after_a_conflict_and_prints_only_the_last_attempt() {
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "a", "1"]).await;
    fixture.node.state.lock().unwrap().concurrent_writes = vec![("a", "2"), ("a", "3")];
    let output = fixture
        .txn(0, &["--json"], "get a\nput b x\ncommit\n")
        .await;
    let [read, committed] = json_lines(&output).try_into().unwrap();
    assert_eq!(read["siblings"][0]["value"], "3");
    assert_eq!(committed["attempts"], 3);
}

#[tokio::test]
async fn interactive_transaction_exits_with_4_on_a_conflict() {
    let fixture = Fixture::new().await;
    fixture.node.state.lock().unwrap().concurrent_writes = vec![("a", "2")];
    let output = fixture
        .txn(4, &["--interactive"], "get a\nput b x\ncommit\n")
        .await;
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "a: not found\n");
    assert!(fixture.value("b").is_none());
    let again = fixture
        .txn(0, &["--interactive"], "get a\nput b x\ncommit\n")
        .await;
    let printed = String::from_utf8(again.stdout).unwrap();
    assert!(printed.contains("ok   durable in a   1 shard"), "{printed}");
}

#[tokio::test]
async fn aborted_or_unfinished_transaction_writes_nothing() {
    let fixture = Fixture::new().await;
    fixture.txn(0, &[], "put a 1\nabort\n").await;
    fixture.txn(2, &[], "put a 1\n").await;
    fixture.txn(0, &["--interactive"], "put a 1\nabort\n").await;
    fixture.txn(2, &["--interactive"], "put a 1\n").await;
    assert!(fixture.value("a").is_none());
}

#[tokio::test]
async fn unknown_transaction_outcome_exits_with_6_and_reports_the_op_id() {
    let fixture = Fixture::new().await;
    fixture.node.state.lock().unwrap().outcome_unknown = true;
    for text in [r#"{"then":[{"put":"a","value":"1"}]}"#, "put a 1\ncommit\n"] {
        let output = fixture.txn(6, &["--json"], text).await;
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        assert!(error["error"]["op_id"].is_string());
    }
}

#[tokio::test]
async fn read_only_txn_script_reads_from_a_view_and_closes_it() {
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "a", "1"]).await;
    for flags in [&["--read-only"][..], &["--read-only", "--interactive"]] {
        let output = fixture.txn(0, flags, "get a\nscan a\n").await;
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(printed.ends_with("a\t1\n"), "{printed}");
        assert_eq!(fixture.node.state.lock().unwrap().views_open, 0);
        fixture.txn(2, flags, "put a 2\n").await;
    }
    assert_eq!(fixture.value("a").unwrap(), "1");
}

#[tokio::test]
async fn invalid_transaction_exits_with_2() {
    let fixture = Fixture::new().await;
    let many: Vec<_> = (0..129).map(|n| format!("put key-{n} v\n")).collect();
    let many = format!("{}commit\n", many.concat());
    for (flags, text) in [
        (&[][..], "frobnicate\ncommit\n"),
        (&[], "commit\nget a\n"),
        (&[], ""),
        (&[], r#"{"then":[{"put":"a"}]}"#),
        (&[], "{"),
        (&["--read-only"], r#"{"then":[{"get":"a"}]}"#),
        (&[], "add a 1 --min\ncommit\n"),
        (&[], "sorted-set add a member\ncommit\n"),
        (&[], many.as_str()),
    ] {
        fixture.txn(2, flags, text).await;
    }
    fixture.txn(0, &["--max-operations", "129"], &many).await;
    fixture.expect(1, &["txn", "no-such-file"]).await;
}

#[tokio::test]
async fn write_can_be_conditional_on_the_current_value() {
    let fixture = Fixture::new().await;
    fixture.expect(0, &["put", "a", "1"]).await;
    fixture
        .expect(0, &["put", "a", "2", "--if-value", "1"])
        .await;
    fixture
        .expect(4, &["put", "a", "3", "--if-value", "1"])
        .await;
    fixture.expect(4, &["delete", "a", "--if-value", "1"]).await;
    assert_eq!(fixture.value("a").unwrap(), "2");
    fixture.expect(0, &["delete", "a", "--if-value", "2"]).await;
    assert!(fixture.value("a").is_none());
}

#[tokio::test]
async fn rejected_request_exits_with_7_and_usage_error_with_2() {
    let fixture = Fixture::new().await;
    fixture.expect(7, &["fault", "heal"]).await;
    fixture.expect(2, &["fault", "block", "a", "nowhere"]).await;
    fixture.expect(2, &["put", "k"]).await;
    fixture.expect(2, &["get", "k", "--level", "newest"]).await;
    fixture.expect(1, &["get", "k", "--zone", "nowhere"]).await;
}

#[tokio::test]
async fn default_read_level_is_set_on_create_and_reported_by_list_and_show() {
    let fixture = Fixture::new().await;
    for level in ["session", "bounded:500ms", "eventual", "zones:2"] {
        let flags = ["keyspace", "create", "k", "--read-level", level];
        let created = fixture.expect(0, &flags).await;
        assert!(
            created.contains(&format!("--read-level {level}")),
            "{created}"
        );
        let listed = fixture.expect(0, &["--json", "keyspace", "list"]).await;
        let listed: Value = serde_json::from_str(&listed).unwrap();
        assert_eq!(listed["read_level"], level);
    }
    fixture.expect(0, &["keyspace", "create", "k"]).await;
    let printed = fixture
        .expect(0, &["--json", "keyspace", "show", "k"])
        .await;
    let printed: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(printed["read_level"], "linearizable");
    let newest = ["keyspace", "create", "k", "--read-level", "newest"];
    fixture.expect(2, &newest).await;
    let both = [
        "keyspace",
        "alter",
        "k",
        "--cancel",
        "--read-level",
        "session",
    ];
    fixture.expect(2, &both).await;
}

#[tokio::test]
async fn local_health_check_fails_if_no_node_is_listening() {
    let fixture = Fixture::new().await;
    let closed_port = "n1=127.0.0.1:1";
    let arguments = ["health", "--local", "--endpoints", closed_port];
    fixture.expect(5, &arguments).await;
}

/// The mock node has no `Diagnostics` service, like a node of an earlier release.
#[tokio::test]
async fn debug_bundle_that_lacks_a_node_is_written_and_exits_with_5() {
    let fixture = Fixture::new().await;
    let output = fixture
        .expect(5, &["debug", "bundle", "bundle.tar.gz", "--json"])
        .await;
    assert!(
        output.contains("configuration, metrics and events of node"),
        "{output}"
    );
    let file = std::fs::File::open(fixture.dir.path().join("bundle.tar.gz")).unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    let entries = archive.entries().unwrap();
    let paths: Vec<_> = entries
        .map(|entry| entry.unwrap().path().unwrap().into_owned())
        .collect();
    for name in ["topology.txt", "missing.txt"] {
        assert!(paths.iter().any(|path| path.ends_with(name)), "{paths:?}");
    }
    fixture.expect(2, &["debug", "bundle", "-", "--json"]).await;
}
