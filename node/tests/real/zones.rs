//! Tests of asynchronous replication, conflicts and recovery in three zones of one node each.

use crate::cluster::{Cluster, eventually};
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;

const ALL: [usize; 3] = [0, 1, 2];

fn block(from: &str, to: &str) -> admin::FaultBlockRequest {
    admin::FaultBlockRequest {
        from: from.into(),
        to: to.into(),
        one_way: false,
    }
}

#[tokio::test]
async fn write_in_one_zone_is_readable_in_every_zone_and_survives_kill_and_restart() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    cluster.put(0, "k", "1").await.unwrap();
    cluster.expect(&ALL, "k", &["1"]).await;
    cluster.kill(0);
    cluster.put(1, "while-away", "2").await.unwrap();
    cluster.spawn(0);
    cluster.wait_ready(0);
    cluster.expect(&ALL, "k", &["1"]).await;
    cluster.expect(&ALL, "while-away", &["2"]).await;
    cluster.put(0, "k", "3").await.unwrap();
    cluster.expect(&ALL, "k", &["3"]).await;
    cluster.expect_no_panic();
}

/// Partitions zone `a` from the other two zones.
async fn isolate_zone_a(cluster: &Cluster) {
    for node in ALL {
        let mut operator = cluster.admin(node).await;
        operator.fault_block(block("a", "b")).await.unwrap();
        operator.fault_block(block("a", "c")).await.unwrap();
    }
}

async fn heal(cluster: &Cluster) {
    for node in ALL {
        let heal = admin::FaultHealRequest::default();
        cluster.admin(node).await.fault_heal(heal).await.unwrap();
    }
}

/// Resolves the conflict on the key `k`: reads its siblings at `node`, and replaces them with
/// `value`.
async fn resolve(cluster: &Cluster, node: usize, value: &'static str) {
    let get = kv::Get {
        key: "k".into(),
        ..kv::Get::default()
    };
    let request = kv::GetRequest {
        keyspace: String::new(),
        get: Some(get),
    };
    let mut client = cluster.kv(node).await;
    let read = client.get(request).await.unwrap().into_inner();
    let put = kv::Put {
        key: "k".into(),
        value: value.into(),
        intent: i32::from(kv::Intent::Context),
        context: read.context,
        merges_if_equal: true,
        ..kv::Put::default()
    };
    let request = kv::PutRequest {
        keyspace: String::new(),
        put: Some(put),
    };
    client.put(request).await.unwrap();
}

/// Creates a conflict on `k`: writes it in two zones during a partition, heals the partition, and
/// waits until every zone has both siblings.
async fn create_conflict(cluster: &Cluster) {
    isolate_zone_a(cluster).await;
    cluster.put(0, "k", "left").await.unwrap();
    cluster.put(1, "k", "right").await.unwrap();
    cluster.expect(&[1, 2], "k", &["right"]).await;
    cluster.expect(&[0], "k", &["left"]).await;
    heal(cluster).await;
    cluster.expect(&ALL, "k", &["left", "right"]).await;
}

#[tokio::test]
async fn writes_across_a_partition_become_siblings_everywhere_and_can_be_resolved() {
    let cluster = Cluster::start(&[1, 1, 1], &["--allow-fault-injection"]);
    create_conflict(&cluster).await;
    resolve(&cluster, 2, "both").await;
    cluster.expect(&ALL, "k", &["both"]).await;
    expect_equal_digests(&cluster).await;
    cluster.expect_no_panic();
}

/// Returns the number of siblings of each key that `node` lists as being in conflict.
async fn conflict_sizes(cluster: &Cluster, node: usize) -> Vec<usize> {
    let scan = kv::Scan {
        keys_only: true,
        conflicts_only: true,
        ..kv::Scan::default()
    };
    let request = kv::ScanRequest {
        keyspace: String::new(),
        scan: Some(scan),
    };
    let page = cluster.kv(node).await.scan(request).await.unwrap();
    let entries = page.into_inner().entries.into_iter();
    entries.map(|entry| entry.siblings.len()).collect()
}

