//! Tests that a watch resumes on another node where it left off, and returns the errors that
//! reconnecting cannot fix.

use std::collections::HashMap;
use std::time::Duration;

use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Followed, Revision, WatchQuery, WriteOptions};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::connect;
use crate::support::{MockNode, cluster};

#[expect(
    clippy::unnecessary_wraps,
    reason = "it stands in a list beside failures"
)]
fn message(values: &[&'static str], revision: &'static str) -> Result<kv::WatchResponse, Status> {
    let event = |value: &&'static str| kv::WatchEvent {
        key: "k".into(),
        value: (*value).into(),
        revision: revision.into(),
        ..kv::WatchEvent::default()
    };
    Ok(kv::WatchResponse {
        events: values.iter().map(event).collect(),
        revision: revision.into(),
        ..kv::WatchResponse::default()
    })
}

fn failure(code: Code, reason: &str, retry: bool) -> Result<kv::WatchResponse, Status> {
    let metadata = HashMap::from([("effect".to_owned(), "none".to_owned())]);
    let mut details = ErrorDetails::with_error_info(reason, "meridian", metadata);
    if retry {
        details.set_retry_info(Some(Duration::from_millis(1)));
    }
    Err(Status::with_error_details(code, reason, details))
}

/// Scripts every node to send `responses` to a watch that starts after the revision `from`.
fn script_watch(
    nodes: &[MockNode; 3],
    from: &'static str,
    responses: &[Result<kv::WatchResponse, Status>],
) {
    for node in nodes {
        let mut script = node.script.lock().unwrap();
        script.watches.insert(from.into(), responses.to_vec());
    }
}

#[tokio::test]
async fn watch_resumes_after_a_node_stops_and_fails_when_its_revision_is_compacted() {
    let nodes = cluster(&[]).await;
    let draining = || failure(Code::Unavailable, "DRAINING", true);
    script_watch(
        &nodes,
        "",
        &[message(&[], "r1"), message(&["1", "2"], "r2")],
    );
    script_watch(&nodes, "r2", &[message(&[], "r2"), draining()]);
    let mut watch = connect(&nodes[0]).await.watch(WatchQuery::key("k"));
    let first = watch.next_batch().await.unwrap();
    assert!(first.events.is_empty() && watch.revision() == &first.revision);
    assert_eq!(watch.next_batch().await.unwrap().events.len(), 2);

    script_watch(
        &nodes,
        "r2",
        &[message(&[], "r2"), message(&["3"], "r3"), draining()],
    );
    script_watch(&nodes, "r3", &[message(&[], "r3"), compacted()]);
    let batch = watch.next_batch().await.unwrap();
    assert_eq!(batch.events[0].value.as_deref(), Some(&b"3"[..]));
    assert_eq!(watch.next_batch().await.unwrap_err().reason(), "COMPACTED");
    assert_eq!(watch.revision(), &Revision::from(bytes::Bytes::from("r3")));
}

#[tokio::test]
async fn node_that_rejects_a_watch_still_receives_writes() {
    let nodes = cluster(&[]).await;
    let bad_token = || failure(Code::InvalidArgument, "BAD_TOKEN", false);
    script_watch(&nodes, "other", &[bad_token()]);
    let client = connect(&nodes[0]).await;
    let other = Revision::from(bytes::Bytes::from("other"));
    let mut watch = client.watch(WatchQuery::key("k").after(other));
    assert_eq!(watch.next_batch().await.unwrap_err().reason(), "BAD_TOKEN");
    let put = client.put("k", "v", &WriteOptions::default()).await;
    put.unwrap();
    assert_eq!(nodes[0].received().len(), 1);
}

