//! Tests of the timestamps in op ids: an op id with a future timestamp must not cause other
//! clients' writes to fail.

use meridian_proto::kv::v1 as kv;
use tonic::{Code, Status, Streaming};

use crate::cluster::{Cluster, eventually};

/// Number of op ids that a node remembers in order to detect retries. It is small so that they are
/// evicted quickly.
const OP_IDS_MAX: usize = 10;

/// How far in the future the test sets the timestamp of an op id: the maximum that a node accepts,
/// minus a margin for the test's running time.
const AHEAD_MS: u64 = 590_000;

impl Cluster {
    /// Starts three zones of one node each that remember only `OP_IDS_MAX` op ids.
    fn with_few_op_ids() -> Self {
        Self::with_config(&[1; 3], &format!("[bounds]\nop_ids_max = {OP_IDS_MAX}\n"))
    }

    async fn put_stamped(&self, index: usize, stamp_ms: u64, id: u128) -> Result<(), Status> {
        let put = kv::Put {
            key: "k".into(),
            value: "1".into(),
            op_id: Some(op_id(stamp_ms, id)),
            ..kv::Put::default()
        };
        let request = kv::PutRequest {
            keyspace: String::new(),
            put: Some(put),
        };
        self.kv(index).await.put(request).await.map(drop)
    }

    /// Writes twice, to cover both sources of an op id: once the node generates it, and once the
    /// client supplies one with a timestamp that it got from the node.
    async fn put_twice(&self, index: usize, id: u128) {
        let written = self.put(index, "k", "1").await;
        written.unwrap_or_else(|error| panic!("n{}: {error}", index + 1));
        let stamp_ms = self.stamp(index).await;
        let written = self.put_stamped(index, stamp_ms, id).await;
        written.unwrap_or_else(|error| panic!("n{}, stamped: {error}", index + 1));
    }
}

fn op_id(stamp_ms: u64, id: u128) -> kv::OpId {
    kv::OpId {
        stamp_ms,
        id: id.to_be_bytes().to_vec().into(),
    }
}

/// Opens the streaming RPC `Operate` without sending any operation. Returns the stream and the
/// timestamp in its first response, which clients use for the idempotency keys of their writes.
async fn idle_stream(cluster: &Cluster, index: usize) -> (Streaming<kv::OperateResponse>, u64) {
    let hello = tokio_stream::iter([kv::OperateRequest::default()]);
    let requests = futures::StreamExt::chain(hello, futures::stream::pending());
    let responses = cluster.kv(index).await.operate(requests).await;
    let mut responses = responses.unwrap().into_inner();
    let first = responses.message().await.unwrap().unwrap();
    (responses, first.stamp_ms)
}

#[tokio::test]
async fn writes_succeed_in_every_zone_after_a_future_op_id_is_evicted() {
    let cluster = Cluster::with_few_op_ids();
    cluster.put_until_acknowledged(0, "k", "0").await;
    cluster.expect(&[1, 2], "k", &["0"]).await;
    let (mut idle, before_ms) = idle_stream(&cluster, 1).await;
    let future_ms = cluster.stamp(0).await + AHEAD_MS;
    cluster.put_stamped(0, future_ms, 1).await.unwrap();
    let update = idle.message().await.unwrap().unwrap();
    assert!(update.stamp_ms >= future_ms && before_ms < future_ms);
    let mut id = 1_000;
    let evicted = eventually(async || {
        for node in 0..3 {
            id += 1;
            cluster.put_twice(node, id).await;
        }
        match cluster.put_stamped(0, future_ms, 1).await {
            Err(error) if error.code() == Code::DeadlineExceeded => Ok(()),
            other => Err(format!("a retry is answered {other:?}")),
        }
    });
    evicted.await.unwrap();
    for _ in 0..10 * OP_IDS_MAX {
        for node in 0..3 {
            id += 1;
            cluster.put_twice(node, id).await;
        }
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn op_id_too_far_in_the_future_is_rejected_without_effect() {
    let cluster = Cluster::start(&[1], &[]);
    let future_ms = cluster.stamp(0).await + 2 * AHEAD_MS;
    let error = cluster.put_stamped(0, future_ms, 1).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    assert_eq!(cluster.get(0, "k").await.unwrap(), Vec::<String>::new());
}
