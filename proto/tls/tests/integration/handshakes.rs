//! Tests of both sides of a TLS handshake, with valid and invalid certificates.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{CertAuthority, write};
use meridian_tls::{
    AcceptedStream, AppProtocol, CertFiles, CertReloader, Credentials, Dialer, HandshakeError,
    Identity, PeerCert, ReloadOutcome, Role, accept,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

const HOUR: Duration = Duration::from_hours(1);

fn in_one_hour() -> SystemTime {
    SystemTime::now() + HOUR
}

/// A CA in its own temporary directory.
struct TempCa {
    dir: TempDir,
    authority: CertAuthority,
}

impl TempCa {
    fn new(cluster: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertAuthority::create(dir.path(), cluster, in_one_hour()).unwrap();
        Self { dir, authority }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Issues a certificate for `identity` in the CA's directory, and returns its path.
    fn issue(&self, identity: &Identity, expiry: SystemTime) -> PathBuf {
        let issued = self.authority.sign(identity, &[], expiry).unwrap();
        write(self.path(), identity.name(), &issued, true).unwrap()
    }

    fn node(&self, name: &str) -> CertFiles {
        CertFiles::from_cert(self.issue(&identity(Role::Node, name), in_one_hour()))
    }
}

fn identity(role: Role, name: &str) -> Identity {
    Identity::new("demo", role, name).unwrap()
}

fn handshake_error(error: &io::Error) -> HandshakeError {
    HandshakeError::from_io(error).unwrap_or_else(|| panic!("{error:?}"))
}

/// Connects a client to a server. Returns the server's result, which is the client's certificate or
/// an error, and the client's result.
async fn handshake(
    server: &CertFiles,
    client: &CertFiles,
    node: Option<&str>,
) -> (Result<PeerCert, HandshakeError>, Result<(), HandshakeError>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let credentials = Credentials::load(server).unwrap();
    let serving = async {
        let (stream, _) = listener.accept().await.unwrap();
        let accepted = accept(stream, &credentials, AppProtocol::Http2).await;
        let AcceptedStream {
            mut stream,
            peer_cert,
            ..
        } = accepted.map_err(|error| handshake_error(&error))?;
        stream.write_all(b"x").await.unwrap();
        Ok(peer_cert)
    };
    let dialer = Dialer {
        reloader: Arc::new(CertReloader::open(client.clone()).unwrap()),
        node: node.map(str::to_owned),
    };
    let connecting = async {
        let classify = |error: io::Error| handshake_error(&error);
        let mut stream = dialer.connect(&address).await.map_err(classify)?;
        stream.read_u8().await.map(|_| ()).map_err(classify)
    };
    tokio::join!(serving, connecting)
}

#[tokio::test]
async fn both_sides_identify_each_other_by_name() {
    let ca = TempCa::new("demo");
    let alice = CertFiles::from_cert(ca.issue(&identity(Role::User, "alice"), in_one_hour()));
    let results = handshake(&ca.node("n1"), &alice, Some("n1")).await;
    assert_eq!(
        results,
        (
            Ok(PeerCert::Identity(identity(Role::User, "alice"))),
            Ok(())
        )
    );
    let anonymous = CertFiles::ca_only(ca.path().join("ca.crt"));
    let results = handshake(&ca.node("n1"), &anonymous, None).await;
    assert_eq!(results, (Ok(PeerCert::Absent), Ok(())));
}

#[tokio::test]
async fn client_rejects_a_server_that_is_not_the_expected_node() {
    let ca = TempCa::new("demo");
    let alice = CertFiles::from_cert(ca.issue(&identity(Role::User, "alice"), in_one_hour()));
    let (server_result, client_result) = handshake(&ca.node("n2"), &alice, Some("n1")).await;
    assert_eq!(
        (server_result, client_result),
        (
            Err(HandshakeError::OwnCertRejected),
            Err(HandshakeError::WrongIdentity)
        )
    );
    // A user cannot impersonate a node.
    let (_, client_result) = handshake(&alice, &alice, None).await;
    assert!(client_result.is_err());
}

#[tokio::test]
async fn both_sides_report_the_cause_of_a_failed_handshake() {
    let (ca, other) = (TempCa::new("demo"), TempCa::new("demo"));
    let untrusted = CertFiles {
        ca: ca.path().join("ca.crt"),
        cert: other.node("n2").cert,
    };
    let results = handshake(&ca.node("n1"), &untrusted, None).await;
    assert_eq!(
        results,
        (
            Err(HandshakeError::UntrustedCa),
            Err(HandshakeError::OwnCaUntrusted)
        )
    );
    let results = handshake(&ca.node("n1"), &other.node("n2"), None).await;
    assert_eq!(
        results,
        (
            Err(HandshakeError::OwnCaUntrusted),
            Err(HandshakeError::UntrustedCa)
        )
    );
    let expired =
        CertFiles::from_cert(ca.issue(&identity(Role::User, "late"), SystemTime::now() - HOUR / 2));
    let results = handshake(&ca.node("n1"), &expired, None).await;
    assert_eq!(
        results,
        (
            Err(HandshakeError::Expired),
            Err(HandshakeError::OwnCertExpired)
        )
    );
}

#[tokio::test]
async fn plaintext_on_either_side_is_detected() {
    let ca = TempCa::new("demo");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let credentials = Credentials::load(&ca.node("n1")).unwrap();
    let client = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .await
            .unwrap();
        stream
    };
    let (_client, incoming) = tokio::join!(client, listener.accept());
    let accepted = accept(incoming.unwrap().0, &credentials, AppProtocol::Http2).await;
    assert_eq!(
        handshake_error(&accepted.err().unwrap()),
        HandshakeError::UnexpectedPlaintext
    );

    let reloader = Arc::new(CertReloader::open(ca.node("n2")).unwrap());
    let dialer = Dialer {
        reloader,
        node: None,
    };
    let plain = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream
            .write_all(&[0, 0, 18, 4, 0, 0, 0, 0, 0])
            .await
            .unwrap();
        stream
    };
    let address = address.to_string();
    let (_plain, connected) = tokio::join!(plain, dialer.connect(&address));
    assert_eq!(
        handshake_error(&connected.err().unwrap()),
        HandshakeError::UnexpectedPlaintext
    );
}

