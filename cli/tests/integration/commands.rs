//! Tests of the `kv` binary against a mock node: output, exit codes, transactions, import and
//! export.

use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::Node;

struct Bench {
    node: Node,
    folder: TempDir,
}

impl Bench {
    async fn new() -> Self {
        Self {
            node: Node::start().await,
            folder: tempfile::tempdir().unwrap(),
        }
    }

    async fn kv(&self, arguments: &[&str]) -> Output {
        self.node.kv(self.folder.path(), arguments).await
    }

    /// Runs `kv`, asserts that it exits with `code`, and returns its standard output.
    async fn expect(&self, code: i32, arguments: &[&str]) -> String {
        let output = self.kv(arguments).await;
        let messages = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            output.status.code(),
            Some(code),
            "{arguments:?}: {messages}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::write(self.folder.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.folder.path().join(name)).ok()
    }

    fn value(&self, key: &str) -> Option<String> {
        let kept = self.node.kept.lock().unwrap();
        let last = kept.keys.get(key.as_bytes())?.last()?;
        Some(String::from_utf8(last.value.to_vec()).unwrap())
    }

    /// Writes two siblings to `key`.
    async fn conflict(&self, key: &str) {
        self.expect(0, &["put", key, "1"]).await;
        self.expect(0, &["put", key, "2", "--context", ""]).await;
    }
}

#[tokio::test]
async fn what_is_put_is_got_and_an_absent_key_exits_with_three() {
    let bench = Bench::new().await;
    bench.expect(0, &["put", "k", "v"]).await;
    assert_eq!(bench.expect(0, &["get", "k", "--raw"]).await, "v");
    let got: Value = serde_json::from_str(&bench.expect(0, &["get", "k", "--json"]).await).unwrap();
    assert_eq!(got["siblings"][0]["value"], "v");
    assert_eq!(got["served_by"]["node"], "n1");
    bench.expect(0, &["delete", "k"]).await;
    bench.expect(3, &["get", "k"]).await;
}

#[tokio::test]
async fn a_conflict_exits_with_four_and_a_raw_get_prints_none_of_its_values() {
    let bench = Bench::new().await;
    bench.conflict("k").await;
    assert_eq!(bench.expect(4, &["get", "k", "--raw"]).await, "");
    assert_eq!(bench.expect(0, &["conflicts", "--count"]).await, "1\n");
}

#[tokio::test]
async fn conflicts_are_resolved_by_a_command_or_by_a_choice() {
    let bench = Bench::new().await;
    for key in ["a", "b", "c", "d"] {
        bench.conflict(key).await;
    }
    bench
        .expect(0, &["resolve", "a", "--choose", "a.1:1"])
        .await;
    assert_eq!(bench.value("a").unwrap(), "1");
    bench
        .expect(2, &["resolve", "b", "--choose", "a.1:999"])
        .await;
    bench
        .expect(0, &["resolve", "--all", "--with", "echo merged"])
        .await;
    assert_eq!(bench.value("d").unwrap(), "merged");
    assert_eq!(bench.expect(0, &["conflicts", "--count"]).await, "0\n");
    bench.conflict("e").await;
    bench
        .expect(1, &["resolve", "--all", "--with", "exit 1"])
        .await;
    assert_eq!(bench.expect(0, &["conflicts", "--count"]).await, "1\n");
}

#[tokio::test]
async fn a_counter_prints_its_sum_and_nothing_is_added_to_a_text() {
    let bench = Bench::new().await;
    let count = async |code, arguments: &[&str]| {
        let arguments = [&["counter"], arguments].concat();
        bench.expect(code, &arguments).await
    };
    assert_eq!(count(0, &["get", "likes"]).await, "0\n");
    assert_eq!(count(0, &["add", "likes"]).await, "1\n");
    assert_eq!(count(0, &["add", "likes", "-3"]).await, "-2\n");
    let shown: Value = serde_json::from_str(&count(0, &["get", "likes", "--json"]).await).unwrap();
    assert_eq!(
        (&shown["key"], &shown["number"]),
        (&"likes".into(), &(-2).into())
    );
    bench.expect(0, &["put", "name", "anna"]).await;
    assert_eq!(count(7, &["add", "name"]).await, "");
    assert_eq!(count(7, &["get", "name"]).await, "");
    assert_eq!(count(2, &["add", "likes", "many"]).await, "");
    assert_eq!(bench.value("name").unwrap(), "anna");
}

