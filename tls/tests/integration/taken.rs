//! Tests which certificates other nodes accept, from any CA, according to the rules in
//! `docs/operations/tls.md`.

use std::time::{Duration, SystemTime};

use meridian_tls::{Credentials, Files};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};

/// A third-party CA, whose certificate has nothing specific to Meridian.
struct Ca {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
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
    fn credentials(&self, made: CertificateParams, trusted: &[&Self]) -> Credentials {
        let folder = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let cert = made.signed_by(&key, &self.issuer).unwrap();
        let put = |name: &str, text: String| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
            std::fs::set_permissions(&path, mode).unwrap();
            path
        };
        put("ca.crt", trusted.iter().map(|ca| ca.pem.as_str()).collect());
        put("n1.key", key.serialize_pem());
        Credentials::load(&Files::beside(put("n1.crt", cert.pem()))).unwrap()
    }
}

/// Returns the parameters that the documentation requires for a node certificate: the identity URI
/// and both extended key usages.
fn node() -> CertificateParams {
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

fn refused(credentials: &Credentials) -> String {
    let error = credentials.are_taken_by(credentials).unwrap_err();
    error.to_string()
}

#[test]
fn a_certificate_of_any_ca_is_taken_that_names_its_node() {
    let ca = Ca::new();
    let good = ca.credentials(node(), &[&ca]);
    good.are_taken_by(&good).unwrap();
    assert_eq!(good.own.unwrap().identity.to_string(), "node n1");
}

#[test]
fn what_other_nodes_would_refuse_is_told() {
    let (ca, other) = (Ca::new(), Ca::new());
    let stranger = ca.credentials(node(), &[&other]);
    assert!(refused(&stranger).contains("a CA that is not in ca.crt"));

    let mut early = node();
    early.not_before = (SystemTime::now() + Duration::from_hours(1)).into();
    assert!(refused(&ca.credentials(early, &[&ca])).contains("not valid yet"));

    for usage in node().extended_key_usages {
        let mut half = node();
        half.extended_key_usages = vec![usage];
        assert!(refused(&ca.credentials(half, &[&ca])).contains("both serverAuth and clientAuth"));
    }
}

#[test]
fn a_certificate_of_a_new_ca_is_taken_once_the_others_trust_both() {
    let (old, new) = (Ca::new(), Ca::new());
    let before = old.credentials(node(), &[&old]);
    let between = old.credentials(node(), &[&new, &old]);
    let after = new.credentials(node(), &[&new, &old]);
    assert!(after.are_taken_by(&before).is_err());
    after.are_taken_by(&between).unwrap();
    before.are_taken_by(&between).unwrap();
}
