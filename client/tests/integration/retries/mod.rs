//! Tests the client's retry behavior against mock nodes that reject requests, become unreachable or
//! respond late.

mod leases;
mod slow_nodes;
mod topology;
mod update;
mod watch;

use std::time::Duration;

use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Client, Effect, Error, Intent, ReadOptions, ScanQuery, WriteOptions};

use crate::support::{MockNode, ScriptedReaction, cluster, error, transient_rejections};

async fn connect_with_timeout(node: &MockNode, timeout: Duration) -> Client {
    Client::builder()
        .endpoints([node.addr.to_string()])
        .zone("a")
        .timeout(timeout)
        .connect()
        .await
        .unwrap()
}

async fn connect(node: &MockNode) -> Client {
    connect_with_timeout(node, Duration::from_secs(20)).await
}

async fn put(client: &Client) -> Result<(), Error> {
    client.put("k", "v", &WriteOptions::default()).await?;
    Ok(())
}

async fn put_if_absent(client: &Client) -> Result<(), Error> {
    let options = WriteOptions {
        intent: Intent::IfAbsent,
        ..WriteOptions::default()
    };
    client.put("k", "v", &options).await?;
    Ok(())
}

#[tokio::test]
async fn largest_timeout_means_no_deadline() {
    let nodes = cluster(&[]).await;
    let client = connect_with_timeout(&nodes[0], Duration::MAX).await;
    put(&client).await.unwrap();

    let options = meridian_client::TxnOptions {
        duration_max: Duration::MAX,
        ..meridian_client::TxnOptions::default()
    };
    let body = |_txn| async { Ok::<_, Error>(()) };
    Box::pin(client.txn(&options, body)).await.unwrap();

    let admin = meridian_client::NodeAdmin::at(&nodes[0].addr.to_string(), Duration::MAX).unwrap();
    let request = meridian_client::proto::admin::v1::TopologyRequest {};
    admin.topology(request).await.unwrap();
}

fn op_ids(node: &MockNode) -> Vec<Option<kv::OpId>> {
    let received = node.received().into_iter();
    received
        .map(|received| op_id(received.operation.unwrap()))
        .collect()
}

fn op_id(mut operation: kv::operation::Operation) -> Option<kv::OpId> {
    operation.op_id_mut()?.take()
}

#[tokio::test]
async fn write_is_sent_to_the_leader_with_a_timestamped_op_id() {
    let [a1, a2, b1] = cluster(&[]).await;
    put(&connect(&b1).await).await.unwrap();
    let ids = op_ids(&a1);
    assert_eq!(ids.len(), 1);
    let op_id = ids[0].as_ref().unwrap();
    assert!(op_id.stamp_ms >= 1_000_000);
    assert_eq!(op_id.id.len(), 16);
    assert!(a2.received().is_empty() && b1.received().is_empty());
}

#[tokio::test]
async fn oversized_operation_is_rejected_without_being_sent() {
    let [a1, a2, b1] = cluster(&[]).await;
    let client = connect(&a1).await;
    let value = vec![0; 9 << 20];
    let rejected = client.put("k", value, &WriteOptions::default()).await;
    let rejected = rejected.unwrap_err();
    assert_eq!(
        (rejected.reason(), rejected.effect()),
        ("VALUE_TOO_LARGE", Effect::None)
    );
    assert!([a1, a2, b1].iter().all(|node| node.received().is_empty()));
}

#[tokio::test]
async fn rejected_write_is_retried_with_the_same_op_id() {
    let [a1, a2, _b1] = cluster(&[]).await;
    let rejection = || ScriptedReaction::Fail(error("NOT_LEADER", kv::Effect::None, true));
    a1.enqueue([rejection(), rejection()]);
    a2.enqueue([rejection(), rejection()]);
    let client = Client::builder()
        .endpoints([a1.addr.to_string()])
        .zone("a")
        .stay_in_zone()
        .timeout(Duration::from_secs(20))
        .connect()
        .await
        .unwrap();
    put(&client).await.unwrap();
    let ids = [op_ids(&a1), op_ids(&a2)].concat();
    assert!(ids.len() >= 3, "{ids:?}");
    assert!(
        ids.iter().all(|id| id.is_some() && *id == ids[0]),
        "{ids:?}"
    );
}

