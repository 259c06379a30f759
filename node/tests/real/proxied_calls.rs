//! Tests of clients that reach a cluster only through one endpoint.

use std::time::Duration;

use meridian_client::{Client, ClientBuilder, WriteOptions};
use meridian_proto::admin::v1 as pb;
use meridian_proto::proxy;
use meridian_tls::Role;
use tokio::net::{TcpListener, TcpStream};
use tonic::codegen::http;
use tower::ServiceExt as _;

use crate::certs::{TestCa, connect};
use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::grants::create_alice;
use crate::quotas::PASSWORD;

/// Starts a round-robin TCP balancer that cuts each connection after `lifetime`.
async fn balancer(cluster: &Cluster, port: u16, lifetime: Duration) -> ClientBuilder {
    let backends: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| (node.ip.clone(), port))
        .collect();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for backend in backends.into_iter().cycle() {
            let (mut client, _) = listener.accept().await.unwrap();
            tokio::spawn(tokio::time::timeout(lifetime, async move {
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(backend).await?)
                    .await
            }));
        }
    });
    Client::builder().endpoints([endpoint]).timeout(TIMEOUT)
}

fn start_with_tls() -> (Cluster, TestCa) {
    let cluster = Cluster::prepare(&[3], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(3);
    cluster.set_tls("required");
    (cluster.start_all(), certs)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_uses_the_balancer_only_while_the_advertised_addresses_are_unreachable() {
    let mut cluster = Cluster::start(&[1], &[]);
    let direct = balancer(&cluster, 7400, TIMEOUT)
        .await
        .connect()
        .await
        .unwrap();
    eventually(async || (!direct.is_via_endpoint()).then_some(()).ok_or("proxied"))
        .await
        .unwrap();

    cluster.kill(0);
    cluster.set_config(&format!("listen = '{}:7500'", cluster.nodes[0].ip));
    let cluster = cluster.start_all();
    let client = balancer(&cluster, 7500, TIMEOUT)
        .await
        .connect()
        .await
        .unwrap();
    client
        .put("k", "v", &WriteOptions::default())
        .await
        .unwrap();
    assert!(client.is_via_endpoint());
}

#[tokio::test(flavor = "multi_thread")]
async fn adds_count_once_through_a_balancer_that_spans_zones_and_cuts_connections() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let builder = balancer(&cluster, 7400, Duration::from_secs(1)).await;
    let client = builder.via_endpoint().zone("b").connect().await.unwrap();

    let (options, started, mut count) = (WriteOptions::default(), std::time::Instant::now(), 0);
    while started.elapsed() < Duration::from_secs(6) {
        futures::future::try_join_all((0..4).map(|_| client.add("n", 1, &options)))
            .await
            .unwrap();
        count += 4;
    }
    cluster.expect(&[0, 1, 2], "n", &[&count.to_string()]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_responds_through_one_with_the_callers_own_permissions() {
    let (mut cluster, certs) = start_with_tls();
    let builder = Client::builder()
        .endpoints([format!("{}:7400", cluster.nodes[0].ip)])
        .timeout(TIMEOUT)
        .via_endpoint();
    let mut nodes = Vec::new();
    for (role, denial) in [
        (Role::User, Some("PERMISSION_DENIED")),
        (Role::Operator, None),
    ] {
        let cert = certs.issue(role, "ann", Duration::ZERO).cert.unwrap();
        nodes = builder
            .clone()
            .cert(cert)
            .connect()
            .await
            .unwrap()
            .admin()
            .nodes();
        for node in &nodes {
            assert_eq!(
                eventually(async || node.status(pb::StatusRequest {}).await)
                    .await
                    .unwrap()
                    .node,
                node.node
            );
            let diagnosis = node.diagnose(pb::DiagnoseRequest {}).await;
            assert_eq!(
                diagnosis.as_ref().err().map(meridian_client::Error::reason),
                denial
            );
        }
    }

    cluster.kill(2);
    let refused = eventually(async || {
        let error = nodes[2].status(pb::StatusRequest {}).await.unwrap_err();
        (error.reason() == "UNREACHABLE").then_some(()).ok_or(error)
    });
    refused.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn call_with_a_wrong_target_is_refused_and_a_clients_own_claim_of_identity_is_ignored() {
    let (cluster, certs) = start_with_tls();
    let user = certs.issue(Role::User, "ann", Duration::ZERO);
    let channel = |port: u16| connect(&format!("{}:{port}", cluster.nodes[0].ip), user.clone());
    let topology = pb::admin_client::AdminClient::new(channel(7400))
        .topology(pb::TopologyRequest {})
        .await;
    let id = &topology.unwrap().into_inner().cluster_id;
    let operator = r#"{"address":"127.0.0.1:1","is_plain_text":false,"credential":{"Certificate":{"uri":"meridian://test/operator/root","revocation_number":0}}}"#;

    for (port, path, cluster_id, node, expected) in [
        (7400, proxy::PATH, "1", "n1", "not a member"),
        (7400, proxy::PATH, id, "n9", "no node n9"),
        (7400, proxy::PATH, id, "n1", "requires an operator"),
        (7400, proxy::PATH, id, "n2", "requires an operator"),
        (7401, "/peer.v1.Peer/Proxy", id, "n1", "requires a node"),
    ] {
        let rejected = eventually(async || {
            let request = http::Request::post(path)
                .header(proxy::METHOD_KEY, "/admin.v1.Diagnostics/Diagnose")
                .header(proxy::CLUSTER_ID_KEY, cluster_id)
                .header(proxy::NODE_KEY, node)
                .header("proxy-caller", operator);
            let response = channel(port)
                .oneshot(request.body(tonic::body::Body::empty()).unwrap())
                .await
                .unwrap();
            let status = tonic::Status::from_header_map(response.headers()).unwrap();
            status
                .message()
                .contains(expected)
                .then_some(())
                .ok_or(status)
        });
        rejected.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_has_its_roles_on_every_node_and_ends_with_its_password() {
    let cluster = Cluster::start(&[1, 1], &[]);
    create_alice(&cluster, &["reader"], PASSWORD).await;
    let builder = Client::builder()
        .endpoints([format!("{}:7400", cluster.nodes[0].ip)])
        .via_endpoint()
        .zone("b")
        .stay_in_zone();
    let alice = builder
        .clone()
        .user("alice", PASSWORD)
        .connect()
        .await
        .unwrap();
    let read = async || {
        alice
            .get("k", &meridian_client::ReadOptions::default())
            .await
    };

    eventually(async || read().await).await.unwrap();
    let denied = alice
        .put("k", "v", &WriteOptions::default())
        .await
        .unwrap_err();
    assert_eq!(denied.reason(), "PERMISSION_DENIED");

    let change = pb::UserPasswordRequest {
        user: "alice".to_owned(),
        password: "another-long-password".to_owned(),
        allow_anonymous: true,
    };
    builder.connect().await.unwrap().admin().nodes()[0]
        .user_password(change)
        .await
        .unwrap();
    let ended = eventually(async || read().await.err().ok_or("still served"))
        .await
        .unwrap();
    assert!(ended.message().contains("no longer valid"), "{ended}");
}
