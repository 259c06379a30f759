//! Extracts the fields of a certificate that are displayed to operators.

use std::net::IpAddr;
use std::path::Path;
use std::time::SystemTime;

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::cert_files::{self, TlsError};
use crate::chain_validity::ChainValidity;
use crate::identity::{self, Identity};
use crate::pem::parse_certificates;

/// The holder, cluster, hosts and expiry time of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertInfo {
    /// The holder of the certificate, or `None` for a CA certificate.
    pub identity: Option<Identity>,
    /// The name of the cluster. It is empty for a third-party CA that does not name a cluster.
    pub cluster: String,
    /// The DNS names and IP addresses against which third-party clients verify the certificate.
    pub hosts: Vec<String>,
    /// The earliest expiry of the certificate and its intermediate CAs.
    pub expiry: SystemTime,
}

impl CertInfo {
    /// Reads the first certificate in a file.
    pub fn read(path: &Path) -> Result<Self, TlsError> {
        Ok(Self::read_all(path)?.swap_remove(0))
    }

    /// Reads all certificates in a file, except for intermediate ones. There is only one, unless
    /// the file lists several CAs during a CA rotation.
    pub fn read_all(path: &Path) -> Result<Vec<Self>, TlsError> {
        let certificates = parse_certificates(path, &cert_files::read(path, |_| true)?)?;
        let infos = certificates.iter().map(Self::from_der);
        let mut infos: Vec<Self> = infos.collect::<Option<_>>().ok_or_else(|| {
            TlsError::damaged(path, "is not a Meridian node, user or CA certificate")
        })?;
        if let Some(leaf) = infos.first_mut().filter(|first| first.identity.is_some()) {
            leaf.expiry = ChainValidity::of(&certificates, &[])
                .map_or(leaf.expiry, |validity| validity.expiry);
            infos.truncate(1);
        }
        Ok(infos)
    }

    pub(crate) fn from_der(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (identity, expiry) = identity::parse_cert(certificate)?;
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let cluster = match &identity {
            Some(identity) => identity.cluster().to_owned(),
            None if parsed.is_ca() => organization(&parsed),
            None => return None,
        };
        Some(Self {
            identity,
            cluster,
            hosts: hosts(&parsed),
            expiry,
        })
    }
}

fn organization(certificate: &X509Certificate<'_>) -> String {
    let mut names = certificate.subject().iter_organization();
    let name = names.next().and_then(|name| name.as_str().ok());
    name.unwrap_or_default().to_owned()
}

fn hosts(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let hosts = names.filter_map(|name| {
        if let GeneralName::DNSName(name) = name {
            return Some((*name).to_owned());
        }
        let GeneralName::IPAddress(bytes) = name else {
            return None;
        };
        let ipv4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
        let address = ipv4.or_else(|_longer| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
        address.ok().map(|address| address.to_string())
    });
    hosts.collect()
}
