//! Tests that `kv` behaves safely when a script passes it an unset or empty variable, or when a
//! script fails partway.

use super::{CommandOutput, Fixture};

const TWO_KEYS: &[(&str, &str)] = &[("a/1", "x"), ("b/1", "x")];

#[tokio::test]
async fn delete_rejects_an_empty_prefix_and_requires_the_all_flag() {
    let fixture = Fixture::with_keys(TWO_KEYS).await;
    let rejected = fixture.kv(&["delete", "--prefix", "", "--yes"]).await;
    assert_eq!(rejected.code, Some(2));
    assert!(rejected.stderr.contains("--all"), "{}", rejected.stderr);
    let unconfirmed = fixture.kv(&["delete", "--all"]).await;
    assert!(unconfirmed.code == Some(2) && unconfirmed.stderr.contains("--yes"));
    assert_eq!(fixture.keys(), ["a/1", "b/1"]);
    let deleted = fixture.kv(&["delete", "--all", "--yes"]).await;
    assert_eq!(deleted.stdout, "deleted 2 keys\n");
    assert!(fixture.keys().is_empty());
}

#[tokio::test]
async fn scan_with_an_empty_prefix_returns_all_keys_with_a_warning() {
    let fixture = Fixture::with_keys(TWO_KEYS).await;
    let output = fixture.kv(&["scan", "--keys-only", "--prefix", ""]).await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (Some(0), "a/1\nb/1\n")
    );
    assert!(output.stderr.contains("--prefix is empty"));
    let json = fixture.kv(&["scan", "--json", "--prefix", ""]).await;
    assert_eq!(
        json.stderr.trim_end(),
        r#"{"warning":{"message":"--prefix is empty and is ignored"}}"#
    );
}

#[tokio::test]
async fn empty_environment_variable_is_treated_as_unset() {
    let fixture = Fixture::with_keys(TWO_KEYS).await;
    let mut get = fixture.command(&["get", "a/1"]);
    get.env("KV_KEYSPACE", "").env("KV_ZONE", "");
    let output: CommandOutput = get.output().await.unwrap().into();
    assert_eq!((output.code, output.stdout.as_str()), (Some(0), "x\n"));
}

#[tokio::test]
async fn script_deletes_a_keyspace_without_a_prompt() {
    let fixture = Fixture::with_keys(TWO_KEYS).await;
    let deleted = fixture.kv(&["keyspace", "delete", "default"]).await;
    assert_eq!(deleted.code, Some(0));
    assert!(fixture.keys().is_empty());
}

#[tokio::test]
async fn piped_shell_stops_at_the_first_error_with_stop_on_error() {
    let lines = "put a 1\nget absent\nfrobnicate\nput b 2\n";
    for (flags, keys) in [
        (&["shell"][..], &["a", "b"][..]),
        (&["shell", "--stop-on-error"], &["a"]),
    ] {
        let fixture = Fixture::with_keys(&[]).await;
        let dir = fixture.dir.path();
        let output: CommandOutput = fixture.node.kv_with_stdin(dir, flags, lines).await.into();
        assert_eq!(output.code, Some(2), "{}", output.stderr);
        assert_eq!(fixture.keys(), keys);
        let stopped = output.stderr.contains("line 3 failed: frobnicate");
        assert_eq!(stopped, keys.len() == 1, "{}", output.stderr);
    }
}
