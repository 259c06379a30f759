//! Tests of the HTTP probes `/livez` and `/readyz`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use meridian_proto::admin::v1 as admin;

use crate::certs::TestCa;
use crate::cluster::{Cluster, eventually};

/// Sends a plain-text request to a node's metrics port, and returns the whole response.
fn request(cluster: &Cluster, node: usize, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(format!("{}:7402", cluster.nodes[node].ip))?;
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

async fn expect(cluster: &Cluster, node: usize, path: &str, code: u16, text: &str) {
    let result = eventually(async || {
        let response = request(cluster, node, path).map_err(|error| error.to_string())?;
        let matches = response.starts_with(&format!("HTTP/1.0 {code}")) && response.contains(text);
        matches.then_some(()).ok_or(response)
    });
    result.await.unwrap_or_else(|last| panic!("{path}: {last}"));
}

#[tokio::test]
async fn node_is_alive_before_it_is_admitted_and_probes_need_no_certificate() {
    let mut cluster = Cluster::prepare(&[2], &[]);
    TestCa::for_cluster(cluster.dir.path()).issue_for_nodes(2);
    cluster.set_tls("required");
    cluster.spawn(0);
    expect(&cluster, 0, "/livez", 200, "ok").await;
    expect(&cluster, 0, "/readyz", 503, "not been admitted").await;
    cluster.spawn(1);
    expect(&cluster, 0, "/readyz", 200, "ok").await;
    expect(&cluster, 0, "/metrics", 426, "requires TLS").await;
    expect(
        &cluster,
        0,
        "/readyz?keyspace=absent",
        404,
        "no such keyspace",
    )
    .await;
    for query in [
        "keyspace=",
        "keyspce=default",
        "keyspace=default&keyspace=other",
    ] {
        expect(
            &cluster,
            0,
            &format!("/readyz?{query}"),
            400,
            "keyspace=NAME",
        )
        .await;
    }
}

#[tokio::test]
async fn isolated_zone_is_ready_except_for_its_sync_keyspaces_even_after_a_restart() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    let policy = admin::Policy {
        mode: "sync".into(),
        ..admin::Policy::default()
    };
    let create = admin::KeyspaceCreateRequest {
        name: "orders".into(),
        policy: Some(policy),
        ..Default::default()
    };
    cluster
        .admin(0)
        .await
        .keyspace_create(create)
        .await
        .unwrap();
    expect(&cluster, 0, "/readyz?keyspace=orders", 200, "ok").await;
    cluster.kill(1);
    cluster.kill(2);
    for _ in 0..2 {
        expect(&cluster, 0, "/readyz?keyspace=orders", 503, "NO_QUORUM").await;
        expect(&cluster, 0, "/readyz?keyspace=default", 200, "ok").await;
        expect(&cluster, 0, "/readyz", 200, "ok").await;
        cluster.kill(0);
        cluster.spawn(0);
    }
}

#[tokio::test]
async fn node_with_a_new_disk_is_ready_only_once_it_has_the_data() {
    let mut cluster = Cluster::start(&[3], &[]);
    let value = "v".repeat(256 << 10);
    for key in 0..40 {
        cluster
            .put_until_acknowledged(0, &format!("k{key}"), &value)
            .await;
    }
    cluster.kill(2);
    cluster.wipe(2);
    cluster.spawn(2);
    expect(&cluster, 2, "/readyz", 200, "ok").await;
    let mut log = String::new();
    let has_logged = async || {
        log += &cluster.log(2);
        log.split_once("has caught up")
            .map(|(before, _)| before.to_owned())
            .ok_or(())
    };
    let before_ready = eventually(has_logged).await.unwrap();
    let shards = 5;
    assert!(
        before_ready.matches("installed a Raft snapshot").count() >= shards,
        "{before_ready}"
    );
}

#[tokio::test]
async fn node_that_reaches_no_other_node_of_its_zone_is_not_ready() {
    let mut cluster = Cluster::start(&[3], &[]);
    cluster.kill(1);
    expect(&cluster, 0, "/readyz", 200, "ok").await;

    cluster.kill(2);
    expect(
        &cluster,
        0,
        "/readyz",
        503,
        "reaches no other node of its zone",
    )
    .await;
    expect(&cluster, 0, "/livez", 200, "ok").await;

    cluster.spawn(1);
    expect(&cluster, 0, "/readyz", 200, "ok").await;
}

#[tokio::test]
async fn keyspace_whose_default_reads_need_a_lost_zone_is_not_ready() {
    let mut cluster = Cluster::start(&[1, 1], &[]);
    let policy = admin::Policy {
        read_level: "zones".into(),
        read_zones: 2,
        ..admin::Policy::default()
    };
    let create = admin::KeyspaceCreateRequest {
        name: "carts".into(),
        policy: Some(policy),
        ..Default::default()
    };
    cluster
        .admin(0)
        .await
        .keyspace_create(create)
        .await
        .unwrap();
    expect(&cluster, 0, "/readyz?keyspace=carts", 200, "ok").await;

    cluster.kill(1);
    expect(
        &cluster,
        0,
        "/readyz?keyspace=carts",
        503,
        "unavailable shards",
    )
    .await;
    expect(&cluster, 0, "/readyz?keyspace=default", 200, "ok").await;
}
