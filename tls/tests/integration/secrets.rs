//! Tests that the error for a broken key file names the problem and a remedy, and never contains
//! any part of the key.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{Authority, write};
use meridian_tls::{Credentials, Description, Files, Identity, Keeper, Role, TlsError};
use tempfile::TempDir;

use crate::broken;
use crate::broken::{expect_unsaid, kinds};

/// A temporary directory with a CA and the certificate of node `n1`.
struct Certs {
    folder: TempDir,
}

impl Certs {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ends = SystemTime::now() + Duration::from_hours(1);
        let authority = Authority::create(folder.path(), "demo", ends).unwrap();
        let identity = Identity::new("demo", Role::Node, "n1").unwrap();
        let made = authority.sign(&identity, &[], ends).unwrap();
        write(folder.path(), "n1", &made, true).unwrap();
        Self { folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    fn load(&self) -> Result<Credentials, TlsError> {
        Credentials::load(&Files::beside(self.path("n1.crt")))
    }
}

/// Returns the `Display` and `Debug` forms of the error in `result`.
fn said<T>(result: Result<T, TlsError>) -> String {
    let error = result.err().unwrap();
    format!("{error} {error:?}")
}

#[test]
fn a_broken_key_is_told_by_what_is_wrong_with_it_and_never_by_what_it_holds() {
    let certs = Certs::new();
    for broken in kinds(&certs.read("n1.key")) {
        std::fs::write(certs.path("n1.key"), &broken.bytes).unwrap();
        let said = said(certs.load());
        assert!(said.contains("n1.key"), "{}: {said}", broken.name);
        assert!(said.contains(broken.told), "{}: {said}", broken.name);
        expect_unsaid(&said, &broken.bytes);
    }
}

#[test]
fn a_key_in_the_place_of_another_file_is_not_repeated_either() {
    let kept = Certs::new().read("n1.key");
    let whole = broken::Broken {
        name: "whole",
        bytes: kept.clone().into_bytes(),
        told: "",
    };
    for broken in kinds(&kept).into_iter().chain([whole]) {
        let put = |name: &str| {
            let certs = Certs::new();
            std::fs::write(certs.path(name), &broken.bytes).unwrap();
            certs
        };
        let certs = put("n1.crt");
        expect_unsaid(&said(certs.load()), &broken.bytes);
        let described = Description::read(&certs.path("n1.crt"));
        expect_unsaid(&said(described), &broken.bytes);
        let certs = put("ca.crt");
        expect_unsaid(&said(certs.load()), &broken.bytes);
        expect_unsaid(&said(Authority::open(certs.folder.path())), &broken.bytes);
        if broken.name != "whole" {
            let signing = Authority::open(put("ca.key").folder.path());
            expect_unsaid(&said(signing), &broken.bytes);
        }
    }
}

#[test]
fn a_renewed_key_that_is_broken_is_told_in_the_same_words() {
    let certs = Certs::new();
    let keeper = Keeper::open(Files::beside(certs.path("n1.crt"))).unwrap();
    for broken in kinds(&certs.read("n1.key")) {
        std::fs::write(certs.path("n1.key"), &broken.bytes).unwrap();
        let look = || keeper.look(|_| Ok(()));
        assert!(look().is_ok(), "it may be half written");
        let said = said(look());
        assert!(said.contains(broken.told), "{}: {said}", broken.name);
        expect_unsaid(&said, &broken.bytes);
    }
}

#[test]
fn what_stands_in_a_file_is_not_repeated_when_it_is_given_for_its_name() {
    for broken in kinds(&Certs::new().read("n1.key")) {
        let Ok(content) = String::from_utf8(broken.bytes) else {
            continue;
        };
        // Programs may make a path absolute or prepend a directory to it.
        for path in [content.clone(), format!("/etc/meridian/{content}")] {
            let loads = [Files::beside(path.clone()), Files::ca_only(path)];
            for files in loads {
                if ["empty", "blank", "words"].contains(&broken.name) {
                    continue;
                }
                expect_unsaid(&said(Credentials::load(&files)), content.as_bytes());
            }
        }
    }
}

#[test]
fn the_command_that_is_told_mends_the_file() {
    let certs = Certs::new();
    let mut mended = 0;
    for broken in kinds(&certs.read("n1.key")) {
        std::fs::write(certs.path("n1.key"), &broken.bytes).unwrap();
        let told = certs.load().unwrap_err().to_string();
        // Skip commands that need a password, or a program that is not installed everywhere.
        let command = told.split_once("; to fix the file, run `");
        let command = command.and_then(|(_, rest)| rest.strip_suffix('`'));
        let Some(command) = command.filter(|command| !needs_more(command)) else {
            continue;
        };
        let status = Command::new("sh").args(["-c", command]).status().unwrap();
        assert!(status.success(), "{command}");
        certs
            .load()
            .unwrap_or_else(|error| panic!("{}: {error}", broken.name));
        mended += 1;
    }
    assert_eq!(mended, 8);
}

fn needs_more(command: &str) -> bool {
    command.contains("openssl") || command.contains("ssh-keygen")
}

#[test]
fn a_key_with_line_breaks_of_windows_or_among_other_keys_is_taken() {
    let certs = Certs::new();
    let key = certs.read("n1.key");
    let other = Certs::new().read("n1.key");
    for text in [key.replace('\n', "\r\n"), format!("{other}{key}")] {
        std::fs::write(certs.path("n1.key"), text).unwrap();
        certs.load().unwrap();
    }
    std::fs::write(certs.path("n1.key"), format!("{other}{other}")).unwrap();
    assert!(said(certs.load()).contains("several keys"));
}

#[test]
fn credentials_and_a_ca_keep_their_keys_to_themselves() {
    let certs = Certs::new();
    // Check only a line of the key's body, because certificates have the same dashes in their first
    // and last lines.
    let body = |name: &str| certs.read(name).lines().nth(1).unwrap().to_owned();
    let shown = format!("{:?}", certs.load().unwrap());
    expect_unsaid(&shown, body("n1.key").as_bytes());
    let shown = format!("{:?}", Authority::open(certs.folder.path()).unwrap());
    expect_unsaid(&shown, body("ca.key").as_bytes());
}
