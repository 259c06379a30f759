//! A stream wrapper that translates TLS read errors into actionable messages. It also replays the
//! server's first bytes, which the client reads early to learn whether its certificate was
//! accepted.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::handshake_error::HandshakeError;

/// A client's TLS stream that converts read errors into a `HandshakeError`. It first returns the
/// bytes that were already read while connecting.
#[derive(Debug)]
pub struct DiagnosticStream<S> {
    /// The bytes that were read while connecting and not yet returned to the caller, in reverse
    /// order.
    buffered: Vec<u8>,
    stream: S,
}

impl<S> DiagnosticStream<S> {
    pub(crate) fn new(mut buffered: Vec<u8>, stream: S) -> Self {
        buffered.reverse();
        Self { buffered, stream }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DiagnosticStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.buffered.is_empty() {
            while buffer.remaining() > 0
                && let Some(byte) = self.buffered.pop()
            {
                buffer.put_slice(&[byte]);
            }
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        read.map_err(HandshakeError::explain)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DiagnosticStream<S> {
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
