//! Tests of `kv import` and `kv export` against a mock node. A file must be imported as intended,
//! or not at all.

use std::io::Write as _;
use std::process::Output;

use flate2::Compression;
use flate2::write::GzEncoder;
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

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.folder.path().join(name), content).unwrap();
    }

    fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.folder.path().join(name)).unwrap()
    }

    /// Runs `kv` with the space-separated arguments in `line`, and asserts that it exits with
    /// `code`.
    async fn kv(&self, code: i32, line: &str) -> Output {
        let words: Vec<_> = line.split(' ').collect();
        let output = self.node.kv(self.folder.path(), &words).await;
        Self::expect(code, line, output)
    }

    /// Runs `kv` with `input` on standard input, and asserts that it exits with `code`.
    async fn kv_reading(&self, code: i32, line: &str, input: &str) -> Output {
        let words: Vec<_> = line.split(' ').collect();
        let folder = self.folder.path();
        let output = self.node.kv_reading(folder, &words, input).await;
        Self::expect(code, line, output)
    }

    fn expect(code: i32, line: &str, output: Output) -> Output {
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {told}");
        output
    }

    /// Returns all stored keys and values, formatted as `key=value`.
    fn stored(&self) -> Vec<String> {
        let kept = self.node.kept.lock().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let last = |key: &[u8], value: &[u8]| format!("{}={}", text(key), text(value));
        let pairs = kept.keys.iter();
        let pairs = pairs.filter_map(|(key, siblings)| Some(last(key, &siblings.last()?.value)));
        pairs.collect()
    }

    fn clear(&self) {
        self.node.kept.lock().unwrap().keys.clear();
    }
}

fn told(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

#[tokio::test]
async fn nothing_of_a_file_is_stored_when_its_last_line_is_not_understood() {
    let bench = Bench::new().await;
    let good = "key,value\n".to_owned() + &"a,1\nb,2\n".repeat(300);
    bench.write("in.csv", good.clone() + "hq,Berlin, Mitte\n");
    let refused = bench.kv(1, "import in.csv").await;
    assert!(told(&refused).contains("line 602"), "{}", told(&refused));
    assert!(bench.stored().is_empty());
    bench.write("in.csv", good + "hq,\"Berlin, Mitte\"\n");
    bench.kv(0, "import in.csv").await;
    assert_eq!(bench.stored(), ["a=1", "b=2", "hq=Berlin, Mitte"]);
}

#[tokio::test]
async fn a_stream_is_judged_as_the_same_file_is() {
    let bench = Bench::new().await;
    let ambiguous = "host,db1\nport,8080\n";
    let refused = bench.kv_reading(2, "import -", ambiguous).await;
    assert!(told(&refused).contains("--header"));
    let late = "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"1\",\"ttl\":5}\n";
    bench.kv_reading(1, "import -", late).await;
    assert!(bench.stored().is_empty());
    bench.kv_reading(0, "import - --header no", ambiguous).await;
    assert_eq!(bench.stored(), ["host=db1", "port=8080"]);
}

#[tokio::test]
async fn a_preview_shows_what_would_be_stored_and_needs_no_cluster() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("in.csv"), "id,name\nu7,ann\n").unwrap();
    let preview = |options: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_kv"));
        let arguments = ["import", "in.csv", "--preview", "--json"];
        command.args(arguments).args(options);
        command.env("XDG_CONFIG_HOME", folder.path());
        command
            .env_remove("KV_ENDPOINTS")
            .current_dir(folder.path());
        command.output().unwrap()
    };
    let shown = preview(&["--key", "id", "--value", "name"]);
    assert!(shown.status.success());
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["records"][0]["key"], "u7");
    assert_eq!(shown["records"][0]["value"], "ann");
    assert_eq!(
        (&shown["format"], &shown["count"]),
        (&"csv".into(), &1.into())
    );
    assert_eq!(preview(&[]).status.code(), Some(2));
    let left = std::fs::read_dir(folder.path()).unwrap().count();
    assert_eq!(left, 1, "no progress is kept");
}

