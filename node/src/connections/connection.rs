//! An accepted connection, which closes when it has been idle for too long or a certificate
//! expires.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tonic::transport::server::Connected;

use super::door::Door;
use super::stream::Stream;
use crate::access::{Bearers, Caller};

/// A connection that receives nothing for this long is closed. The server pings the client every 10
/// s, so this affects only a client that has disappeared or has never sent anything.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long a connection that is over the limit is kept open.
const BEYOND_LIMIT_MAX: Duration = Duration::from_secs(5);

/// Information about the remote end of a connection. It is attached to each request on that
/// connection.
#[derive(Clone, Debug)]
pub(crate) struct Remote {
    pub(crate) address: SocketAddr,
    pub(crate) caller: Caller,
    pub(crate) within_limit: bool,
    /// The time at which the client's certificate or this node's expires, whichever is earlier.
    /// `None` for plain text.
    pub(crate) certified_until: Option<Instant>,
    /// Becomes `true` when the connection starts to close. Its streams then stop accepting requests
    /// and finish.
    pub(crate) parts: watch::Receiver<bool>,
    /// The principals that have authenticated on this connection, with their permissions.
    pub(crate) bearers: Arc<Bearers>,
}

/// An accepted connection. It holds a permit of its listener's connection limit until it is
/// dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Stream,
    remote: Remote,
    timeout: Pin<Box<Sleep>>,
    /// A timer that closes the connection when its certificate expires.
    certified: Option<Pin<Box<Sleep>>>,
    /// The acceptor and the port name, kept until the first read on a port without TLS, to detect a
    /// client that attempts TLS.
    unheard: Option<(Door, &'static str)>,
    /// Whether anything was read since `timeout` was last reset.
    heard: bool,
    /// Disables the idle timeout for a protocol that has no pings. TCP keepalive detects a dead
    /// peer instead.
    may_be_silent: Arc<AtomicBool>,
    /// Dropped with the connection, which signals the receiver that the connection has closed.
    open: Option<oneshot::Sender<()>>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    pub(super) fn new(
        stream: Stream,
        remote: Remote,
        ends: Option<Instant>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let timeout = if remote.within_limit {
            SILENCE_MAX
        } else {
            BEYOND_LIMIT_MAX
        };
        Self {
            stream,
            remote,
            timeout: Box::pin(sleep(timeout)),
            certified: ends.map(|ends| Box::pin(sleep_until(ends))),
            unheard: None,
            heard: false,
            may_be_silent: Arc::default(),
            open: None,
            _permit: permit,
        }
    }

    /// Returns the time at which a certificate expires and the connection therefore closes.
    pub(super) fn certified_until(&self) -> Option<Instant> {
        self.certified.as_ref().map(|ends| ends.deadline())
    }

    /// Returns a sender that notifies this connection's requests that it is closing, and a future
    /// that completes once the connection has been dropped.
    pub(super) fn watched(&mut self) -> (watch::Sender<bool>, impl Future<Output = ()> + use<>) {
        let (parting, parts) = watch::channel(false);
        let (open, gone) = oneshot::channel();
        self.remote.parts = parts;
        drop(self.open.replace(open));
        (parting, async { drop(gone.await) })
    }

    /// Passes the first byte that is read to `acceptor`. This is used for connections that were
    /// accepted without a handshake.
    pub(super) fn unheard_at(self, door: &Door, port: &'static str) -> Self {
        let unheard = Some((door.clone(), port));
        Self { unheard, ..self }
    }

    pub(crate) const fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Returns the flag that disables the idle timeout. Once it is set, the connection stays open
    /// for as long as the peer is alive.
    pub(crate) fn may_be_silent(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.may_be_silent)
    }

    fn has_lost_its_certificate(&mut self, cx: &mut Context<'_>) -> bool {
        let certified = self.certified.as_mut();
        certified.is_some_and(|ends| ends.as_mut().poll(cx).is_ready())
    }

    /// Returns whether the connection has timed out. It is called only when there is nothing to
    /// read, so that a busy connection does not check the clock.
    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        while self.timeout.as_mut().poll(cx).is_ready() {
            let heard =
                std::mem::take(&mut self.heard) || self.may_be_silent.load(Ordering::Relaxed);
            if !heard || !self.remote.within_limit {
                return true;
            }
            self.timeout.as_mut().reset(Instant::now() + SILENCE_MAX);
        }
        false
    }
}

impl Connected for Connection {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        self.remote.clone()
    }
}

impl AsyncRead for Connection {
    /// Reads from the stream. After a timeout or the expiry of a certificate, it returns end of
    /// file, as if the peer had closed the connection.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.has_lost_its_certificate(cx) {
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_ready() {
            self.heard = true;
            if let Some((door, port)) = self.unheard.take() {
                door.heard(port, self.remote.address, buffer.filled().first());
            }
            return read;
        }
        if self.is_over(cx) {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
