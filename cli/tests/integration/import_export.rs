//! Tests of `kv import` and `kv export` against a mock node. A file must be imported as intended,
//! or not at all.

use std::io::Write as _;
use std::process::Output;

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
    assert_eq!((proposals.len(), fixture.stored().len()), (3, 0));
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
