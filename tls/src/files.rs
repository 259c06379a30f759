//! Where certificates lie, and that nobody else can read the key.

use std::fs::{self, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::flaw;

/// Largest file that is read: a bundle of many CAs has a few hundred kilobytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why certificates are not used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// A file does not hold what it should.
    #[error("{} {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// Others can read the key.
    #[error(
        "private key {} is accessible to other users: run `chmod 0600 {}` (mode 0640 is allowed if root owns the file)",
        path.display(),
        path.display()
    )]
    Exposed {
        /// The key.
        path: PathBuf,
    },
    /// A key or certificate itself was given.
    #[error(
        "expected the path of a certificate file, but got the contents of a certificate or key: save the certificate and its key in \
         one directory as NAME.crt and NAME.key, then pass the path of the .crt file"
    )]
    NoPath,
    /// TLS does not take what the files hold.
    #[error("invalid TLS certificate: {0}")]
    Refused(String),
}

impl TlsError {
    pub(crate) fn damaged(path: &Path, what: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            what: what.into(),
        }
    }

    /// What was meant to be a path may be a private key, which is never to be shown.
    fn unreadable(path: &Path, source: io::Error) -> Self {
        if flaw::is_content(&path.to_string_lossy()) {
            return Self::NoPath;
        }
        Self::Read {
            path: path.to_owned(),
            source,
        }
    }
}

/// The files of one end: the CA's certificate, and with it one's own certificate and key, or none.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Files {
    /// The CA's certificate.
    pub ca: PathBuf,
    /// Whose certificate is shown.
    pub cert: Option<PathBuf>,
}

/// What files held.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) ca: Vec<u8>,
    pub(crate) own: Option<(Vec<u8>, Vec<u8>)>,
}

impl Files {
    /// A certificate, with its key and the CA's certificate beside it: `alice.crt`, `alice.key`, `ca.crt`.
    pub fn beside(cert: impl Into<PathBuf>) -> Self {
        let cert = cert.into();
        Self {
            ca: cert.with_file_name("ca.crt"),
            cert: Some(cert),
        }
    }

    /// The CA's certificate alone: the other end is known, and does not know who we are.
    pub fn ca_only(ca: impl Into<PathBuf>) -> Self {
        Self {
            ca: ca.into(),
            cert: None,
        }
    }

    pub(crate) fn read(&self) -> Result<Contents, TlsError> {
        let own = |cert: &PathBuf| {
            let key = cert.with_extension("key");
            Ok((read(cert, |_| true)?, read(&key, is_ours_alone)?))
        };
        // The CA's name is made of the certificate's, where there is one.
        let own = self.cert.as_ref().map(own).transpose()?;
        let ca = read(&self.ca, |_| true)?;
        Ok(Contents { ca, own })
    }
}

pub(crate) fn read(path: &Path, may_be_read: fn(&Metadata) -> bool) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::unreadable(path, source);
    let file = fs::File::open(path).map_err(failed)?;
    if !may_be_read(&file.metadata().map_err(failed)?) {
        return Err(TlsError::Exposed {
            path: path.to_owned(),
        });
    }
    let mut bytes = Vec::new();
    let read = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
    read.map_err(failed)?;
    Ok(bytes)
}

/// Root may let a group read what it gives to a service.
fn is_ours_alone(key: &Metadata) -> bool {
    let others = if key.uid() == 0 { 0o037 } else { 0o077 };
    key.mode() & others == 0
}
