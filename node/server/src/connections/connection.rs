//! An accepted connection, which closes when it has been idle for too long or a certificate
//! expires.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::server::Connected;

use super::acceptor::Acceptor;
use super::maybe_tls_stream::MaybeTlsStream;
use crate::access::RemoteInfo;

/// A connection that receives nothing for this long is closed. The server pings the client every 10
/// s, so this affects only a client that has disappeared or has never sent anything.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a connection that was accepted beyond the connection limit is kept open, so that its
/// client can be sent an error.
const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(5);

/// Once the node stops, a connection that transfers nothing for this long is closed. Its requests have
/// been answered by then, and a live client acknowledges the close within a round trip.
const STOPPING_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// An accepted connection. It holds a permit of its listener's connection limit until it is
/// dropped.
#[derive(Debug)]
pub struct Connection {
    stream: MaybeTlsStream,
    remote: RemoteInfo,
    timeout: Pin<Box<Sleep>>,
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// A timer that closes the connection when its certificate expires.
    cert_timer: Option<Pin<Box<Sleep>>>,
    /// The acceptor and the port name, kept until the first read on a port without TLS, to detect a
    /// client that attempts TLS.
    first_byte_check: Option<(Acceptor, &'static str)>,
    /// Whether anything was read since `timeout` was last reset.
    has_read: bool,
    /// If set, disables the idle timeout. It is for protocols that have no pings, where TCP
    /// keepalive detects a dead peer instead.
    idle_allowed: Arc<AtomicBool>,
    /// Becomes `true` when the node stops.
    shutdown: Option<watch::Receiver<bool>>,
    /// Set once the node stops. It is restarted by every read and write.
    stop_timer: Option<Pin<Box<Sleep>>>,
    /// Dropped with the connection, which signals the receiver that the connection has closed.
    drop_signal: Option<oneshot::Sender<()>>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    pub(super) fn new(
        stream: MaybeTlsStream,
        remote: RemoteInfo,
        cert_expiry: Option<Instant>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let timeout = if remote.within_limit {
            IDLE_TIMEOUT
        } else {
            OVERFLOW_TIMEOUT
        };
        Self {
            stream,
            evicted: Box::pin(remote.eviction.clone().cancelled_owned()),
            remote,
            timeout: Box::pin(sleep(timeout)),
            cert_timer: cert_expiry.map(|cert_expiry| Box::pin(sleep_until(cert_expiry))),
            first_byte_check: None,
            has_read: false,
            idle_allowed: Arc::default(),
            shutdown: None,
            stop_timer: None,
            drop_signal: None,
            _permit: permit,
        }
    }

    /// Returns when the client's certificate or this node's expires, whichever is earlier. The
    /// connection closes at that time. Returns `None` for plain text.
    pub(super) fn cert_expiry(&self) -> Option<Instant> {
        self.cert_timer.as_ref().map(|timer| timer.deadline())
    }

    /// Returns a sender that notifies this connection's requests that it is closing, and a future
    /// that completes once the connection has been dropped.
    pub(super) fn close_signals(
        &mut self,
    ) -> (watch::Sender<bool>, impl Future<Output = ()> + use<>) {
        let (closing_tx, closing_rx) = watch::channel(false);
        let (drop_signal, dropped) = oneshot::channel();
        self.remote.closing = closing_rx;
        drop(self.drop_signal.replace(drop_signal));
        (closing_tx, async { drop(dropped.await) })
    }

    /// Makes the connection close soon after `shutdown` is set, if it is idle. A client that has
    /// sent nothing, or is frozen, never acknowledges a graceful close.
    pub(super) fn close_when_idle_after(&mut self, shutdown: watch::Receiver<bool>) {
        self.shutdown = Some(shutdown);
    }

    fn is_idle_after_shutdown(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.shutdown.as_ref().is_some_and(|stop| *stop.borrow()) {
            return false;
        }
        let timer = self
            .stop_timer
            .get_or_insert_with(|| Box::pin(sleep(STOPPING_IDLE_TIMEOUT)));
        timer.as_mut().poll(cx).is_ready()
    }

    fn record_activity(&mut self) {
        if let Some(timer) = &mut self.stop_timer {
            timer.as_mut().reset(Instant::now() + STOPPING_IDLE_TIMEOUT);
        }
    }

    /// Makes this plain-text connection pass the first byte that it reads to `acceptor`, which
    /// detects a client that attempts TLS on a port without TLS.
    pub(super) fn with_first_byte_check(self, acceptor: &Acceptor, port: &'static str) -> Self {
        let first_byte_check = Some((acceptor.clone(), port));
        Self {
            first_byte_check,
            ..self
        }
    }

    /// Waits until the protocol is known, and returns whether this is a framed connection.
    pub(super) async fn is_framed(&self, first_byte: u8) -> bool {
        let known =
            tokio::time::timeout_at(self.timeout.deadline(), self.stream.is_framed(first_byte));
        known.await.unwrap_or(false)
    }

    /// Returns what is known about the client.
    pub const fn remote(&self) -> &RemoteInfo {
        &self.remote
    }

    /// Returns the flag that disables the idle timeout. Once it is set, the connection stays open
    /// for as long as the peer is alive.
    pub fn idle_allowed_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.idle_allowed)
    }

    /// Returns `poll`, or an error in place of a wait if the connection is evicted.
    fn unless_evicted<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if poll.is_pending() && self.evicted.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        poll
    }

    fn is_cert_expired(&mut self, cx: &mut Context<'_>) -> bool {
        let cert_timer = self.cert_timer.as_mut();
        cert_timer.is_some_and(|timer| timer.as_mut().poll(cx).is_ready())
    }

    /// Returns whether the connection has timed out. It is called only when there is nothing to
    /// read, so that a busy connection does not check the clock.
    fn is_timed_out(&mut self, cx: &mut Context<'_>) -> bool {
        while self.timeout.as_mut().poll(cx).is_ready() {
            let is_alive =
                std::mem::take(&mut self.has_read) || self.idle_allowed.load(Ordering::Relaxed);
            if !is_alive || !self.remote.within_limit {
                return true;
            }
            self.timeout.as_mut().reset(Instant::now() + IDLE_TIMEOUT);
        }
        false
    }
}

impl Connected for Connection {
    type ConnectInfo = RemoteInfo;

    fn connect_info(&self) -> RemoteInfo {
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
        if self.is_cert_expired(cx) {
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_ready() {
            self.has_read = true;
            self.record_activity();
            if let Some((acceptor, port)) = self.first_byte_check.take() {
                acceptor.check_first_byte(port, self.remote.address, buffer.filled().first());
            }
            return read;
        }
        if self.is_timed_out(cx) || self.is_idle_after_shutdown(cx) {
            return Poll::Ready(Ok(()));
        }
        self.unless_evicted(cx, Poll::Pending)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.record_activity();
        let poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.unless_evicted(cx, poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.record_activity();
        let poll = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.unless_evicted(cx, poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(cx);
        self.unless_evicted(cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
