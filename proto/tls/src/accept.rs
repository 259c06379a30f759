//! The server side of a TLS connection. It presents this node's certificate and determines the
//! client's identity.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::ServerConfig;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::cert_files::TlsError;
use crate::credentials::{Credentials, OwnCert};
use crate::handshake_error::HandshakeError;
use crate::identity::{self, Identity};
use crate::provider;

/// The ALPN identifier of a connection between two nodes that carries length-prefixed frames.
pub const FRAMED_ALPN_ID: &[u8] = b"meridian-framed/1";

/// The application protocol that a listener negotiates through ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppProtocol {
    /// HTTP/2, for gRPC.
    Http2,
    /// HTTP/2 or length-prefixed frames, as used by other nodes.
    Http2OrFramed,
    /// HTTP/1.1, as used by the metrics endpoint.
    Http1,
    /// A protocol without an ALPN identifier, such as the Redis protocol.
    NoAlpn,
}

impl AppProtocol {
    const fn alpn_ids(self) -> &'static [&'static [u8]] {
        match self {
            Self::Http2 => &[b"h2"],
            Self::Http2OrFramed => &[b"h2", FRAMED_ALPN_ID],
            Self::Http1 => &[b"http/1.1"],
            Self::NoAlpn => &[],
        }
    }
}

/// The certificate that a client presented in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerCert {
    /// The client presented no certificate.
    Absent,
    /// The certificate was issued by a trusted CA, but contains no Meridian identity.
    Unrecognized,
    /// The certificate is valid, and names this node, user or operator.
    Identity(Identity),
}

/// An incoming connection whose handshake has completed.
#[derive(Debug)]
pub struct AcceptedStream<S> {
    /// The encrypted stream.
    pub stream: TlsStream<S>,
    /// The certificate that the client presented.
    pub peer_cert: PeerCert,
    /// The time at which the server's or the client's certificate expires, whichever is earlier.
    /// The connection must be closed at this time.
    pub expiry: SystemTime,
}

/// Performs the server side of a TLS handshake on `stream`.
///
/// # Errors
/// Fails if the handshake fails. [`HandshakeError::from_io`] extracts the cause.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    credentials: &Credentials,
    protocol: AppProtocol,
) -> io::Result<AcceptedStream<S>> {
    let own = credentials.own.as_ref();
    let own = own.ok_or_else(|| io::Error::other("no TLS server certificate is configured"))?;
    let config = server_config(credentials, own, protocol);
    let config = config.map_err(io::Error::other)?;
    let accepted = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
    let stream = accepted.map_err(HandshakeError::explain)?;
    let peer_cert = stream.get_ref().1.peer_certificates();
    let (peer_cert, expiry) = match peer_cert.and_then(<[_]>::first).map(identity::parse_cert) {
        None => (PeerCert::Absent, own.expiry),
        Some(Some((Some(identity), expiry))) => (PeerCert::Identity(identity), expiry),
        Some(Some((None, expiry))) => (PeerCert::Unrecognized, expiry),
        Some(None) => (PeerCert::Unrecognized, own.expiry),
    };
    Ok(AcceptedStream {
        stream,
        peer_cert,
        expiry: expiry.min(own.expiry),
    })
}

fn server_config(
    credentials: &Credentials,
    own: &OwnCert,
    protocol: AppProtocol,
) -> Result<ServerConfig, TlsError> {
    let invalid = |error: &dyn std::error::Error| TlsError::Invalid(error.to_string());
    let roots = Arc::clone(&credentials.roots);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| invalid(&error))?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| invalid(&error))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key))));
    config.alpn_protocols = protocol.alpn_ids().iter().map(|id| id.to_vec()).collect();
    // Disable resumption, because a resumed session could outlive its certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
