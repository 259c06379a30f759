//! The link to one node, which multiplexes operations over a gRPC stream.
//!
//! A [`Link`] opens the `Operate` stream on first use, sends operations on it, and matches
//! responses to callers. If the stream breaks, the operations in flight fail and the next call
//! opens a new stream. Retries and failover are in `retry_loop`.
//!
//! Invariants:
//! * At most `stream::SLOTS_MAX` operations are queued or in flight. Large values count as several
//!   operations.
//! * The link reports an error without effect only for an operation that was never written to the
//!   stream.

mod session;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use meridian_proto::MESSAGE_BYTES_MAX_KEY;
use meridian_proto::kv::v1 as wire;
use meridian_tls::Trouble;
use tokio::time::timeout_at;
use tonic::metadata::MetadataValue;

use crate::MESSAGE_SIZE_BYTES_MAX;
use crate::channel::Dialer;
use crate::error::Error;
use crate::login::Channel;
use crate::place::{Place, Wire};
use session::Session;

pub(crate) use session::size_of;

const OPEN_TIME_MAX: Duration = Duration::from_secs(3);
/// How long a node is suspect after a failure. Other nodes are preferred during this time.
const SHUN_TIME: Duration = Duration::from_millis(500);
/// How long a failure to open the stream is cached. During this time, other callers receive the
/// same error without a new attempt.
const FAILURE_SHARED: Duration = Duration::from_millis(100);

/// Creates a request whose metadata declares the largest response that the client accepts.
pub(crate) fn taking_large_answers<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let limit = MetadataValue::from(MESSAGE_SIZE_BYTES_MAX);
    request.metadata_mut().insert(MESSAGE_BYTES_MAX_KEY, limit);
    request
}

/// A node's response to one operation.
pub(crate) struct Reply {
    pub(crate) outcome: wire::outcome::Outcome,
    /// The node at the other end of the stream.
    pub(crate) via: Arc<wire::ServedBy>,
}

#[derive(Debug)]
struct LastFailure {
    at: Instant,
    error: Error,
}

/// The connection to one node, with its stream if one is open.
pub(crate) struct Link {
    place: Place,
    wire: Wire,
    dialer: Arc<Dialer>,
    channel: Channel,
    session: RwLock<Option<Arc<Session>>>,
    opening: tokio::sync::Mutex<Option<LastFailure>>,
    born: Instant,
    /// The time until which the node is suspect and other nodes are preferred, in milliseconds
    /// since `created_at`.
    shunned_until_ms: AtomicU64,
}

impl Link {
    pub(crate) fn new(place: &Place, wire: &Wire) -> Result<Self, Error> {
        Ok(Self::over(wire.dialer(place)?, place, wire))
    }

    /// Returns a link to `address` that shares this link's connection. Both links must have the
    /// same host and port.
    pub(crate) fn renamed(&self, place: &Place) -> Self {
        Self::over(Arc::clone(&self.dialer), place, &self.wire)
    }

