//! The client's connection to one node, which multiplexes operations over a gRPC stream.
//!
//! A [`Link`] opens a stream of the `Operate` RPC on first use, sends operations on it, and matches
//! responses to callers. If the stream breaks, the operations in flight fail and the next call
//! opens a new stream. Retries and failover are in `retry_loop`.
//!
//! Invariants:
//! * At most `operate_stream::SLOTS_MAX` operations are queued or in flight. Large values count as
//!   several operations.
//! * The link reports that a failed operation had no effect only if the operation was never written
//!   to the stream.

mod operate_stream;
mod readiness;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use meridian_proto::MESSAGE_BYTES_MAX_KEY;
use meridian_proto::kv::v1 as wire;
use meridian_tls::HandshakeError;
use tokio::time::{timeout, timeout_at};
use tonic::metadata::MetadataValue;
use wire::kv_client::KvClient;

use crate::connection::node_address::{NodeAddress, TransportSettings};
use crate::connection::password_auth::AuthenticatedChannel;
use crate::connection::proxy_endpoints::Route;
use crate::connection::verified_channel::{Dialer, VerifiedChannel};
use crate::values::constants::MESSAGE_SIZE_BYTES_MAX;
use crate::values::error::Error;
use operate_stream::OperateStream;
use readiness::{Readiness, SLOW_RESPONSE, reports_unready};

const OPEN_TIME_MAX: Duration = Duration::from_secs(3);
/// How long after a node has failed the client prefers other nodes to it.
const SUSPECT_TIME: Duration = Duration::from_millis(500);
/// Timeout of one request that checks whether a node that has failed responds again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the request that checks a node after a long wait has ended without a response.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a failure to open the gRPC stream to a node is cached. During this time, other callers
/// receive the same error without a new attempt.
const FAILURE_CACHE_TIME: Duration = Duration::from_millis(100);

/// Creates a request whose metadata declares the largest response that the client accepts.
pub(crate) fn request_with_size_limit<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let limit = MetadataValue::from(MESSAGE_SIZE_BYTES_MAX);
    request.metadata_mut().insert(MESSAGE_BYTES_MAX_KEY, limit);
    request
}

/// If `forward` is set, marks a call so that a mirror zone forwards it to the home zone.
pub(crate) fn with_forwarding<T>(
    mut request: tonic::Request<T>,
    forward: bool,
) -> tonic::Request<T> {
    if forward {
        request
            .metadata_mut()
            .insert(meridian_proto::FORWARD_KEY, MetadataValue::from_static("1"));
    }
    request
}

/// A node's response to one operation.
pub(crate) struct OperationReply {
    pub(crate) outcome: wire::outcome::Outcome,
    /// The node that the client sent the operation to, which may have forwarded it to another node.
    pub(crate) via: Arc<wire::ServedBy>,
}

#[derive(Debug)]
struct LastOpenFailure {
    at: Instant,
    error: Error,
}

/// The client's connection to one node, with the gRPC stream that carries its operations, if one is
/// open.
pub(crate) struct Link {
    address: NodeAddress,
    transport: TransportSettings,
    channel: VerifiedChannel,
    stream: RwLock<Option<Arc<OperateStream>>>,
    opening: tokio::sync::Mutex<Option<LastOpenFailure>>,
    created_at: Instant,
    /// The time until which other nodes are preferred because this node has recently failed, in
    /// milliseconds since `created_at`.
    suspect_until_ms: AtomicU64,
    /// Whether the node has failed, and has neither answered nor refused a probe since.
    is_probing: AtomicBool,
    /// Whether the node is being checked after a long wait.
    is_verifying: AtomicBool,
    readiness: Arc<Readiness>,
}

impl Link {
    pub(crate) fn new(address: &NodeAddress, transport: &TransportSettings) -> Result<Self, Error> {
        Ok(Self::with_dialer(
            transport.dialer(address)?,
            address,
            transport,
        ))
    }

    /// Returns a link to `address` that shares this link's connection. Both links must have the
    /// same host and port.
    pub(crate) fn share_connection(&self, address: &NodeAddress) -> Self {
        Self::with_dialer(Arc::clone(&self.channel.dialer), address, &self.transport)
    }

    fn with_dialer(
        dialer: Arc<Dialer>,
        address: &NodeAddress,
        transport: &TransportSettings,
    ) -> Self {
        Self {
            address: address.clone(),
            transport: transport.clone(),
            channel: transport.channel_with_dialer(dialer, address),
            stream: RwLock::new(None),
            opening: tokio::sync::Mutex::new(None),
            created_at: Instant::now(),
            suspect_until_ms: AtomicU64::new(0),
            is_probing: AtomicBool::new(false),
            is_verifying: AtomicBool::new(false),
            readiness: Arc::default(),
        }
    }