#[tokio::test]
async fn slow_watcher_gets_a_retryable_error_and_can_continue() {
    let nodes = cluster(&[]).await;
    let slow = || failure(Code::ResourceExhausted, "WATCH_TOO_SLOW", true);
    script_watch(&nodes, "r1", &[message(&["1"], "r2"), slow()]);
    script_watch(&nodes, "r2", &[message(&["2"], "r3")]);
    let query = WatchQuery::prefix("k").after(Revision::from(bytes::Bytes::from("r1")));
    let mut watch = connect(&nodes[0]).await.watch(query);
    assert_eq!(watch.next_batch().await.unwrap().events.len(), 1);
    let error = watch.next_batch().await.unwrap_err();
    assert!(error.is_retryable() && error.reason() == "WATCH_TOO_SLOW");
    assert_eq!(watch.next_batch().await.unwrap().events.len(), 1);
}

fn compacted() -> Result<kv::WatchResponse, Status> {
    failure(Code::OutOfRange, "COMPACTED", false)
}

#[tokio::test]
async fn watch_waits_for_a_zone_that_is_down_unless_its_patience_is_zero() {
    let nodes = cluster(&["a1", "a2"]).await;
    script_watch(&nodes, "", &[message(&[], "r1")]);
    let client = connect(&nodes[2]).await;
    let mut impatient = client.watch(WatchQuery::key("k")).patience(Duration::ZERO);
    let error = impatient.next_batch().await.unwrap_err();
    assert_eq!(error.reason(), "UNREACHABLE");

    let mut watch = client.watch(WatchQuery::key("k"));
    let listener = nodes[0].listen();
    let serving = async {
        // Accept the connection and close it, like a node that is shutting down.
        drop(listener.accept().await.unwrap());
        nodes[0].serve(listener);
    };
    let (first_batch, ()) = tokio::join!(watch.next_batch(), serving);
    assert!(first_batch.unwrap().events.is_empty());
}

#[tokio::test]
async fn slowly_consumed_event_stream_resumes_and_ends_on_compaction() {
    let nodes = cluster(&[]).await;
    let slow = || failure(Code::ResourceExhausted, "WATCH_TOO_SLOW", true);
    script_watch(&nodes, "r1", &[message(&["1"], "r2"), slow()]);
    script_watch(&nodes, "r2", &[message(&["2"], "r3"), compacted()]);
    let query = WatchQuery::prefix("k").after(Revision::from(bytes::Bytes::from("r1")));
    let mut events = connect(&nodes[0]).await.watch(query).events();
    for expected in ["1", "2"] {
        let event = events.next().await.unwrap().unwrap();
        assert_eq!(event.value.unwrap(), expected);
    }
    let last = events.next().await.unwrap().unwrap_err();
    assert_eq!(last.reason(), "COMPACTED");
    assert!(events.next().await.is_none());
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[tokio::test]
async fn follow_yields_entries_then_changes_and_resets_after_compaction() {
    let nodes = cluster(&[]).await;
    script_watch(&nodes, "", &[message(&[], "r1")]);
    let changes = [message(&[], "r1"), message(&["1", "2"], "r2"), compacted()];
    script_watch(&nodes, "r1", &changes);
    let mut events = connect(&nodes[0]).await.open("default").follow("k");
    for expected in ["k1", "k2", "k3", "ready", "1", "2", "reset", "k1"] {
        let next = match events.next().await.unwrap().unwrap() {
            Followed::Entry(entry) => text(&entry.key),
            Followed::Change(change) => text(&change.value.unwrap()),
            Followed::Ready => "ready".to_owned(),
            Followed::Reset => "reset".to_owned(),
            Followed::State(change) => panic!("{change:?}"),
            other => panic!("{other:?}"),
        };
        assert_eq!(next, expected);
    }
}

#[tokio::test]
async fn follow_fails_when_every_attempt_is_compacted_before_it_catches_up() {
    let nodes = cluster(&[]).await;
    script_watch(&nodes, "", &[message(&[], "r1")]);
    script_watch(&nodes, "r1", &[compacted()]);
    let mut events = connect(&nodes[0]).await.open("default").follow("k");
    let mut resets = 0;
    let last = loop {
        match events.next().await.unwrap() {
            Ok(Followed::Reset) => resets += 1,
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert_eq!((last.reason(), resets), ("COMPACTED", 8));
    assert!(events.next().await.is_none());
}
