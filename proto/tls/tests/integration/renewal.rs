//! Tests of when a certificate with an intermediate CA must be renewed, and when its successor is loaded.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use meridian_tls::{CertFiles, CertInfo, CertReloader, Credentials, ReloadOutcome, TlsError};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType,
    date_time_ymd,
};

fn year(year: i32) -> SystemTime {
    date_time_ymd(year, 1, 1).into()
}

/// Writes a chain with the given years of expiry, followed by an expired CA that has not issued any of it.
fn write_chain(dir: &Path, start: i32, [root, intermediate, leaf]: [i32; 3]) -> CertFiles {
    let params = |name: &str, expiry| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        (params.is_ca, params.not_after) = (
            IsCa::Ca(BasicConstraints::Unconstrained),
            year(expiry).into(),
        );
        params
    };
    let key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(params("root", root), key()).unwrap();
    let unused = params("unused", 2000).signed_by(&key(), &root).unwrap();
    let intermediate =
        CertifiedIssuer::signed_by(params("intermediate", intermediate), key(), &root).unwrap();

    let (mut leaf, key) = (params("n1", leaf), key());
    (leaf.is_ca, leaf.not_before) = (IsCa::NoCa, year(start).into());
    leaf.subject_alt_names
        .push(SanType::URI("meridian://demo/node/n1".try_into().unwrap()));
    let chain =
        leaf.signed_by(&key, &intermediate).unwrap().pem() + &intermediate.pem() + &unused.pem();

    for (name, text) in [
        ("ca.crt", root.pem()),
        ("n1.crt", chain),
        ("n1.key", key.serialize_pem()),
    ] {
        std::fs::write(dir.join(name), text).unwrap();
        std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    CertFiles::from_cert(dir.join("n1.crt"))
}

#[test]
fn expiry_is_the_earliest_on_the_path_to_the_root() {
    let dir = tempfile::tempdir().unwrap();
    for (years, enforced) in [
        ([3003, 3002, 3001], 3001),
        ([3003, 3001, 3002], 3001),
        ([3001, 3002, 3003], 3002),
    ] {
        let own = Credentials::load(&write_chain(dir.path(), 2000, years))
            .unwrap()
            .own
            .unwrap();
        assert_eq!(
            (own.expiry, own.expiry_with_root),
            (year(enforced), year(3001))
        );
        assert_eq!(
            CertInfo::read(&dir.path().join("n1.crt")).unwrap().expiry,
            own.expiry
        );
    }
}

#[test]
fn rejected_renewal_is_reported_once_and_loaded_when_it_has_become_valid() {
    let dir = tempfile::tempdir().unwrap();
    let reloader = CertReloader::open(write_chain(dir.path(), 2000, [3001; 3])).unwrap();
    write_chain(dir.path(), 2000, [3002; 3]);

    let too_early = |()| {
        reloader
            .poll(|_| Err(TlsError::Invalid("not valid yet".into())))
            .is_err()
    };
    assert_eq!([(); 3].map(too_early), [false, true, false]);
    assert!(matches!(
        reloader.poll(|_| Ok(())),
        Ok(ReloadOutcome::Renewed(_))
    ));
    assert!(matches!(
        reloader.poll(|_| Ok(())),
        Ok(ReloadOutcome::Unchanged)
    ));
}

#[test]
fn client_keeps_its_certificate_while_the_renewed_one_is_not_valid_yet() {
    let dir = tempfile::tempdir().unwrap();
    let reloader = CertReloader::open(write_chain(dir.path(), 2000, [3001; 3])).unwrap();
    for (start, in_use) in [(2999, 3001), (2000, 3002)] {
        write_chain(dir.path(), start, [3002; 3]);
        reloader.refresh();
        assert_eq!(
            reloader.current().own.as_ref().unwrap().expiry,
            year(in_use)
        );
    }
}
