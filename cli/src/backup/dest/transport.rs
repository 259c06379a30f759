//! The HTTP transport for S3 requests.
//!
//! Invariant: a transfer that is making progress does not time out. The timeout for sending a
//! request grows with its length, and the timeout for a response applies to each chunk separately.
//! The kernel closes the connection to a peer that stops accepting data.

use std::error::Error as StdError;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use futures::StreamExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::header::{HeaderName, HeaderValue, IF_NONE_MATCH};
use reqwest::{Certificate, Client, ClientBuilder, StatusCode};
use rustls::crypto::ring;
use thiserror::Error;

use crate::exit::Failure;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a transfer may make no progress before it fails.
const IDLE_TIME_MAX: Duration = Duration::from_mins(1);

/// Minimum upload rate in bytes per second. A slower link is considered dead.
const PACE_MIN: u64 = 4 << 10;

/// The error for a service that does not support conditional puts (`If-None-Match`).
#[derive(Clone, Copy, Debug, Error)]
#[error("the S3 service does not support conditional PUT requests")]
pub(super) struct Unconditional;

/// The error for a peer that stopped in the middle of a transfer.
#[derive(Clone, Copy, Debug, Error)]
#[error("the S3 request timed out: no data was transferred for {} s", IDLE_TIME_MAX.as_secs())]
struct Stalled;

/// A request extension with the value of the `Content-MD5` header, for services that require this
/// checksum.
#[derive(Clone, Debug)]
pub(super) struct ContentMd5(pub(super) HeaderValue);

/// An HTTP client for `object_store` whose timeouts depend on the progress of a transfer.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Client,
}

impl Transport {
    /// Creates a transport that trusts only the CAs in `AWS_CA_BUNDLE`, if that is set.
    ///
    /// Otherwise it trusts the system's CAs or, if the system has none (as in a minimal container),
    /// the CAs bundled with this program.
    pub(super) fn new(environment: impl Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        // This fails only if a crypto provider is already installed, and that provider is the same
        // one.
        drop(ring::default_provider().install_default());
        if let Some(file) = environment("AWS_CA_BUNDLE") {
            let refused = |why: String| {
                Failure::usage(format!(
                    "cannot load CA certificates from {file} (AWS_CA_BUNDLE): {why}"
                ))
            };
            let pem = std::fs::read(&file).map_err(|error| refused(error.to_string()))?;
            let bundle = Certificate::from_pem_bundle(&pem);
            let bundle = bundle.map_err(|error| refused(innermost(&error)))?;
            if bundle.is_empty() {
                return Err(refused(
                    "the file contains no certificate in PEM format".to_owned(),
                ));
            }
            let client = builder().tls_certs_only(bundle).build();
            let client = client.map_err(|error| refused(innermost(&error)))?;
            return Ok(Self { client });
        }
        let of_system = builder().build();
        let named = ["SSL_CERT_FILE", "SSL_CERT_DIR"].map(environment);
        let client = match of_system {
            Ok(client) => client,
            // The user specified which CAs to trust, so do not fall back to the bundled ones.
            Err(error) if named.iter().any(Option::is_some) => {
                let why = innermost(&error);
                return Err(Failure::usage(format!(
                    "cannot load CA certificates from the path in SSL_CERT_FILE or SSL_CERT_DIR: {why}"
                )));
            }
            Err(_none) => bundled()?,
        };
        Ok(Self { client })
    }
}

fn builder() -> ClientBuilder {
    Client::builder()
        .user_agent(concat!("meridian-kv/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIME_MAX)
        .tcp_user_timeout(IDLE_TIME_MAX)
        .tcp_keepalive(IDLE_TIME_MAX / 4)
        .http1_only()
}

/// Creates a client that trusts the bundled root CAs, which are those that browsers trust.
fn bundled() -> Result<Client, Failure> {
    let roots = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
    let roots = roots.filter_map(|root| Certificate::from_der(root).ok());
    let client = builder().tls_certs_only(roots).build();
    client.map_err(|error| {
        Failure::other(format!(
            "cannot set up TLS for S3 requests: {}",
            innermost(&error)
        ))
    })
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_conditional = request.headers().contains_key(IF_NONE_MATCH);
        if let Some(ContentMd5(sum)) = request.extensions().get::<ContentMd5>().cloned() {
            let name = HeaderName::from_static("content-md5");
            request.headers_mut().insert(name, sum);
        }
        let length = u64::try_from(request.body().content_length()).unwrap_or(u64::MAX);
        let time_max = IDLE_TIME_MAX + Duration::from_secs(length / PACE_MIN);
        let answer = tokio::time::timeout(time_max, self.client.call(request));
        let answer = answer.await.unwrap_or_else(|_late| Err(stalled()));
        let answer = answer.map_err(lasting)?;
        if is_conditional && answer.status() == StatusCode::NOT_IMPLEMENTED {
            // Return a non-retryable error. `object_store` would retry this response like any other
            // server error.
            return Err(HttpError::new(HttpErrorKind::Unknown, Unconditional));
        }
        let (head, body) = answer.into_parts();
        let mut pieces = body.bytes_stream();
        let mut whole = BytesMut::new();
        loop {
            let piece = tokio::time::timeout(IDLE_TIME_MAX, pieces.next()).await;
            match piece.map_err(|_late| stalled())? {
                Some(piece) => whole.extend_from_slice(&piece?),
                None => return Ok(HttpResponse::from_parts(head, whole.freeze().into())),
            }
        }
    }
}

fn stalled() -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, Stalled)
}

/// Makes a certificate error non-retryable, because the certificate would be rejected again.
/// Returns other errors unchanged.
fn lasting(error: HttpError) -> HttpError {
    if innermost(&error).contains("certificate") {
        return HttpError::new(HttpErrorKind::Unknown, error);
    }
    error
}

/// Returns the message of the last error in the source chain of `error`.
pub(super) fn innermost(error: &dyn StdError) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// Returns whether `error` was caused by a service that does not support conditional puts.
pub(super) fn is_unconditional(error: &object_store::Error) -> bool {
    let mut last: Option<&dyn StdError> = Some(error);
    while let Some(error) = last {
        if error.is::<Unconditional>() {
            return true;
        }
        last = error.source();
    }
    false
}