#[tokio::test]
async fn an_error_is_one_object_on_standard_error() {
    let bench = Bench::new().await;
    bench.node.kept.lock().unwrap().refused = b"k".to_vec();
    let output = bench.kv(&["put", "k", "v", "--json"]).await;
    assert_eq!(output.status.code(), Some(5));
    let error: Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(error["error"]["reason"], "NO_QUORUM");
    assert_eq!(error["error"]["effect"], "none");
    assert!(error["error"]["op_id"].is_string());
}

#[tokio::test]
async fn what_is_exported_can_be_imported_again_in_both_forms() {
    let bench = Bench::new().await;
    let records = "{\"key\":\"a\",\"value\":\"tab\\t line\\n\"}\n\
                   {\"key\":\"b\",\"value_base64\":\"/wA=\"}\n\
                   {\"key\":\"c\",\"value\":\"\"}\n";
    bench.write("in.jsonl", records);
    bench.expect(0, &["import", "in.jsonl"]).await;
    bench.expect(0, &["export", "out.jsonl"]).await;
    assert_eq!(bench.read("out.jsonl").unwrap(), records);

    bench.expect(0, &["export", "out.tsv"]).await;
    bench.node.kept.lock().unwrap().keys.clear();
    bench.expect(0, &["import", "out.tsv"]).await;
    assert_eq!(bench.expect(0, &["export", "-"]).await, records);
}

impl Bench {
    /// Returns the remaining TTL of the only version of `key`.
    fn left_ms(&self, key: &str) -> u64 {
        let kept = self.node.kept.lock().unwrap();
        let siblings = kept.keys.get(key.as_bytes()).unwrap();
        assert_eq!(siblings.len(), 1, "{key}");
        siblings.last().unwrap().expires_in_ms
    }
}

#[tokio::test]
async fn a_time_to_live_is_shown_and_survives_a_copy_and_a_choice() {
    const HOUR_MS: u64 = 3_600_000;
    let within = |left_ms| (1..=HOUR_MS).contains(&left_ms);
    let bench = Bench::new().await;
    bench.expect(0, &["put", "k", "v", "--ttl", "1h"]).await;
    let got: Value = serde_json::from_str(&bench.expect(0, &["get", "k", "--json"]).await).unwrap();
    let sibling = &got["siblings"][0];
    assert!(within(sibling["expires_in_ms"].as_u64().unwrap()), "{got}");
    assert!(sibling["expires_at"].as_str().unwrap().ends_with('Z'));

    bench.expect(0, &["put", "for-ever", "v"]).await;
    bench.expect(0, &["export", "all.json"]).await;
    bench.node.kept.lock().unwrap().keys.clear();
    bench.expect(0, &["import", "all.json"]).await;
    assert!(within(bench.left_ms("k")));
    assert_eq!(bench.left_ms("for-ever"), 0);

    let second = ["put", "k", "w", "--ttl", "2h", "--context", ""];
    bench.expect(0, &second).await;
    let table = bench.kv(&["export", "all.csv"]).await;
    let told = String::from_utf8(table.stderr).unwrap();
    assert!(
        told.contains("1 key has conflicting values")
            && told.contains("2 records were exported without their TTL"),
        "{told}"
    );
    let merge = ["resolve", "k", "--with", "echo merged"];
    bench.expect(0, &merge).await;
    assert!(!within(bench.left_ms("k")), "as long as the last of them");
}

#[tokio::test]
async fn a_choice_keeps_the_time_to_live_of_what_is_chosen() {
    let bench = Bench::new().await;
    let second = ["put", "k", "w", "--ttl", "1h", "--context", ""];
    bench.expect(0, &["put", "k", "v"]).await;
    bench.expect(0, &second).await;
    bench
        .expect(0, &["resolve", "k", "--choose", "a.1:2"])
        .await;
    assert!(bench.left_ms("k") > 0);
    bench.expect(0, &second).await;
    bench.expect(0, &["put", "k", "x", "--context", ""]).await;
    bench
        .expect(0, &["resolve", "k", "--choose", "a.1:5"])
        .await;
    assert_eq!(bench.left_ms("k"), 0);
}