#[tokio::test]
async fn a_packed_file_is_read_as_what_it_holds() {
    let bench = Bench::new().await;
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(b"key;value\r\na;1,5\r\n").unwrap();
    bench.write("in.csv.gz", packed.finish().unwrap());
    bench.kv(0, "import in.csv.gz").await;
    assert_eq!(bench.stored(), ["a=1,5"]);
    let refused = bench.kv(2, "export out.jsonl.gz").await;
    assert!(told(&refused).contains("gzip"));
}

#[tokio::test]
async fn an_interrupted_import_goes_on_at_its_place_whatever_ends_the_lines() {
    for ending in ["\r", "\n", "\r\n"] {
        let bench = Bench::new().await;
        let lines = ["key,value", "a,\"1\n2\"", "b,2", "c,3", ""];
        bench.write("in.csv", lines.join(ending));
        bench.node.kept.lock().unwrap().refused = b"b".to_vec();
        bench.kv(1, "import in.csv").await;
        bench.clear();
        bench.node.kept.lock().unwrap().refused.clear();
        bench.kv(0, "import in.csv").await;
        assert_eq!(bench.stored(), ["b=2"], "{ending:?}");
    }
}

#[tokio::test]
async fn an_export_to_csv_refuses_what_is_no_text_and_leaves_the_file() {
    let bench = Bench::new().await;
    let records = "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value_base64\":\"/w==\"}\n";
    bench.kv_reading(0, "import -", records).await;
    bench.write("all.csv", "yesterday's\n");
    let refused = bench.kv(2, "export all.csv").await;
    assert!(told(&refused).contains("--format jsonl"));
    assert_eq!(bench.read("all.csv"), b"yesterday's\n");
    bench.kv(0, "export all.jsonl").await;
    assert_eq!(bench.read("all.jsonl"), records.as_bytes());
}

#[tokio::test]
async fn what_looks_like_an_escape_comes_back_from_an_export() {
    let bench = Bench::new().await;
    let records =
        "{\"key\":\"nora\",\"value\":\"CORP\\\\nora\"}\n{\"key\":\"two\",\"value\":\"1\\n2\"}\n";
    bench.kv_reading(0, "import -", records).await;
    bench.kv(0, "export all.tsv").await;
    let before = bench.stored();
    bench.clear();
    bench.kv(0, "import all.tsv").await;
    assert_eq!(bench.stored(), before);
    bench.write("theirs.tsv", "nora\tCORP\\nora\n");
    let refused = bench.kv(2, "import theirs.tsv").await;
    assert!(told(&refused).contains("--escapes"));
}

#[tokio::test]
async fn the_command_of_a_proposal_stores_what_it_has_shown() {
    let bench = Bench::new().await;
    bench.write(
        "t",
        "id\toption_name\toption_value\n1\tsite\tx\n2\tnone\t\\N\n",
    );
    let refused = bench.kv(2, "import t --preview --if-absent --json").await;
    let refused: Value = serde_json::from_str(&told(&refused)).unwrap();
    let proposals = refused["proposals"].as_array().unwrap();
    assert_eq!((proposals.len(), bench.stored().len()), (3, 0));
    for proposal in proposals {
        let command = proposal["command"].as_str().unwrap();
        assert!(command.contains("--if-absent"), "{command}");
        // Use only the arguments after `import`, because the fixture adds the node's endpoint
        // itself.
        let (_, line) = command.split_once(" import ").unwrap();
        bench.kv(0, &format!("import {line}")).await;
        let text = |record: &Value, name: &str| record[name].as_str().unwrap().to_owned();
        let records = proposal["records"].as_array().unwrap().iter();
        let shown = records.map(|one| format!("{}={}", text(one, "key"), text(one, "value")));
        let mut shown: Vec<_> = shown.collect();
        shown.sort();
        assert_eq!(bench.stored(), shown, "{command}");
        bench.clear();
    }
}
