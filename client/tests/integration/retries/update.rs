//! Tests that `update` fails over to another zone when the client's zone is down, and is never
//! applied twice.

use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Client, Effect};

use super::connect;
use crate::support::{MockNode, ScriptedReaction, cluster, error};

fn received_puts(node: &MockNode) -> Vec<kv::Put> {
    let put = |received: kv::Operation| {
        let Some(kv::operation::Operation::Put(put)) = received.operation else {
            return None;
        };
        Some(put)
    };
    node.received().into_iter().filter_map(put).collect()
}

fn version_mismatch() -> ScriptedReaction {
    ScriptedReaction::Fail(error("VERSION_MISMATCH", kv::Effect::None, false))
}

/// Scripts `node` to serve one read, and then to close the stream on each following write without
/// responding.
fn disconnect_on_writes(node: &MockNode) {
    let disconnects = std::iter::repeat_n(ScriptedReaction::Disconnect, 64);
    node.enqueue([ScriptedReaction::Serve].into_iter().chain(disconnects));
}

#[tokio::test]
async fn update_fails_over_to_another_zone_when_its_zone_is_down() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    let keyspace = connect(&b1).await.open("default");
    let written = keyspace.update("k", |_| "v").await.unwrap();
    assert!(written.is_some());
    let [put] = received_puts(&b1).try_into().unwrap();
    assert_eq!(put.intent(), kv::Intent::IfContext);
}

#[tokio::test]
async fn update_restarts_after_a_version_mismatch_in_the_failover_zone() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    b1.enqueue([ScriptedReaction::Serve, version_mismatch()]);
    let mut rounds = 0;
    let keyspace = connect(&b1).await.open("default");
    let updated = keyspace.update("k", |_| {
        rounds += 1;
        rounds.to_string()
    });
    updated.await.unwrap();
    let values: Vec<_> = received_puts(&b1)
        .into_iter()
        .map(|put| put.value)
        .collect();
    assert_eq!(values, ["1", "2"]);
}

#[tokio::test]
async fn unacknowledged_update_is_resent_to_another_zone_with_the_same_op_id() {
    let [a1, _a2, b1] = cluster(&["a2"]).await;
    disconnect_on_writes(&a1);
    let mut rounds = 0;
    let keyspace = connect(&a1).await.open("default");
    let updated = keyspace.update("k", |_| {
        rounds += 1;
        rounds.to_string()
    });
    updated.await.unwrap();
    let (first, [last]) = (
        &received_puts(&a1)[0],
        received_puts(&b1).try_into().unwrap(),
    );
    assert!(first.op_id.is_some());
    assert_eq!((&first.op_id, &first.value), (&last.op_id, &last.value));
}

#[tokio::test]
async fn rejection_after_an_unacknowledged_write_is_an_unknown_outcome_without_a_restart() {
    let [a1, _a2, b1] = cluster(&["a2"]).await;
    disconnect_on_writes(&a1);
    b1.enqueue([version_mismatch()]);
    let mut rounds = 0;
    let keyspace = connect(&a1).await.open("default");
    let updated = keyspace.update("k", |_| {
        rounds += 1;
        "v"
    });
    let unknown = updated.await.unwrap_err();
    assert_eq!((unknown.effect(), rounds), (Effect::Unknown, 1));
    assert!(unknown.op_id().is_some());
}

#[tokio::test]
async fn update_does_not_fail_over_with_stay_in_zone() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    let client = Client::builder()
        .endpoints([b1.addr.to_string()])
        .zone("a")
        .stay_in_zone()
        .timeout(std::time::Duration::from_secs(1));
    let keyspace = client.connect().await.unwrap().open("default");
    let rejection = keyspace.update("k", |_| "v").await.unwrap_err();
    assert_eq!(
        (rejection.reason(), rejection.effect()),
        ("UNREACHABLE", Effect::None)
    );
    assert!(b1.received().is_empty());
}

#[tokio::test]
async fn keep_after_an_eventual_read_is_checked_unless_the_zone_has_only_a_mirror() {
    use meridian_client::{Change, ReadLevel, ReadOptions};

    for (reason, is_kept) in [("LEVEL_UNSUPPORTED", true), ("PERMISSION_DENIED", false)] {
        let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
        let failure = ScriptedReaction::Fail(error(reason, kv::Effect::None, false));
        b1.enqueue([ScriptedReaction::Serve, failure]);
        let keyspace = connect(&b1)
            .await
            .open("default")
            .reading(ReadOptions::level(ReadLevel::Eventual));

        let result = keyspace.update("k", |_| Change::Keep).await;
        assert_eq!(matches!(result, Ok(None)), is_kept, "{reason}");
        assert_eq!(b1.received().len(), 2);
    }
}
