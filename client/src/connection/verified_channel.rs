//! A gRPC channel that checks the server's identity (its cluster and node name) on every connection
//! before it sends a request on that connection.
//!
//! A tonic channel reconnects silently, possibly to another server. In this module each tonic
//! channel may connect only once, so the identity that was received on it stays valid. When its
//! connection closes, the next request creates a new channel and requests the identity again.
//!
//! Invariant: a request is sent only after the identity has been received and checked. If either
//! step fails, the request has had no effect.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use http_body_util::{BodyStream, StreamBody};
use meridian_tls::{Dialer as TlsDialer, connect_plain, connector, resolve};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{self, Endpoint};

use crate::connection::node_address::CONNECT_TIME_MAX;
use crate::connection::password_auth::{AuthenticatedChannel, LoginInterceptor};
use crate::connection::proxy_endpoints::{DialSettings, ProxyEndpoints, Route};
use crate::connection::proxy_transport::{NodeTransport, ProxyTarget, not_sent_status};
use crate::connection::server_identity::{HandshakeResult, ServerIdentity, handshake};

/// Timeout for connecting and receiving the server's identity, which takes one more round trip than
/// connecting alone.
pub(crate) const HANDSHAKE_TIME_MAX: Duration =
    CONNECT_TIME_MAX.saturating_add(Duration::from_secs(1));

/// The calls that may be sent to a node that has not joined a cluster yet. They are read-only, and
/// they report why the node has not joined.
const DIAGNOSTIC_CALLS: [&str; 2] = ["/admin.v1.Admin/Status", "/grpc.health.v1.Health/Check"];

/// The identity of the cluster that the client first connected to. It is unset until that
/// connection, and no identity is checked while it is unset.
pub(crate) type PinnedCluster = Arc<OnceLock<ServerIdentity>>;

/// The body of a request, until a connection starts to send it.
type UnsentBody = Arc<Mutex<Option<Body>>>;

/// Opens connections to one node address on demand, and holds the open connection for reuse.
#[derive(Debug)]
pub(crate) struct Dialer {
    endpoint: Endpoint,
    /// The TLS settings, or `None` for plain text.
    tls: Option<TlsDialer>,
    target: Option<ProxyTarget>,
    current: Mutex<Option<Arc<SingleUseChannel>>>,
}

/// A tonic channel that connects at most once.
#[derive(Debug)]
struct SingleUseChannel {
    channel: NodeTransport,
    /// Whether the connection has closed. It is set when tonic tries to reconnect.
    is_closed: Arc<AtomicBool>,
    /// Set once the host name has been resolved.
    is_resolved: OnceCell<()>,
    identity: OnceCell<ServerIdentity>,
}

impl Dialer {
    pub(crate) fn new((endpoint, tls): DialSettings, target: Option<ProxyTarget>) -> Self {
        Self {
            target,
            endpoint,
            tls,
            current: Mutex::default(),
        }
    }

    fn connection(&self) -> Arc<SingleUseChannel> {
        let mut current = lock(&self.current);
        current.take_if(|connection| connection.is_closed());
        Arc::clone(current.get_or_insert_with(|| Arc::new(self.open())))
    }

    /// Drops `connection` if it is still the one in use, so that the next request connects again.
    /// This is done after the wrong server answered, because the expected one may be back at the
    /// address by then.
    fn discard(&self, connection: &Arc<SingleUseChannel>) {
        lock(&self.current).take_if(|current| Arc::ptr_eq(current, connection));
    }

    fn open(&self) -> SingleUseChannel {
        let is_closed = Arc::default();
        let channel = match self.tls.clone() {
            None => self.connect_once(&is_closed, |authority| async move {
                connect_plain(&authority).await
            }),
            Some(dial) => self.connect_once(&is_closed, move |authority| {
                let dial = dial.clone();
                async move {
                    // Load a renewed certificate, if there is one, before each new connection.
                    dial.reloader.refresh();
                    dial.connect(&authority).await
                }
            }),
        };
        SingleUseChannel {
            channel: NodeTransport {
                channel,
                target: self.target.clone(),
            },
            is_closed,
            is_resolved: OnceCell::new(),
            identity: OnceCell::new(),
        }
    }

