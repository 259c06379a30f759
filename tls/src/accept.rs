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

use crate::credentials::{Credentials, Own};
use crate::files::TlsError;
use crate::identity::{self, Identity};
use crate::provider;
use crate::trouble::Trouble;

/// The application protocol that a listener negotiates through ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Application {
    /// HTTP/2, for gRPC.
    Http2,
    /// HTTP/1.1, as used by the metrics endpoint.
    Http1,
    /// A protocol without an ALPN identifier, such as the Redis protocol.
    Unnamed,
}

impl Application {
    const fn protocol(self) -> Option<&'static [u8]> {
        match self {
            Self::Http2 => Some(b"h2"),
            Self::Http1 => Some(b"http/1.1"),
            Self::Unnamed => None,
        }
    }
}

/// The certificate that a client presented in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    /// The client presented no certificate.
    Nothing,
    /// The certificate was issued by a trusted CA, but contains no Meridian identity.
    Stranger,
    /// The certificate identifies this holder.
    Identity(Identity),
}

/// An incoming connection whose handshake has completed.
#[derive(Debug)]
pub struct Accepted<S> {
    /// The encrypted stream.
    pub stream: TlsStream<S>,
    /// The certificate that the client presented.
    pub shown: Shown,
    /// The earlier of the expiry times of the two certificates. The connection must be closed at
    /// this time.
    pub ends: SystemTime,
}

/// Performs the server side of a TLS handshake on `stream`.
///
/// # Errors
/// Fails if the handshake fails. [`HandshakeError::from_io`] extracts the cause.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    credentials: &Credentials,
    application: Application,
) -> io::Result<Accepted<S>> {
    let own = credentials.own.as_ref();
    let own = own.ok_or_else(|| io::Error::other("no TLS server certificate is configured"))?;
    let config = config(credentials, own, application);
    let config = config.map_err(io::Error::other)?;
    let accepted = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
    let stream = accepted.map_err(Trouble::explain)?;
    let shown = stream.get_ref().1.peer_certificates();
    let (shown, ends) = match shown.and_then(<[_]>::first).map(identity::read) {
        None => (Shown::Nothing, own.ends),
        Some(Some((Some(identity), ends))) => (Shown::Identity(identity), ends),
        Some(Some((None, ends))) => (Shown::Stranger, ends),
        Some(None) => (Shown::Stranger, own.ends),
    };
    Ok(Accepted {
        stream,
        shown,
        ends: ends.min(own.ends),
    })
}

fn config(
    credentials: &Credentials,
    own: &Own,
    application: Application,
) -> Result<ServerConfig, TlsError> {
    let refused = |error: &dyn std::error::Error| TlsError::Refused(error.to_string());
    let roots = Arc::clone(&credentials.roots);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| refused(&error))?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| refused(&error))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key))));
    let protocol = application.protocol();
    config.alpn_protocols = protocol.into_iter().map(<[u8]>::to_vec).collect();
    // Disable resumption, because a resumed session could outlive its certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
