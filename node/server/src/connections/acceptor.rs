//! Detects whether a new connection uses TLS, performs the handshake and identifies the caller.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::{AcceptedStream, AppProtocol, Credentials, HandshakeError, PeerCert, accept};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::maybe_tls_stream::MaybeTlsStream;
use super::tls::NodeTls;
use crate::access::Caller;

/// Time allowed for a client to send its first byte and complete the TLS handshake. It covers many
/// round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The first byte of a TLS handshake. No other protocol that a node serves starts with this byte.
const TLS_FIRST_BYTE: u8 = 0x16;

/// A connection whose handshake has completed and whose caller is identified.
pub(super) struct AcceptedConnection {
    pub(super) stream: MaybeTlsStream,
    pub(super) caller: Caller,
    /// The time at which the client's certificate or this node's expires, whichever is earlier.
    /// `None` for plain text.
    pub(super) cert_expiry: Option<Instant>,
}

/// Performs the server side of the TLS handshake for the connections of one port.
#[derive(Clone, Debug)]
pub struct Acceptor {
    tls: Arc<NodeTls>,
    application: AppProtocol,
}

impl Acceptor {
    /// Creates an acceptor for a port that speaks `application`.
    pub fn new(tls: &Arc<NodeTls>, application: AppProtocol) -> Self {
        Self {
            tls: Arc::clone(tls),
            application,
        }
    }

    /// Returns whether this node has no TLS credentials, in which case connections need no
    /// handshake.
    pub(super) fn is_plain_text_only(&self) -> bool {
        self.tls.credentials().is_none()
    }

    /// Checks the first byte received on a port without TLS, and records a failed handshake if the
    /// client attempted TLS.
    pub(super) fn check_first_byte(&self, port: &str, remote: SocketAddr, first: Option<&u8>) {
        if first == Some(&TLS_FIRST_BYTE) {
            self.tls
                .record_failed_handshake(port, remote, HandshakeError::UnexpectedTls);
        }
    }

    /// Performs the handshake and identifies the caller. Returns `None` if the handshake fails or
    /// times out, and counts the failure.
    pub(super) async fn accept(
        &self,
        port: &str,
        remote: SocketAddr,
        stream: TcpStream,
    ) -> Option<AcceptedConnection> {
        let credentials = self.tls.credentials()?;
        let failure = match timeout(HANDSHAKE_TIMEOUT, self.handshake(stream, &credentials)).await {
            Ok(Ok(accepted)) => return Some(accepted),
            Ok(Err(error)) => HandshakeError::from_io(&error),
            Err(_elapsed) => Some(HandshakeError::Timeout),
        };
        // Connections that simply break are common and do not indicate a problem, so they are not
        // reported.
        if let Some(failure) = failure {
            self.tls.record_failed_handshake(port, remote, failure);
        }
        None
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        credentials: &Credentials,
    ) -> io::Result<AcceptedConnection> {
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first != [TLS_FIRST_BYTE] {
            let is_allowed = self.tls.mode.accepts_plain_text();
            return Ok(AcceptedConnection {
                stream: MaybeTlsStream::Plain(stream),
                caller: if is_allowed {
                    Caller::Anonymous
                } else {
                    Caller::PlainText
                },
                cert_expiry: None,
            });
        }
        let AcceptedStream {
            stream,
            peer_cert,
            expiry: ends,
        } = accept(stream, credentials, self.application).await?;
        let remaining = ends.duration_since(SystemTime::now()).unwrap_or_default();
        Ok(AcceptedConnection {
            stream: MaybeTlsStream::Tls(Box::new(stream)),
            caller: match peer_cert {
                PeerCert::Identity(identity) => Caller::Certificate(Arc::new(identity)),
                PeerCert::Absent | PeerCert::Unrecognized => Caller::NoCertificate,
            },
            // An expiry time too distant for a timer is treated as no expiry.
            cert_expiry: Instant::now().checked_add(remaining),
        })
    }
}