#[tokio::test]
async fn transient_rejection_is_retried_without_an_attempt_limit() {
    for reason in ["KEYSPACE_MOVING", "NOT_LEADER", "OVERLOADED"] {
        let [a1, _a2, _b1] = cluster(&["a2", "b1"]).await;
        a1.enqueue(transient_rejections(reason, 40));
        put(&connect(&a1).await).await.unwrap();
        assert_eq!(a1.received().len(), 41, "{reason}");
    }
}

#[tokio::test]
async fn persistent_rejection_is_returned_at_the_deadline() {
    let [a1, _a2, _b1] = cluster(&["a2", "b1"]).await;
    a1.enqueue(transient_rejections("KEYSPACE_MOVING", 10_000));
    // If an attempt is in flight when the deadline expires, its outcome is unknown. That can happen
    // on a busy machine, so try several times.
    for _ in 0..20 {
        let error = put(&connect_with_timeout(&a1, Duration::from_secs(1)).await).await;
        let error = error.unwrap_err();
        if error.reason() == "KEYSPACE_MOVING" {
            assert_eq!(error.effect(), Effect::None);
            return;
        }
        assert_eq!(error.reason(), "OUTCOME_UNKNOWN");
    }
    panic!("none of 20 puts ended with the refusal");
}

#[tokio::test]
async fn write_on_a_broken_stream_is_retried_on_another_node_with_the_same_op_id() {
    let [a1, a2, _b1] = cluster(&[]).await;
    a1.enqueue([ScriptedReaction::Disconnect]);
    put(&connect(&a1).await).await.unwrap();
    assert_eq!(op_ids(&a1).len(), 1);
    assert_eq!(op_ids(&a1), op_ids(&a2));
}

#[tokio::test]
async fn unresponsive_node_leaves_time_to_retry_on_another_node() {
    let [a1, a2, _b1] = cluster(&[]).await;
    a1.enqueue([ScriptedReaction::Ignore]);
    let client = connect_with_timeout(&a1, Duration::from_secs(2)).await;
    put(&client).await.unwrap();
    assert_eq!(op_ids(&a1), op_ids(&a2));
}

#[tokio::test]
async fn unconditional_write_fails_over_to_another_zone() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    put(&connect(&b1).await).await.unwrap();
    assert_eq!(b1.received().len(), 1);
}

#[tokio::test]
async fn conditional_write_fails_without_effect_when_its_zone_is_down() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    let client = connect_with_timeout(&b1, Duration::from_secs(1)).await;
    let error = put_if_absent(&client).await.unwrap_err();
    assert_eq!(error.reason(), "UNREACHABLE");
    assert_eq!(error.effect(), Effect::None);
    assert!(b1.received().is_empty());
}

#[tokio::test]
async fn interrupted_conditional_write_reports_an_unknown_outcome_and_its_op_id() {
    let [a1, _a2, _b1] = cluster(&["a2"]).await;
    a1.enqueue(std::iter::repeat_n(ScriptedReaction::Disconnect, 64));
    let client = connect_with_timeout(&a1, Duration::from_secs(1)).await;
    let error = put_if_absent(&client).await.unwrap_err();
    assert_eq!(error.effect(), Effect::Unknown);
    assert_eq!(error.reason(), "OUTCOME_UNKNOWN");
    assert!(error.op_id().is_some());
}

#[tokio::test]
async fn non_retryable_error_is_returned_immediately() {
    let [a1, a2, _b1] = cluster(&[]).await;
    a1.enqueue([ScriptedReaction::Fail(error(
        "VERSION_MISMATCH",
        kv::Effect::None,
        false,
    ))]);
    let error = put_if_absent(&connect(&a1).await).await.unwrap_err();
    assert_eq!(error.reason(), "VERSION_MISMATCH");
    assert_eq!(a1.received().len() + a2.received().len(), 1);
}

#[tokio::test]
async fn applied_write_that_missed_its_write_level_is_not_retried() {
    let [a1, _a2, _b1] = cluster(&[]).await;
    a1.enqueue([ScriptedReaction::Fail(error(
        "LEVEL_NOT_REACHED",
        kv::Effect::Applied,
        true,
    ))]);
    let error = put(&connect(&a1).await).await.unwrap_err();
    assert_eq!(error.effect(), Effect::Applied);
    assert_eq!(a1.received().len(), 1);
}

#[tokio::test]
async fn read_without_a_response_reports_no_effect() {
    let [a1, _a2, _b1] = cluster(&["a2", "b1"]).await;
    a1.enqueue(std::iter::repeat_n(ScriptedReaction::Ignore, 64));
    let client = connect_with_timeout(&a1, Duration::from_millis(600)).await;
    let error = client.get("k", &ReadOptions::default()).await.unwrap_err();
    assert_eq!(error.effect(), Effect::None);
}

