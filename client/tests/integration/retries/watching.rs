//! Tests that a watch resumes from its last revision on another node, and returns the errors that
//! reconnecting cannot fix.

use std::collections::HashMap;
use std::time::Duration;

use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Followed, Revision, WatchQuery, WriteOptions};
use tokio::net::TcpListener;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::patient;
use crate::support::{Node, cluster};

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
        served_by: None,
    })
}

fn failure(code: Code, reason: &str, retry: bool) -> Result<kv::WatchResponse, Status> {
    let facts = HashMap::from([("effect".to_owned(), "none".to_owned())]);
    let mut details = ErrorDetails::with_error_info(reason, "meridian", facts);
    if retry {
        details.set_retry_info(Some(Duration::from_millis(1)));
    }
    Err(Status::with_error_details(code, reason, details))
}

/// Scripts every node to send `responses` to a watch that starts after the revision `from`.
fn script(nodes: &[Node; 3], from: &'static str, said: &[Result<kv::WatchResponse, Status>]) {
    for node in nodes {
        let mut script = node.script.lock().unwrap();
        script.watches.insert(from.into(), said.to_vec());
    }
}

#[tokio::test]
async fn a_watch_goes_on_from_its_last_revision_when_a_node_ends_and_stops_when_the_past_is_gone() {
    let nodes = cluster(&[]).await;
    let draining = || failure(Code::Unavailable, "DRAINING", true);
    script(
        &nodes,
        "",
        &[message(&[], "r1"), message(&["1", "2"], "r2")],
    );
    script(&nodes, "r2", &[message(&[], "r2"), draining()]);
    let mut watch = patient(&nodes[0]).await.watch(WatchQuery::key("k"));
    let first = watch.next_batch().await.unwrap();
    assert!(first.events.is_empty() && watch.revision() == &first.revision);
    assert_eq!(watch.next_batch().await.unwrap().events.len(), 2);

    script(
        &nodes,
        "r2",
        &[message(&[], "r2"), message(&["3"], "r3"), draining()],
    );
    script(&nodes, "r3", &[message(&[], "r3"), gone()]);
    let batch = watch.next_batch().await.unwrap();
    assert_eq!(batch.events[0].value.as_deref(), Some(&b"3"[..]));
    assert_eq!(watch.next_batch().await.unwrap_err().reason(), "COMPACTED");
    assert_eq!(watch.revision(), &Revision::from(bytes::Bytes::from("r3")));
}

#[tokio::test]
async fn who_refuses_a_watch_is_written_to_as_before() {
    let nodes = cluster(&[]).await;
    let unknown = || failure(Code::InvalidArgument, "BAD_TOKEN", false);
    script(&nodes, "other", &[unknown()]);
    let client = patient(&nodes[0]).await;
    let other = Revision::from(bytes::Bytes::from("other"));
    let mut watch = client.watch(WatchQuery::key("k").after(other));
    assert_eq!(watch.next_batch().await.unwrap_err().reason(), "BAD_TOKEN");
    let put = client.put("k", "v", &WriteOptions::default()).await;
    put.unwrap();
    assert_eq!(nodes[0].asked().len(), 1);
}

#[tokio::test]
async fn a_watcher_that_was_too_slow_is_told_and_may_go_on() {
    let nodes = cluster(&[]).await;
    let slow = || failure(Code::ResourceExhausted, "WATCH_TOO_SLOW", true);
    script(&nodes, "r1", &[message(&["1"], "r2"), slow()]);
    script(&nodes, "r2", &[message(&["2"], "r3")]);
    let query = WatchQuery::prefix("k").after(Revision::from(bytes::Bytes::from("r1")));
    let mut watch = patient(&nodes[0]).await.watch(query);
    assert_eq!(watch.next_batch().await.unwrap().events.len(), 1);
    let told = watch.next_batch().await.unwrap_err();
    assert!(told.is_retryable() && told.reason() == "WATCH_TOO_SLOW");
    assert_eq!(watch.next_batch().await.unwrap().events.len(), 1);
}

fn gone() -> Result<kv::WatchResponse, Status> {
    failure(Code::OutOfRange, "COMPACTED", false)
}

#[tokio::test]
async fn a_zone_that_is_down_is_waited_for_and_told_to_who_wants_to_know() {
    let nodes = cluster(&["a1", "a2"]).await;
    script(&nodes, "", &[message(&[], "r1")]);
    let client = patient(&nodes[2]).await;
    let mut impatient = client.watch(WatchQuery::key("k")).patience(Duration::ZERO);
    let told = impatient.next_batch().await.unwrap_err();
    assert_eq!(told.reason(), "UNREACHABLE");

    let mut watch = client.watch(WatchQuery::key("k"));
    let starting = TcpListener::bind(nodes[0].addr).await.unwrap();
    let serving = async {
        // Accept the connection and close it, like a node that is shutting down.
        drop(starting.accept().await.unwrap());
        nodes[0].serve(starting);
    };
    let (begun, ()) = tokio::join!(watch.next_batch(), serving);
    assert!(begun.unwrap().events.is_empty());
}

#[tokio::test]
async fn events_that_are_taken_slowly_go_on_and_end_when_the_past_is_gone() {
    let nodes = cluster(&[]).await;
    let slow = || failure(Code::ResourceExhausted, "WATCH_TOO_SLOW", true);
    script(&nodes, "r1", &[message(&["1"], "r2"), slow()]);
    script(&nodes, "r2", &[message(&["2"], "r3"), gone()]);
    let query = WatchQuery::prefix("k").after(Revision::from(bytes::Bytes::from("r1")));
    let mut events = patient(&nodes[0]).await.watch(query).events();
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
async fn who_follows_is_shown_what_is_there_then_changes_and_all_anew_when_some_are_gone() {
    let nodes = cluster(&[]).await;
    script(&nodes, "", &[message(&[], "r1")]);
    let changes = [message(&[], "r1"), message(&["1", "2"], "r2"), gone()];
    script(&nodes, "r1", &changes);
    let mut shown = patient(&nodes[0]).await.open("default").follow("k");
    for expected in ["k1", "k2", "k3", "ready", "1", "2", "reset", "k1"] {
        let next = match shown.next().await.unwrap().unwrap() {
            Followed::Entry(entry) => text(&entry.key),
            Followed::Change(change) => text(&change.value.unwrap()),
            Followed::Ready => "ready".to_owned(),
            Followed::Reset => "reset".to_owned(),
            other => panic!("{other:?}"),
        };
        assert_eq!(next, expected);
    }
}

#[tokio::test]
async fn who_follows_is_told_when_the_past_is_gone_each_time_before_it_is_reached() {
    let nodes = cluster(&[]).await;
    script(&nodes, "", &[message(&[], "r1")]);
    script(&nodes, "r1", &[gone()]);
    let mut shown = patient(&nodes[0]).await.open("default").follow("k");
    let mut resets = 0;
    let last = loop {
        match shown.next().await.unwrap() {
            Ok(Followed::Reset) => resets += 1,
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert_eq!((last.reason(), resets), ("COMPACTED", 8));
    assert!(shown.next().await.is_none());
}
