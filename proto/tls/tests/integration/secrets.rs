//! Tests that the error for a broken key file names the problem and a remedy, and never contains
//! any part of the key.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{CertAuthority, write};
use meridian_tls::{CertFiles, CertInfo, CertReloader, Credentials, Identity, Role, TlsError};
use tempfile::TempDir;

use crate::broken;
use crate::broken::{assert_not_leaked, broken_keys};

/// A temporary directory with a CA and the certificate of node `n1`.
struct TempCertDir {
    dir: TempDir,
}

impl TempCertDir {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let expiry = SystemTime::now() + Duration::from_hours(1);
        let authority = CertAuthority::create(dir.path(), "demo", expiry).unwrap();
        let identity = Identity::new("demo", Role::Node, "n1").unwrap();
        let issued = authority.sign(&identity, &[], expiry).unwrap();
        write(dir.path(), "n1", &issued, true).unwrap();
        Self { dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    fn load(&self) -> Result<Credentials, TlsError> {
        Credentials::load(&CertFiles::from_cert(self.path("n1.crt")))
    }
}

/// Returns the `Display` and `Debug` forms of the error in `result`.
fn error_text<T>(result: Result<T, TlsError>) -> String {
    let error = result.err().unwrap();
    format!("{error} {error:?}")
}

#[test]
fn broken_key_error_names_the_problem_without_leaking_the_key() {
    let certs = TempCertDir::new();
    for broken in broken_keys(&certs.read("n1.key")) {
        std::fs::write(certs.path("n1.key"), &broken.bytes).unwrap();
        let message = error_text(certs.load());
        assert!(message.contains("n1.key"), "{}: {message}", broken.name);
        assert!(
            message.contains(broken.expected_error),
            "{}: {message}",
            broken.name
        );
        assert_not_leaked(&message, &broken.bytes);
    }
}

#[test]
fn key_stored_in_the_wrong_file_is_not_leaked() {
    let key = TempCertDir::new().read("n1.key");
    let intact = broken::BrokenKey {
        name: "whole",
        bytes: key.clone().into_bytes(),
        expected_error: "",
    };
    for broken in broken_keys(&key).into_iter().chain([intact]) {
        let certs_with = |name: &str| {
            let certs = TempCertDir::new();
            std::fs::write(certs.path(name), &broken.bytes).unwrap();
            certs
        };
        let certs = certs_with("n1.crt");
        assert_not_leaked(&error_text(certs.load()), &broken.bytes);
        let info = CertInfo::read(&certs.path("n1.crt"));
        assert_not_leaked(&error_text(info), &broken.bytes);
        let certs = certs_with("ca.crt");
        assert_not_leaked(&error_text(certs.load()), &broken.bytes);
        assert_not_leaked(
            &error_text(CertAuthority::open(certs.dir.path())),
            &broken.bytes,
        );
        if broken.name != "whole" {
            let authority = CertAuthority::open(certs_with("ca.key").dir.path());
            assert_not_leaked(&error_text(authority), &broken.bytes);
        }
    }
}

#[test]
fn broken_renewed_key_gets_the_same_error() {
    let certs = TempCertDir::new();
    let reloader = CertReloader::open(CertFiles::from_cert(certs.path("n1.crt"))).unwrap();
    for broken in broken_keys(&certs.read("n1.key")) {
        std::fs::write(certs.path("n1.key"), &broken.bytes).unwrap();
        let poll = || reloader.poll(|_| Ok(()));
        assert!(poll().is_ok(), "it may be half written");
        let message = error_text(poll());
        assert!(
            message.contains(broken.expected_error),
            "{}: {message}",
            broken.name
        );
        assert_not_leaked(&message, &broken.bytes);
    }
}

#[test]
fn key_passed_as_a_path_is_not_leaked() {
    for broken in broken_keys(&TempCertDir::new().read("n1.key")) {
        let Ok(content) = String::from_utf8(broken.bytes) else {
            continue;
        };
        // Programs may make a path absolute or prepend a directory to it.
        for path in [content.clone(), format!("/etc/meridian/{content}")] {
            let candidates = [CertFiles::from_cert(path.clone()), CertFiles::ca_only(path)];
            for files in candidates {
                if ["empty", "blank", "words"].contains(&broken.name) {
                    continue;
                }
                assert_not_leaked(&error_text(Credentials::load(&files)), content.as_bytes());
            }
        }
    }
}

#[test]
fn suggested_command_fixes_the_file() {
    let certs = TempCertDir::new();
    let mut fixed = 0;
    for broken in broken_keys(&certs.read("n1.key")) {
        std::fs::write(certs.path("n1.key"), &broken.bytes).unwrap();
        let message = certs.load().unwrap_err().to_string();
        // Skip commands that need a password, or a program that is not installed everywhere.
        let command = message.split_once("; to fix the file, run `");
        let command = command.and_then(|(_, rest)| rest.strip_suffix('`'));
        let Some(command) = command.filter(|command| !needs_optional_tool(command)) else {
            continue;
        };
        let status = Command::new("sh").args(["-c", command]).status().unwrap();
        assert!(status.success(), "{command}");
        certs
            .load()
            .unwrap_or_else(|error| panic!("{}: {error}", broken.name));
        fixed += 1;
    }
    assert_eq!(fixed, 8);
}

fn needs_optional_tool(command: &str) -> bool {
    command.contains("openssl") || command.contains("ssh-keygen")
}

#[test]
fn key_with_crlf_line_breaks_or_among_other_keys_is_accepted() {
    let certs = TempCertDir::new();
    let key = certs.read("n1.key");
    let other = TempCertDir::new().read("n1.key");
    for text in [key.replace('\n', "\r\n"), format!("{other}{key}")] {
        std::fs::write(certs.path("n1.key"), text).unwrap();
        certs.load().unwrap();
    }
    std::fs::write(certs.path("n1.key"), format!("{other}{other}")).unwrap();
    assert!(error_text(certs.load()).contains("several keys"));
}

#[test]
fn debug_output_of_credentials_and_ca_omits_private_keys() {
    let certs = TempCertDir::new();
    // Check only base64 characters that encode the secret number. The curve's identifier before it and
    // the public key after it also appear in the certificate.
    let body = |name: &str| {
        certs
            .read(name)
            .lines()
            .skip(1)
            .flat_map(str::bytes)
            .collect::<Vec<u8>>()[48..88]
            .to_vec()
    };
    let debug = format!("{:?}", certs.load().unwrap());
    assert_not_leaked(&debug, &body("n1.key"));
    let debug = format!("{:?}", CertAuthority::open(certs.dir.path()).unwrap());
    assert_not_leaked(&debug, &body("ca.key"));
}
