//! Tests of `kv import` and `kv export` against a mock node. A file must be imported as intended,
//! or not at all.

mod create;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flate2::Compression;
use flate2::write::GzEncoder;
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

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.dir.path().join(name), content).unwrap();
    }

    fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.dir.path().join(name)).unwrap()
    }

    /// Runs `kv` with the space-separated arguments in `line`, and asserts that it exits with
    /// `code`.
    async fn kv(&self, code: i32, line: &str) -> Output {
        let args: Vec<_> = line.split(' ').collect();
        let output = self.node.kv(self.dir.path(), &args).await;
        Self::assert_exit_code(code, line, output)
    }

    /// Runs `kv` with `input` on standard input, and asserts that it exits with `code`.
    async fn kv_with_stdin(&self, code: i32, line: &str, input: &str) -> Output {
        let args: Vec<_> = line.split(' ').collect();
        let dir = self.dir.path();
        let output = self.node.kv_with_stdin(dir, &args, input).await;
        Self::assert_exit_code(code, line, output)
    }

    fn assert_exit_code(code: i32, line: &str, output: Output) -> Output {
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {stderr}");
        output
    }

    /// Returns all stored keys and values, formatted as `key=value`.
    fn stored(&self) -> Vec<String> {
        let state = self.node.state.lock().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let last = |key: &[u8], value: &[u8]| format!("{}={}", text(key), text(value));
        let pairs = state.keys.iter();
        let pairs = pairs.filter_map(|(key, siblings)| Some(last(key, &siblings.last()?.value)));
        pairs.collect()
    }

    fn clear(&self) {
        self.node.state.lock().unwrap().keys.clear();
    }
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

#[tokio::test]
async fn nothing_is_imported_if_the_last_line_is_malformed() {
    let fixture = Fixture::new().await;
    let valid = "key,value\n".to_owned() + &"a,1\nb,2\n".repeat(300);
    fixture.write("in.csv", valid.clone() + "hq,Berlin, Mitte\n");
    let rejected = fixture.kv(1, "import in.csv").await;
    assert!(
        stderr_text(&rejected).contains("line 602"),
        "{}",
        stderr_text(&rejected)
    );
    assert!(fixture.stored().is_empty());
    fixture.write("in.csv", valid + "hq,\"Berlin, Mitte\"\n");
    fixture.kv(0, "import in.csv").await;
    assert_eq!(fixture.stored(), ["a=1", "b=2", "hq=Berlin, Mitte"]);
}

#[tokio::test]
async fn stdin_is_validated_like_a_file() {
    let fixture = Fixture::new().await;
    let ambiguous = "host,db1\nport,8080\n";
    let rejected = fixture.kv_with_stdin(2, "import -", ambiguous).await;
    assert!(stderr_text(&rejected).contains("--header"));
    let invalid_last_line =
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"1\",\"ttl\":5}\n";
    fixture
        .kv_with_stdin(1, "import -", invalid_last_line)
        .await;
    assert!(fixture.stored().is_empty());
    fixture
        .kv_with_stdin(0, "import - --header no", ambiguous)
        .await;
    assert_eq!(fixture.stored(), ["host=db1", "port=8080"]);
}

#[tokio::test]
async fn preview_prints_the_records_and_needs_no_cluster() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("in.csv"), "id,name\nu7,ann\n").unwrap();
    let preview = |options: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_kv"));
        let arguments = ["import", "in.csv", "--preview", "--json"];
        command.args(arguments).args(options);
        command.env("XDG_CONFIG_HOME", dir.path());
        command.env_remove("KV_ENDPOINTS").current_dir(dir.path());
        command.output().unwrap()
    };
    let previewed = preview(&["--key", "id", "--value", "name"]);
    assert!(previewed.status.success());
    let previewed: Value = serde_json::from_slice(&previewed.stdout).unwrap();
    assert_eq!(previewed["records"][0]["key"], "u7");
    assert_eq!(previewed["records"][0]["value"], "ann");
    assert_eq!(
        (&previewed["format"], &previewed["count"]),
        (&"csv".into(), &1.into())
    );
    assert_eq!(preview(&[]).status.code(), Some(2));
    let file_count = std::fs::read_dir(dir.path()).unwrap().count();
    assert_eq!(file_count, 1, "no progress is kept");
}

#[tokio::test]
async fn gzip_file_is_decompressed_on_import() {
    let fixture = Fixture::new().await;
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(b"key;value\r\na;1,5\r\n").unwrap();
    fixture.write("in.csv.gz", gzip.finish().unwrap());
    fixture.kv(0, "import in.csv.gz").await;
    assert_eq!(fixture.stored(), ["a=1,5"]);
    let rejected = fixture.kv(2, "export out.jsonl.gz").await;
    assert!(stderr_text(&rejected).contains("gzip"));
}