    pub(crate) fn channel(&self) -> AuthenticatedChannel {
        self.channel.authenticated()
    }

    pub(crate) fn channel_on(&self, route: Route) -> AuthenticatedChannel {
        VerifiedChannel {
            route: Some(route),
            ..self.channel.clone()
        }
        .authenticated()
    }

    /// Returns a channel to the same node that uses a separate connection.
    pub(crate) fn dedicated_channel(&self) -> Result<AuthenticatedChannel, Error> {
        self.transport.channel(&self.address)
    }

    /// Returns whether the node failed recently or still hangs, so that other nodes should be tried first.
    pub(crate) fn is_suspect(&self) -> bool {
        let until = self.suspect_until_ms.load(Ordering::Relaxed);
        until != 0 && self.elapsed_ms() < until || self.is_probing.load(Ordering::Relaxed)
    }

    /// Returns whether the other nodes of this node's zone should be tried first. Unlike a failure,
    /// this never causes a failover to another zone.
    pub(crate) fn is_unready(&self) -> bool {
        self.readiness.is_unready()
    }

    /// Checks the node's health in the background if it has responded slowly.
    pub(crate) fn record_latency(self: &Arc<Self>, latency: Duration) {
        if latency < SLOW_RESPONSE {
            return;
        }

        let link = Arc::downgrade(self);
        self.readiness.check(move || {
            let channel = link.upgrade().map(|link| link.channel());
            async move {
                let Some(channel) = channel else { return false };
                reports_unready(channel).await
            }
        });
    }

    /// Records a failure. Other nodes are then preferred for a short time, and for as long as this
    /// one hangs: each request that tested a frozen node would lose half of its timeout.
    pub(crate) fn mark_suspect(self: &Arc<Self>) {
        let until = self.elapsed_ms() + crate::values::options::millis(SUSPECT_TIME);
        self.suspect_until_ms.store(until, Ordering::Relaxed);
        if !self.is_probing.swap(true, Ordering::Relaxed) {
            tokio::spawn(Self::probe_until_answered(Arc::downgrade(self)));
        }
    }

    /// Records that a request got no response. The end of a long wait is no evidence against the node, because its
    /// response may be only slightly late. The node is then suspected only if it also fails a probe.
    pub(crate) fn record_failure(self: &Arc<Self>, error: &Error, is_long_wait: bool) {
        if !is_long_wait || error.reason() == crate::reason::UNREACHABLE {
            return self.mark_suspect();
        }
        if self.is_verifying.swap(true, Ordering::Relaxed) {
            return;
        }

        let link = Arc::clone(self);
        tokio::spawn(async move {
            let hello = async {
                KvClient::new(link.channel())
                    .hello(wire::HelloRequest {})
                    .await
            };
            if !matches!(timeout(VERIFY_TIMEOUT, hello).await, Ok(Ok(_))) {
                link.mark_suspect();
            }
            link.is_verifying.store(false, Ordering::Relaxed);
        });
    }

    /// Probes the node until a request ends without a timeout, or the link is dropped. An error ends
    /// the probing too, because a node that fails at once delays no request.
    async fn probe_until_answered(link: Weak<Self>) {
        while let Some(channel) = link.upgrade().map(|link| link.channel.clone()) {
            // The fault may be that of the proxying node.
            channel.forget_proxy();
            let channel = channel.authenticated();
            let hello = async { KvClient::new(channel).hello(wire::HelloRequest {}).await };
            if timeout(PROBE_TIMEOUT, hello).await.is_ok() {
                break;
            }
        }
        if let Some(link) = link.upgrade() {
            link.is_probing.store(false, Ordering::Relaxed);
        }
    }

    /// Acts as if the last failure was long ago.
    #[cfg(test)]
    pub(crate) fn end_suspect_time(&self) {
        self.suspect_until_ms.store(0, Ordering::Relaxed);
    }

    fn elapsed_ms(&self) -> u64 {
        crate::values::options::millis(self.created_at.elapsed())
    }

    /// Returns the timestamp to put in a new op id: the time that the node last reported, plus the
    /// time elapsed since.
    pub(crate) async fn stamp_ms(&self, until: Instant) -> Result<u64, Error> {
        Ok(self.get_or_open_stream(until).await?.stamp_ms())
    }

