//! The period in which a certificate and the CAs that have issued it are all valid.

use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

pub(crate) struct ChainValidity {
    pub(crate) start: SystemTime,
    /// The earliest expiry of the certificate and its intermediate CAs.
    pub(crate) expiry: SystemTime,
    pub(crate) expiry_with_root: SystemTime,
}

impl ChainValidity {
    /// Follows the issuers from the first certificate of `chain` to one of `roots`. Certificates that are not on that path,
    /// such as an expired predecessor of a CA, do not count.
    pub(crate) fn of(chain: &[CertificateDer<'_>], roots: &[CertificateDer<'_>]) -> Option<Self> {
        let (chain, roots) = (parse(chain), parse(roots));
        let (mut current, intermediates) = chain.split_first()?;
        let (start, mut expiry) = (time(current.validity().not_before), expiry_of(current));

        for _ in intermediates {
            match find_issuer(current, intermediates) {
                Some(issuer) if find_issuer(current, &roots).is_none() => {
                    (current, expiry) = (issuer, expiry.min(expiry_of(issuer)));
                }
                Some(_) | None => break,
            }
        }

        let expiry_with_root =
            find_issuer(current, &roots).map_or(expiry, |root| expiry.min(expiry_of(root)));
        Some(Self {
            start,
            expiry,
            expiry_with_root,
        })
    }
}

fn parse<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    certificates
        .iter()
        .filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1))
        .collect()
}

fn find_issuer<'a>(
    certificate: &X509Certificate<'_>,
    candidates: &'a [X509Certificate<'a>],
) -> Option<&'a X509Certificate<'a>> {
    let named = candidates
        .iter()
        .filter(|ca| ca.subject().as_raw() == certificate.issuer().as_raw());
    named.max_by_key(|ca| expiry_of(ca))
}

fn expiry_of(certificate: &X509Certificate<'_>) -> SystemTime {
    time(certificate.validity().not_after)
}

fn time(time: ASN1Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0))
}
