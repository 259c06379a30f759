//! The side that calls: makes sure that a node of the cluster answers, and the one that is meant.

use std::error::Error;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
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

use crate::credentials::Credentials;
use crate::explained::Explained;
use crate::identity::{self, Role};
use crate::keeper::Keeper;
use crate::provider;
use crate::trouble::Trouble;

/// A machine that is on takes a connection within a round trip, and one packet may be lost on the way. As long as for plain text.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A node answers a handshake within a few round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's first word, settings of HTTP/2, comes within a round trip.
const FIRST_TIMEOUT: Duration = Duration::from_millis(800);
const FIRST_BYTES_MAX: usize = 1024;

/// How a node is called.
#[derive(Clone, Debug)]
pub struct Dial {
    /// Whom we trust, and what we show.
    pub keeper: Arc<Keeper>,
    /// The node that must answer. Without it any node of the cluster may.
    pub node: Option<String>,
}

impl Dial {
    /// Calls `authority` (HOST:PORT).
    ///
    /// # Errors
    /// Nobody answers, or not who should: [`Trouble::of`] tells them apart.
    pub async fn connect(&self, authority: &str) -> io::Result<Explained<TlsStream<TcpStream>>> {
        let stream = connect_plain(authority).await?;
        let config = config(&self.keeper.current(), self.node.clone());
        let config = config.map_err(io::Error::other)?;
        let connecting = TlsConnector::from(Arc::new(config)).connect(name(authority), stream);
        let stream = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(connected) => connected.map_err(Trouble::explain)?,
            Err(_elapsed) => return Err(io::Error::new(io::ErrorKind::TimedOut, Trouble::Late)),
        };
        heard(stream).await
    }
}

/// Connects as gRPC does by plain text: within a time limit, which the addresses of a name share.
///
/// # Errors
/// The name does not resolve, or no address accepts the connection in time.
pub async fn connect_plain(authority: &str) -> io::Result<TcpStream> {
    let uri: Uri = format!("http://{authority}")
        .parse()
        .map_err(io::Error::other)?;
    let mut connector = HttpConnector::new();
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

/// Waits for the first word. Our certificate is judged after the handshake, as far as we can tell: a refusal would else break the first
/// call, and not say why. A node speaks first; one that does not is taken as it is.
async fn heard(mut stream: TlsStream<TcpStream>) -> io::Result<Explained<TlsStream<TcpStream>>> {
    let mut first = vec![0; FIRST_BYTES_MAX];
    let read = match timeout(FIRST_TIMEOUT, stream.read(&mut first)).await {
        Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(read) => read.map_err(Trouble::explain)?,
        Err(_elapsed) => 0,
    };
    first.truncate(read);
    Ok(Explained::after(first, stream))
}

/// What a transport of gRPC asks for connections.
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

/// For whoever stands between and goes by names; we do not.
fn name(authority: &str) -> ServerName<'static> {
    let host = authority
        .rsplit_once(':')
        .map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let named = ServerName::try_from(host.to_owned());
    named.unwrap_or_else(|_other| ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED)))
}

fn config(credentials: &Credentials, node: Option<String>) -> Result<ClientConfig, rustls::Error> {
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
            let shown = SingleCertAndKey::from(Arc::clone(&own.key));
            builder.with_client_cert_resolver(Arc::new(shown))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Judges a node by the name in its certificate. The address is no matter: published ports and moved nodes have another.
#[derive(Debug)]
struct NodeVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    cluster: Option<String>,
    node: Option<String>,
}

impl NodeVerifier {
    fn is_meant(&self, certificate: &CertificateDer<'_>) -> bool {
        let identity = identity::read(certificate).and_then(|(identity, _)| identity);
        identity.is_some_and(|found| {
            let same = |wanted: &Option<String>, found: &str| {
                wanted.as_ref().is_none_or(|wanted| wanted == found)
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
        if self.is_meant(end_entity) {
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
