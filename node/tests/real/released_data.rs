//! Opens a data directory that a release wrote. `node/tests/released/make.sh` lists its contents.

use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_proto::admin::v1 as pb;

use crate::cluster::{Cluster, eventually};
use crate::redis::RedisTestClient;

const ARCHIVE: &[u8] = include_bytes!("../released/f889834.tar.zst");
const ARCHIVE_LEVEL: u32 = 11;

/// Redis commands that read the archive's keys, with their replies.
const CONTENTS: [(&str, &str); 13] = [
    ("get plain", "value"),
    ("get deleted", "nothing"),
    ("get counter", "42"),
    ("hgetall map", "[city Rome plan free]"),
    ("smismember set red green blue", "[:1 :1 :0]"),
    ("zrange ranking 0 -1 withscores", "[bob 1 ada 2.5]"),
    ("lrange list 0 -1", "[a b c]"),
    ("hlen indexed", ":600"),
    ("hget indexed f600", "x"),
    ("mget txn/1 txn/2", "[1 2]"),
    ("get unflushed", "value"),
    ("select 1", "+OK"),
    ("mget session/1 session/2 session/3 session/4", "[1 2 3 4]"),
];

/// Prepares a cluster of one node that has the released data, and waits for an operator before it
/// raises the feature level.
fn released_cluster() -> Cluster {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config("redis_databases = [\"default\", \"sessions\"]\n[upgrade]\nby_hand = true");

    let archive = zstd::decode_all(ARCHIVE).unwrap();
    tar::Archive::new(&archive[..])
        .unpack(&cluster.nodes[0].data)
        .unwrap();
    cluster
}

async fn assert_released_contents(cluster: &Cluster) {
    let mut client = RedisTestClient::connect(cluster, 0);
    client.expect("get large", &"z".repeat(200_000)).await;
    client.expect("get expiring", "value").await;
    assert_ne!(client.request("ttl expiring"), ":-1");

    for (command, reply) in CONTENTS {
        client.expect(command, reply).await;
    }
}

async fn feature_level(cluster: &Cluster) -> u32 {
    let status = cluster
        .admin(0)
        .await
        .status(pb::StatusRequest::default())
        .await;
    status.unwrap().into_inner().level
}

#[tokio::test]
async fn released_data_is_served_before_and_after_the_upgrade_is_finished() {
    let mut cluster = released_cluster().start_all();
    assert_released_contents(&cluster).await;
    assert_eq!(feature_level(&cluster).await, ARCHIVE_LEVEL);

    let mut admin = cluster.admin(0).await;
    eventually(async || admin.upgrade_finish(pb::UpgradeFinishRequest {}).await)
        .await
        .unwrap();
    cluster.put_until_acknowledged(0, "new", "value").await;
    cluster.kill(0);

    let cluster = cluster.start_all();
    assert_released_contents(&cluster).await;
    cluster.expect(&[0], "new", &["value"]).await;
    assert_eq!(feature_level(&cluster).await, FeatureLevel::NEWEST.0);
    cluster.expect_no_panic();
}