#[tokio::test]
async fn what_has_expired_since_its_export_is_not_imported() {
    let bench = Bench::new().await;
    let record =
        |value: &str, rest: &str| format!("{{\"key\":\"k\",\"value\":\"{value}\"{rest}}}\n");
    let gone = ",\"expires_at\":\"2020-01-01T00:00:00Z\"";
    bench.write("in.jsonl", record("old", gone));
    let report = bench.expect(0, &["import", "in.jsonl", "--json"]).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(
        (&report["imported"], &report["expired"]),
        (&0.into(), &1.into())
    );
    assert_eq!(bench.value("k"), None);

    bench.expect(0, &["put", "k", "before"]).await;
    let first = record("old", &format!("{gone},\"sibling\":1,\"siblings\":2"));
    let second = record("new", ",\"sibling\":2,\"siblings\":2");
    bench.write("siblings.jsonl", first + &second);
    bench.expect(0, &["import", "siblings.jsonl"]).await;
    assert_eq!(bench.expect(0, &["get", "k", "--raw"]).await, "new");
    bench.write("bad.jsonl", record("x", ",\"expires_at\":\"tomorrow\""));
    bench.expect(1, &["import", "bad.jsonl"]).await;
}

#[tokio::test]
async fn malformed_lines_are_told_and_the_others_imported() {
    let bench = Bench::new().await;
    let good = "{\"key\":\"k\",\"value\":\"v\"}\n";
    bench.write(
        "in.jsonl",
        format!("not json\n\n{good}{{\"key\":\"malformed\",\"value\":\"\"}}\n"),
    );
    let output = bench.kv(&["import", "in.jsonl"]).await;
    assert_eq!(output.status.code(), Some(1));
    let messages = String::from_utf8(output.stderr).unwrap();
    assert!(
        messages.contains("line 1:") && messages.contains("line 4:"),
        "{messages}"
    );
    assert_eq!(bench.value("k").unwrap(), "v");
    assert!(
        bench.read(".in.jsonl.kv-import").is_none(),
        "nothing is left to go on with"
    );
}

#[tokio::test]
async fn a_second_import_sends_what_could_not_be_stored_and_nothing_else() {
    let bench = Bench::new().await;
    let line = |n: u32| format!("key-{n}\tvalue\n");
    bench.write("in.tsv", (1..=500).map(line).collect::<String>());
    bench.node.kept.lock().unwrap().refused = b"key-300".to_vec();
    bench.expect(1, &["import", "in.tsv"]).await;
    assert!(bench.read(".in.tsv.kv-import").is_some());

    bench.node.kept.lock().unwrap().refused.clear();
    bench.expect(0, &["delete", "key-400"]).await;
    bench.expect(0, &["put", "key-401", "newer"]).await;
    let report = bench.expect(0, &["import", "in.tsv", "--json"]).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["imported"], 1);
    assert_eq!(bench.value("key-300").unwrap(), "value");
    assert_eq!(bench.value("key-400"), None);
    assert_eq!(bench.value("key-401").unwrap(), "newer");
    assert!(bench.read(".in.tsv.kv-import").is_none());
}

#[tokio::test]
async fn a_record_that_failed_never_comes_back_over_a_later_one_of_its_key() {
    let bench = Bench::new().await;
    let mut lines = vec!["k\told".to_owned(), "marker\tx".to_owned()];
    lines.extend((0..3000).map(|n| format!("filler-{n}\tx")));
    lines.push("k\tnew\n".to_owned());
    bench.write("in.tsv", lines.join("\n"));
    bench.node.kept.lock().unwrap().refused = b"k".to_vec();
    let mends = async {
        while bench.value("marker").is_none() {
            tokio::task::yield_now().await;
        }
        bench.node.kept.lock().unwrap().refused.clear();
    };
    let import = ["import", "in.tsv", "--in-flight", "1"];
    tokio::join!(bench.expect(1, &import), mends);
    bench.kv(&import).await;
    assert_eq!(bench.value("k").unwrap(), "new");
}

