//! The HTTP transport for S3 requests.
//!
//! Invariant: a transfer that is making progress does not time out. The timeout for sending a
//! request grows with its length, and the timeout for a response applies to each chunk separately.
//! The kernel closes the connection to a peer that stops accepting data.

use std::error::Error as StdError;
use std::time::Duration;

use async_trait::async_trait;
use az::SaturatingAs;
use bytes::BytesMut;
use futures::StreamExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::header::{HeaderName, HeaderValue, IF_NONE_MATCH};
use reqwest::{Certificate, Client, ClientBuilder, StatusCode};
use rustls::crypto::ring;
use thiserror::Error;

use crate::exit::Failure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a transfer may make no progress before it fails.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// Minimum upload rate in bytes per second. A slower link is considered dead.
const BYTES_PER_SEC_MIN: u64 = 4 << 10;

/// The error for a service that does not support conditional puts (`If-None-Match`).
#[derive(Clone, Copy, Debug, Error)]
#[error("the S3 service does not support conditional PUT requests")]
pub(super) struct ConditionalPutUnsupported;

/// The error for an S3 request that stopped transferring data before it was complete.
#[derive(Clone, Copy, Debug, Error)]
#[error("the S3 request timed out: no data was transferred for {} s", IDLE_TIMEOUT.as_secs())]
struct TransferStalled;

/// A request extension with the value of the `Content-MD5` header, for services that require this
/// checksum.
#[derive(Clone, Debug)]
pub(super) struct ContentMd5(pub(super) HeaderValue);

/// An HTTP client for `object_store` whose timeouts depend on the progress of a transfer.
#[derive(Clone, Debug)]
pub(super) struct S3Transport {
    client: Client,
    /// Used instead where `object_store` forbids HTTP, as for web identity tokens. It also refuses redirects to HTTP.
    https_client: Client,
}

impl S3Transport {
    /// Creates a transport that trusts only the CAs in `AWS_CA_BUNDLE`, if that is set.
    ///
    /// Otherwise it trusts the system's CAs or, if the system has none (as in a minimal container),
    /// the CAs bundled with this program.
    pub(super) fn new(environment: impl Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        // This fails only if a crypto provider is already installed, and that provider is the same
        // one.
        drop(ring::default_provider().install_default());
        if let Some(file) = environment("AWS_CA_BUNDLE") {
            let bundle_error = |cause: String| {
                Failure::usage(format!(
                    "cannot load CA certificates from {file} (AWS_CA_BUNDLE): {cause}"
                ))
            };
            let pem = std::fs::read(&file).map_err(|error| bundle_error(error.to_string()))?;
            let bundle = Certificate::from_pem_bundle(&pem);
            let bundle = bundle.map_err(|error| bundle_error(root_cause(&error)))?;
            if bundle.is_empty() {
                return Err(bundle_error(
                    "the file contains no certificate in PEM format".to_owned(),
                ));
            }
            let transport = Self::build(|| builder().tls_certs_only(bundle.clone()));
            return transport.map_err(|error| bundle_error(root_cause(&error)));
        }
        let ca_paths = ["SSL_CERT_FILE", "SSL_CERT_DIR"].map(environment);
        match Self::build(builder) {
            Ok(transport) => Ok(transport),
            // The user specified which CAs to trust, so do not fall back to the bundled ones.
            Err(error) if ca_paths.iter().any(Option::is_some) => {
                let cause = root_cause(&error);
                Err(Failure::usage(format!(
                    "cannot load CA certificates from the path in SSL_CERT_FILE or SSL_CERT_DIR: {cause}"
                )))
            }
            Err(_no_system_cas) => transport_with_bundled_cas(),
        }
    }

    fn build(builder: impl Fn() -> ClientBuilder) -> reqwest::Result<Self> {
        Ok(Self {
            client: builder().build()?,
            https_client: builder().https_only(true).build()?,
        })
    }
}

fn builder() -> ClientBuilder {
    Client::builder()
        .user_agent(concat!("meridian-kv/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_user_timeout(IDLE_TIMEOUT)
        .tcp_keepalive(IDLE_TIMEOUT / 4)
        .http1_only()
}

/// Creates a transport that trusts the bundled root CAs, which are those that browsers trust.
fn transport_with_bundled_cas() -> Result<S3Transport, Failure> {
    let roots = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
    let roots = roots.filter_map(|root| Certificate::from_der(root).ok());
    let transport = S3Transport::build(|| builder().tls_certs_only(roots.clone()));
    transport.map_err(|error| {
        Failure::other(format!(
            "cannot set up TLS for S3 requests: {}",
            root_cause(&error)
        ))
    })
}

impl HttpConnector for S3Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut transport = self.clone();
        if options
            .get_config_value(&ClientConfigKey::AllowHttp)
            .as_deref()
            != Some("true")
        {
            transport.client = self.https_client.clone();
        }
        Ok(HttpClient::new(transport))
    }
}

#[async_trait]
impl HttpService for S3Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_conditional = request.headers().contains_key(IF_NONE_MATCH);
        if let Some(ContentMd5(checksum)) = request.extensions().get::<ContentMd5>().cloned() {
            let name = HeaderName::from_static("content-md5");
            request.headers_mut().insert(name, checksum);
        }
        let length = request.body().content_length().saturating_as::<u64>();
        let timeout = IDLE_TIMEOUT + Duration::from_secs(length / BYTES_PER_SEC_MIN);
        let response = tokio::time::timeout(timeout, self.client.call(request));
        let response = response
            .await
            .unwrap_or_else(|_elapsed| Err(stalled_error()));
        let response = response.map_err(classify_error)?;
        if is_conditional && response.status() == StatusCode::NOT_IMPLEMENTED {
            // Return a non-retryable error. `object_store` would retry this response like any other
            // server error.
            return Err(HttpError::new(
                HttpErrorKind::Unknown,
                ConditionalPutUnsupported,
            ));
        }
        let (head, body) = response.into_parts();
        let mut chunks = body.bytes_stream();
        let mut buffer = BytesMut::new();
        loop {
            let chunk = tokio::time::timeout(IDLE_TIMEOUT, chunks.next()).await;
            match chunk.map_err(|_elapsed| stalled_error())? {
                Some(chunk) => buffer.extend_from_slice(&chunk?),
                None => return Ok(HttpResponse::from_parts(head, buffer.freeze().into())),
            }
        }
    }
}

fn stalled_error() -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, TransferStalled)
}

/// Makes a certificate error non-retryable, because the certificate would be rejected again.
/// Returns other errors unchanged.
fn classify_error(error: HttpError) -> HttpError {
    if root_cause(&error).contains("certificate") {
        return HttpError::new(HttpErrorKind::Unknown, error);
    }
    error
}

/// Returns the message of the last error in the source chain of `error`.
pub(super) fn root_cause(error: &dyn StdError) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// Returns whether `error` was caused by a service that does not support conditional puts.
pub(super) fn is_conditional_put_unsupported(error: &object_store::Error) -> bool {
    let mut last: Option<&dyn StdError> = Some(error);
    while let Some(error) = last {
        if error.is::<ConditionalPutUnsupported>() {
            return true;
        }
        last = error.source();
    }
    false
}
