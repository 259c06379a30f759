//! The sending side of a framed connection, which carries the batches of a link within a zone. Each
//! frame is a 32-bit big-endian length and an encoded `Batch`.
//!
//! Both the link's task and the core threads write. A core thread writes only what the socket accepts
//! immediately, and leaves the remainder to the task.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use az::SaturatingAs;
use bytes::{Buf as _, BufMut as _, BytesMut};
use meridian_proto::peer::v1::Batch;
use meridian_tls::connect_plain;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::connect::{CONNECT_TIMEOUT, is_plain_text_peer};
use super::peer_address::PeerAddress;
use crate::connections::framed::{ACCEPTED, PREFACE, Ticket};
use crate::connections::tls::NodeTls;
use crate::limits::FRAME_BYTES_MAX;

/// Time after which a write fails if it is incomplete. The keepalive of a gRPC connection detects a
/// dead peer equally fast.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// An open framed connection, with the bytes that its socket has not accepted yet.
pub(super) struct FramedWriter {
    stream: Pin<Box<dyn AsyncWrite + Send>>,
    unsent: BytesMut,
    /// Whether the last write is incomplete. With TLS, this can hold although `unsent` is empty.
    has_remainder: bool,
    /// The error of a core thread's write, which the next `flush` returns.
    failure: Option<io::Error>,
}

impl FramedWriter {
    /// Opens a framed connection. Returns it with the ticket by which the link claims it.
    pub(super) async fn connect(
        address: &PeerAddress,
        tls: &NodeTls,
    ) -> io::Result<(Ticket, Self)> {
        let connecting = async {
            if let Some(dialer) = tls.dialer(&address.name) {
                match dialer.connect_framed(&address.peer_addr).await {
                    Ok(stream) => return Self::send_preface(stream).await,
                    Err(error) if tls.mode.accepts_plain_text() && is_plain_text_peer(&error) => {}
                    Err(error) => return Err(error),
                }
            }
            Self::send_preface(connect_plain(&address.peer_addr).await?).await
        };
        timeout(CONNECT_TIMEOUT, connecting).await?
    }

    async fn send_preface(
        mut stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> io::Result<(Ticket, Self)> {
        let ticket: Ticket = rand::random();
        stream.write_all(&[&PREFACE[..], &ticket].concat()).await?;
        stream.flush().await?;
        if stream.read_u8().await? != ACCEPTED {
            return Err(io::Error::other("the peer did not accept the preface"));
        }
        let writer = Self {
            stream: Box::pin(stream),
            unsent: BytesMut::new(),
            has_remainder: false,
            failure: None,
        };
        Ok((ticket, writer))
    }

    /// Returns whether an earlier write must be completed with [`FramedWriter::flush`].
    pub(super) const fn has_remainder(&self) -> bool {
        self.has_remainder
    }

    /// Writes as much of `batch` as possible without waiting.
    pub(super) fn write_now(&mut self, batch: &Batch) {
        let length = batch.encoded_len();
        self.unsent.reserve(size_of::<u32>() + length);
        // The receiver rejects a length above its limit.
        self.unsent.put_u32(length.saturating_as::<u32>());
        if let Err(error) = batch.encode(&mut self.unsent) {
            (self.failure, self.has_remainder) = (Some(error.into()), true);
        }
        if !self.has_remainder {
            let written = self.poll_flush(&mut Context::from_waker(Waker::noop()));
            if let Poll::Ready(Err(error)) = written {
                self.failure = Some(error);
            }
        }
    }

    /// Waits until the socket has accepted all earlier writes.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        if !self.has_remainder {
            return Ok(());
        }
        timeout(
            WRITE_TIMEOUT,
            std::future::poll_fn(|cx| self.poll_flush(cx)),
        )
        .await?
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.has_remainder = true;
        while !self.unsent.is_empty() {
            match ready!(self.stream.as_mut().poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        ready!(self.stream.as_mut().poll_flush(cx))?;
        if self.unsent.try_reclaim(4 * FRAME_BYTES_MAX) {
            // Release the memory of an unusually large message.
            self.unsent = BytesMut::new();
        }
        self.has_remainder = false;
        Poll::Ready(Ok(()))
    }
}

impl std::fmt::Debug for FramedWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut writer = f.debug_struct("FramedWriter");
        writer
            .field("unsent", &self.unsent.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::super::framed_reader::FramedReader;
    use super::*;

    /// Returns both ends of a connection whose socket buffers 64 bytes.
    async fn connection(response: u8) -> (io::Result<FramedWriter>, DuplexStream) {
        let (near, mut far) = duplex(64);
        far.write_u8(response).await.unwrap();
        let writer = FramedWriter::send_preface(near).await;
        far.read_exact(&mut [0; 24]).await.unwrap();
        (writer.map(|(_, writer)| writer), far)
    }

    fn batch(zones: u32) -> Batch {
        Batch {
            capped_zones: (0..zones).collect(),
            ..Batch::default()
        }
    }

    #[tokio::test]
    async fn batches_arrive_whole_and_in_order_after_a_partial_write() {
        let (writer, far) = connection(ACCEPTED).await;
        let (mut writer, mut reader) = (writer.unwrap(), FramedReader::new(far));
        let sizes = [1, 1_000, 0, 2];
        let remainders = sizes.map(|size| {
            writer.write_now(&batch(size));
            writer.has_remainder()
        });
        assert_eq!(remainders, [false, true, true, true]);
        let receive = async {
            for size in sizes {
                assert_eq!(reader.next().await.unwrap(), Some(batch(size)));
            }
        };
        tokio::join!(writer.flush(), receive).0.unwrap();
        assert!(!writer.has_remainder());
        drop(writer);
        assert_eq!(reader.next().await.unwrap(), None);
    }

    #[tokio::test]
    async fn error_of_an_immediate_write_is_returned_by_the_next_flush() {
        let mut writer = connection(ACCEPTED).await.0.unwrap();
        writer.write_now(&batch(1));
        assert!(writer.has_remainder());
        assert_eq!(
            writer.flush().await.unwrap_err().kind(),
            io::ErrorKind::BrokenPipe
        );
    }

    #[tokio::test(start_paused = true)]
    async fn flush_times_out_if_the_peer_stops_reading() {
        let (writer, _far) = connection(ACCEPTED).await;
        let mut writer = writer.unwrap();
        writer.write_now(&batch(1_000));
        assert_eq!(
            writer.flush().await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }

    #[tokio::test]
    async fn http2_response_to_the_preface_is_an_error() {
        assert!(connection(0).await.0.is_err());
    }
}