    /// Sends one operation and waits for its result, at most until `until`.
    pub(crate) async fn call(
        &self,
        keyspace: &Arc<str>,
        operation: wire::Operation,
        until: Instant,
    ) -> Result<OperationReply, Error> {
        let stream = self.get_or_open_stream(until).await?;
        let receiver = stream.submit(keyspace, operation, until).await?;
        match timeout_at(until.into(), receiver).await {
            Ok(Ok(Ok(outcome))) => Ok(OperationReply {
                outcome,
                via: stream.served_by(),
            }),
            Ok(Ok(Err(error))) => Err(error),
            Ok(Err(_dropped)) => Err(Error::outcome_unknown(format!(
                "the gRPC stream to {} closed before the response arrived",
                self.address.addr
            ))),
            Err(_elapsed) => {
                // The proxying node may hang. Operations in flight keep their stream, and later ones open a new one.
                if self.channel.proxies.route() == Route::Proxied {
                    let mut current = self.stream.write().unwrap_or_else(PoisonError::into_inner);
                    current.take_if(|current| Arc::ptr_eq(current, &stream));
                }
                Err(Error::outcome_unknown(format!(
                    "request to {} timed out",
                    self.address.addr
                )))
            }
        }
    }

    async fn get_or_open_stream(&self, until: Instant) -> Result<Arc<OperateStream>, Error> {
        if let Some(stream) = self.current_stream() {
            return Ok(stream);
        }
        let limit = until.min(Instant::now() + OPEN_TIME_MAX);
        // Boxed, because every operation would otherwise allocate and copy this large future.
        match timeout_at(limit.into(), Box::pin(self.open())).await {
            Ok(opened) => opened,
            Err(_elapsed) => Err(self.unreachable("connection attempt timed out")),
        }
    }

    fn current_stream(&self) -> Option<Arc<OperateStream>> {
        let stream = self.stream.read().unwrap_or_else(PoisonError::into_inner);
        stream.as_ref().filter(|open| !open.is_closed()).cloned()
    }

    async fn open(&self) -> Result<Arc<OperateStream>, Error> {
        let mut last_failure = self.opening.lock().await;
        if let Some(stream) = self.current_stream() {
            return Ok(stream);
        }
        if let Some(failure) = last_failure.as_ref()
            && failure.at.elapsed() < FAILURE_CACHE_TIME
        {
            return Err(failure.error.clone());
        }
        match OperateStream::open(self.channel()).await {
            Ok(stream) => {
                *last_failure = None;
                let mut current = self.stream.write().unwrap_or_else(PoisonError::into_inner);
                *current = Some(Arc::clone(&stream));
                Ok(stream)
            }
            Err(status) => {
                let error = self.unreachable(&root_cause_message(&status));
                *last_failure = Some(LastOpenFailure {
                    at: Instant::now(),
                    error: error.clone(),
                });
                Err(error)
            }
        }
    }

    fn unreachable(&self, cause: &str) -> Error {
        Error::unreachable(format!("cannot reach {}: {cause}", self.address.addr))
    }
}

/// Converts the status of a failed unary call to `addr` into an `Error`. A failure to connect
/// becomes `UNREACHABLE`; a connection that broke later does not.
pub(crate) fn status_to_error(addr: &str, status: &tonic::Status) -> Error {
    let cause = root_cause_message(status);
    let is_connect_failure = causes(status).any(<dyn std::error::Error>::is::<tonic::ConnectError>);
    let error = if is_connect_failure {
        Error::unreachable(format!("cannot reach {addr}: {cause}"))
    } else {
        Error::from_status(status)
    };
    let mut handshake_errors =
        causes(status).filter_map(|cause| HandshakeError::from_io(cause.downcast_ref()?));
    let error = match handshake_errors.next() {
        Some(handshake_error) if !handshake_error.is_transient() => error
            .into_permanent()
            .with_metadata("tls", handshake_error.metric_label()),
        Some(_) | None => error,
    };
    error.with_metadata("addr", addr)
}

fn causes(status: &tonic::Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first = std::error::Error::source(status);
    std::iter::successors(first, |cause| cause.source())
}

/// Returns the message of the innermost cause, which is the most specific: "connection refused"
/// instead of "transport error".
pub(crate) fn root_cause_message(status: &tonic::Status) -> String {
    let mut cause: &dyn std::error::Error = status;
    let mut depth = 0;
    while let Some(source) = cause.source()
        && depth < 16
    {
        cause = source;
        depth += 1;
    }
    if depth == 0 {
        status.message().to_owned()
    } else {
        cause.to_string()
    }
}