#[tokio::test]
async fn an_export_that_fails_leaves_the_file_as_it_was() {
    let bench = Bench::new().await;
    bench.expect(0, &["put", "k", "v"]).await;
    bench.write("all.jsonl", "yesterday's\n");
    let output = bench
        .kv(&["export", "all.jsonl", "--zone", "nowhere"])
        .await;
    assert!(!output.status.success());
    assert_eq!(bench.read("all.jsonl").unwrap(), "yesterday's\n");
    bench.expect(0, &["export", "all.jsonl"]).await;
    let stored = "{\"key\":\"k\",\"value\":\"v\"}\n";
    assert_eq!(bench.read("all.jsonl").unwrap(), stored);
    let to_output = bench.expect(0, &["export", "/dev/stdout"]).await;
    assert_eq!(to_output, stored);
}

#[tokio::test]
async fn keys_below_a_prefix_are_deleted_together_when_somebody_says_so() {
    let bench = Bench::new().await;
    for key in ["a/1", "a/2 with blanks", "b"] {
        bench.expect(0, &["put", key, "v"]).await;
    }
    bench.expect(2, &["delete", "--prefix", "a/"]).await;
    let said = bench
        .expect(0, &["delete", "--prefix", "a/", "--yes"])
        .await;
    assert_eq!(said, "deleted 2 keys\n");
    assert_eq!(
        bench.expect(0, &["scan", "--keys-only", "--null"]).await,
        "b\0"
    );
}

#[tokio::test]
async fn a_changed_file_is_imported_from_its_start() {
    let bench = Bench::new().await;
    bench.write("in.tsv", "a\t1\nb\t1\n");
    bench.node.kept.lock().unwrap().refused = b"b".to_vec();
    bench.expect(1, &["import", "in.tsv"]).await;
    bench.write("in.tsv", "a\t2\nb\t2\nc\t2\n");
    bench.node.kept.lock().unwrap().refused.clear();
    bench.expect(0, &["import", "in.tsv"]).await;
    assert_eq!(bench.value("a").unwrap(), "2");
}

#[tokio::test]
async fn an_import_stops_when_too_many_records_fail() {
    let bench = Bench::new().await;
    let lines = (0..500).map(|n| format!("bad line {n}\n"));
    bench.write("in.jsonl", lines.collect::<String>());
    let output = bench
        .kv(&["import", "in.jsonl", "--max-failures", "10"])
        .await;
    assert_eq!(output.status.code(), Some(1));
    assert!(bench.read(".in.jsonl.kv-import").is_some());
}

#[tokio::test]
async fn the_last_of_many_records_of_one_key_wins() {
    let bench = Bench::new().await;
    let line = |n: u32| format!("k\t{n}\nother-{n}\tx\n");
    bench.write("in.tsv", (1..=200).map(line).collect::<String>());
    bench.expect(0, &["import", "in.tsv"]).await;
    assert_eq!(bench.value("k").unwrap(), "200");
}

/// Parses each line of standard output as JSON.
fn objects(output: &Output) -> Vec<Value> {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    let lines = text.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

impl Bench {
    /// Runs `kv txn` with `text` on standard input, and asserts that it exits with `code`.
    async fn txn(&self, code: i32, flags: &[&str], text: &str) -> Output {
        let arguments = [&["txn"], flags].concat();
        let folder = self.folder.path();
        let output = self.node.kv_reading(folder, &arguments, text).await;
        let messages = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{text:?}: {messages}");
        output
    }
}

#[tokio::test]
async fn a_transaction_sent_whole_does_the_list_that_its_comparisons_choose() {
    let bench = Bench::new().await;
    bench.expect(0, &["put", "a", "1"]).await;
    let text = r#"{"compare":[{"key":"a","value":"1"},{"key":"b","absent":true}],
        "then":[{"put":"a","value":"2"},{"get":"b"}],"else":[{"get":"a"}]}"#;
    bench.write("move.json", text);
    let done = bench.kv(&["txn", "move.json", "--json"]).await;
    let [done] = objects(&done).try_into().unwrap();
    assert_eq!(done["succeeded"], true);
    assert_eq!(done["results"][0]["key"], "a");
    assert!(done["results"][0]["receipt"]["dot"].is_string());
    assert_eq!(done["results"][1]["found"], false);
    assert!(done["op_id"].is_string());
    assert_eq!(bench.value("a").unwrap(), "2");

    let done = bench.txn(0, &["--json"], text).await;
    let [done] = objects(&done).try_into().unwrap();
    assert_eq!(done["succeeded"], false);
    assert_eq!(done["results"][0]["siblings"][0]["value"], "2");
}

