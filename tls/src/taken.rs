//! Whether another node would take a certificate: looked at before it is used, as nobody can say so afterwards.

use std::sync::Arc;

use rustls::Error;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls_pki_types::UnixTime;

use crate::credentials::{Credentials, Own};
use crate::files::TlsError;
use crate::provider;
use crate::trouble::unfit;

impl Credentials {
    /// Whether a node with these CAs takes this certificate, from who calls it as from who is called.
    ///
    /// # Errors
    /// It does not: why.
    pub fn are_taken_by(&self, other: &Self) -> Result<(), TlsError> {
        let Some(own) = &self.own else {
            return Err(TlsError::Refused("no certificate is configured".to_owned()));
        };
        judged(own, other).map_err(|error| TlsError::Refused(unfit(&error).to_owned()))
    }
}

fn judged(own: &Own, other: &Credentials) -> Result<(), Error> {
    let (certificate, rest) = own
        .key
        .cert
        .split_first()
        .ok_or(Error::NoCertificatesPresented)?;
    let now = UnixTime::now();
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(certificate)?,
        &other.roots,
        rest,
        now,
        provider().signature_verification_algorithms.all,
    )?;
    let roots = Arc::clone(&other.roots);
    let callers = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    let callers = callers.map_err(|error| Error::General(error.to_string()))?;
    callers.verify_client_cert(certificate, rest, now).map(drop)
}
