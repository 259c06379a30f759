//! Tests that `kv` prints no part of a malformed private key, whichever of its input files contains
//! the key.

use std::path::Path;
use std::process::Output;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{CertAuthority, write};
use meridian_tls::{Identity, Role};

use crate::broken::{assert_not_leaked, broken_keys};
use crate::support::MockNode;

/// The test cases: a file to overwrite with a malformed private key, and the arguments of a `kv`
/// command that reads that file.
const FILES_AND_COMMANDS: [(&str, &[&str]); 9] = [
    ("alice.key", &["--cert", "alice.crt", "status"]),
    ("alice.crt", &["--cert", "alice.crt", "status", "--json"]),
    ("ca.crt", &["--ca", "ca.crt", "status"]),
    ("ca.key", &["certs", "node", "n1", "--dir", "."]),
    ("ca.crt", &["certs", "user", "bob", "--dir", "."]),
    ("alice.crt", &["certs", "user", "alice", "--dir", "."]),
    ("alice.crt", &["certs", "show", "--dir", "."]),
    ("meridian/kv.toml", &["status"]),
    ("session", &["--session", "session", "get", "k"]),
];

/// Creates a CA, and a certificate and key for the user `alice`, in `dir`. Returns the user's key.
fn create_certs(dir: &Path) -> String {
    let expiry = SystemTime::now() + Duration::from_hours(1);
    let authority = CertAuthority::create(dir, "demo", expiry).unwrap();
    let identity = Identity::new("demo", Role::User, "alice").unwrap();
    let signed = authority.sign(&identity, &[], expiry).unwrap();
    write(dir, "alice", &signed, true).unwrap();
    std::fs::create_dir(dir.join("meridian")).unwrap();
    signed.key
}

fn assert_fails_without_leak(output: &Output, case: &str, file: &[u8]) {
    let printed = [output.stdout.as_slice(), &output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    assert!(!output.status.success(), "{case}: {printed}");
    assert!(!printed.contains("panicked"), "{printed}");
    assert_not_leaked(&printed, file);
}

#[tokio::test]
async fn no_command_prints_the_content_of_a_private_key() {
    let node = MockNode::start().await;
    let valid_dir = tempfile::tempdir().unwrap();
    for broken in broken_keys(&create_certs(valid_dir.path())) {
        // An empty file is a valid profile file and a valid session file, so those cases are
        // skipped. Non-UTF-8 files are rejected entirely.
        let is_empty = broken.expected_error == "empty";
        for (file, arguments) in FILES_AND_COMMANDS {
            if is_empty && ["meridian/kv.toml", "session"].contains(&file) {
                continue;
            }
            let dir = tempfile::tempdir().unwrap();
            create_certs(dir.path());
            std::fs::write(dir.path().join(file), &broken.bytes).unwrap();
            let output = node.kv(dir.path(), arguments).await;
            assert_fails_without_leak(&output, broken.name, &broken.bytes);
        }
    }
}

#[tokio::test]
async fn key_in_a_variable_that_expects_a_path_is_not_printed() {
    let node = MockNode::start().await;
    let dir = tempfile::tempdir().unwrap();
    let key = create_certs(dir.path());
    for variable in ["KV_CERT", "KV_CA"] {
        for content in [key.clone(), key.replace('\n', " ")] {
            let mut command = node.command(dir.path(), &["status"]);
            let output = command.env(variable, &content).output().await.unwrap();
            assert_fails_without_leak(&output, variable, content.as_bytes());
        }
    }
}
