//! Opens data directories that releases wrote. `node/tests/released/make.sh` lists their contents.

use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::admin_client::AdminClient;

use crate::cluster::{Cluster, eventually};
use crate::grants::reason;
use crate::redis::RedisTestClient;

/// The data directory of one release.
struct Archive {
    bytes: &'static [u8],
    level: u32,
    /// Redis commands that read what earlier archives lack, with their replies.
    additions: &'static [(&'static str, &'static str)],
}

const LEVEL_11: Archive = Archive {
    bytes: include_bytes!("../released/f889834.tar.zst"),
    level: 11,
    additions: &[],
};

const LEVEL_12: Archive = Archive {
    bytes: include_bytes!("../released/8f4177c.tar.zst"),
    level: 12,
    additions: &[
        ("select 2", "+OK"),
        ("mget {ada}/order {ada}/total", "[1 2]"),
    ],
};

const LEVEL_13: Archive = Archive {
    bytes: include_bytes!("../released/bbe20634.tar.zst"),
    level: 13,
    ..LEVEL_12
};

/// Redis commands that read the keys of every archive, with their replies.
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

/// Prepares a cluster of one node that has the released data.
fn released_cluster(archive: &Archive) -> Cluster {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config("redis_databases = [\"default\", \"sessions\", \"orders\"]");

    let archive = zstd::decode_all(archive.bytes).unwrap();
    tar::Archive::new(&archive[..])
        .unpack(&cluster.nodes[0].data)
        .unwrap();
    cluster
}

async fn assert_released_contents(cluster: &Cluster, archive: &Archive) {
    let mut client = RedisTestClient::connect(cluster, 0);
    client.expect("get large", &"z".repeat(200_000)).await;
    client.expect("get expiring", "value").await;
    assert_ne!(client.request("ttl expiring"), ":-1");

    for (command, reply) in CONTENTS.iter().chain(archive.additions) {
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

async fn assert_served_before_and_after_the_upgrade(archive: &Archive) {
    let mut cluster = released_cluster(archive).start_all();
    assert_released_contents(&cluster, archive).await;
    assert_eq!(feature_level(&cluster).await, FeatureLevel::FLOOR.0);

    let mut admin = cluster.admin(0).await;
    eventually(async || admin.upgrade_finish(pb::UpgradeFinishRequest {}).await)
        .await
        .unwrap();
    cluster.put_until_acknowledged(0, "new", "value").await;
    cluster.kill(0);

    let cluster = cluster.start_all();
    assert_released_contents(&cluster, archive).await;
    cluster.expect(&[0], "new", &["value"]).await;
    assert_eq!(feature_level(&cluster).await, FeatureLevel::NEWEST.0);
    cluster.expect_no_panic();
}

#[tokio::test]
async fn data_of_level_11_is_served_before_and_after_the_upgrade_is_finished() {
    assert_served_before_and_after_the_upgrade(&LEVEL_11).await;
}

#[tokio::test]
async fn data_of_level_12_is_served_before_and_after_the_upgrade_is_finished() {
    assert_served_before_and_after_the_upgrade(&LEVEL_12).await;
}

#[tokio::test]
async fn data_of_level_13_is_served_before_and_after_the_upgrade_is_finished() {
    assert_served_before_and_after_the_upgrade(&LEVEL_13).await;
}

#[tokio::test]
async fn data_below_the_floor_waits_for_a_manual_upgrade_and_names_the_ways_out() {
    let mut cluster = released_cluster(&LEVEL_12);
    cluster.set_config(
        "redis_databases = [\"default\", \"sessions\", \"orders\"]\n[upgrade]\nby_hand = true",
    );
    cluster.spawn(0);

    let mut admin = eventually(async || AdminClient::connect(cluster.url(0)).await)
        .await
        .unwrap();
    let problem = eventually(async || {
        let status = admin.status(pb::StatusRequest::default()).await.ok();
        status
            .and_then(|status| status.into_inner().upgrade_problem)
            .ok_or("no problem")
    });
    assert!(problem.await.unwrap().advice.contains("stop all nodes"));
    assert_eq!(feature_level(&cluster).await, LEVEL_12.level);
    assert_eq!(
        reason(&cluster.get(0, "plain").await.unwrap_err()),
        "NOT_ADMITTED"
    );

    eventually(async || admin.upgrade_finish(pb::UpgradeFinishRequest {}).await)
        .await
        .unwrap();
    cluster.wait_ready(0);
    assert_released_contents(&cluster, &LEVEL_12).await;
    assert_eq!(feature_level(&cluster).await, FeatureLevel::NEWEST.0);
}