#[tokio::test]
async fn a_comparison_that_does_not_hold_exits_with_four_when_nothing_else_is_asked() {
    let bench = Bench::new().await;
    let text = r#"{"compare":[{"key":"a","exists":true}],"then":[{"put":"a","value":"2"}]}"#;
    bench.txn(4, &["-"], text).await;
    assert!(bench.value("a").is_none());
}

#[tokio::test]
async fn a_script_commits_its_writes_as_one_and_prints_what_it_read() {
    let bench = Bench::new().await;
    bench.expect(0, &["put", "a", "1"]).await;
    let script = "# move\nget a\nput b 'from a'\ndelete a\nget a\nscan\ncommit\n";
    let done = bench.txn(0, &["--json"], script).await;
    let [before, after, scanned, committed] = objects(&done).try_into().unwrap();
    assert_eq!(before["siblings"][0]["value"], "1");
    assert_eq!(after["found"], false);
    assert_eq!(scanned["key"], "b");
    assert_eq!(committed["committed"], true);
    assert!(bench.value("a").is_none());
    assert_eq!(bench.value("b").unwrap(), "from a");
}

#[tokio::test]
async fn a_script_is_run_again_after_a_conflict_and_only_its_last_run_is_printed() {
    let bench = Bench::new().await;
    bench.expect(0, &["put", "a", "1"]).await;
    bench.node.kept.lock().unwrap().meanwhile = vec![("a", "2"), ("a", "3")];
    let done = bench.txn(0, &["--json"], "get a\nput b x\ncommit\n").await;
    let [read, committed] = objects(&done).try_into().unwrap();
    assert_eq!(read["siblings"][0]["value"], "3");
    assert_eq!(committed["attempts"], 3);
}

#[tokio::test]
async fn lines_carried_out_as_they_come_meet_a_conflict_and_exit_with_four() {
    let bench = Bench::new().await;
    bench.node.kept.lock().unwrap().meanwhile = vec![("a", "2")];
    let done = bench
        .txn(4, &["--interactive"], "get a\nput b x\ncommit\n")
        .await;
    assert_eq!(String::from_utf8(done.stdout).unwrap(), "a: not found\n");
    assert!(bench.value("b").is_none());
    let again = bench
        .txn(0, &["--interactive"], "get a\nput b x\ncommit\n")
        .await;
    let printed = String::from_utf8(again.stdout).unwrap();
    assert!(printed.contains("ok   durable in a   1 shard"), "{printed}");
}

#[tokio::test]
async fn what_is_aborted_or_cut_off_is_not_written() {
    let bench = Bench::new().await;
    bench.txn(0, &[], "put a 1\nabort\n").await;
    bench.txn(2, &[], "put a 1\n").await;
    bench.txn(0, &["--interactive"], "put a 1\nabort\n").await;
    bench.txn(2, &["--interactive"], "put a 1\n").await;
    assert!(bench.value("a").is_none());
}

#[tokio::test]
async fn an_unknown_outcome_of_a_transaction_exits_with_six_and_names_its_op_id() {
    let bench = Bench::new().await;
    bench.node.kept.lock().unwrap().unknown = true;
    for text in [r#"{"then":[{"put":"a","value":"1"}]}"#, "put a 1\ncommit\n"] {
        let output = bench.txn(6, &["--json"], text).await;
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        assert!(error["error"]["op_id"].is_string());
    }
}

