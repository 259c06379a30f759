//! Tests which servers a client uses: only nodes of its own cluster, never those of a witness, and
//! the new nodes of a rebuilt zone.

use std::time::Duration;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Client, Effect, reason};
use tokio::net::TcpListener;

use super::{connect, connect_with_timeout, put, put_if_absent};
use crate::support::{MockNode, cluster};

/// The timeout for requests that are expected to fail.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

fn edit_topology(node: &MockNode, change: impl FnOnce(&mut admin::TopologyResponse)) {
    change(&mut node.topology.lock().unwrap());
}

fn make_witness(node: &MockNode) {
    edit_topology(node, |topology| {
        for zone in &mut topology.zones {
            zone.witness = zone.name == node.zone;
        }
    });
}

async fn connect_without_zone(endpoints: &[&MockNode]) -> Client {
    let endpoints = endpoints.iter().map(|node| node.addr.to_string());
    let builder = Client::builder().endpoints(endpoints);
    builder
        .timeout(Duration::from_secs(20))
        .connect()
        .await
        .unwrap()
}

#[tokio::test]
async fn node_of_another_cluster_receives_nothing_and_its_topology_is_ignored() {
    let [a1, _, b1] = cluster(&["a1", "a2"]).await;
    edit_topology(&b1, |topology| topology.cluster_id = "ours".into());
    let client = connect_with_timeout(&b1, SHORT_TIMEOUT).await;
    let [foreign, ..] = cluster(&[]).await;
    edit_topology(&foreign, |topology| topology.cluster_id = "theirs".into());
    foreign.serve(a1.listen());

    client.admin().refresh().await.unwrap();
    assert_eq!(client.admin().nodes()[0].addr, a1.addr.to_string());
    assert_eq!(
        put_if_absent(&client).await.unwrap_err().effect(),
        Effect::None
    );
    let lag = client.admin().nodes()[0]
        .lag(admin::LagRequest::default())
        .await;
    let error = lag.unwrap_err();
    assert_eq!(error.reason(), reason::UNREACHABLE);
    assert!(error.message().contains("theirs"), "{error}");
    assert!(foreign.received().is_empty());
}

#[tokio::test]
async fn node_that_reuses_an_address_is_not_mistaken_for_its_previous_owner() {
    let [a1, _, b1] = cluster(&["a1", "a2"]).await;
    b1.serve(a1.listen());
    let client = connect_with_timeout(&b1, SHORT_TIMEOUT).await;
    assert_eq!(
        put_if_absent(&client).await.unwrap_err().effect(),
        Effect::None
    );
    assert!(b1.received().is_empty());

    let named = Client::builder().endpoints([format!("a1={}", a1.addr)]);
    assert!(named.timeout(SHORT_TIMEOUT).connect().await.is_err());
}

#[tokio::test]
async fn server_that_reports_no_identity_is_accepted() {
    let [a1, _, b1] = cluster(&[]).await;
    edit_topology(&b1, |topology| topology.cluster_id = "ours".into());
    let client = connect(&b1).await;
    edit_topology(&b1, |topology| topology.cluster_id.clear());
    put(&client).await.unwrap();
    assert_eq!(a1.received().len(), 1);
}

#[tokio::test]
async fn witness_is_never_chosen_as_the_client_zone() {
    let [a1, a2, b1] = cluster(&["a1"]).await;
    make_witness(&b1);
    for endpoints in [&[&a1, &b1, &a2][..], &[&b1]] {
        let client = connect_without_zone(endpoints).await;
        assert_eq!(client.zone(), "a");
        put(&client).await.unwrap();
    }
    assert!(b1.received().is_empty());
}

#[tokio::test]
async fn witness_serves_admin_calls_but_gets_no_writes_when_other_zones_are_down() {
    let [_, _, b1] = cluster(&["a1", "a2"]).await;
    make_witness(&b1);
    let via_witness = connect_without_zone(&[&b1]).await;
    assert_eq!(via_witness.zone(), "a");
    via_witness.admin().refresh().await.unwrap();
    let error = put(&connect_with_timeout(&b1, SHORT_TIMEOUT).await)
        .await
        .unwrap_err();
    assert_eq!(error.reason(), reason::UNREACHABLE);
    assert!(b1.received().is_empty());
}

#[tokio::test]
async fn client_returns_to_its_zone_after_the_zone_is_retired_and_rebuilt_elsewhere() {
    let [a1, _, b1] = cluster(&["a1", "a2"]).await;
    let (conditional, unconditional) = (connect(&b1).await, connect(&b1).await);
    let before = b1.topology.lock().unwrap().clone();
    edit_topology(&b1, |topology| {
        topology.zones.retain(|zone| zone.name != "a");
        topology.nodes.retain(|node| node.zone != "a");
    });
    for client in [&conditional, &unconditional] {
        client.admin().refresh().await.unwrap();
        assert_eq!(client.admin().nodes().len(), 1);
        put(client).await.unwrap();
    }

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    a1.serve(listener);
    edit_topology(&b1, |topology| {
        *topology = before;
        topology.nodes[0].addr = addr;
    });
    put_if_absent(&conditional).await.unwrap();
    // These writes never fail, because zone b accepts them.
    let returned = async {
        while a1.received().len() < 2 {
            put(&unconditional).await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_mins(1), returned)
        .await
        .unwrap();
}
