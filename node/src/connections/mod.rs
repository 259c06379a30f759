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

mod connection;
mod door;
pub(crate) mod files;
mod serve;
mod stream;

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
use tonic::{Request, Status};

use crate::access::Caller;
use crate::convert::Failure;
use crate::links::log_limit::LogLimit;

use door::Entered;
use stream::Stream;

pub(crate) use connection::{Connection, Remote};
pub(crate) use door::Door;
pub(crate) use serve::{serve, told};

/// Pause after a failed `accept`, for example when the whole system has run out of file
/// descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Enables TCP keepalive, because a machine that has crashed or disappeared does not close its
/// connections.
///
/// The kernel probes an idle peer and closes the connection after two minutes without a response.
/// Protocols with their own pings detect the failure sooner.
fn ask_for_life(stream: &TcpStream) -> rustix::io::Result<()> {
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
pub(crate) struct Port {
    what: &'static str,
    listeners: Vec<TcpListener>,
    within: Arc<Semaphore>,
    beyond: Arc<Semaphore>,
    troubles: LogLimit,
    door: Door,
    /// Connections whose handshake is in progress. Each already counts toward the limit.
    entering: JoinSet<Option<Connection>>,
}

impl Port {
    /// Creates a listener that serves `limit` connections, and accepts `overflow` more only to send
    /// them an error.
    pub(crate) fn new(
        what: &'static str,
        listeners: Vec<TcpListener>,
        (limit, told): (usize, usize),
        door: Door,
    ) -> Self {
        Self {
            what,
            listeners,
            within: Arc::new(Semaphore::new(limit)),
            beyond: Arc::new(Semaphore::new(told)),
            troubles: LogLimit::default(),
            door,
            entering: JoinSet::new(),
        }
    }

    /// Makes this listener share the connection limits of `other`, because both draw on the same
    /// file descriptor budget.
    pub(crate) fn beside(self, other: &Self) -> Self {
        Self {
            within: Arc::clone(&other.within),
            beyond: Arc::clone(&other.beyond),
            ..self
        }
    }

    /// Waits for the next connection that is admitted and has completed its handshake.
    pub(crate) async fn next(&mut self) -> Connection {
        loop {
            let accepted = tokio::select! {
                Some(entered) = self.entering.join_next() => match entered {
                    Ok(Some(connection)) => return connection,
                    Ok(None) | Err(_) => continue,
                },
                accepted = accept_any(&self.listeners) => accepted,
            };
            match accepted {
                Ok((stream, address)) => {
                    if let Some(connection) = self.take(stream, address) {
                        return connection;
                    }
                }
                Err(error) => {
                    self.note(&error.to_string());
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Applies the connection limit to a new stream. Returns the connection if it can be served
    /// immediately, or `None` if it was closed or needs a handshake first.
    fn take(&mut self, stream: TcpStream, address: SocketAddr) -> Option<Connection> {
        // A failure is harmless: without `TCP_NODELAY`, small messages are only delayed.
        drop(stream.set_nodelay(true));
        if let Err(error) = ask_for_life(&stream) {
            tracing::debug!(%error, "cannot enable TCP keepalive on a connection");
        }
        let permit = Arc::clone(&self.within).try_acquire_owned();
        let within_limit = permit.is_ok();
        if !within_limit {
            self.note("the port has reached its connection limit");
        }
        let permit = permit.or_else(|_none| Arc::clone(&self.beyond).try_acquire_owned());
        let permit = permit.ok()?;
        let remote = Remote {
            address,
            caller: Caller::Anyone,
            certified_until: None,
            within_limit,
            parts: watch::channel(false).1,
            bearers: Arc::default(),
        };
        if self.door.is_open() {
            let stream = Stream::Plain(stream);
            let connection = Connection::new(stream, remote, None, permit);
            return Some(connection.unheard_at(&self.door, self.what));
        }
        let (door, port) = (self.door.clone(), self.what);
        self.entering.spawn(async move {
            let Entered {
                stream,
                caller,
                ends,
            } = door.enter(port, address, stream).await?;
            let remote = Remote {
                caller,
                certified_until: ends,
                ..remote
            };
            Some(Connection::new(stream, remote, ends, permit))
        });
        None
    }

    fn note(&self, trouble: &str) {
        if let Some(suppressed) = self.troubles.allow() {
            let port = self.what;
            tracing::warn!(port, trouble, suppressed, "rejected a connection");
        }
    }
}

impl axum::serve::Listener for Port {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let connection = self.next().await;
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

impl Connected<IncomingStream<'_, Port>> for Remote {
    fn connect_info(stream: IncomingStream<'_, Port>) -> Self {
        stream.io().remote().clone()
    }
}

/// A gRPC interceptor that rejects the requests of a connection that is over the limit.
///
/// The topology and health services do not use it and serve such connections too, so that a client
/// can find other nodes and an operator can diagnose the problem.
pub(crate) fn within_limit(request: Request<()>) -> Result<Request<()>, Status> {
    let remote = request.extensions().get::<Remote>();
    if remote.is_some_and(|remote| !remote.within_limit) {
        return Err(Failure::too_many_connections().to_status());
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Tls;
    use meridian_tls::Application;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    async fn port(limits: (usize, usize)) -> (Port, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let door = Door::new(&Tls::off(), Application::Http2);
        (Port::new("test", vec![listener], limits, door), address)
    }

    #[tokio::test]
    async fn callers_are_taken_at_every_address() {
        let (mut port, first) = port((2, 0)).await;
        let (other, second) = self::port((0, 0)).await;
        port.listeners.extend(other.listeners);
        for address in [second, first] {
            let _caller = TcpStream::connect(address).await.unwrap();
            assert!(port.next().await.remote().within_limit);
        }
    }

    #[tokio::test]
    async fn one_too_many_is_taken_to_be_told_and_the_next_is_closed_until_another_ends() {
        let (mut port, address) = port((1, 1)).await;
        let _callers = [
            TcpStream::connect(address).await.unwrap(),
            TcpStream::connect(address).await.unwrap(),
        ];
        let (first, second) = (port.next().await, port.next().await);
        assert!(first.remote().within_limit && !second.remote().within_limit);

        let mut third = TcpStream::connect(address).await.unwrap();
        tokio::select! {
            _ = port.next() => panic!("there is no room"),
            read = third.read_u8() => assert!(read.is_err()),
        }
        drop(first);
        let _fourth = TcpStream::connect(address).await.unwrap();
        assert!(port.next().await.remote().within_limit);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_ends_and_one_that_was_heard_of_goes_on() {
        let (mut port, address) = port((2, 0)).await;
        let _silent = TcpStream::connect(address).await.unwrap();
        let mut first = port.next().await;
        let mut speaking = TcpStream::connect(address).await.unwrap();
        let mut second = port.next().await;
        speaking.write_all(b"x").await.unwrap();
        assert_eq!(second.read_u8().await.unwrap(), b'x');
        tokio::select! {
            read = first.read_u8() => assert!(read.is_err()),
            _ = second.read_u8() => panic!("it was heard of"),
        }
    }
}
