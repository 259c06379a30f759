//! Accepts TCP connections, limits their number on each port, and closes idle ones.
//!
//! Each connection uses a file descriptor, and the store must always be able to open its next file.
//! [`fd_budget`] computes the resulting limits.
//!
//! Invariants:
//! * a connection counts toward its port's limit for as long as it is open;
//! * a port at its limit briefly accepts a few overflow connections, so that their clients can be
//!   sent an error;
//! * any further connection is closed immediately.

mod acceptor;
mod connection;
pub mod fd_budget;
pub(crate) mod framed;
mod listen;
mod maybe_tls_stream;
mod serve;
pub mod tls;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use crate::access::{Caller, RemoteInfo};
use crate::api_error::ApiError;
use crate::support::log_limiter::LogLimiter;

use acceptor::AcceptedConnection;
use maybe_tls_stream::MaybeTlsStream;

pub use acceptor::Acceptor;
pub use connection::Connection;
pub use listen::listen_on;
pub use serve::{serve, wait_for_shutdown};

/// Pause after a failed `accept`, for example when the whole system has run out of file
/// descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Enables TCP keepalive, because a machine that has crashed or disappeared does not close its
/// connections.
///
/// The kernel probes an idle peer and closes the connection after two minutes without a response.
/// Protocols with their own pings detect the failure sooner.
fn enable_keepalive(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_mins(1))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(15))?;
    sockopt::set_tcp_keepcnt(stream, 4)
}

