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

use crate::cert_file_error::{CertFileError, PemKind};
use crate::cert_files::{TlsError, read};
use crate::cert_info::CertInfo;
pub use crate::host_names::parse_host;
use crate::host_names::subject_alt_name;
use crate::identity::{self, Identity, Role};
use crate::pem::{parse_certificates, parse_keys};

/// How far the start of a certificate's validity is backdated, because the clocks of machines that
/// are set up together differ slightly.
const BACKDATE: Duration = Duration::from_hours(1);

/// The latest expiry time that a certificate can have, relative to the Unix epoch: the last second
/// of the year 9999.
pub const EXPIRY_MAX: Duration = Duration::from_secs(253_402_300_799);

/// The CA of a cluster, including its private key.
#[derive(Debug)]
pub struct CertAuthority {
    cluster: String,
    expiry: SystemTime,
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A newly issued certificate and its private key.
#[derive(Clone)]
pub struct IssuedCert {
    /// The certificate in PEM format.
    pub cert: String,
    /// The private key in PEM format.
    pub key: String,
}

fn rcgen_error(error: rcgen::Error) -> TlsError {
    TlsError::Invalid(error.to_string())
}

impl CertAuthority {
    /// Creates the CA of a cluster, and writes `ca.crt` and `ca.key` to `dir`. Fails if those files
    /// already exist.
    pub fn create(dir: &Path, cluster: &str, expiry: SystemTime) -> Result<Self, TlsError> {
        let key = KeyPair::generate().map_err(rcgen_error)?;
        let mut params = base_params(&format!("Meridian CA of {cluster}"), expiry)?;
        // Store the cluster's name, which is needed later to issue certificates.
        let organization = DnType::OrganizationName;
        params.distinguished_name.push(organization, cluster);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pem = params.self_signed(&key).map_err(rcgen_error)?.pem();
        let issued = IssuedCert {
            cert: pem.clone(),
            key: key.serialize_pem(),
        };
        write(dir, "ca", &issued, false)?;
        Ok(Self {
            cluster: cluster.to_owned(),
            expiry,
            pem,
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads the CA from `ca.crt` and `ca.key` in `dir`.
    pub fn open(dir: &Path) -> Result<Self, TlsError> {
        let (cert_path, key_path) = (dir.join("ca.crt"), dir.join("ca.key"));
        let (pem, key) = (read(&cert_path, |_| true)?, read(&key_path, |_| true)?);
        let key = parse_signing_key(&key_path, &key)?;
        let cert = parse_certificates(&cert_path, &pem)?.swap_remove(0);
        let description =
            CertInfo::from_der(&cert).filter(|description| description.identity.is_none());
        let description =
            description.ok_or_else(|| TlsError::damaged(&cert_path, "is not a CA certificate"))?;
        if description.cluster.is_empty() {
            let problem = "has no cluster name in the organization (O) field of its subject: use a CA certificate that has one, or \
                create a CA with `kv certs init CLUSTER`";
            return Err(TlsError::damaged(&cert_path, problem));
        }
        if identity::public_key(&cert).as_deref() != Some(key.der_bytes()) {
            return Err(TlsError::damaged(
                &key_path,
                "does not match ca.crt: use the private key that was created with that CA certificate",
            ));
        }
        Ok(Self {
            cluster: description.cluster,
            expiry: description.expiry,
            pem: String::from_utf8_lossy(&pem).into_owned(),
            issuer: Issuer::from_ca_cert_der(&cert, key).map_err(rcgen_error)?,
        })
    }

    /// Returns the name of the cluster that this CA belongs to.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the expiry time of the CA's certificate.
    pub const fn expiry(&self) -> SystemTime {
        self.expiry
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
        expiry: SystemTime,
    ) -> Result<IssuedCert, TlsError> {
        let key = KeyPair::generate().map_err(rcgen_error)?;
        let mut params = base_params(identity.name(), expiry)?;
        for uri in [Some(identity.uri()), identity.revocation_uri()]
            .into_iter()
            .flatten()
        {
            let uri = Ia5String::try_from(uri).map_err(rcgen_error)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        for host in hosts {
            let san = subject_alt_name(host);
            let invalid =
                || TlsError::Invalid(format!("{host:?} is not a valid DNS name or IP address"));
            let san = san.ok_or_else(invalid)?;
            params.subject_alt_names.push(san);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role() == Role::Node {
            let server_auth = ExtendedKeyUsagePurpose::ServerAuth;
            params.extended_key_usages.push(server_auth);
        }
        let signed = params.signed_by(&key, &self.issuer).map_err(rcgen_error)?;
        Ok(IssuedCert {
            cert: signed.pem(),
            key: key.serialize_pem(),
        })
    }
}

/// Parses the CA's signing key.
fn parse_signing_key(path: &Path, text: &[u8]) -> Result<KeyPair, TlsError> {
    let key = parse_keys(path, text)?.swap_remove(0);
    KeyPair::try_from(&key).map_err(|_other| {
        let problem = CertFileError::NotPkcs8.message(path, PemKind::Key);
        TlsError::damaged(path, problem)
    })
}

fn base_params(name: &str, expiry: SystemTime) -> Result<CertificateParams, TlsError> {
    if expiry > SystemTime::UNIX_EPOCH + EXPIRY_MAX {
        let problem =
            "the certificate would expire after the year 9999: choose a shorter validity period";
        return Err(TlsError::Invalid(problem.to_owned()));
    }
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - BACKDATE).into();
    params.not_after = expiry.into();
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Writes `NAME.crt` and `NAME.key` to `dir`, and returns the path of the certificate. Only the
/// owner can read the key. Each file is written atomically.
pub fn write(
    dir: &Path,
    name: &str,
    issued: &IssuedCert,
    replace: bool,
) -> Result<PathBuf, TlsError> {
    let cert = dir.join(format!("{name}.crt"));
    let key = dir.join(format!("{name}.key"));
    write_atomically(&key, &issued.key, 0o600, replace)?;
    write_atomically(&cert, &issued.cert, 0o644, replace)?;
    Ok(cert)
}

fn write_atomically(path: &Path, text: &str, mode: u32, replace: bool) -> Result<(), TlsError> {
    let write_file = || {
        if !replace && path.exists() {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists));
        }
        let temp_path = path.with_extension(format!("new-{}", std::process::id()));
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temp_path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temp_path, path)
    };
    write_file().map_err(|source| TlsError::Write {
        path: path.to_owned(),
        source,
    })
}