#[tokio::test]
async fn interrupted_import_resumes_correctly_with_any_line_ending() {
    for ending in ["\r", "\n", "\r\n"] {
        let fixture = Fixture::new().await;
        let lines = ["key,value", "a,\"1\n2\"", "b,2", "c,3", ""];
        fixture.write("in.csv", lines.join(ending));
        fixture.node.state.lock().unwrap().failing_key = b"b".to_vec();
        fixture.kv(1, "import in.csv").await;
        fixture.clear();
        fixture.node.state.lock().unwrap().failing_key.clear();
        fixture.kv(0, "import in.csv").await;
        assert_eq!(fixture.stored(), ["b=2"], "{ending:?}");
    }
}

impl Fixture {
    /// Runs an import that fails for the key `b`, and then empties the node.
    async fn interrupt(&self, line: &str, input: &str) {
        self.node.state.lock().unwrap().failing_key = b"b".to_vec();
        self.kv_with_stdin(1, line, input).await;
        self.node.state.lock().unwrap().failing_key.clear();
        self.clear();
    }
}

#[tokio::test]
async fn import_starts_again_if_an_option_has_changed() {
    let fixture = Fixture::new().await;
    fixture.write("in.env", "a=é\nb=2\nc=3\n");
    for options in ["--skip 1", "--until 2", "--encoding bytes", "--if-absent"] {
        fixture
            .interrupt(&format!("import in.env --format env {options}"), "")
            .await;

        let output = fixture.kv(0, "import in.env --format env --json").await;

        assert_eq!(fixture.stored(), ["a=é", "b=2", "c=3"], "{options}");
        let line: Value = serde_json::from_str(&stderr_text(&output)).unwrap();
        assert!(
            line["warning"]["message"]
                .as_str()
                .unwrap()
                .starts_with("starting from the beginning")
        );
        fixture.clear();
    }
}

#[tokio::test]
async fn import_starts_again_if_the_resume_file_has_no_options() {
    let fixture = Fixture::new().await;
    fixture.write("in.env", "a=1\nb=2\n");
    fixture.interrupt("import in.env --format env", "").await;
    let mut saved: Value = serde_json::from_slice(&fixture.read(".in.env.kv-import")).unwrap();
    saved["input"]
        .as_object_mut()
        .unwrap()
        .retain(|name, _| name != "options" && name != "stream");
    fixture.write(".in.env.kv-import", saved.to_string());

    fixture.kv(0, "import in.env --format env").await;

    assert_eq!(fixture.stored(), ["a=1", "b=2"]);
}

#[tokio::test]
async fn piped_import_resumes_only_with_the_same_records() {
    let (fixture, line) = (
        Fixture::new().await,
        "import - --format env --resume-file progress",
    );
    for (input, stored) in [
        ("a=1\nb=2\n", &["b=2"][..]),
        ("x=1\nb=2\n", &["b=2", "x=1"]),
    ] {
        fixture.interrupt(line, "a=1\nb=2\n").await;
        fixture.kv_with_stdin(0, line, input).await;
        assert_eq!(fixture.stored(), stored);
    }
}

#[tokio::test]
async fn option_without_effect_causes_a_warning_unless_the_result_would_be_wrong() {
    let fixture = Fixture::new().await;
    fixture.write("in.env", "a=MQ==\n");
    let rejected = fixture
        .kv(2, "import in.env --format env --base64 value")
        .await;
    assert!(stderr_text(&rejected).contains("--base64"));
    assert!(fixture.stored().is_empty());

    fixture.write("in.jsonl", "{\"key\":\"a\",\"value\":\" 1\"}\n");
    fixture.write("read.txn", "get a\ncommit\n");
    for (line, option) in [
        ("import in.jsonl --trim yes", "--trim"),
        ("export - --resume", "--resume"),
        ("txn read.txn --interactive", "--interactive"),
        ("--json get a --raw", "--raw"),
        ("--json scan --null", "--null"),
        ("get a --on-behind fail", "--on-behind"),
    ] {
        let stderr = stderr_text(&fixture.kv(0, line).await);
        assert!(
            stderr.contains("warning") && stderr.contains(option),
            "{line}: {stderr}"
        );
    }
}

#[tokio::test]
async fn largest_timeout_does_not_overflow() {
    let fixture = Fixture::new().await;
    let line = "txn --max-duration 500000000000years";
    fixture.kv_with_stdin(0, line, "put a 1\ncommit\n").await;
    fixture.kv(2, "txn --max-duration 5000000000000years").await;
}

/// Starts an empty mock Redis whose `INFO` replies are `infos`, of which the last repeats. Returns its URL.
fn start_redis(infos: &'static [&'static str]) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}/0", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (stream, requests) = (stream.unwrap(), Arc::clone(&requests));
            std::thread::spawn(move || serve_redis(&stream, infos, &requests));
        }
    });
    url
}

fn serve_redis(mut stream: &TcpStream, infos: &[&str], requests: &AtomicUsize) {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    while let Some(header) = lines.next() {
        let count: usize = header.trim_start_matches('*').parse().unwrap();
        let words: Vec<String> = lines.by_ref().take(2 * count).collect();
        let reply = match words.get(1).unwrap().as_str() {
            "DBSIZE" => ":0\r\n".to_owned(),
            "SCAN" => "*2\r\n$1\r\n0\r\n*0\r\n".to_owned(),
            "INFO" => {
                let info = infos
                    .get(requests.fetch_add(1, Ordering::Relaxed))
                    .or(infos.last())
                    .unwrap();
                format!("${}\r\n{info}\r\n", info.len())
            }
            _ => "+OK\r\n".to_owned(),
        };
        stream.write_all(reply.as_bytes()).unwrap();
    }
}

