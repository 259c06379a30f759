//! Tests of joining a cluster as a new node. The node is admitted by its certificate, or else an
//! operator must add it first.

use std::process::Command;
use std::time::Duration;

use meridian_client::{Client, WriteOptions};
use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::admin::v1::{TopologyRequest, TopologyResponse};
use meridian_tls::Role;

use crate::certs::{TestCa, connect};
use crate::cluster::{Cluster, eventually, run_to_exit};

/// Starts a one-node cluster that requires TLS. Also returns its CA and the index reserved for a
/// second node.
fn start_with_tls() -> (Cluster, TestCa, usize) {
    let mut cluster = Cluster::prepare(&[1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(1);
    cluster.set_tls("required");
    cluster.spawn(0);
    cluster.wait_ready(0);
    let new_node = cluster.reserve_node();
    (cluster, certs, new_node)
}

/// Returns the command that starts node `index` as a new member of `zone`, which joins the cluster
/// through the first node.
pub(crate) fn join_command(cluster: &Cluster, index: usize, zone: &str) -> Command {
    let (node, seed_ip) = (&cluster.nodes[index], &cluster.nodes[0].ip);
    let mut command = cluster.base_command(index);
    command
        .args(["--join", &format!("{seed_ip}:7401"), "--zone", zone])
        .args(["--addr", &format!("{}:7400", node.ip)])
        .args(["--peer-addr", &format!("{}:7401", node.ip)]);
    command
}

/// Returns whether `node` has joined and leads at least one shard.
fn has_joined_and_leads(topology: &TopologyResponse, node: &str) -> bool {
    let has_joined =
        |member: &meridian_proto::admin::v1::Node| member.name == node && !member.awaited;
    let leads = topology.leaders.iter().any(|leader| leader.node == node);
    leads && topology.nodes.iter().any(has_joined)
}

#[tokio::test(flavor = "multi_thread")]
async fn node_joins_with_its_certificate_and_takes_over_shards() {
    let (mut cluster, certs, new_node) = start_with_tls();
    certs.issue_for_nodes(2);
    cluster.spawn_with(new_node, join_command(&cluster, new_node, "a"));
    cluster.wait_ready(new_node);

    let address = format!("{}:7400", cluster.nodes[new_node].ip);
    let operator = certs.issue(Role::Operator, "root", Duration::ZERO);
    let admin = AdminClient::new(connect(&address, operator));
    let rebalanced = eventually(async || {
        let topology = admin.clone().topology(TopologyRequest {}).await;
        let topology = topology.map_err(|status| status.to_string())?.into_inner();
        let is_done = has_joined_and_leads(&topology, "n2") && topology.moving == 0;
        is_done.then_some(()).ok_or(format!("{topology:?}"))
    });
    rebalanced.await.unwrap();

    let alice = certs.issue(Role::User, "alice", Duration::ZERO);
    let client = Client::builder()
        .endpoints([address])
        .cert(alice.cert.unwrap());
    let client = client.timeout(Duration::from_secs(20)).connect().await;
    let client = client.unwrap();
    for key in 0..50 {
        let key = format!("key/{key}");
        let written = client.put(key, "x", &WriteOptions::default()).await;
        written.unwrap();
    }
    assert!(cluster.terminate(new_node).success());
    cluster.spawn_with(new_node, join_command(&cluster, new_node, "a"));
    cluster.wait_ready(new_node);
    cluster.expect_no_panic();
}

#[test]
fn node_can_join_only_with_its_own_node_certificate() {
    let (cluster, certs, new_node) = start_with_tls();
    let expect_rejected = |zone, expected: &str| {
        let (code, stderr) = run_to_exit(join_command(&cluster, new_node, zone));
        assert!(
            code != Some(0) && stderr.contains(expected),
            "{code:?}: {stderr}"
        );
    };
    certs.issue(Role::User, "n2", Duration::ZERO);
    expect_rejected("a", "requires a node certificate");
    certs.issue(Role::Node, "n3", Duration::ZERO);
    for extension in ["crt", "key"] {
        let path = |name| cluster.dir.path().join(format!("certs/{name}.{extension}"));
        std::fs::copy(path("n3"), path("n2")).unwrap();
    }
    expect_rejected("a", "the certificate was issued to");
    certs.issue_for_nodes(2);
    expect_rejected("elsewhere", "zone \"elsewhere\" does not exist");
}

#[test]
fn without_certificates_an_operator_must_add_the_node_first() {
    let mut cluster = Cluster::start(&[1], &[]);
    let new_node = cluster.reserve_node();
    let (code, stderr) = run_to_exit(join_command(&cluster, new_node, "a"));
    assert_ne!(code, Some(0));
    assert!(stderr.contains("kv node add n2 --in ZONE"), "{stderr}");
}

/// Returns the command that every node of a cluster can share, given the peer addresses of two nodes.
fn shared_command(cluster: &Cluster, index: usize) -> Command {
    let (ip, mut command) = (&cluster.nodes[index].ip, cluster.command(index));
    let peers = format!("{}:7401,{}:7401", cluster.nodes[0].ip, cluster.nodes[1].ip);
    command.args(["--join", &peers, "--zone", "a"]).args([
        "--addr",
        &format!("{ip}:7400"),
        "--peer-addr",
        &format!("{ip}:7401"),
    ]);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_configuration_bootstraps_once_and_a_wiped_initial_member_rejoins() {
    let mut cluster = Cluster::prepare(&[1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(3);
    cluster.set_tls("required");
    let others = [cluster.reserve_node(), cluster.reserve_node()];
    for index in [2, 1, 0] {
        cluster.spawn_with(index, shared_command(&cluster, index));
    }
    (0..3).for_each(|index| cluster.wait_ready(index));
    let operator = certs.issue(Role::Operator, "root", Duration::ZERO);
    let admin = AdminClient::new(connect(&format!("{}:7400", cluster.nodes[0].ip), operator));
    let settled_id = async || {
        let topology = admin.clone().topology(TopologyRequest {}).await;
        let topology = topology.map_err(|status| status.to_string())?.into_inner();
        let is_settled = topology.moving == 0
            && topology
                .nodes
                .iter()
                .filter(|node| node.replicas > 0)
                .count()
                == 3;
        is_settled
            .then(|| topology.cluster_id.clone())
            .ok_or(format!("{topology:?}"))
    };
    let cluster_id = eventually(settled_id).await.unwrap();

    // The only initial member starts empty and alone, where it could bootstrap by itself.
    (0..3).for_each(|index| cluster.kill(index));
    cluster.wipe(0);
    cluster.flags.push("--no-bootstrap");
    cluster.spawn_with(0, shared_command(&cluster, 0));
    let is_waiting = async || {
        cluster
            .log(0)
            .contains("waiting to join")
            .then_some(())
            .ok_or(())
    };
    eventually(is_waiting).await.unwrap();
    for index in others {
        cluster.spawn_with(index, shared_command(&cluster, index));
    }
    cluster.wait_ready(0);
    assert_eq!(eventually(settled_id).await.unwrap(), cluster_id);
}

#[test]
fn empty_node_that_may_not_bootstrap_and_has_no_peers_exits() {
    let cluster = Cluster::prepare(&[1], &["--no-bootstrap"]);
    let (code, stderr) = run_to_exit(cluster.command(0));
    assert_ne!(code, Some(0));
    assert!(stderr.contains("knows no other node"), "{stderr}");
}
