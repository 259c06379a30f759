//! The client side of a TLS connection. It verifies that the server is the expected node of the
//! cluster.

use std::error::Error;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, PeerIncompatible, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt as _};

use crate::accept::FRAMED_ALPN_ID;
use crate::credentials::Credentials;
use crate::diagnostic_stream::DiagnosticStream;
use crate::handshake_error::HandshakeError;
use crate::identity::{self, Role};
use crate::name_lookup::resolve;
use crate::provider;
use crate::reload::CertReloader;

/// The timeout for the TCP connection, which is the same as for plaintext connections. A running
/// machine accepts within one round trip, and the timeout allows for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for the TLS handshake, which a node completes within a few round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the server's first bytes. A node sends its HTTP/2 settings within one round
/// trip.
const FIRST_READ_TIMEOUT: Duration = Duration::from_millis(800);
const FIRST_READ_BYTES_MAX: usize = 1024;

/// Opens TLS connections to a node.
#[derive(Clone, Debug)]
pub struct Dialer {
    /// The source of the trusted CAs and of the certificate to present.
    pub reloader: Arc<CertReloader>,
    /// The name of the node that the server must identify as. If `None`, any node of the cluster is
    /// accepted.
    pub node: Option<String>,
}

impl Dialer {
    /// Connects to `authority` (`HOST:PORT`) and performs the TLS handshake.
    ///
    /// # Errors
    /// Fails if the server is unreachable or is not the expected node. [`HandshakeError::from_io`]
    /// distinguishes these cases.
    pub async fn connect(
        &self,
        authority: &str,
    ) -> io::Result<DiagnosticStream<TlsStream<TcpStream>>> {
        await_first_bytes(self.handshake(authority, b"h2").await?).await
    }

    /// Connects to the peer port at `authority`, for a connection that carries length-prefixed frames.
    ///
    /// # Errors
    /// Fails like [`Dialer::connect`], except that the first read reports a rejected client certificate.
    pub async fn connect_framed(&self, authority: &str) -> io::Result<TlsStream<TcpStream>> {
        self.handshake(authority, FRAMED_ALPN_ID).await
    }

    /// Connects to a port that speaks HTTP/1.1, such as the metrics port.
    ///
    /// # Errors
    /// Fails like [`Dialer::connect_framed`].
    pub async fn connect_http1(&self, authority: &str) -> io::Result<TlsStream<TcpStream>> {
        self.handshake(authority, b"http/1.1").await
    }

    async fn handshake(&self, authority: &str, alpn_id: &[u8]) -> io::Result<TlsStream<TcpStream>> {
        let stream = connect_plain(authority).await?;
        let config = client_config(&self.reloader.current(), self.node.clone());
        let mut config = config.map_err(io::Error::other)?;
        config.alpn_protocols = vec![alpn_id.to_vec()];
        let connecting = TlsConnector::from(Arc::new(config)).connect(sni_name(authority), stream);
        match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(connected) => connected.map_err(HandshakeError::explain),
            Err(_elapsed) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                HandshakeError::Timeout,
            )),
        }
    }
}

/// Opens a TCP connection in the same way as a plaintext gRPC channel: with one timeout that is
/// shared by all addresses of the host name.
///
/// # Errors
/// Fails if the name does not resolve, or if no address accepts the connection in time.
pub async fn connect_plain(authority: &str) -> io::Result<TcpStream> {
    let uri: Uri = format!("http://{authority}")
        .parse()
        .map_err(io::Error::other)?;
    let resolver = tower::service_fn(|name: Name| async move {
        let addresses = resolve(name.as_str()).await?.into_iter();
        io::Result::Ok(addresses.map(|address| SocketAddr::new(address, 0)))
    });
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_nodelay(true);
    let connected = connector.oneshot(uri).await;
    connected.map(TokioIo::into_inner).map_err(|error| {
        let cause = error
            .source()
            .and_then(<dyn Error>::downcast_ref::<io::Error>);
        match cause {
            Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
            None => io::Error::other(error.to_string()),
        }
    })
}

/// Waits for the server's first bytes, to detect a rejection of the client certificate.
///
/// In TLS 1.3 the server verifies that certificate after the client considers the handshake
/// complete. Without this wait, a rejection would fail the first call without a reason. A node
/// always sends first. If the server sends nothing, the stream is returned anyway.
async fn await_first_bytes(
    mut stream: TlsStream<TcpStream>,
) -> io::Result<DiagnosticStream<TlsStream<TcpStream>>> {
    let mut first = vec![0; FIRST_READ_BYTES_MAX];
    let read = match timeout(FIRST_READ_TIMEOUT, stream.read(&mut first)).await {
        Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(read) => read.map_err(HandshakeError::explain)?,
        Err(_elapsed) => 0,
    };
    first.truncate(read);
    Ok(DiagnosticStream::new(first, stream))
}

/// Wraps a `connect` function in the connector service that a gRPC transport uses to open
/// connections.
pub fn connector<U, F, S>(
    connect: impl Fn(String) -> F + Clone + Send + Sync + 'static,
) -> impl Service<U, Response = TokioIo<S>, Error = io::Error, Future: Send> + Send + 'static
where
    U: ToString + Send + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
    S: Send + 'static,
{
    BoxCloneSyncService::new(tower::service_fn(move |uri: U| {
        let uri = uri.to_string();
        let authority = uri.split_once("://").map_or(uri.as_str(), |(_, rest)| rest);
        let connecting = connect(authority.trim_end_matches('/').to_owned());
        async move { connecting.await.map(TokioIo::new) }
    }))
}

/// Returns the server name to send as SNI, for proxies that route by name. This crate does not
/// verify it.
fn sni_name(authority: &str) -> ServerName<'static> {
    let host = authority
        .rsplit_once(':')
        .map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let parsed = ServerName::try_from(host.to_owned());
    parsed.unwrap_or_else(|_other| ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED)))
}

fn client_config(
    credentials: &Credentials,
    node: Option<String>,
) -> Result<ClientConfig, rustls::Error> {
    let own = credentials.own.as_ref();
    let verifier = NodeVerifier {
        roots: Arc::clone(&credentials.roots),
        algorithms: provider().signature_verification_algorithms,
        cluster: own.map(|own| own.identity.cluster().to_owned()),
        node,
    };
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own {
        Some(own) => {
            let resolver = SingleCertAndKey::from(Arc::clone(&own.key));
            builder.with_client_cert_resolver(Arc::new(resolver))
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Verifies a node by the identity in its certificate. The dialed address is ignored, because it
/// differs for a container's published ports and for nodes that have moved.
#[derive(Debug)]
struct NodeVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    cluster: Option<String>,
    node: Option<String>,
}

impl NodeVerifier {
    fn is_expected_node(&self, certificate: &CertificateDer<'_>) -> bool {
        let identity = identity::parse_cert(certificate).and_then(|(identity, _)| identity);
        identity.is_some_and(|found| {
            let same = |expected: &Option<String>, found: &str| {
                expected.as_ref().is_none_or(|expected| expected == found)
            };
            found.role() == Role::Node
                && same(&self.cluster, found.cluster())
                && same(&self.node, found.name())
        })
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        if self.is_expected_node(end_entity) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::ServerDoesNotSupportTls12Or13.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
