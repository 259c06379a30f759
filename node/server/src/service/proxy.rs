//! Passes a gRPC call to the node that it names (`meridian_proto::proxy`).
//!
//! The first node authenticates the caller, and sends the call with the caller's identity to the target's peer port.
//! The target authorizes, audits and meters it like a direct call.
//!
//! Invariants:
//! * A call runs only on the node and in the cluster that it names, and takes at most one hop.
//! * An identity in the metadata is believed only on the peer port.
//! * The target learns the proxy's zone, and serves no keyspace whose strict zones exclude it.

use std::error::Error;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, stream};
use http::{HeaderMap, Request, Response, Uri};
use http_body_util::{BodyExt as _, StreamBody};
use meridian_causal::ZoneId;
use meridian_proto::proxy::{
    CLUSTER_ID_KEY, DELIVERED_KEY, METHOD_KEY, NODE_KEY, PATH, REFUSED_KEY,
};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{ConnectError, Status};
use tower::ServiceExt as _;

use super::evictable::{eviction_status, until_evicted};
use crate::access::{
    AccessLayer, InProcessChannel, Principal, ProxiedCaller, ProxyRoute, RemoteInfo,
};
use crate::connections::tls::NodeTls;
use crate::connections::wait_for_shutdown;
use crate::core_client::CoreClient;
use crate::limits::{PROXY_CLOSE_DELAY, PROXY_STREAM_WINDOW_BYTES};
use crate::links::ProxyChannels;
use crate::memory::ClientBuffers;

const PEER_PATH: &str = "/peer.v1.Peer/Proxy";

/// A response, or the reason why the call was not delivered.
type Delivery = Result<Response<Body>, String>;

/// Serves the proxied calls on both ports of a node.
#[derive(Debug)]
pub struct CallProxy {
    calls: Arc<CoreClient>,
    tls: Arc<NodeTls>,
    client_buffers: Arc<ClientBuffers>,
    access: AccessLayer,
    /// The services of the client port, without the proxy itself.
    services: Routes,
    channels: ProxyChannels,
}

impl CallProxy {
    /// Creates a proxy in front of `services`, the services of the client port.
    pub fn new(
        calls: &Arc<CoreClient>,
        tls: &Arc<NodeTls>,
        client_buffers: &Arc<ClientBuffers>,
        access: &AccessLayer,
        services: &Routes,
    ) -> Arc<Self> {
        Arc::new(Self {
            calls: Arc::clone(calls),
            tls: Arc::clone(tls),
            client_buffers: Arc::clone(client_buffers),
            access: access.clone(),
            services: services.clone(),
            channels: ProxyChannels::default(),
        })
    }

    /// Returns the services of the client port.
    pub fn client_routes(self: &Arc<Self>) -> Routes {
        let proxy = Arc::clone(self);
        let handler = |request: axum::extract::Request| async move {
            respond(proxy.serve_client(request.map(Body::new)).await)
        };
        self.services
            .clone()
            .into_axum_router()
            .route(PATH, axum::routing::post(handler))
            .into()
    }

    /// Returns the proxy's route for the peer port.
    pub fn peer_routes(self: &Arc<Self>) -> Routes {
        let proxy = Arc::clone(self);
        let handler = |request: axum::extract::Request| async move {
            respond(proxy.serve_peer(request.map(Body::new)).await)
        };
        Routes::default()
            .into_axum_router()
            .route(PEER_PATH, axum::routing::post(handler))
            .into()
    }

    async fn serve_client(&self, mut request: Request<Body>) -> Delivery {
        let (principal, remote) = take_sender(&mut request)?;
        if self.is_target(request.headers())? {
            return self.serve_here(request, principal, remote).await;
        }
        if !remote.within_limit {
            return Err("the node behind the endpoint has reached its connection limit".to_owned());
        }

        let mut caller = ProxiedCaller::of(&principal, &remote);
        caller.zone = Some(self.calls.cluster.local.zone);
        caller.write_to(request.headers_mut())?;
        let response = self.send_to_peer(request).await?;
        Ok(response.map(|body| self.pass_on(body, &remote)))
    }

    async fn serve_peer(&self, mut request: Request<Body>) -> Delivery {
        let (_, remote) = take_sender(&mut request)?;
        let cluster = &self.calls.cluster;
        if !self.is_target(request.headers())? {
            return Err(format!(
                "its peer address leads to node {}",
                cluster.local.name
            ));
        }

        let caller = ProxiedCaller::read_from(request.headers())?;
        let route = ProxyRoute {
            // No keyspace lists this zone, so a proxy that names none is excluded by all strict ones.
            zone: caller.zone.unwrap_or(ZoneId::GLOBAL),
            catalogs: cluster.watch_catalog(),
        };
        let (principal, mut remote) = caller.resolve(
            remote,
            &self.access.directory,
            self.tls.mode.accepts_plain_text(),
        );

        let eviction = CancellationToken::new();
        remote.eviction = eviction.clone();
        let served = eviction.run_until_cancelled(self.serve_here(
            request,
            principal.with_route(route),
            remote,
        ));
        let response = served
            .await
            .unwrap_or_else(|| Ok(eviction_status().into_http()))?;

        // A response without a body has its status in the headers, which must end the stream.
        if http_body::Body::is_end_stream(response.body()) {
            return Ok(response);
        }
        Ok(response.map(|body| until_evicted(body, eviction)))
    }