/// Accepts the next connection on any of `listeners`.
async fn accept_any(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    poll_fn(|cx| {
        let mut polled = listeners.iter().map(|listener| listener.poll_accept(cx));
        polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// A listener on one or more addresses that limits the number of open connections.
#[derive(Debug)]
pub struct LimitedListener {
    name: &'static str,
    listeners: Vec<TcpListener>,
    permits: Arc<Semaphore>,
    overflow_permits: Arc<Semaphore>,
    log_limiter: LogLimiter,
    acceptor: Acceptor,
    /// Connections whose TLS handshake is in progress. Each already counts toward the connection
    /// limit.
    handshakes: JoinSet<Option<Connection>>,
}

impl LimitedListener {
    /// Creates a listener that serves `limit` connections, and accepts `overflow` more only to send
    /// them an error.
    pub fn new(
        name: &'static str,
        listeners: Vec<TcpListener>,
        (limit, overflow): (usize, usize),
        acceptor: Acceptor,
    ) -> Self {
        Self {
            name,
            listeners,
            permits: Arc::new(Semaphore::new(limit)),
            overflow_permits: Arc::new(Semaphore::new(overflow)),
            log_limiter: LogLimiter::default(),
            acceptor,
            handshakes: JoinSet::new(),
        }
    }

    /// Returns the semaphore of which each open connection holds one permit.
    pub fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.permits)
    }

    /// Makes this listener share the connection limits of `other`, because both draw on the same
    /// file descriptor budget.
    pub fn share_limits_with(self, other: &Self) -> Self {
        Self {
            permits: Arc::clone(&other.permits),
            overflow_permits: Arc::clone(&other.overflow_permits),
            ..self
        }
    }

    /// Waits for the next connection that is admitted and has completed its handshake.
    pub async fn next_connection(&mut self) -> Connection {
        loop {
            let accepted = tokio::select! {
                Some(handshake) = self.handshakes.join_next() => match handshake {
                    Ok(Some(connection)) => return connection,
                    Ok(None) | Err(_) => continue,
                },
                accepted = accept_any(&self.listeners) => accepted,
            };
            match accepted {
                Ok((stream, mut address)) => {
                    address.set_ip(address.ip().to_canonical());
                    if let Some(connection) = self.admit(stream, address) {
                        return connection;
                    }
                }
                Err(error) => {
                    self.log_rejection(&error.to_string());
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Applies the connection limit to a new stream. Returns the connection if it can be served
    /// immediately, or `None` if it was closed or needs a handshake first.
    fn admit(&mut self, stream: TcpStream, address: SocketAddr) -> Option<Connection> {
        // A failure is harmless: without `TCP_NODELAY`, small messages are only delayed.
        drop(stream.set_nodelay(true));
        if let Err(error) = enable_keepalive(&stream) {
            tracing::debug!(%error, "cannot enable TCP keepalive on a connection");
        }
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let within_limit = permit.is_ok();
        if !within_limit {
            self.log_rejection("the port has reached its connection limit");
        }
        let permit = permit.or_else(|_none| Arc::clone(&self.overflow_permits).try_acquire_owned());
        let permit = permit.ok()?;
        let remote = RemoteInfo {
            address,
            caller: Caller::Anonymous,
            cert_expiry: None,
            within_limit,
            closing: watch::channel(false).1,
            principals: Arc::default(),
            eviction: CancellationToken::new(),
        };
        if self.acceptor.is_plain_text_only() {
            let stream = MaybeTlsStream::Plain(stream);
            let connection = Connection::new(stream, remote, None, permit);
            return Some(connection.with_first_byte_check(&self.acceptor, self.name));
        }
        let (acceptor, port) = (self.acceptor.clone(), self.name);
        self.handshakes.spawn(async move {
            let AcceptedConnection {
                stream,
                caller,
                cert_expiry,
            } = acceptor.accept(port, address, stream).await?;
            let remote = RemoteInfo {
                caller,
                cert_expiry,
                ..remote
            };
            Some(Connection::new(stream, remote, cert_expiry, permit))
        });
        None
    }

    fn log_rejection(&self, trouble: &str) {
        if let Some(suppressed) = self.log_limiter.allow() {
            let port = self.name;
            tracing::warn!(port, trouble, suppressed, "rejected a connection");
        }
    }
}

impl axum::serve::Listener for LimitedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let connection = self.next_connection().await;
        let address = connection.remote().address;
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        let first = self.listeners.first();
        first.map_or_else(
            || Err(io::ErrorKind::NotConnected.into()),
            TcpListener::local_addr,
        )
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for RemoteInfo {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Self {
        stream.io().remote().clone()
    }
}

/// A gRPC interceptor that rejects the requests of a connection that was accepted beyond the port's
/// connection limit.
///
/// The topology and health services do not use it and serve such connections too, so that a client
/// can find other nodes and an operator can diagnose the problem.
pub fn reject_if_over_limit(request: Request<()>) -> Result<Request<()>, Status> {
    let remote = request.extensions().get::<RemoteInfo>();
    if remote.is_some_and(|remote| !remote.within_limit) {
        return Err(ApiError::too_many_connections().to_status());
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tls::NodeTls;
    use meridian_tls::AppProtocol;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    async fn port(limits: (usize, usize)) -> (LimitedListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = Acceptor::new(&NodeTls::off(), AppProtocol::Http2);
        (
            LimitedListener::new("test", vec![listener], limits, acceptor),
            address,
        )
    }

    #[tokio::test]
    async fn connections_are_accepted_on_every_address() {
        let (mut port, first) = port((2, 0)).await;
        let (other, second) = self::port((0, 0)).await;
        port.listeners.extend(other.listeners);
        for address in [second, first] {
            let _client = TcpStream::connect(address).await.unwrap();
            assert!(port.next_connection().await.remote().within_limit);
        }
    }

    #[tokio::test]
    async fn connections_past_the_overflow_limit_are_closed_until_a_permit_is_free() {
        let (mut port, address) = port((1, 1)).await;
        let _clients = [
            TcpStream::connect(address).await.unwrap(),
            TcpStream::connect(address).await.unwrap(),
        ];
        let (first, second) = (port.next_connection().await, port.next_connection().await);
        assert!(first.remote().within_limit && !second.remote().within_limit);

        let mut third = TcpStream::connect(address).await.unwrap();
        tokio::select! {
            _ = port.next_connection() => panic!("there is no room"),
            read = third.read_u8() => assert!(read.is_err()),
        }
        drop(first);
        let _fourth = TcpStream::connect(address).await.unwrap();
        assert!(port.next_connection().await.remote().within_limit);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_is_closed_and_active_one_stays_open() {
        let (mut port, address) = port((2, 0)).await;
        let _idle = TcpStream::connect(address).await.unwrap();
        let mut first = port.next_connection().await;
        let mut active = TcpStream::connect(address).await.unwrap();
        let mut second = port.next_connection().await;
        active.write_all(b"x").await.unwrap();
        assert_eq!(second.read_u8().await.unwrap(), b'x');
        tokio::select! {
            read = first.read_u8() => assert!(read.is_err()),
            _ = second.read_u8() => panic!("it was heard of"),
        }
    }
}
