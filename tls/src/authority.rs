//! The certificate authority. It creates its own certificate and issues the certificates of nodes
//! and users.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData as _, SanType,
};

use crate::description::Description;
use crate::files::{TlsError, read};
use crate::flaw::{Flaw, Wanted};
use crate::host::alternative;
pub use crate::host::host;
use crate::identity::{self, Identity, Role};
use crate::pem::{certificates, keys};

/// How far the start of a certificate's validity is backdated, because the clocks of machines that
/// are set up together differ slightly.
const BEGINS_EARLIER: Duration = Duration::from_hours(1);

/// The latest expiry time that a certificate can have, relative to the Unix epoch: the last second
/// of the year 9999.
pub const LAST_END: Duration = Duration::from_secs(253_402_300_799);

/// The CA of a cluster, including its private key.
#[derive(Debug)]
pub struct Authority {
    cluster: String,
    ends: SystemTime,
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A newly issued certificate and its private key.
#[derive(Clone)]
pub struct Made {
    /// The certificate in PEM format.
    pub cert: String,
    /// The private key in PEM format.
    pub key: String,
}

fn failed(error: rcgen::Error) -> TlsError {
    TlsError::Refused(error.to_string())
}

impl Authority {
    /// Creates the CA of a cluster, and writes `ca.crt` and `ca.key` to `dir`. Fails if those files
    /// already exist.
    pub fn create(folder: &Path, cluster: &str, ends: SystemTime) -> Result<Self, TlsError> {
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = params(&format!("Meridian CA of {cluster}"), ends)?;
        // Store the cluster's name, which is needed later to issue certificates.
        let organization = DnType::OrganizationName;
        params.distinguished_name.push(organization, cluster);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pem = params.self_signed(&key).map_err(failed)?.pem();
        let made = Made {
            cert: pem.clone(),
            key: key.serialize_pem(),
        };
        write(folder, "ca", &made, false)?;
        Ok(Self {
            cluster: cluster.to_owned(),
            ends,
            pem,
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads the CA from `ca.crt` and `ca.key` in `dir`.
    pub fn open(folder: &Path) -> Result<Self, TlsError> {
        let (cert_path, key_path) = (folder.join("ca.crt"), folder.join("ca.key"));
        let (pem, key) = (read(&cert_path, |_| true)?, read(&key_path, |_| true)?);
        let key = signing(&key_path, &key)?;
        let cert = certificates(&cert_path, &pem)?.swap_remove(0);
        let found = Description::of(&cert).filter(|found| found.identity.is_none());
        let found =
            found.ok_or_else(|| TlsError::damaged(&cert_path, "is not a CA certificate"))?;
        if found.cluster.is_empty() {
            let what = "has no cluster name in the organization (O) field of its subject: use a CA certificate that has one, or \
                create a CA with `kv certs init CLUSTER`";
            return Err(TlsError::damaged(&cert_path, what));
        }
        if identity::public_key(&cert).as_deref() != Some(key.der_bytes()) {
            return Err(TlsError::damaged(
                &key_path,
                "does not match ca.crt: use the private key that was created with that CA certificate",
            ));
        }
        Ok(Self {
            cluster: found.cluster,
            ends: found.ends,
            pem: String::from_utf8_lossy(&pem).into_owned(),
            issuer: Issuer::from_ca_cert_der(&cert, key).map_err(failed)?,
        })
    }

    /// Returns the name of the cluster that this CA belongs to.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the expiry time of the CA's certificate.
    pub const fn ends(&self) -> SystemTime {
        self.ends
    }

    /// Returns the CA's certificate in PEM format.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Issues a certificate for `identity`. `hosts` lists the DNS names and IP addresses of a node,
    /// for third-party clients that verify the address.
    pub fn sign(
        &self,
        identity: &Identity,
        hosts: &[String],
        ends: SystemTime,
    ) -> Result<Made, TlsError> {
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = params(identity.name(), ends)?;
        for uri in [Some(identity.uri()), identity.life_uri()]
            .into_iter()
            .flatten()
        {
            let uri = Ia5String::try_from(uri).map_err(failed)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        for host in hosts {
            let known = alternative(host);
            let invalid =
                || TlsError::Refused(format!("{host:?} is not a valid DNS name or IP address"));
            let known = known.ok_or_else(invalid)?;
            params.subject_alt_names.push(known);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role() == Role::Node {
            let serves = ExtendedKeyUsagePurpose::ServerAuth;
            params.extended_key_usages.push(serves);
        }
        let signed = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Made {
            cert: signed.pem(),
            key: key.serialize_pem(),
        })
    }
}

/// Parses the CA's signing key.
fn signing(path: &Path, text: &[u8]) -> Result<KeyPair, TlsError> {
    let key = keys(path, text)?.swap_remove(0);
    KeyPair::try_from(&key).map_err(|_other| {
        let told = Flaw::Form.told(path, Wanted::Key);
        TlsError::damaged(path, told)
    })
}

fn params(name: &str, ends: SystemTime) -> Result<CertificateParams, TlsError> {
    if ends > SystemTime::UNIX_EPOCH + LAST_END {
        let what =
            "the certificate would expire after the year 9999: choose a shorter validity period";
        return Err(TlsError::Refused(what.to_owned()));
    }
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - BEGINS_EARLIER).into();
    params.not_after = ends.into();
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Writes `NAME.crt` and `NAME.key` to `dir`, and returns the path of the certificate. Only the
/// owner can read the key. Each file is written atomically.
pub fn write(folder: &Path, name: &str, made: &Made, replace: bool) -> Result<PathBuf, TlsError> {
    let cert = folder.join(format!("{name}.crt"));
    let key = folder.join(format!("{name}.key"));
    put(&key, &made.key, 0o600, replace)?;
    put(&cert, &made.cert, 0o644, replace)?;
    Ok(cert)
}

fn put(path: &Path, text: &str, mode: u32, replace: bool) -> Result<(), TlsError> {
    let written = || {
        if !replace && path.exists() {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists));
        }
        let new = path.with_extension(format!("new-{}", std::process::id()));
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    written().map_err(|source| TlsError::Write {
        path: path.to_owned(),
        source,
    })
}