    /// Returns whether a call is for this node. Fails if it is for another cluster.
    fn is_target(&self, headers: &HeaderMap) -> Result<bool, String> {
        let (calls, expected) = (&self.calls, header(headers, CLUSTER_ID_KEY)?);
        if u128::from_str_radix(expected, 16) != Ok(calls.cluster.catalog().cluster_id) {
            return Err(format!(
                "node {} of cluster {} is not a member of the cluster with the id {expected}",
                calls.cluster.local.name, calls.cluster.name
            ));
        }

        let node = header(headers, NODE_KEY)?;
        Ok(node.is_empty() || node == calls.cluster.local.name)
    }

    async fn serve_here(
        &self,
        mut request: Request<Body>,
        principal: Principal,
        remote: RemoteInfo,
    ) -> Delivery {
        let method = header(request.headers(), METHOD_KEY)?.parse();
        *request.uri_mut() = method.map_err(|error| format!("invalid {METHOD_KEY}: {error}"))?;

        let channel = InProcessChannel {
            access: self.access.clone(),
            services: self.services.clone(),
            principal,
            remote,
        };
        let Ok(mut response) = channel.oneshot(request).await;
        response.headers_mut().insert(DELIVERED_KEY, 1.into());
        Ok(response)
    }

    async fn send_to_peer(&self, mut request: Request<Body>) -> Delivery {
        let calls = &self.calls;

        let target = header(request.headers(), NODE_KEY)?;
        let channel = self.channels.to_node(target, &calls.links, &self.tls)?;

        *request.uri_mut() = Uri::from_static(PEER_PATH);
        channel.oneshot(request).await.or_else(|error| {
            let mut causes = std::iter::successors(error.source(), |cause| Error::source(*cause));
            match causes.find(|cause| cause.is::<ConnectError>()) {
                Some(cause) => Err(format!(
                    "node {} cannot connect to it: {cause}",
                    calls.cluster.local.name
                )),
                None => Ok(interrupted(&error).into_http()),
            }
        })
    }

    /// Streams a response to the client, until its connection closes.
    fn pass_on(&self, body: Body, remote: &RemoteInfo) -> Body {
        let account = self.client_buffers.open_account(remote.eviction.clone());
        let closed = wait_for_shutdown(remote.closing.clone())
            .then(|()| tokio::time::sleep(PROXY_CLOSE_DELAY));

        let frames = stream::unfold(Some((body, closed.boxed(), account, None)), |state| async {
            let (mut body, mut closed, account, charge) = state?;
            drop(charge);
            let frame = tokio::select! {
                frame = body.frame() => frame?.map_err(|status| interrupted(&status.message())),
                () = &mut closed => Err(interrupted(&"the connection is closing")),
            };

            Some(match frame {
                Ok(frame) => {
                    // Until the client has taken this frame, the target can fill the stream's window.
                    let charge = account.charge(PROXY_STREAM_WINDOW_BYTES as usize);
                    (frame, Some((body, closed, account, Some(charge))))
                }
                Err(status) => (super::response_body::trailers(status), None),
            })
        });
        Body::new(StreamBody::new(frames.fuse().map(Ok::<_, Status>)))
    }
}

/// Removes the request's extensions, and returns what the access layer has found.
fn take_sender(request: &mut Request<Body>) -> Result<(Principal, RemoteInfo), &'static str> {
    let mut extensions = std::mem::take(request.extensions_mut());
    extensions
        .remove()
        .zip(extensions.remove())
        .ok_or("the call is not authenticated")
}

fn header<'a>(headers: &'a HeaderMap, key: &str) -> Result<&'a str, String> {
    let value = headers.get(key).and_then(|value| value.to_str().ok());
    value.ok_or_else(|| format!("the call has no valid {key}"))
}

/// Returns a status without details, which clients treat as an unknown outcome.
fn interrupted(cause: &dyn std::fmt::Display) -> Status {
    Status::unavailable(format!(
        "the proxied call was interrupted, and may have taken effect: {cause}"
    ))
}

fn respond(delivery: Delivery) -> Response<Body> {
    delivery.unwrap_or_else(|reason| {
        let mut response = Status::unavailable(reason).into_http();
        response.headers_mut().insert(REFUSED_KEY, 1.into());
        response
    })
}
