//! Parses and validates the certificate files of one side of a connection.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::sign::CertifiedKey;
use rustls::{Error, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::cert_files::{CertFileContents, CertFiles, TlsError};
use crate::chain_validity::ChainValidity;
use crate::identity::{self, Identity};
use crate::pem::{parse_certificates, parse_keys};
use crate::provider;

const DAMAGED_MESSAGE: &str =
    "is damaged and cannot be parsed as an X.509 certificate: replace it with an intact copy";

/// The certificate that this process presents to its peers, together with its private key.
#[derive(Clone, Debug)]
pub struct OwnCert {
    /// The identity that the certificate was issued to.
    pub identity: Identity,
    /// The earliest expiry of the certificate and its intermediate CAs. From then on, peers reject it.
    pub expiry: SystemTime,
    /// The same with the root CA, whose expiry only third-party clients check.
    pub expiry_with_root: SystemTime,
    pub(crate) start: SystemTime,
    pub(crate) key: Arc<CertifiedKey>,
}

/// The CAs that one side of a connection trusts, and the certificate that it presents.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub(crate) roots: Arc<RootCertStore>,
    /// The certificate to present, or `None` for an anonymous client.
    pub own: Option<OwnCert>,
}

impl Credentials {
    /// Reads and parses the CA certificate and, if there is one, this process's certificate and
    /// key. Expiry is not checked here, because the peer rejects an expired certificate.
    pub fn load(files: &CertFiles) -> Result<Self, TlsError> {
        Self::parse(files, &files.read()?)
    }

    pub(crate) fn parse(files: &CertFiles, contents: &CertFileContents) -> Result<Self, TlsError> {
        let roots = parse_certificates(&files.ca, &contents.ca);
        let own = match (&files.cert, &contents.own) {
            (Some(path), Some((cert, key))) => Some(parse_own_cert(
                path,
                cert,
                key,
                roots.as_deref().unwrap_or_default(),
            )?),
            (None, _) | (_, None) => None,
        };
        Ok(Self {
            roots: Arc::new(root_store(&files.ca, roots?)?),
            own,
        })
    }
}

fn root_store(
    path: &Path,
    certificates: Vec<CertificateDer<'_>>,
) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        let added = roots.add(certificate);
        added.map_err(|_invalid| TlsError::damaged(path, DAMAGED_MESSAGE))?;
    }
    Ok(roots)
}

fn parse_own_cert(
    path: &Path,
    cert: &[u8],
    key: &[u8],
    roots: &[CertificateDer<'_>],
) -> Result<OwnCert, TlsError> {
    let chain = parse_certificates(path, cert)?;
    let parsed = chain
        .first()
        .and_then(identity::parse_cert)
        .zip(ChainValidity::of(&chain, roots));
    let ((identity, _), validity) =
        parsed.ok_or_else(|| TlsError::damaged(path, DAMAGED_MESSAGE))?;
    let identity = identity.ok_or_else(|| {
        TlsError::damaged(
            path,
            "is not a Meridian node or user certificate (it needs exactly one meridian:// URI as a subject alternative name): \
             create one with `kv certs node NAME` or `kv certs user NAME`",
        )
    })?;
    let key_path = path.with_extension("key");
    Ok(OwnCert {
        identity,
        expiry: validity.expiry,
        expiry_with_root: validity.expiry_with_root,
        start: validity.start,
        key: Arc::new(find_matching_key(
            &key_path,
            &chain,
            parse_keys(&key_path, key)?,
        )?),
    })
}

/// Pairs the certificate chain with the one key in `keys` that matches it.
fn find_matching_key(
    path: &Path,
    chain: &[CertificateDer<'static>],
    keys: Vec<PrivateKeyDer<'static>>,
) -> Result<CertifiedKey, TlsError> {
    let count = keys.len();
    let mut is_supported = false;
    for key in keys {
        match CertifiedKey::from_der(chain.to_vec(), key, &provider()) {
            Ok(certified) => return Ok(certified),
            Err(error) => is_supported |= matches!(error, Error::InconsistentKeys(_)),
        }
    }
    let problem = match (count, is_supported) {
        (_, false) => {
            "contains an unsupported type of private key: use Ed25519, ECDSA, or RSA with at least 2048 bits"
        }
        (1, true) => {
            "does not match the certificate: install the private key that was created with the certificate"
        }
        (_, true) => {
            "contains several keys, but none matches the certificate: install the key that was created with the certificate"
        }
    };
    Err(TlsError::damaged(path, problem))
}