#[tokio::test]
async fn verification_fails_against_a_redis_that_may_lack_data() {
    const UP: &str = "master_link_status:up";
    const DOWN: &str = "master_link_status:down";
    const CLUSTER: &str = "cluster_enabled:1";
    let fixture = Fixture::new().await;
    let cases: [(&[&str], _, _, _); 6] = [
        (&[UP], "--verify-only", 0, ""),
        (
            &[DOWN],
            "--verify",
            1,
            r#"{"warning":{"message":"this Redis is a replica"#,
        ),
        (&[DOWN], "--verify-only --this-node-only", 1, "not verified"),
        (&[UP, DOWN], "--verify", 1, "not verified"),
        (&[CLUSTER], "--verify-only", 1, "--this-node-only"),
        (&[CLUSTER], "--verify --this-node-only", 0, "each primary"),
    ];
    for (infos, options, code, message) in cases {
        let line = format!("import {} --json {options}", start_redis(infos));
        let stderr = stderr_text(&fixture.kv(code, &line).await);
        assert!(stderr.contains(message), "{infos:?} {options}: {stderr}");
    }
}

#[tokio::test]
async fn csv_export_rejects_binary_values_and_leaves_the_file_unchanged() {
    let fixture = Fixture::new().await;
    let records = "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value_base64\":\"/w==\"}\n";
    fixture.kv_with_stdin(0, "import -", records).await;
    fixture.write("all.csv", "yesterday's\n");
    let rejected = fixture.kv(2, "export all.csv").await;
    assert!(stderr_text(&rejected).contains("--format jsonl"));
    assert_eq!(fixture.read("all.csv"), b"yesterday's\n");
    fixture.kv(0, "export all.jsonl").await;
    assert_eq!(fixture.read("all.jsonl"), records.as_bytes());
}

#[tokio::test]
async fn formula_is_exported_to_a_table_only_with_consent() {
    let fixture = Fixture::new().await;
    let record = "{\"key\":\"a\",\"value\":\"=1+1\"}\n";
    fixture.kv_with_stdin(0, "import -", record).await;
    let before = fixture.stored();

    for file in ["all.csv", "all.tsv"] {
        let rejected = fixture.kv(2, &format!("export {file}")).await;
        assert!(stderr_text(&rejected).contains("--allow-formulas"));

        fixture
            .kv(0, &format!("export {file} --allow-formulas"))
            .await;
        fixture.clear();
        fixture.kv(0, &format!("import {file}")).await;
        assert_eq!(fixture.stored(), before);
    }
}

#[tokio::test]
async fn values_that_look_like_escapes_survive_a_tsv_round_trip() {
    let fixture = Fixture::new().await;
    let records =
        "{\"key\":\"nora\",\"value\":\"CORP\\\\nora\"}\n{\"key\":\"two\",\"value\":\"1\\n2\"}\n";
    fixture.kv_with_stdin(0, "import -", records).await;
    fixture.kv(0, "export all.tsv").await;
    let before = fixture.stored();
    fixture.clear();
    fixture.kv(0, "import all.tsv").await;
    assert_eq!(fixture.stored(), before);
    fixture.write("theirs.tsv", "nora\tCORP\\nora\n");
    let rejected = fixture.kv(2, "import theirs.tsv").await;
    assert!(stderr_text(&rejected).contains("--escapes"));
}

#[tokio::test]
async fn suggested_command_imports_the_previewed_records() {
    let fixture = Fixture::new().await;
    fixture.write(
        "t",
        "id\toption_name\toption_value\n1\tsite\tx\n2\tnone\t\\N\n",
    );
    let rejected = fixture.kv(2, "import t --preview --if-absent --json").await;
    let rejected: Value = serde_json::from_str(&stderr_text(&rejected)).unwrap();
    let proposals = rejected["proposals"].as_array().unwrap();
    assert_eq!((proposals.len(), fixture.stored().len()), (2, 0));
    for proposal in proposals {
        let command = proposal["command"].as_str().unwrap();
        assert!(command.contains("--if-absent"), "{command}");
        // Use only the arguments after `import`, because the fixture adds the node's endpoint
        // itself.
        let (_, line) = command.split_once(" import ").unwrap();
        fixture.kv(0, &format!("import {line}")).await;
        let text = |record: &Value, name: &str| record[name].as_str().unwrap().to_owned();
        let records = proposal["records"].as_array().unwrap().iter();
        let previewed = records.map(|one| format!("{}={}", text(one, "key"), text(one, "value")));
        let mut previewed: Vec<_> = previewed.collect();
        previewed.sort();
        assert_eq!(fixture.stored(), previewed, "{command}");
        fixture.clear();
    }
}