    /// Waits until the host name is resolved, so that a slow name server uses the request's time
    /// instead of the shorter limits of connecting.
    async fn await_lookup(&self, connection: &SingleUseChannel) -> Result<(), Status> {
        let host = self.endpoint.uri().host().unwrap_or_default();
        let look_up = || async { resolve(host).await.map(drop) };
        let resolved = connection.is_resolved.get_or_try_init(look_up).await;
        resolved.copied().map_err(not_sent_status)
    }

    /// Returns a channel that calls `connect` until it has succeeded once. Any later attempt fails
    /// and sets `is_closed`.
    fn connect_once<F, S>(
        &self,
        is_closed: &Arc<AtomicBool>,
        connect: impl Fn(String) -> F + Clone + Send + Sync + 'static,
    ) -> transport::Channel
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
    {
        let (has_connected, is_closed) = (Arc::new(AtomicBool::new(false)), Arc::clone(is_closed));
        self.endpoint
            .connect_with_connector_lazy(connector(move |authority| {
                let (has_connected, is_closed) =
                    (Arc::clone(&has_connected), Arc::clone(&is_closed));
                let connecting = connect(authority);
                async move {
                    if has_connected.load(Ordering::Acquire) {
                        is_closed.store(true, Ordering::Release);
                        return Err(io::Error::other("the connection was closed"));
                    }
                    // The timeout is applied here because the transport's own timeout error would
                    // not indicate that no connection was made, and therefore that the request had
                    // no effect.
                    let stream = timeout(CONNECT_TIME_MAX, connecting)
                        .await
                        .unwrap_or_else(|_elapsed| Err(connect_timeout_error()))?;
                    has_connected.store(true, Ordering::Release);
                    Ok(stream)
                }
            }))
    }
}

impl SingleUseChannel {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Requests the server's identity (its cluster and node name), unless it is already known for
    /// this connection. Concurrent callers share one request.
    async fn identify(&self, login: &LoginInterceptor) -> Result<HandshakeResult, Status> {
        let identity = self.identity.get_or_try_init(|| async {
            match handshake(&self.channel, login).await {
                Ok(HandshakeResult::Complete(identity)) => Ok(identity),
                incomplete => Err(incomplete),
            }
        });
        match timeout(HANDSHAKE_TIME_MAX, identity).await {
            Ok(Ok(identity)) => Ok(HandshakeResult::Complete(identity.clone())),
            Ok(Err(incomplete)) => incomplete.map_err(|status| {
                // A status without a source error is a response from the server. Return it
                // unchanged to preserve its reason.
                let is_from_proxy =
                    status.code() == tonic::Code::Unavailable && status.details().is_empty();
                if is_from_proxy || std::error::Error::source(&status).is_some() {
                    not_sent_status(status)
                } else {
                    status
                }
            }),
            Err(_elapsed) => Err(not_sent_status(connect_timeout_error())),
        }
    }
}

/// A gRPC channel to one node. Before it sends a request, it checks that the server is the expected
/// node of the cluster that the client first connected to.
#[derive(Clone, Debug)]
pub(crate) struct VerifiedChannel {
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) cluster: PinnedCluster,
    /// The name of the expected node, or empty if any node of the cluster is acceptable.
    pub(crate) node: Arc<str>,
    pub(crate) login: LoginInterceptor,
    pub(crate) proxies: Arc<ProxyEndpoints>,
    /// The connection to an endpoint through which the node has responded.
    pub(crate) proxy: Arc<Mutex<Option<Arc<Dialer>>>>,
    /// Overrides the client's route, for a probe.
    pub(crate) route: Option<Route>,
}

