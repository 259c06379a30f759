//! Locates and reads certificate files, and checks that other users cannot read the private key.

use std::fs::{self, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::cert_file_error;

/// Maximum number of bytes that are read from a file. A bundle of many CAs has a few hundred
/// kilobytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An error from loading, validating or writing certificates.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file could not be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A file could not be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A file has invalid contents.
    #[error("{} {problem}", path.display())]
    Damaged {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem, worded to follow the file's path in the error message,
        /// such as "is empty".
        problem: String,
    },
    /// The private key is accessible to other users.
    #[error(
        "private key {} is accessible to other users: run `chmod 0600 {}` (mode 0640 is allowed if root owns the file)",
        path.display(),
        path.display()
    )]
    KeyExposed {
        /// The path of the key.
        path: PathBuf,
    },
    /// The contents of a key or certificate were given instead of a path.
    #[error(
        "expected the path of a certificate file, but got the contents of a certificate or key: save the certificate and its key in \
         one directory as NAME.crt and NAME.key, then pass the path of the .crt file"
    )]
    NotAPath,
    /// The files could be parsed, but the certificate is not acceptable.
    #[error("invalid TLS certificate: {0}")]
    Invalid(String),
}

impl TlsError {
    pub(crate) fn damaged(path: &Path, problem: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            problem: problem.into(),
        }
    }

    /// Returns the error for a failed read. If the supposed path is actually a private key or
    /// certificate, the error omits it so that no key is disclosed.
    fn unreadable(path: &Path, source: io::Error) -> Self {
        if cert_file_error::is_key_material(&path.to_string_lossy()) {
            return Self::NotAPath;
        }
        Self::Read {
            path: path.to_owned(),
            source,
        }
    }
}

/// The paths of the TLS files of one side of a connection: the CA certificate and, optionally, the
/// local certificate with its key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CertFiles {
    /// The path of the CA certificate.
    pub ca: PathBuf,
    /// The path of the certificate to present, if any.
    pub cert: Option<PathBuf>,
}

/// The unparsed contents of the TLS files.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CertFileContents {
    pub(crate) ca: Vec<u8>,
    pub(crate) own: Option<(Vec<u8>, Vec<u8>)>,
}

impl CertFiles {
    /// Uses the certificate `cert`, with its key and the CA certificate in the same directory: for
    /// example `alice.crt`, `alice.key` and `ca.crt`.
    pub fn from_cert(cert: impl Into<PathBuf>) -> Self {
        let cert = cert.into();
        Self {
            ca: cert.with_file_name("ca.crt"),
            cert: Some(cert),
        }
    }

    /// Returns the files of a client that has only a CA certificate. It verifies the server, and
    /// stays anonymous itself.
    pub fn ca_only(ca: impl Into<PathBuf>) -> Self {
        Self {
            ca: ca.into(),
            cert: None,
        }
    }

    pub(crate) fn read(&self) -> Result<CertFileContents, TlsError> {
        let own = |cert: &PathBuf| {
            let key = cert.with_extension("key");
            Ok((read(cert, |_| true)?, read(&key, is_private)?))
        };
        // Read the certificate first, if there is one, because the CA's path is derived from its
        // path.
        let own = self.cert.as_ref().map(own).transpose()?;
        let ca = read(&self.ca, |_| true)?;
        Ok(CertFileContents { ca, own })
    }
}

pub(crate) fn read(path: &Path, has_safe_mode: fn(&Metadata) -> bool) -> Result<Vec<u8>, TlsError> {
    let read_error = |source| TlsError::unreadable(path, source);
    let file = fs::File::open(path).map_err(read_error)?;
    if !has_safe_mode(&file.metadata().map_err(read_error)?) {
        return Err(TlsError::KeyExposed {
            path: path.to_owned(),
        });
    }
    let mut bytes = Vec::new();
    let read = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
    read.map_err(read_error)?;
    Ok(bytes)
}

/// Returns whether no other user can access the key file. A file that root owns may be
/// group-readable, so that root can provide it to a service.
fn is_private(key: &Metadata) -> bool {
    let forbidden_bits = if key.uid() == 0 { 0o037 } else { 0o077 };
    key.mode() & forbidden_bits == 0
}