#[tokio::test]
async fn a_read_only_script_reads_from_a_view_and_closes_it() {
    let bench = Bench::new().await;
    bench.expect(0, &["put", "a", "1"]).await;
    for flags in [&["--read-only"][..], &["--read-only", "--interactive"]] {
        let done = bench.txn(0, flags, "get a\nscan a\n").await;
        let printed = String::from_utf8(done.stdout).unwrap();
        assert!(printed.ends_with("a\t1\n"), "{printed}");
        assert_eq!(bench.node.kept.lock().unwrap().views_open, 0);
        bench.txn(2, flags, "put a 2\n").await;
    }
    assert_eq!(bench.value("a").unwrap(), "1");
}

#[tokio::test]
async fn a_transaction_that_makes_no_sense_exits_with_two() {
    let bench = Bench::new().await;
    let many: Vec<_> = (0..129).map(|n| format!("put key-{n} v\n")).collect();
    let many = format!("{}commit\n", many.concat());
    for (flags, text) in [
        (&[][..], "frobnicate\ncommit\n"),
        (&[], "commit\nget a\n"),
        (&[], ""),
        (&[], r#"{"then":[{"put":"a"}]}"#),
        (&[], "{"),
        (&["--read-only"], r#"{"then":[{"get":"a"}]}"#),
        (
            &["--op-id", "1-00000000000000000000000000000001"],
            "get a\ncommit\n",
        ),
        (&[], many.as_str()),
    ] {
        bench.txn(2, flags, text).await;
    }
    bench.txn(0, &["--max-operations", "129"], &many).await;
    bench.expect(1, &["txn", "no-such-file"]).await;
}

#[tokio::test]
async fn a_write_may_be_bound_to_the_value_it_replaces() {
    let bench = Bench::new().await;
    bench.expect(0, &["put", "a", "1"]).await;
    bench.expect(0, &["put", "a", "2", "--if-value", "1"]).await;
    bench.expect(4, &["put", "a", "3", "--if-value", "1"]).await;
    bench.expect(4, &["delete", "a", "--if-value", "1"]).await;
    assert_eq!(bench.value("a").unwrap(), "2");
    bench.expect(0, &["delete", "a", "--if-value", "2"]).await;
    assert!(bench.value("a").is_none());
}

#[tokio::test]
async fn what_is_refused_exits_with_seven_and_what_makes_no_sense_with_two() {
    let bench = Bench::new().await;
    bench.expect(7, &["fault", "heal"]).await;
    bench.expect(2, &["fault", "block", "a", "nowhere"]).await;
    bench.expect(2, &["put", "k"]).await;
    bench.expect(2, &["get", "k", "--level", "newest"]).await;
    bench.expect(1, &["get", "k", "--zone", "nowhere"]).await;
}

#[tokio::test]
async fn a_keyspace_is_created_with_a_default_read_level_and_shown_with_it() {
    let bench = Bench::new().await;
    for level in ["session", "bounded:500ms", "eventual", "zones:2"] {
        let flags = ["keyspace", "create", "k", "--read-level", level];
        let created = bench.expect(0, &flags).await;
        assert!(
            created.contains(&format!("--read-level {level}")),
            "{created}"
        );
        let listed = bench.expect(0, &["--json", "keyspace", "list"]).await;
        let listed: Value = serde_json::from_str(&listed).unwrap();
        assert_eq!(listed["read_level"], level);
    }
    bench.expect(0, &["keyspace", "create", "k"]).await;
    let shown = bench.expect(0, &["--json", "keyspace", "show", "k"]).await;
    let shown: Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(shown["read_level"], "linearizable");
    let newest = ["keyspace", "create", "k", "--read-level", "newest"];
    bench.expect(2, &newest).await;
    let both = [
        "keyspace",
        "alter",
        "k",
        "--cancel",
        "--read-level",
        "session",
    ];
    bench.expect(2, &both).await;
}

#[tokio::test]
async fn a_process_that_is_not_there_does_not_live() {
    let bench = Bench::new().await;
    let nobody = "n1=127.0.0.1:1";
    let arguments = ["health", "--local", "--endpoints", nobody];
    bench.expect(5, &arguments).await;
}