#[tokio::test]
async fn conflict_that_two_zones_resolve_to_the_same_value_stays_resolved() {
    let cluster = Cluster::start(&[1, 1, 1], &["--allow-fault-injection"]);
    create_conflict(&cluster).await;
    assert_eq!(conflict_sizes(&cluster, 0).await, [2]);
    isolate_zone_a(&cluster).await;
    resolve(&cluster, 0, "settled").await;
    resolve(&cluster, 1, "settled").await;
    cluster.expect(&ALL, "k", &["settled"]).await;
    heal(&cluster).await;
    cluster.put(0, "healed", "1").await.unwrap();
    cluster.put(1, "healed-too", "1").await.unwrap();
    cluster.expect(&ALL, "healed", &["1"]).await;
    cluster.expect(&ALL, "healed-too", &["1"]).await;

    expect_equal_digests(&cluster).await;
    cluster.expect(&ALL, "k", &["settled"]).await;
    assert_eq!(conflict_sizes(&cluster, 0).await, [0; 0]);
    // A later plain write must not bring the conflict back either.
    cluster.put(2, "k", "next").await.unwrap();
    cluster.expect(&ALL, "k", &["next"]).await;
    cluster.expect_no_panic();
}

async fn expect_equal_digests(cluster: &Cluster) {
    let converged = eventually(async || {
        let mut digests = Vec::new();
        for node in ALL {
            let rows = cluster
                .admin(node)
                .await
                .digest(admin::DigestRequest::default())
                .await;
            digests.push(
                rows.map_err(|status| status.to_string())?.into_inner().rows[0]
                    .digest
                    .clone(),
            );
        }
        digests.dedup();
        if digests.len() == 1 {
            Ok(())
        } else {
            Err(format!("{digests:?}"))
        }
    });
    converged.await.unwrap();
}

#[tokio::test]
async fn stream_responds_to_every_operation_by_id_and_a_paged_scan_returns_all_keys() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let puts = (0..500_u64).map(|id| kv::Operation {
        id,
        deadline_ms: 0,
        forward: false,
        operation: Some(kv::operation::Operation::Put(kv::Put {
            key: format!("key-{id:03}").into(),
            value: format!("{id}").into(),
            ..kv::Put::default()
        })),
    });
    let message = kv::OperateRequest {
        keyspace: "default".into(),
        operations: puts.collect(),
    };
    let empty = kv::OperateRequest::default();
    let stream = tokio_stream::iter([message, empty]);
    let mut responses = cluster
        .kv(0)
        .await
        .operate(stream)
        .await
        .unwrap()
        .into_inner();
    let mut ids = Vec::new();
    let mut stamped = false;
    while let Some(response) = responses.message().await.unwrap() {
        stamped |= response.stamp_ms > 0 && response.served_by.is_some();
        for outcome in response.outcomes {
            assert!(
                matches!(outcome.outcome, Some(kv::outcome::Outcome::Write(_))),
                "{outcome:?}"
            );
            ids.push(outcome.id);
        }
    }
    ids.sort_unstable();
    assert_eq!(ids, (0..500).collect::<Vec<_>>());
    assert!(stamped);
    assert_eq!(scan_all(&cluster, 0).await.len(), 500);
}

async fn scan_all(cluster: &Cluster, node: usize) -> Vec<String> {
    let mut keys = Vec::new();
    let mut scan = kv::Scan {
        prefix: "key-".into(),
        limit: 37,
        keys_only: true,
        ..kv::Scan::default()
    };
    loop {
        let request = kv::ScanRequest {
            keyspace: String::new(),
            scan: Some(scan.clone()),
        };
        let page = cluster
            .kv(node)
            .await
            .scan(request)
            .await
            .unwrap()
            .into_inner();
        keys.extend(
            page.entries
                .iter()
                .map(|entry| String::from_utf8(entry.key.to_vec()).unwrap()),
        );
        if page.next_page_token.is_empty() {
            assert!(keys.is_sorted(), "pages follow one another in order");
            return keys;
        }
        scan.page_token = page.next_page_token;
    }
}

#[tokio::test]
async fn zone_that_lost_its_disk_recovers_all_data_from_the_other_zones() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    for key in 0..8 {
        cluster.put(0, &format!("k{key}"), "1").await.unwrap();
        cluster.expect(&ALL, &format!("k{key}"), &["1"]).await;
    }
    cluster.kill(0);
    cluster.wipe(0);
    cluster.spawn(0);
    cluster.wait_ready(0);
    for key in 0..8 {
        cluster.expect(&ALL, &format!("k{key}"), &["1"]).await;
    }
    cluster.put_until_acknowledged(0, "k0", "2").await;
    cluster.expect(&ALL, "k0", &["2"]).await;
    expect_equal_digests(&cluster).await;
    cluster.expect_no_panic();
}
