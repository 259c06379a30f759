//! Checks whether other nodes would accept a certificate. The check runs before the certificate is
//! used, because afterwards no peer could connect to report the problem.

use std::sync::Arc;

use rustls::Error;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls_pki_types::UnixTime;

use crate::cert_files::TlsError;
use crate::credentials::{Credentials, OwnCert};
use crate::handshake_error::rejection_reason;
use crate::provider;

impl Credentials {
    /// Checks that a node that trusts the CAs of `other` would accept this certificate, both as a
    /// server and as a client certificate.
    ///
    /// # Errors
    /// Returns the reason why the certificate would be rejected.
    pub fn check_accepted_by(&self, other: &Self) -> Result<(), TlsError> {
        let Some(own) = &self.own else {
            return Err(TlsError::Invalid("no certificate is configured".to_owned()));
        };
        verify_as_server_and_client(own, other)
            .map_err(|error| TlsError::Invalid(rejection_reason(&error).to_owned()))
    }
}

fn verify_as_server_and_client(own: &OwnCert, other: &Credentials) -> Result<(), Error> {
    let (certificate, intermediates) = own
        .key
        .cert
        .split_first()
        .ok_or(Error::NoCertificatesPresented)?;
    let now = UnixTime::now();
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(certificate)?,
        &other.roots,
        intermediates,
        now,
        provider().signature_verification_algorithms.all,
    )?;
    let roots = Arc::clone(&other.roots);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
    verifier
        .verify_client_cert(certificate, intermediates, now)
        .map(drop)
}
