//! Opens a gRPC connection to another node. It uses TLS if this node has a certificate, and falls
//! back to plain text if the peer has no TLS and the TLS mode allows it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use meridian_proto::peer::v1::Frame;
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_tls::{Dialer, HandshakeError, connector};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::peer_address::PeerAddress;
use crate::config::TlsMode;
use crate::connections::tls::NodeTls;
use crate::limits::WINDOW_BYTES;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const KEEPALIVE: Duration = Duration::from_secs(5);

/// Timeout for a keepalive on a data link, where it may be queued behind many seconds of data.
const DATA_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of frames that are buffered in the transport ahead of the socket. Further messages wait
/// in the send queue.
pub(super) const FRAME_BUFFER_LEN: usize = 4;

pub(super) async fn connect_data_link(
    address: &PeerAddress,
    tls: &NodeTls,
) -> Result<Channel, Status> {
    let endpoint = endpoint(&address.peer_addr)?.keep_alive_timeout(DATA_KEEPALIVE_TIMEOUT);
    open_channel(
        endpoint,
        &address.peer_addr,
        tls.dialer(&address.name),
        tls.mode,
    )
    .await
}

pub(super) async fn connect(address: &PeerAddress, tls: &NodeTls) -> Result<Channel, Status> {
    let connected = connect_to(&address.peer_addr, tls.dialer(&address.name), tls.mode).await;
    let cause = connected.as_ref().err().and_then(std::error::Error::source);
    tls.record_dial(
        &address.name,
        cause.and_then(|cause| HandshakeError::from_io(cause.downcast_ref()?)),
    );
    connected
}

/// Connects to the node at `addr`, using TLS if `dial` is given.
pub async fn connect_to(
    addr: &str,
    dial: Option<Dialer>,
    mode: TlsMode,
) -> Result<Channel, Status> {
    open_channel(endpoint(addr)?, addr, dial, mode).await
}

async fn open_channel(
    endpoint: Endpoint,
    addr: &str,
    dial: Option<Dialer>,
    mode: TlsMode,
) -> Result<Channel, Status> {
    if let Some(dial) = dial {
        match dial.connect(addr).await {
            Ok(stream) => return channel_from_stream(&endpoint, stream).await,
            Err(error) if mode.accepts_plain_text() && is_plain_text_peer(&error) => {}
            Err(error) => {
                let mut status = Status::unavailable(error.to_string());
                status.set_source(Arc::new(error));
                return Err(status);
            }
        }
    }
    let connected = endpoint.connect().await;
    connected.map_err(|error| Status::unavailable(format_error_chain(&error)))
}

pub(super) fn endpoint(addr: &str) -> Result<Endpoint, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"));
    let endpoint = endpoint.map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES))
}

/// Returns whether `error` indicates a peer without TLS. Such a peer replies to the TLS hello with
/// non-TLS data, or closes the connection.
pub(super) fn is_plain_text_peer(error: &io::Error) -> bool {
    let closed_kinds = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
    HandshakeError::from_io(error) == Some(HandshakeError::UnexpectedPlaintext)
        || closed_kinds.contains(&error.kind())
}

/// Creates a channel over an established connection. The channel does not reconnect: when the
/// connection breaks, the link creates a new channel.
async fn channel_from_stream<S>(endpoint: &Endpoint, stream: S) -> Result<Channel, Status>
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
{
    let slot = Arc::new(Mutex::new(Some(stream)));
    let connector = connector(move |_authority| {
        let stream = slot.lock().take();
        async { stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)) }
    });
    let connected = endpoint.connect_with_connector(connector).await;
    connected.map_err(|error| Status::unavailable(format_error_chain(&error)))
}

/// Formats an error with all of its causes, because the transport's own message is uninformative.
pub(super) fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

/// Passes a frame to the connection, waiting while its buffer is full.
pub(super) async fn send(frames: &mpsc::Sender<Frame>, body: Body) -> Result<(), Status> {
    let frame = Frame { frame: Some(body) };
    frames
        .send(frame)
        .await
        .map_err(|_closed| Status::unavailable("the peer connection is closed"))
}

pub(super) fn handshake_timeout(_elapsed: tokio::time::error::Elapsed) -> Status {
    Status::deadline_exceeded("timed out waiting for the handshake response")
}