#[tokio::test]
async fn next_request_is_sent_to_the_node_that_served_the_last_one() {
    let [a1, a2, _b1] = cluster(&[]).await;
    a1.enqueue([ScriptedReaction::ServedBy("a2")]);
    let client = connect(&a1).await;
    put(&client).await.unwrap();
    put(&client).await.unwrap();
    assert_eq!((a1.received().len(), a2.received().len()), (1, 1));
}

#[tokio::test]
async fn operations_are_batched_into_messages_and_each_gets_its_own_response() {
    let [a1, _a2, _b1] = cluster(&[]).await;
    let client = connect(&a1).await;
    let keys: Vec<_> = (0..1_000).map(|n| format!("key-{n}").into()).collect();
    let responses = client
        .batch_get(keys.clone(), &ReadOptions::default())
        .await;
    for (key, response) in keys.iter().zip(responses) {
        assert_eq!(response.unwrap().value(), Some(key));
    }
    let script = a1.script.lock().unwrap();
    assert_eq!(script.received.len(), 1_000);
    assert!(script.messages < 500, "{} messages", script.messages);
}

#[tokio::test]
async fn scan_reads_all_pages_in_order() {
    let [a1, _a2, _b1] = cluster(&[]).await;
    let mut scan = connect(&a1).await.scan(ScanQuery::default());
    let mut keys = Vec::new();
    while let Some(page) = scan.next_page().await.unwrap() {
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
    }
    assert_eq!(keys, ["k1", "k2", "k3"]);
}

#[tokio::test]
async fn each_zone_queries_one_node_per_zone_and_skips_dead_nodes() {
    let [_a1, a2, _b1] = cluster(&["a1"]).await;
    let admin = connect(&a2).await.admin();
    let request = meridian_client::proto::admin::v1::LagRequest::default;
    let rows = admin
        .each_zone(|node| async move { node.lag(request()).await })
        .await;
    let from: Vec<_> = rows
        .into_iter()
        .map(|row| row.unwrap().rows[0].from.clone())
        .collect();
    assert_eq!(from, ["a", "b"]);
}

#[tokio::test]
async fn connect_fails_as_unreachable_when_no_endpoint_listens() {
    let [a1, _a2, _b1] = cluster(&["a1"]).await;
    let connecting = Client::builder()
        .endpoints([a1.addr.to_string()])
        .timeout(Duration::from_millis(200))
        .connect()
        .await;
    let error = connecting.err().unwrap();
    assert_eq!(error.effect(), Effect::None);
    assert_eq!(error.reason(), "UNREACHABLE");
}

#[tokio::test]
async fn connect_succeeds_when_an_endpoint_starts_before_the_deadline() {
    let [a1, _a2, _b1] = cluster(&["a1"]).await;
    let listener = a1.listen();
    let serving = async {
        for _ in 0..3 {
            // Accept the connection and close it, like a node that is shutting down.
            drop(listener.accept().await.unwrap());
        }
        a1.serve(listener);
    };
    let (client, ()) = tokio::join!(connect(&a1), serving);
    put(&client).await.unwrap();
}

#[tokio::test]
async fn default_zone_is_that_of_the_first_nearby_endpoint_even_if_it_responds_late() {
    let [a1, a2, b1] = cluster(&["a2"]).await;
    for node in [&a1, &b1] {
        node.script.lock().unwrap().topology_delay = Duration::from_millis(100);
        let others = [&a1, &b1]
            .into_iter()
            .filter(|other| other.name != node.name);
        let endpoints = [node].into_iter().chain(others);
        let client = Client::builder()
            .endpoints(endpoints.map(|node| node.addr.to_string()))
            .connect();
        let nearest = client.await.unwrap().nearest().unwrap();
        assert_eq!(nearest.zone, node.zone);
        node.script.lock().unwrap().topology_delay = Duration::ZERO;
    }
    let client = Client::builder().endpoints([a2, b1].map(|node| node.addr.to_string()));
    let nearest = client.connect().await.unwrap().nearest().unwrap();
    assert_eq!(nearest.zone, "b", "the first is down");
}

#[tokio::test]
async fn malformed_endpoints_are_rejected() {
    for endpoints in [vec![], vec!["not an address"]] {
        let connecting = Client::builder().endpoints(endpoints).connect().await;
        assert_eq!(connecting.err().unwrap().reason(), "INVALID_ARGUMENT");
    }
}
