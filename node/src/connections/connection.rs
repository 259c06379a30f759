//! One connection, which ends when nothing is heard of it.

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

/// A connection silent for this long ends. The server asks the other end every 10 s whether it lives, so only one that is gone, or
/// never began to speak, is silent.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long a connection beyond the limit is listened to.
const BEYOND_LIMIT_MAX: Duration = Duration::from_secs(5);

/// The other end, as each request knows it.
#[derive(Clone, Debug)]
pub(crate) struct Remote {
    pub(crate) address: SocketAddr,
    pub(crate) caller: Caller,
    pub(crate) within_limit: bool,
    /// When the certificate ends that was shown.
    pub(crate) certified_until: Option<Instant>,
    /// The connection is about to end: streams on it take nothing more, and end.
    pub(crate) parts: watch::Receiver<bool>,
    /// Who has spoken on it, and what they may do.
    pub(crate) bearers: Arc<Bearers>,
}

/// A connection that was taken, and its place among those that may be open.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Stream,
    remote: Remote,
    timeout: Pin<Box<Sleep>>,
    /// With a certificate, the connection ends.
    certified: Option<Pin<Box<Sleep>>>,
    /// Until the first byte came, at a door that asks for nothing.
    unheard: Option<(Door, &'static str)>,
    /// Something was read since `timeout` began.
    heard: bool,
    /// Its protocol has no sign of life: the system asks the other end for one.
    may_be_silent: Arc<AtomicBool>,
    /// Dropped with the connection.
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

    /// When a certificate ends, and the connection with it.
    pub(super) fn certified_until(&self) -> Option<Instant> {
        self.certified.as_ref().map(|ends| ends.deadline())
    }

    /// By which requests on it are told that it parts, and what is done once it is gone.
    pub(super) fn watched(&mut self) -> (watch::Sender<bool>, impl Future<Output = ()> + use<>) {
        let (parting, parts) = watch::channel(false);
        let (open, gone) = oneshot::channel();
        self.remote.parts = parts;
        drop(self.open.replace(open));
        (parting, async { drop(gone.await) })
    }

    /// A caller who has had to say nothing yet.
    pub(super) fn unheard_at(self, door: &Door, port: &'static str) -> Self {
        let unheard = Some((door.clone(), port));
        Self { unheard, ..self }
    }

    pub(crate) const fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Once this is set, it lasts for as long as the other end does.
    pub(crate) fn may_be_silent(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.may_be_silent)
    }

    fn has_lost_its_certificate(&mut self, cx: &mut Context<'_>) -> bool {
        let certified = self.certified.as_mut();
        certified.is_some_and(|ends| ends.as_mut().poll(cx).is_ready())
    }

    /// Whether its time is over; asked when there is nothing to read, so that a busy connection looks at no clock.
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
    /// When its time is over, or a certificate's, it reads as if the other end had closed it.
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
