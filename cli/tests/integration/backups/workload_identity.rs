//! Tests of S3 credentials that a token service on loopback issues.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::CertAuthority;
use meridian_tls::{Identity, Role};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::{Fixture, stderr_text};

const STS_RESPONSE: &str = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
    <AccessKeyId>someone</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>t</SessionToken>\
    <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
const POD_IDENTITY_RESPONSE: &str = r#"{"AccessKeyId":"someone","SecretAccessKey":"secret","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#;

/// Returns the TLS settings of a server on loopback, and writes its CA to `ca.crt` in `dir`.
fn server_tls(dir: &Path) -> Arc<ServerConfig> {
    let expiry = SystemTime::now() + Duration::from_hours(24);
    let authority = CertAuthority::create(dir, "test", expiry).unwrap();
    let identity = Identity::new("test", Role::Node, "sts").unwrap();
    let issued = authority
        .sign(&identity, &["127.0.0.1".to_owned()], expiry)
        .unwrap();

    let cert = CertificateDer::from_pem_slice(issued.cert.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    let builder =
        ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let builder = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    Arc::new(builder.with_single_cert(vec![cert], key).unwrap())
}

/// Responds with `credentials` if the request contains the token `good-token`.
fn respond(mut socket: impl Read + Write, credentials: &str) {
    let head: String = BufReader::new(&mut socket)
        .lines()
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty())
        .collect();
    let (status, body) = if head.contains("good-token") {
        ("200 OK", credentials)
    } else {
        ("403 Forbidden", "unknown token")
    };
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    socket.write_all(response.as_bytes()).unwrap();
    socket.flush().unwrap();
}

/// Starts a token service, and returns its URL.
fn serve_credentials(credentials: &'static str, tls: Option<Arc<ServerConfig>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming().map(Result::unwrap) {
            match tls.clone().map(|tls| ServerConnection::new(tls).unwrap()) {
                Some(tls) => respond(StreamOwned::new(tls, socket), credentials),
                None => respond(socket, credentials),
            }
        }
    });
    url
}

#[tokio::test]
async fn web_identity_token_is_not_sent_over_http() {
    let mut fixture = Fixture::with_bucket().await;
    let token = fixture.dir.path().join("token");
    std::fs::write(&token, "good-token").unwrap();
    fixture
        .node
        .env_vars
        .retain(|(name, _)| !name.contains("ACCESS_KEY"));
    fixture.node.env_vars.extend([
        (
            "AWS_ENDPOINT_URL_STS",
            serve_credentials(STS_RESPONSE, None),
        ),
        ("AWS_ROLE_ARN", "backup".to_owned()),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.display().to_string()),
    ]);

    let error = stderr_text(&fixture.kv(2, "backup list s3://vault").await);
    assert!(
        error.contains("HTTPS") && !error.contains("good-token"),
        "{error}"
    );
}

#[tokio::test]
async fn valid_token_is_exchanged_for_credentials_and_a_rejected_one_is_not_printed() {
    let certs = tempfile::tempdir().unwrap();
    let sts = serve_credentials(STS_RESPONSE, Some(server_tls(certs.path())));
    let web_identity = vec![
        ("AWS_ENDPOINT_URL_STS", sts),
        (
            "AWS_CA_BUNDLE",
            certs.path().join("ca.crt").display().to_string(),
        ),
        ("AWS_ROLE_ARN", "backup".to_owned()),
    ];
    let pod_identity = vec![(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        serve_credentials(POD_IDENTITY_RESPONSE, None),
    )];

    for (variables, token_variable) in [
        (web_identity, "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (pod_identity, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ] {
        let mut fixture = Fixture::with_bucket().await;
        let token = fixture.dir.path().join("token");
        fixture
            .node
            .env_vars
            .retain(|(name, _)| !name.contains("ACCESS_KEY"));
        fixture.node.env_vars.extend(variables);
        fixture
            .node
            .env_vars
            .push((token_variable, token.display().to_string()));

        std::fs::write(&token, "good-token").unwrap();
        fixture.kv(0, "backup create s3://vault").await;

        std::fs::write(&token, "stale-token").unwrap();
        let error = stderr_text(&fixture.kv(1, "backup list s3://vault").await);
        assert!(
            error.contains("unknown token") && !error.contains("stale-token"),
            "{error}"
        );
    }
}
