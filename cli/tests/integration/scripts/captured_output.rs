//! Tests of the output that a script captures with `$(kv …)`.

use super::{CommandOutput, Fixture};

fn success(stdout: &str) -> CommandOutput {
    CommandOutput {
        code: Some(0),
        stdout: stdout.to_owned(),
        stderr: String::new(),
    }
}

#[tokio::test]
async fn get_prints_only_the_value_with_one_trailing_newline() {
    let fixture = Fixture::with_keys(&[("k", "v"), ("ends", "a\nb\n"), ("empty", "")]).await;
    assert_eq!(fixture.kv(&["get", "k"]).await, success("v\n"));
    assert_eq!(fixture.kv(&["get", "ends"]).await, success("a\nb\n"));
    assert_eq!(fixture.kv(&["get", "empty"]).await, success("\n"));
    assert_eq!(fixture.kv(&["get", "k", "--raw"]).await, success("v"));
}

#[tokio::test]
async fn binary_value_is_printed_unchanged() {
    let fixture = Fixture::with_keys(&[]).await;
    let bytes = [0xff, b'\n', 0];
    std::fs::write(fixture.dir.path().join("logo"), bytes).unwrap();
    let put = ["put", "k", "--file", "logo"];
    assert_eq!(fixture.kv(&put).await.code, Some(0));
    let got = fixture.command(&["get", "k"]).output().await.unwrap();
    assert_eq!(got.stdout, bytes);
}

#[tokio::test]
async fn get_of_a_missing_or_conflicting_key_prints_no_value_and_fails() {
    let fixture = Fixture::with_keys(&[("k", "1")]).await;
    fixture.kv(&["put", "k", "2", "--context", ""]).await;
    for (key, code, message) in [("k", 4, "2 siblings"), ("absent", 3, "not found")] {
        let output = fixture.kv(&["get", key]).await;
        assert_eq!((output.code, output.stdout.as_str()), (Some(code), ""));
        assert!(output.stderr.contains(message), "{}", output.stderr);
    }
}

#[tokio::test]
async fn scan_marks_a_conflict_in_a_way_that_no_value_can_imitate() {
    let fixture = Fixture::with_keys(&[("a", "x\ty"), ("k", "1")]).await;
    fixture.kv(&["put", "k", "2", "--context", ""]).await;
    let output = fixture.kv(&["scan"]).await;
    let lines: Vec<Vec<&str>> = output
        .stdout
        .lines()
        .map(|l| l.split('\t').collect())
        .collect();
    assert_eq!(lines[0], ["a", "x\\ty"]);
    assert_eq!(lines[1][..2], ["k", "CONFLICT"]);
    assert!(lines[1][2].starts_with("2 siblings: \"1\""), "{lines:?}");
    assert!(
        output
            .stderr
            .contains("1 key with conflicting values (each such key is marked")
    );
    let null = fixture.kv(&["scan", "--null"]).await;
    assert_eq!(null.stdout, "a\0x\ty\0k\0\0");
    assert!(null.stderr.contains("left empty"), "{}", null.stderr);
}

#[tokio::test]
async fn output_of_lease_acquire_can_be_passed_to_lease_end() {
    let fixture = Fixture::with_keys(&[]).await;
    let lease = fixture.kv(&["lease", "acquire", "job"]).await;
    assert_eq!(lease, success("job:1\n"));
    let end = ["lease", "end", lease.stdout.trim()];
    assert_eq!(fixture.kv(&end).await.code, Some(0));
}

#[tokio::test]
async fn transaction_prints_values_without_their_origin() {
    let fixture = Fixture::with_keys(&[("k", "v")]).await;
    std::fs::write(fixture.dir.path().join("read"), "get k\nget absent\n").unwrap();
    let read = fixture.kv(&["txn", "--read-only", "read"]).await;
    assert_eq!(read, success("v\nabsent: not found\n"));
}
