//! Tests that `update` fails over to another zone when the client's zone is down, and is never
//! applied twice.

use meridian_client::proto::kv::v1 as kv;
use meridian_client::{Client, Effect};

use super::patient;
use crate::support::{Act, Node, cluster, error};

fn puts(node: &Node) -> Vec<kv::Put> {
    let put = |asked: kv::Operation| {
        let Some(kv::operation::Operation::Put(put)) = asked.operation else {
            return None;
        };
        Some(put)
    };
    node.asked().into_iter().filter_map(put).collect()
}

fn refusal() -> Act {
    Act::Fail(error("VERSION_MISMATCH", kv::Effect::None, false))
}

/// Scripts `node` to serve one read, and then to close the stream on each following write without
/// responding.
fn dies_while_writing(node: &Node) {
    let unanswered = std::iter::repeat_n(Act::Hang, 64);
    node.play([Act::Serve].into_iter().chain(unanswered));
}

#[tokio::test]
async fn an_update_goes_on_in_another_zone_when_its_own_is_down() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    let keyspace = patient(&b1).await.open("default");
    let written = keyspace.update("k", |_| "v").await.unwrap();
    assert!(written.is_some());
    let [put] = puts(&b1).try_into().unwrap();
    assert_eq!(put.intent(), kv::Intent::IfContext);
}

#[tokio::test]
async fn an_update_is_begun_anew_when_another_write_came_first_there_too() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    b1.play([Act::Serve, refusal()]);
    let mut rounds = 0;
    let keyspace = patient(&b1).await.open("default");
    let updated = keyspace.update("k", |_| {
        rounds += 1;
        rounds.to_string()
    });
    updated.await.unwrap();
    let values: Vec<_> = puts(&b1).into_iter().map(|put| put.value).collect();
    assert_eq!(values, ["1", "2"]);
}

#[tokio::test]
async fn an_unanswered_write_of_an_update_is_the_same_operation_elsewhere() {
    let [a1, _a2, b1] = cluster(&["a2"]).await;
    dies_while_writing(&a1);
    let mut rounds = 0;
    let keyspace = patient(&a1).await.open("default");
    let updated = keyspace.update("k", |_| {
        rounds += 1;
        rounds.to_string()
    });
    updated.await.unwrap();
    let (first, [last]) = (&puts(&a1)[0], puts(&b1).try_into().unwrap());
    assert!(first.op_id.is_some());
    assert_eq!((&first.op_id, &first.value), (&last.op_id, &last.value));
}

#[tokio::test]
async fn a_refusal_after_an_unanswered_write_is_an_unknown_outcome_and_no_second_update() {
    let [a1, _a2, b1] = cluster(&["a2"]).await;
    dies_while_writing(&a1);
    b1.play([refusal()]);
    let mut rounds = 0;
    let keyspace = patient(&a1).await.open("default");
    let updated = keyspace.update("k", |_| {
        rounds += 1;
        "v"
    });
    let unknown = updated.await.unwrap_err();
    assert_eq!((unknown.effect(), rounds), (Effect::Unknown, 1));
    assert!(unknown.op_id().is_some());
}

#[tokio::test]
async fn an_update_stays_in_its_zone_when_it_is_told_to() {
    let [_a1, _a2, b1] = cluster(&["a1", "a2"]).await;
    let client = Client::builder()
        .endpoints([b1.addr.to_string()])
        .zone("a")
        .stay_in_zone()
        .timeout(std::time::Duration::from_secs(1));
    let keyspace = client.connect().await.unwrap().open("default");
    let refused = keyspace.update("k", |_| "v").await.unwrap_err();
    assert_eq!(
        (refused.reason(), refused.effect()),
        ("UNREACHABLE", Effect::None)
    );
    assert!(b1.asked().is_empty());
}
