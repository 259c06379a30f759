//! Tests of both sides of a TLS handshake, with valid and invalid certificates.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{Authority, write};
use meridian_tls::{
    Accepted, Application, Credentials, Dial, Files, Identity, Keeper, Look, Role, Shown, Trouble,
    accept,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

const HOUR: Duration = Duration::from_hours(1);

fn soon() -> SystemTime {
    SystemTime::now() + HOUR
}

/// A CA in its own temporary directory.
struct Ca {
    folder: TempDir,
    authority: Authority,
}

impl Ca {
    fn new(cluster: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), cluster, soon()).unwrap();
        Self { folder, authority }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Issues a certificate for `identity` in the CA's directory, and returns its path.
    fn made(&self, identity: &Identity, ends: SystemTime) -> PathBuf {
        let made = self.authority.sign(identity, &[], ends).unwrap();
        write(self.path(), identity.name(), &made, true).unwrap()
    }

    fn node(&self, name: &str) -> Files {
        Files::beside(self.made(&identity(Role::Node, name), soon()))
    }
}

fn identity(role: Role, name: &str) -> Identity {
    Identity::new("demo", role, name).unwrap()
}

fn trouble(error: &io::Error) -> Trouble {
    Trouble::of(error).unwrap_or_else(|| panic!("{error:?}"))
}

/// Connects a client to a server. Returns the server's result, which is the client's certificate or
/// an error, and the client's result.
async fn call(
    server: &Files,
    caller: &Files,
    node: Option<&str>,
) -> (Result<Shown, Trouble>, Result<(), Trouble>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let credentials = Credentials::load(server).unwrap();
    let serving = async {
        let (stream, _) = listener.accept().await.unwrap();
        let accepted = accept(stream, &credentials, Application::Http2).await;
        let Accepted {
            mut stream, shown, ..
        } = accepted.map_err(|error| trouble(&error))?;
        stream.write_all(b"x").await.unwrap();
        Ok(shown)
    };
    let dial = Dial {
        keeper: Arc::new(Keeper::open(caller.clone()).unwrap()),
        node: node.map(str::to_owned),
    };
    let calling = async {
        let told = |error: io::Error| trouble(&error);
        let mut stream = dial.connect(&address).await.map_err(told)?;
        stream.read_u8().await.map(|_| ()).map_err(told)
    };
    tokio::join!(serving, calling)
}

#[tokio::test]
async fn both_ends_know_each_other_by_name() {
    let ca = Ca::new("demo");
    let alice = Files::beside(ca.made(&identity(Role::User, "alice"), soon()));
    let met = call(&ca.node("n1"), &alice, Some("n1")).await;
    assert_eq!(
        met,
        (Ok(Shown::Identity(identity(Role::User, "alice"))), Ok(()))
    );
    let unknown = Files::ca_only(ca.path().join("ca.crt"));
    let met = call(&ca.node("n1"), &unknown, None).await;
    assert_eq!(met, (Ok(Shown::Nothing), Ok(())));
}

#[tokio::test]
async fn a_caller_leaves_when_another_answers_than_was_meant() {
    let ca = Ca::new("demo");
    let alice = Files::beside(ca.made(&identity(Role::User, "alice"), soon()));
    let (seen, heard) = call(&ca.node("n2"), &alice, Some("n1")).await;
    assert_eq!(
        (seen, heard),
        (Err(Trouble::RefusedHere), Err(Trouble::OtherName))
    );
    // A user cannot impersonate a node.
    let (_, heard) = call(&alice, &alice, None).await;
    assert!(heard.is_err());
}

#[tokio::test]
async fn each_end_says_what_does_not_fit() {
    let (ca, other) = (Ca::new("demo"), Ca::new("demo"));
    let stranger = Files {
        ca: ca.path().join("ca.crt"),
        cert: other.node("n2").cert,
    };
    let met = call(&ca.node("n1"), &stranger, None).await;
    assert_eq!(met, (Err(Trouble::OtherCa), Err(Trouble::OtherCaHere)));
    let met = call(&ca.node("n1"), &other.node("n2"), None).await;
    assert_eq!(met, (Err(Trouble::OtherCaHere), Err(Trouble::OtherCa)));
    let ended = Files::beside(ca.made(&identity(Role::User, "late"), SystemTime::now() - HOUR / 2));
    let met = call(&ca.node("n1"), &ended, None).await;
    assert_eq!(met, (Err(Trouble::Expired), Err(Trouble::ExpiredHere)));
}