    fn over(dialer: Arc<Dialer>, place: &Place, wire: &Wire) -> Self {
        Self {
            place: place.clone(),
            wire: wire.clone(),
            channel: wire.channel_over(Arc::clone(&dialer), place),
            dialer,
            session: RwLock::new(None),
            opening: tokio::sync::Mutex::new(None),
            born: Instant::now(),
            shunned_until_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a channel to the same node that uses a separate connection.
    pub(crate) fn another_channel(&self) -> Result<Channel, Error> {
        self.wire.channel(&self.place)
    }

    /// Returns whether the node failed recently, so that other nodes should be tried first.
    pub(crate) fn is_shunned(&self) -> bool {
        let until = self.shunned_until_ms.load(Ordering::Relaxed);
        until != 0 && self.elapsed_ms() < until
    }

    pub(crate) fn shun(&self) {
        let until = self.elapsed_ms() + crate::options::millis(SHUN_TIME);
        self.shunned_until_ms.store(until, Ordering::Relaxed);
    }

    fn elapsed_ms(&self) -> u64 {
        crate::options::millis(self.born.elapsed())
    }

    /// Returns the current time of the node's zone, as the timestamp for a new op id.
    pub(crate) async fn stamp_ms(&self, until: Instant) -> Result<u64, Error> {
        Ok(self.session(until).await?.stamp_ms())
    }

    /// Sends one operation and waits for its result, at most until `until`.
    pub(crate) async fn call(
        &self,
        keyspace: &Arc<str>,
        operation: wire::Operation,
        until: Instant,
    ) -> Result<Reply, Error> {
        let session = self.session(until).await?;
        let waiting = session.submit(keyspace, operation, until).await?;
        match timeout_at(until.into(), waiting).await {
            Ok(Ok(Ok(outcome))) => Ok(Reply {
                outcome,
                via: session.served_by(),
            }),
            Ok(Ok(Err(broken))) => Err(broken),
            Ok(Err(_dropped)) => Err(Error::unanswered(format!(
                "the gRPC stream to {} closed before the response arrived",
                self.place.addr
            ))),
            Err(_elapsed) => Err(Error::unanswered(format!(
                "request to {} timed out",
                self.place.addr
            ))),
        }
    }

    async fn session(&self, until: Instant) -> Result<Arc<Session>, Error> {
        if let Some(session) = self.open_session() {
            return Ok(session);
        }
        let limit = until.min(Instant::now() + OPEN_TIME_MAX);
        match timeout_at(limit.into(), self.open()).await {
            Ok(opened) => opened,
            Err(_elapsed) => Err(self.unreachable("connection attempt timed out")),
        }
    }

    fn open_session(&self) -> Option<Arc<Session>> {
        let session = self.session.read().unwrap_or_else(PoisonError::into_inner);
        session.as_ref().filter(|open| !open.is_closed()).cloned()
    }

    async fn open(&self) -> Result<Arc<Session>, Error> {
        let mut last_failure = self.opening.lock().await;
        if let Some(session) = self.open_session() {
            return Ok(session);
        }
        if let Some(failure) = last_failure.as_ref()
            && failure.at.elapsed() < FAILURE_SHARED
        {
            return Err(failure.error.clone());
        }
        match Session::open(self.channel()).await {
            Ok(session) => {
                *last_failure = None;
                let mut current = self.session.write().unwrap_or_else(PoisonError::into_inner);
                *current = Some(Arc::clone(&session));
                Ok(session)
            }
            Err(status) => {
                let error = self.unreachable(&describe(&status));
                *last_failure = Some(LastFailure {
                    at: Instant::now(),
                    error: error.clone(),
                });
                Err(error)
            }
        }
    }

    fn unreachable(&self, why: &str) -> Error {
        Error::unreachable(format!("cannot reach {}: {why}", self.place.addr))
    }
}

/// Converts the status of a failed unary call to `addr` into an `Error`. A failure to connect
/// becomes `UNREACHABLE`; a connection that broke later does not.
pub(crate) fn explain(addr: &str, status: &tonic::Status) -> Error {
    let cause = describe(status);
    let was_never_made = causes(status).any(<dyn std::error::Error>::is::<tonic::ConnectError>);
    let error = if was_never_made {
        Error::unreachable(format!("cannot reach {addr}: {cause}"))
    } else {
        Error::from_status(status)
    };
    let mut troubles = causes(status).filter_map(|cause| Trouble::of(cause.downcast_ref()?));
    let error = match troubles.next() {
        Some(trouble) if !trouble.may_pass() => error.lasting(),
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
pub(crate) fn describe(status: &tonic::Status) -> String {
    let mut cause: &dyn std::error::Error = status;
    let mut depth = 0;
    while let Some(deeper) = cause.source()
        && depth < 16
    {
        cause = deeper;
        depth += 1;
    }
    if depth == 0 {
        status.message().to_owned()
    } else {
        cause.to_string()
    }
}
