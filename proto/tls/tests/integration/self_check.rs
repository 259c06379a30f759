//! Tests which certificates other nodes accept, from any CA, according to the rules in
//! `docs/operations/tls.md`.

use std::time::{Duration, SystemTime};

use meridian_tls::{CertFiles, Credentials};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};

/// A third-party CA, whose certificate has nothing specific to Meridian.
struct ThirdPartyCa {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl ThirdPartyCa {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { pem, issuer }
    }

    /// Issues a certificate with `params`, and returns the credentials of a node that presents it
    /// and trusts the CAs in `trusted`.
    fn credentials(&self, params: CertificateParams, trusted: &[&Self]) -> Credentials {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let write_file = |name: &str, text: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
            std::fs::set_permissions(&path, mode).unwrap();
            path
        };
        write_file("ca.crt", trusted.iter().map(|ca| ca.pem.as_str()).collect());
        write_file("n1.key", key.serialize_pem());
        Credentials::load(&CertFiles::from_cert(write_file("n1.crt", cert.pem()))).unwrap()
    }
}

/// Returns the parameters that the documentation requires for a node certificate: the identity URI
/// and both extended key usages.
fn node_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    let uri = "meridian://demo/node/n1".try_into().unwrap();
    params.subject_alt_names.push(SanType::URI(uri));
    let usages = [
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.extended_key_usages = usages.to_vec();
    params
}

fn rejection_message(credentials: &Credentials) -> String {
    let error = credentials.check_accepted_by(credentials).unwrap_err();
    error.to_string()
}

#[test]
fn third_party_certificate_is_accepted_if_it_names_the_node() {
    let ca = ThirdPartyCa::new();
    let good = ca.credentials(node_params(), &[&ca]);
    good.check_accepted_by(&good).unwrap();
    assert_eq!(good.own.unwrap().identity.to_string(), "node n1");
}

#[test]
fn self_check_reports_why_peers_would_reject_a_certificate() {
    let (ca, other) = (ThirdPartyCa::new(), ThirdPartyCa::new());
    let untrusted = ca.credentials(node_params(), &[&other]);
    assert!(rejection_message(&untrusted).contains("a CA that is not in ca.crt"));

    let mut early = node_params();
    early.not_before = (SystemTime::now() + Duration::from_hours(1)).into();
    assert!(rejection_message(&ca.credentials(early, &[&ca])).contains("not valid yet"));

    for usage in node_params().extended_key_usages {
        let mut one_usage = node_params();
        one_usage.extended_key_usages = vec![usage];
        assert!(
            rejection_message(&ca.credentials(one_usage, &[&ca]))
                .contains("both serverAuth and clientAuth")
        );
    }
}

#[test]
fn certificate_from_a_new_ca_is_accepted_once_peers_trust_both_cas() {
    let (old, new) = (ThirdPartyCa::new(), ThirdPartyCa::new());
    let before = old.credentials(node_params(), &[&old]);
    let between = old.credentials(node_params(), &[&new, &old]);
    let after = new.credentials(node_params(), &[&new, &old]);
    assert!(after.check_accepted_by(&before).is_err());
    after.check_accepted_by(&between).unwrap();
    before.check_accepted_by(&between).unwrap();
}
