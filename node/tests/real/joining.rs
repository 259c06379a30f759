//! Joining a cluster as a new node. The node is admitted by its certificate, or else an operator
//! must add it first.

use std::process::Command;
use std::time::Duration;

use meridian_client::{Client, WriteOptions};
use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::admin::v1::{TopologyRequest, TopologyResponse};
use meridian_tls::Role;

use crate::certs::{Certs, call};
use crate::cluster::{Cluster, eventually, run_to_end};

/// Starts a one-node cluster that requires TLS. Also returns its CA and the index reserved for a
/// second node.
fn certified() -> (Cluster, Certs, usize) {
    let mut cluster = Cluster::prepare(&[1], &[]);
    let certs = Certs::beside(cluster.folder.path());
    certs.nodes(1);
    cluster.speak("required");
    cluster.spawn(0);
    cluster.wait_ready(0);
    let newcomer = cluster.expect_another();
    (cluster, certs, newcomer)
}

/// Returns the command that starts node `index` without a cluster file and joins it through the
/// first node.
fn join(cluster: &Cluster, index: usize, zone: &str) -> Command {
    let (node, through) = (&cluster.nodes[index], &cluster.nodes[0].ip);
    let mut command = cluster.command_alone(index);
    command
        .args(["--join", &format!("{through}:7401"), "--zone", zone])
        .args(["--addr", &format!("{}:7400", node.ip)])
        .args(["--peer-addr", &format!("{}:7401", node.ip)]);
    command
}

/// Returns whether `node` has joined and leads at least one shard.
fn takes_part(topology: &TopologyResponse, node: &str) -> bool {
    let arrived = |one: &meridian_proto::admin::v1::Node| one.name == node && !one.awaited;
    let leads = topology.leaders.iter().any(|leader| leader.node == node);
    leads && topology.nodes.iter().any(arrived)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_by_its_certificate_and_takes_its_share() {
    let (mut cluster, certs, newcomer) = certified();
    certs.nodes(2);
    cluster.spawn_as(newcomer, join(&cluster, newcomer, "a"));
    cluster.wait_ready(newcomer);

    let address = format!("{}:7400", cluster.nodes[newcomer].ip);
    let operator = certs.make(Role::Operator, "root", Duration::ZERO);
    let admin = AdminClient::new(call(&address, operator));
    let shared = eventually(async || {
        let topology = admin.clone().topology(TopologyRequest {}).await;
        let topology = topology.map_err(|status| status.to_string())?.into_inner();
        let is_done = takes_part(&topology, "n2") && topology.moving == 0;
        is_done.then_some(()).ok_or(format!("{topology:?}"))
    });
    shared.await.unwrap();

    let alice = certs.make(Role::User, "alice", Duration::ZERO);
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
    assert!(cluster.terminate(newcomer).success());
    cluster.spawn_as(newcomer, join(&cluster, newcomer, "a"));
    cluster.wait_ready(newcomer);
    cluster.expect_no_panic();
}

#[test]
fn only_a_certificate_of_the_node_itself_lets_it_in() {
    let (cluster, certs, newcomer) = certified();
    let refused = |zone, expected: &str| {
        let (code, said) = run_to_end(join(&cluster, newcomer, zone));
        assert!(
            code != Some(0) && said.contains(expected),
            "{code:?}: {said}"
        );
    };
    certs.make(Role::User, "n2", Duration::ZERO);
    refused("a", "requires a node certificate");
    certs.make(Role::Node, "n3", Duration::ZERO);
    for end in ["crt", "key"] {
        let of = |name| cluster.folder.path().join(format!("certs/{name}.{end}"));
        std::fs::copy(of("n3"), of("n2")).unwrap();
    }
    refused("a", "the certificate was issued to");
    certs.nodes(2);
    refused("elsewhere", "zone \"elsewhere\" does not exist");
}

#[test]
fn without_certificates_an_operator_has_to_add_a_node_first() {
    let mut cluster = Cluster::start(&[1], &[]);
    let newcomer = cluster.expect_another();
    let (code, said) = run_to_end(join(&cluster, newcomer, "a"));
    assert_ne!(code, Some(0));
    assert!(said.contains("kv node add n2 --in ZONE"), "{said}");
}
