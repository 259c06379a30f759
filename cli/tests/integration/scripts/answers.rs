//! Tests of the output that a script captures with `$(kv …)`.

use super::{Bench, Said};

fn only(output: &str) -> Said {
    Said {
        code: Some(0),
        output: output.to_owned(),
        messages: String::new(),
    }
}

#[tokio::test]
async fn a_script_gets_the_value_alone_with_one_line_end() {
    let bench = Bench::with(&[("k", "v"), ("ends", "a\nb\n"), ("empty", "")]).await;
    assert_eq!(bench.kv(&["get", "k"]).await, only("v\n"));
    assert_eq!(bench.kv(&["get", "ends"]).await, only("a\nb\n"));
    assert_eq!(bench.kv(&["get", "empty"]).await, only("\n"));
    assert_eq!(bench.kv(&["get", "k", "--raw"]).await, only("v"));
}

#[tokio::test]
async fn bytes_that_are_no_text_come_back_as_they_were() {
    let bench = Bench::with(&[]).await;
    let bytes = [0xff, b'\n', 0];
    std::fs::write(bench.folder.path().join("logo"), bytes).unwrap();
    let put = ["put", "k", "--file", "logo"];
    assert_eq!(bench.kv(&put).await.code, Some(0));
    let got = bench.command(&["get", "k"]).output().await.unwrap();
    assert_eq!(got.stdout, bytes);
}

#[tokio::test]
async fn where_there_is_no_one_value_a_script_gets_nothing_and_a_code() {
    let bench = Bench::with(&[("k", "1")]).await;
    bench.kv(&["put", "k", "2", "--context", ""]).await;
    for (key, code, why) in [("k", 4, "2 siblings"), ("absent", 3, "not found")] {
        let said = bench.kv(&["get", key]).await;
        assert_eq!((said.code, said.output.as_str()), (Some(code), ""));
        assert!(said.messages.contains(why), "{}", said.messages);
    }
}

#[tokio::test]
async fn a_scan_marks_a_key_in_conflict_as_no_value_can_look() {
    let bench = Bench::with(&[("a", "x\ty"), ("k", "1")]).await;
    bench.kv(&["put", "k", "2", "--context", ""]).await;
    let said = bench.kv(&["scan"]).await;
    let lines: Vec<Vec<&str>> = said
        .output
        .lines()
        .map(|l| l.split('\t').collect())
        .collect();
    assert_eq!(lines[0], ["a", "x\\ty"]);
    assert_eq!(lines[1][..2], ["k", "CONFLICT"]);
    assert!(lines[1][2].starts_with("2 siblings: \"1\""), "{lines:?}");
    assert!(
        said.messages
            .contains("1 key with conflicting values (each such key is marked")
    );
    let null = bench.kv(&["scan", "--null"]).await;
    assert_eq!(null.output, "a\0x\ty\0k\0\0");
    assert!(null.messages.contains("left empty"), "{}", null.messages);
}

#[tokio::test]
async fn a_lease_that_was_acquired_can_be_given_back_as_it_was_printed() {
    let bench = Bench::with(&[]).await;
    let lease = bench.kv(&["lease", "acquire", "job"]).await;
    assert_eq!(lease, only("job:1\n"));
    let end = ["lease", "end", lease.output.trim()];
    assert_eq!(bench.kv(&end).await.code, Some(0));
}

#[tokio::test]
async fn a_transaction_prints_what_it_read_without_its_origin() {
    let bench = Bench::with(&[("k", "v")]).await;
    std::fs::write(bench.folder.path().join("read"), "get k\nget absent\n").unwrap();
    let read = bench.kv(&["txn", "--read-only", "read"]).await;
    assert_eq!(read, only("v\nabsent: not found\n"));
}
