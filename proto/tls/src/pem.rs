//! Parses keys and certificates in PEM format.

use std::path::Path;

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::cert_file_error::{CertFileError, PemKind};
use crate::cert_files::TlsError;

/// Parses all certificates in a file. Fails if there is none.
pub(crate) fn parse_certificates(
    path: &Path,
    bytes: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) | Err(_) => Err(invalid_file_error(path, bytes, PemKind::Certificates)),
    }
}

/// Parses all private keys in a file. Fails if there is none.
pub(crate) fn parse_keys(
    path: &Path,
    bytes: &[u8],
) -> Result<Vec<PrivateKeyDer<'static>>, TlsError> {
    let found = PrivateKeyDer::pem_slice_iter(bytes).filter_map(Result::ok);
    let found: Vec<_> = found.collect();
    if found.is_empty() {
        return Err(invalid_file_error(path, bytes, PemKind::Key));
    }
    Ok(found)
}

fn invalid_file_error(path: &Path, bytes: &[u8], expected: PemKind) -> TlsError {
    TlsError::damaged(
        path,
        CertFileError::diagnose(bytes, expected).message(path, expected),
    )
}
