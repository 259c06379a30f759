//! Tests of script commands whose variables are unset or empty, and of scripts that fail partway.

use super::{Bench, Said};

const TWO: &[(&str, &str)] = &[("a/1", "x"), ("b/1", "x")];

#[tokio::test]
async fn an_empty_prefix_deletes_nothing_and_all_deletes_all() {
    let bench = Bench::with(TWO).await;
    let refused = bench.kv(&["delete", "--prefix", "", "--yes"]).await;
    assert_eq!(refused.code, Some(2));
    assert!(refused.messages.contains("--all"), "{}", refused.messages);
    let unasked = bench.kv(&["delete", "--all"]).await;
    assert!(unasked.code == Some(2) && unasked.messages.contains("--yes"));
    assert_eq!(bench.keys(), ["a/1", "b/1"]);
    let deleted = bench.kv(&["delete", "--all", "--yes"]).await;
    assert_eq!(deleted.output, "deleted 2 keys\n");
    assert!(bench.keys().is_empty());
}

#[tokio::test]
async fn an_empty_bound_of_what_is_read_is_none_and_said() {
    let bench = Bench::with(TWO).await;
    let said = bench.kv(&["scan", "--keys-only", "--prefix", ""]).await;
    assert_eq!((said.code, said.output.as_str()), (Some(0), "a/1\nb/1\n"));
    assert!(said.messages.contains("--prefix is empty"));
    let json = bench.kv(&["scan", "--json", "--prefix", ""]).await;
    assert_eq!(json.messages, "");
}

#[tokio::test]
async fn a_variable_that_is_set_to_nothing_is_as_if_it_were_not_set() {
    let bench = Bench::with(TWO).await;
    let mut get = bench.command(&["get", "a/1"]);
    get.env("KV_KEYSPACE", "").env("KV_ZONE", "");
    let said: Said = get.output().await.unwrap().into();
    assert_eq!((said.code, said.output.as_str()), (Some(0), "x\n"));
}

#[tokio::test]
async fn a_script_deletes_a_keyspace_unasked() {
    let bench = Bench::with(TWO).await;
    let deleted = bench.kv(&["keyspace", "delete", "default"]).await;
    assert_eq!(deleted.code, Some(0));
    assert!(bench.keys().is_empty());
}

#[tokio::test]
async fn a_shell_on_a_pipe_stops_at_the_first_error_when_told_to() {
    let lines = "put a 1\nget absent\nfrobnicate\nput b 2\n";
    for (flags, keys) in [
        (&["shell"][..], &["a", "b"][..]),
        (&["shell", "--stop-on-error"], &["a"]),
    ] {
        let bench = Bench::with(&[]).await;
        let folder = bench.folder.path();
        let said: Said = bench.node.kv_reading(folder, flags, lines).await.into();
        assert_eq!(said.code, Some(2), "{}", said.messages);
        assert_eq!(bench.keys(), keys);
        let stopped = said.messages.contains("line 3 failed: frobnicate");
        assert_eq!(stopped, keys.len() == 1, "{}", said.messages);
    }
}
