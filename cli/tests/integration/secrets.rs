//! Tests that `kv` prints no part of a malformed private key, whichever of its input files contains
//! the key.

use std::path::Path;
use std::process::Output;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{Authority, write};
use meridian_tls::{Identity, Role};

use crate::broken::{expect_unsaid, kinds};
use crate::support::Node;

/// Pairs of a file in the test directory, which is replaced by the malformed key, and a command
/// that reads that file.
const READERS: [(&str, &[&str]); 9] = [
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
fn prepare(folder: &Path) -> String {
    let ends = SystemTime::now() + Duration::from_hours(1);
    let authority = Authority::create(folder, "demo", ends).unwrap();
    let identity = Identity::new("demo", Role::User, "alice").unwrap();
    let made = authority.sign(&identity, &[], ends).unwrap();
    write(folder, "alice", &made, true).unwrap();
    std::fs::create_dir(folder.join("meridian")).unwrap();
    made.key
}

fn expect_failure_without(output: &Output, what: &str, file: &[u8]) {
    let said = [output.stdout.as_slice(), &output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(!output.status.success(), "{what}: {said}");
    assert!(!said.contains("panicked"), "{said}");
    expect_unsaid(&said, file);
}

#[tokio::test]
async fn no_command_prints_what_stands_in_a_key() {
    let node = Node::start().await;
    let good = tempfile::tempdir().unwrap();
    for broken in kinds(&prepare(good.path())) {
        // An empty file is a valid profile file and a valid session file, so those cases are
        // skipped. Non-UTF-8 files are rejected entirely.
        let is_nothing = broken.told == "empty";
        for (file, arguments) in READERS {
            if is_nothing && ["meridian/kv.toml", "session"].contains(&file) {
                continue;
            }
            let folder = tempfile::tempdir().unwrap();
            prepare(folder.path());
            std::fs::write(folder.path().join(file), &broken.bytes).unwrap();
            let output = node.kv(folder.path(), arguments).await;
            expect_failure_without(&output, broken.name, &broken.bytes);
        }
    }
}

#[tokio::test]
async fn a_key_in_a_variable_that_takes_the_name_of_a_file_is_not_printed() {
    let node = Node::start().await;
    let folder = tempfile::tempdir().unwrap();
    let key = prepare(folder.path());
    for variable in ["KV_CERT", "KV_CA"] {
        for content in [key.clone(), key.replace('\n', " ")] {
            let mut command = node.command(folder.path(), &["status"]);
            let output = command.env(variable, &content).output().await.unwrap();
            expect_failure_without(&output, variable, content.as_bytes());
        }
    }
}
