//! Classifies failed TLS handshakes, and provides error messages that explain the fix.

use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// The cause of a failed TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HandshakeError {
    /// The peer's certificate was issued by an untrusted CA.
    UntrustedCa,
    /// The peer's certificate has expired or is not valid yet.
    Expired,
    /// The peer's certificate does not belong to the expected node.
    WrongIdentity,
    /// The peer uses plaintext, but this side expects TLS.
    UnexpectedPlaintext,
    /// The peer uses TLS, but this side expects plaintext.
    UnexpectedTls,
    /// The peer rejected the local certificate because it does not trust the issuing CA.
    OwnCaUntrusted,
    /// The peer rejected the local certificate as expired.
    OwnCertExpired,
    /// The peer rejected the local certificate for a reason other than expiry or an untrusted CA.
    OwnCertRejected,
    /// The peer did not respond in time.
    Timeout,
    /// The handshake failed for any other reason.
    Other,
}

impl HandshakeError {
    /// Returns the label value that identifies this cause in metrics.
    pub const fn metric_label(self) -> &'static str {
        match self {
            Self::UntrustedCa => "other_ca",
            Self::Expired => "expired",
            Self::WrongIdentity => "other_name",
            Self::UnexpectedPlaintext => "plain_text",
            Self::UnexpectedTls => "tls",
            Self::OwnCaUntrusted => "other_ca_here",
            Self::OwnCertExpired => "expired_here",
            Self::OwnCertRejected => "refused_here",
            Self::Timeout => "late",
            Self::Other => "other",
        }
    }

    /// Returns whether a retry may succeed without any change to the certificates.
    pub const fn is_transient(self) -> bool {
        matches!(self, Self::Timeout | Self::Other)
    }

    const fn message(self) -> &'static str {
        match self {
            Self::UntrustedCa => {
                "the peer's certificate was issued by an untrusted CA: check that both sides use the same ca.crt"
            }
            Self::Expired => {
                "the peer's certificate has expired or is not valid yet: renew it, or check the system clocks"
            }
            Self::WrongIdentity => {
                "the peer's certificate does not belong to the expected node and cluster"
            }
            Self::UnexpectedPlaintext => "the peer is not using TLS, but this side expects TLS",
            Self::UnexpectedTls => {
                "the peer is using TLS, but this side expects a plaintext connection"
            }
            Self::OwnCaUntrusted => "the peer does not trust the CA that issued our certificate",
            Self::OwnCertExpired => {
                "the peer rejected our certificate as expired: renew it, or check the system clocks"
            }
            Self::OwnCertRejected => "the peer rejected our certificate",
            Self::Timeout => "the TLS handshake timed out",
            Self::Other => "the TLS handshake failed",
        }
    }

    /// Extracts the cause from a connection error. Returns `None` if the error did not come from
    /// TLS.
    pub fn from_io(error: &io::Error) -> Option<Self> {
        let inner = error.get_ref()?;
        if let Some(cause) = inner.downcast_ref::<Self>() {
            return Some(*cause);
        }
        Some(Self::from_rustls(inner.downcast_ref::<Error>()?))
    }

    fn from_rustls(error: &Error) -> Self {
        match error {
            Error::InvalidCertificate(error) => Self::from_certificate_error(error),
            Error::InvalidMessage(_) => Self::UnexpectedPlaintext,
            Error::AlertReceived(alert) => Self::from_alert(*alert),
            _ => Self::Other,
        }
    }

    fn from_certificate_error(error: &CertificateError) -> Self {
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::UntrustedCa,
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => Self::Expired,
            CertificateError::NotValidForName
            | CertificateError::InvalidPurpose
            | CertificateError::InvalidPurposeContext { .. } => Self::WrongIdentity,
            _ => Self::Other,
        }
    }

    fn from_alert(alert: AlertDescription) -> Self {
        match alert {
            AlertDescription::UnknownCA | AlertDescription::DecryptError => Self::OwnCaUntrusted,
            AlertDescription::CertificateExpired => Self::OwnCertExpired,
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::AccessDenied => Self::OwnCertRejected,
            _ => Self::Other,
        }
    }

    /// Replaces the message of a TLS error with that of its `HandshakeError`. Other errors are
    /// returned unchanged.
    pub(crate) fn explain(error: io::Error) -> io::Error {
        match Self::from_io(&error) {
            Some(cause) => io::Error::new(error.kind(), cause),
            None => error,
        }
    }
}

/// Returns the reason why other nodes would reject the local certificate, given the error from
/// verifying it.
pub(crate) fn rejection_reason(error: &Error) -> &'static str {
    let Error::InvalidCertificate(error) = error else {
        return "the certificate failed verification, so other nodes would reject it";
    };
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the certificate was issued by a CA that is not in ca.crt"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the certificate has expired"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the certificate is not valid yet: check the system clock"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "a node certificate needs both serverAuth and clientAuth in its extended key usage"
        }
        _ => "the certificate failed verification, so other nodes would reject it",
    }
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for HandshakeError {}