#[tokio::test]
async fn plain_text_at_either_end_is_named() {
    let ca = Ca::new("demo");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let credentials = Credentials::load(&ca.node("n1")).unwrap();
    let caller = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .await
            .unwrap();
        stream
    };
    let (_caller, taken) = tokio::join!(caller, listener.accept());
    let accepted = accept(taken.unwrap().0, &credentials, Application::Http2).await;
    assert_eq!(trouble(&accepted.err().unwrap()), Trouble::PlainText);

    let keeper = Arc::new(Keeper::open(ca.node("n2")).unwrap());
    let dial = Dial { keeper, node: None };
    let plain = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream
            .write_all(&[0, 0, 18, 4, 0, 0, 0, 0, 0])
            .await
            .unwrap();
        stream
    };
    let address = address.to_string();
    let (_plain, dialled) = tokio::join!(plain, dial.connect(&address));
    assert_eq!(trouble(&dialled.err().unwrap()), Trouble::PlainText);
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_is_off_is_given_up() {
    let ca = Ca::new("demo");
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    // The listener never accepts, so its backlog soon fills up.
    let full = socket.listen(0).unwrap();
    let address = full.local_addr().unwrap();
    let mut queue = Vec::new();
    while let Ok(next) = timeout(HOUR, TcpStream::connect(address)).await {
        queue.push(next);
    }
    let keeper = Arc::new(Keeper::open(ca.node("n2")).unwrap());
    let dial = Dial { keeper, node: None };
    let dialled = timeout(HOUR, dial.connect(&address.to_string())).await;
    let error = dialled.expect("it has a limit of its own").err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn renewed_files_are_taken_when_they_are_whole_and_others_change_nothing() {
    let ca = Ca::new("demo");
    let files = ca.node("n1");
    let keeper = Keeper::open(files.clone()).unwrap();
    let fits = |_: &Credentials| Ok(());
    let ends = |keeper: &Keeper| keeper.current().own.as_ref().unwrap().ends;
    let before = ends(&keeper);
    assert!(matches!(keeper.look(fits), Ok(Look::Same)));

    let cert = ca.made(&identity(Role::Node, "n1"), soon() + HOUR);
    assert!(
        matches!(keeper.look(fits), Ok(Look::Same)),
        "it may be half written"
    );
    assert!(matches!(keeper.look(fits), Ok(Look::Renewed(_))));
    let renewed = ends(&keeper);
    assert!(renewed > before);

    std::fs::write(&cert, "nothing").unwrap();
    assert!(matches!(keeper.look(fits), Ok(Look::Same)));
    let error = keeper.look(fits).unwrap_err().to_string();
    assert!(
        error.contains("n1.crt contains unrecognized data instead of a certificate"),
        "{error}"
    );
    assert!(
        matches!(keeper.look(fits), Ok(Look::Same)),
        "it is said once"
    );
    assert_eq!(ends(&keeper), renewed);
}

#[test]
fn a_key_that_others_can_read_or_that_is_another_ones_is_refused() {
    use std::os::unix::fs::PermissionsExt as _;
    let ca = Ca::new("demo");
    let (files, other) = (ca.node("n1"), ca.node("n2"));
    let key = files.cert.as_ref().unwrap().with_extension("key");
    let refused = || Credentials::load(&files).unwrap_err().to_string();
    std::fs::copy(other.cert.unwrap().with_extension("key"), &key).unwrap();
    assert!(
        refused().contains("n1.key does not match the certificate"),
        "{}",
        refused()
    );
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(
        refused().contains("is accessible to other users"),
        "{}",
        refused()
    );
}

#[test]
fn a_ca_is_made_once_and_opened_with_its_cluster() {
    let ca = Ca::new("demo");
    assert_eq!(Authority::open(ca.path()).unwrap().cluster(), "demo");
    let again = Authority::create(ca.path(), "demo", soon()).unwrap_err();
    assert!(again.to_string().contains("ca.key"), "{again}");
}
