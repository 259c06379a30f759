//! Redis clients that wait for an element.

use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, eventually};
use crate::redis::RedisTestClient;

/// Connects one client for each of `keys`, and returns once all are blocked on theirs.
async fn block(cluster: &Cluster, keys: &[String]) -> Vec<RedisTestClient> {
    let connect = |key| {
        let mut client = RedisTestClient::connect(cluster, 0);
        client.send(&format!("brpop other {key} 0")).unwrap();
        client
    };
    let clients = keys.iter().map(connect).collect();

    let (mut observer, line) = (
        RedisTestClient::connect(cluster, 0),
        format!("blocked_clients:{}\r", keys.len()),
    );
    let are_blocked = async || {
        Some(observer.request("info clients"))
            .filter(|info| info.contains(&line))
            .ok_or(())
    };
    eventually(are_blocked).await.unwrap();
    clients
}

#[tokio::test]
async fn each_client_gets_the_element_of_its_own_list_even_from_a_shard_without_a_local_replica() {
    let cluster = Cluster::start(&[5], &[]);
    let mut producer = RedisTestClient::connect(&cluster, 4);
    producer
        .expect("exists a b c d e f g h i j k l", ":0")
        .await;
    let keys = (0..30)
        .map(|number| format!("list{number}"))
        .collect::<Vec<_>>();
    let workers = block(&cluster, &keys).await;

    for (key, mut worker) in keys.iter().zip(workers) {
        producer.expect(&format!("lpush {key} job"), ":1").await;
        assert_eq!(worker.reply().unwrap(), format!("[{key} job]"));
    }
}

#[tokio::test]
async fn client_gets_an_error_when_its_keyspace_is_deleted() {
    let cluster = Cluster::start(&[1], &[]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("exists a b c d e f g h i j k l", ":0").await;
    let mut workers = block(&cluster, &["jobs".to_owned()]).await;

    let request = admin::KeyspaceDeleteRequest {
        name: "default".into(),
    };
    cluster
        .admin(0)
        .await
        .keyspace_delete(request)
        .await
        .unwrap();
    let reply = workers[0].reply().unwrap();
    assert!(reply.ends_with("(KEYSPACE_NOT_FOUND)"), "{reply}");
}
