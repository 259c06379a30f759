//! Decides whether a client connects to the addresses that the nodes advertise, or has its endpoints proxy all calls.
//!
//! The choice is made again with every new topology, which a failed request triggers. It changes only the path to each
//! node, and never the node or the zone that serves a request.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, select_ok};
use meridian_proto::kv::v1::HelloRequest;
use meridian_proto::kv::v1::kv_client::KvClient;
use tokio::time::timeout;

use crate::connection::endpoints::Endpoints;
use crate::connection::node_address::TransportSettings;
use crate::connection::proxy_endpoints::Route;
use crate::connection::verified_channel::HANDSHAKE_TIME_MAX;
use crate::routing::routes::{RouteNode, RoutingTable};

/// How long the advertised addresses may stay silent before the endpoints are tried as well.
const HEAD_START: Duration = Duration::from_millis(500);

/// The number of nodes of the client's zone that are probed.
const PROBED_NODES_MAX: usize = 3;

/// Selects the route on which the client's zone responds, or else the node `responder`. Keeps the route if neither does.
pub(crate) async fn choose_route(
    transport: &TransportSettings,
    endpoints: &Endpoints,
    routes: &RoutingTable,
    responder: &str,
) {
    let is_advertised = |addr: &str| routes.nodes.iter().any(|node| node.addr == addr);
    if transport.proxies.is_required
        || endpoints
            .addresses()
            .iter()
            .all(|endpoint| is_advertised(&endpoint.addr))
    {
        return;
    }

    let mut local: Vec<_> = routes
        .nodes
        .iter()
        .filter(|node| node.zone == routes.local_zone)
        .collect();
    local.sort_by_key(|node| node.name != responder);
    local.truncate(PROBED_NODES_MAX);
    if !choose_for(transport, &local).await {
        let remote: Vec<_> = routes
            .nodes
            .iter()
            .filter(|node| node.name == responder)
            .collect();
        choose_for(transport, &remote).await;
    }
}

/// Returns whether any of `nodes` has responded on either route.
async fn choose_for(transport: &TransportSettings, nodes: &[&RouteNode]) -> bool {
    if nodes.is_empty() {
        return false;
    }
    let (proxies, direct) = (
        Arc::clone(&transport.proxies),
        any_responds(nodes, Route::Direct).shared(),
    );
    if timeout(HEAD_START, direct.clone()).await == Ok(true) {
        proxies.select(Route::Direct);
        return true;
    }
    if !any_responds(nodes, Route::Proxied).await {
        return false;
    }

    tracing::debug!(
        "the advertised addresses do not respond; sending all calls through the endpoints"
    );
    proxies.select(Route::Proxied);
    // The direct route may only have been slow.
    tokio::spawn(async move {
        if direct.await {
            proxies.select(Route::Direct);
        }
    });
    true
}

fn any_responds(nodes: &[&RouteNode], route: Route) -> BoxFuture<'static, bool> {
    let probes = nodes.iter().map(|node| {
        let mut client = KvClient::new(node.link.channel_on(route));
        async move { client.hello(HelloRequest {}).await }.boxed()
    });
    timeout(HANDSHAKE_TIME_MAX, select_ok(probes))
        .map(|first| matches!(first, Ok(Ok(_))))
        .boxed()
}