impl VerifiedChannel {
    async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let unsent = Arc::new(Mutex::new(Some(body)));
        let route = self.route.unwrap_or_else(|| self.proxies.route());
        match self.cluster.get().filter(|_| route == Route::Proxied) {
            Some(cluster) => Box::pin(self.send_proxied(cluster, &head, &unsent)).await,
            None => self.send_with(&self.dialer, &head, &unsent).await,
        }
    }

    /// Sends a request through the first endpoint that reaches the node.
    async fn send_proxied(
        &self,
        cluster: &ServerIdentity,
        head: &Parts,
        unsent: &UnsentBody,
    ) -> Result<Response<Body>, Status> {
        let known = lock(&self.proxy).clone();
        if let Some(dialer) = known {
            let response = self.send_with(&dialer, head, unsent).await;
            if response.is_err() {
                self.forget_proxy();
            }
            if response.is_ok() || lock(unsent).is_none() {
                return response;
            }
        }

        let target = ProxyTarget {
            cluster_id: cluster.cluster_id.clone(),
            node: self.node.to_string(),
        };
        let mut failure = not_sent_status(io::Error::other("the client has no endpoint"));
        for (index, settings) in self.proxies.candidates() {
            // If this endpoint hangs until the call is cancelled, the next call starts with another.
            self.proxies.prefer(index + 1);
            let dialer = Arc::clone(lock(&self.proxy).get_or_insert_with(|| {
                Arc::new(Dialer::new(settings.clone(), Some(target.clone())))
            }));
            match self.send_with(&dialer, head, unsent).await {
                Ok(response) => {
                    self.proxies.prefer(index);
                    return Ok(response);
                }
                Err(status) => failure = status,
            }

            self.forget_proxy();
            if lock(unsent).is_none() {
                break;
            }
        }
        Err(failure)
    }

    /// Makes the next proxied call open a new connection, which a load balancer may give to another node.
    pub(crate) fn forget_proxy(&self) {
        *lock(&self.proxy) = None;
    }

    pub(crate) fn authenticated(&self) -> AuthenticatedChannel {
        self.login.wrap_channel(self.clone())
    }

    async fn send_with(
        &self,
        dialer: &Dialer,
        head: &Parts,
        unsent: &UnsentBody,
    ) -> Result<Response<Body>, Status> {
        let attempt = || Request::from_parts(head.clone(), lazy_body(unsent));
        let connection = dialer.connection();
        let response = self.send_on(dialer, &connection, attempt()).await;
        // A closed idle connection is detected only when a request uses it. If the request's body
        // was never read, it is safe to resend on a new connection.
        if response.is_err() && connection.is_closed() && lock(unsent).is_some() {
            return self.send_on(dialer, &dialer.connection(), attempt()).await;
        }
        response
    }

    async fn send_on(
        &self,
        dialer: &Dialer,
        connection: &Arc<SingleUseChannel>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let is_diagnostic = DIAGNOSTIC_CALLS.contains(&request.uri().path());
        dialer.await_lookup(connection).await?;
        self.verify(dialer, connection, is_diagnostic).await?;
        connection.channel.clone().send(request).await
    }

    async fn verify(
        &self,
        dialer: &Dialer,
        connection: &Arc<SingleUseChannel>,
        is_diagnostic: bool,
    ) -> Result<(), Status> {
        let Some(cluster) = self.cluster.get() else {
            return Ok(());
        };
        let (found, admission) = match connection.identify(&self.login).await? {
            HandshakeResult::Complete(found) => (found, Ok(())),
            HandshakeResult::NotAdmitted(found, _) if is_diagnostic => (found, Ok(())),
            HandshakeResult::NotAdmitted(found, rejection) => (found, Err(rejection)),
            // Send the request anyway. The server rejects it with a more specific error, which
            // names the required permission.
            HandshakeResult::Denied => return Ok(()),
        };
        let expected = ServerIdentity {
            node: self.node.to_string(),
            ..cluster.clone()
        };
        if let Err(mismatch) = expected.check(&found) {
            dialer.discard(connection);
            return Err(not_sent_status(mismatch));
        }
        admission
    }
}

impl Service<Request<Body>> for VerifiedChannel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

/// Returns a request body that takes its content out of `unsent` when the transport first reads it.
/// If `unsent` is still filled after a failure, the request was not sent and can be resent.
fn lazy_body(unsent: &UnsentBody) -> Body {
    let unsent = Arc::clone(unsent);
    let body = stream::once(async move { lock(&unsent).take().unwrap_or_default() });
    Body::new(StreamBody::new(body.flat_map(BodyStream::new)))
}

fn connect_timeout_error() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "connection attempt timed out")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