#[tokio::test(start_paused = true)]
async fn connecting_to_an_unresponsive_host_times_out() {
    let ca = TempCa::new("demo");
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    // The listener never accepts, so its backlog soon fills up.
    let full = socket.listen(0).unwrap();
    let address = full.local_addr().unwrap();
    let mut queue = Vec::new();
    while let Ok(next) = timeout(HOUR, TcpStream::connect(address)).await {
        queue.push(next);
    }
    let reloader = Arc::new(CertReloader::open(ca.node("n2")).unwrap());
    let dialer = Dialer {
        reloader,
        node: None,
    };
    let connected = timeout(HOUR, dialer.connect(&address.to_string())).await;
    let error = connected.expect("it has a limit of its own").err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn renewed_files_are_loaded_once_stable_and_invalid_files_are_ignored() {
    let ca = TempCa::new("demo");
    let files = ca.node("n1");
    let reloader = CertReloader::open(files.clone()).unwrap();
    let accept_all = |_: &Credentials| Ok(());
    let expiry = |reloader: &CertReloader| reloader.current().own.as_ref().unwrap().expiry;
    let before = expiry(&reloader);
    assert!(matches!(
        reloader.poll(accept_all),
        Ok(ReloadOutcome::Unchanged)
    ));

    let cert = ca.issue(&identity(Role::Node, "n1"), in_one_hour() + HOUR);
    assert!(
        matches!(reloader.poll(accept_all), Ok(ReloadOutcome::Unchanged)),
        "it may be half written"
    );
    assert!(matches!(
        reloader.poll(accept_all),
        Ok(ReloadOutcome::Renewed(_))
    ));
    let renewed = expiry(&reloader);
    assert!(renewed > before);

    std::fs::write(&cert, "nothing").unwrap();
    assert!(matches!(
        reloader.poll(accept_all),
        Ok(ReloadOutcome::Unchanged)
    ));
    let error = reloader.poll(accept_all).unwrap_err().to_string();
    assert!(
        error.contains("n1.crt contains unrecognized data instead of a certificate"),
        "{error}"
    );
    assert!(
        matches!(reloader.poll(accept_all), Ok(ReloadOutcome::Unchanged)),
        "it is said once"
    );
    assert_eq!(expiry(&reloader), renewed);
}

#[test]
fn world_readable_or_mismatched_key_is_rejected() {
    use std::os::unix::fs::PermissionsExt as _;
    let ca = TempCa::new("demo");
    let (files, other) = (ca.node("n1"), ca.node("n2"));
    let key = files.cert.as_ref().unwrap().with_extension("key");
    let load_error = || Credentials::load(&files).unwrap_err().to_string();
    std::fs::copy(other.cert.unwrap().with_extension("key"), &key).unwrap();
    assert!(
        load_error().contains("n1.key does not match the certificate"),
        "{}",
        load_error()
    );
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(
        load_error().contains("is accessible to other users"),
        "{}",
        load_error()
    );
}

#[test]
fn ca_keeps_its_cluster_name_and_cannot_be_created_twice() {
    let ca = TempCa::new("demo");
    assert_eq!(CertAuthority::open(ca.path()).unwrap().cluster(), "demo");
    let again = CertAuthority::create(ca.path(), "demo", in_one_hour()).unwrap_err();
    assert!(again.to_string().contains("ca.key"), "{again}");
}
