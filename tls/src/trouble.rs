//! Classifies failed TLS handshakes, and provides error messages that explain the fix.

use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// The cause of a failed TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Trouble {
    /// The peer's certificate was issued by an untrusted CA.
    OtherCa,
    /// The peer's certificate has expired or is not valid yet.
    Expired,
    /// The peer's certificate does not belong to the expected node.
    OtherName,
    /// The peer uses plaintext, but this side expects TLS.
    PlainText,
    /// The peer uses TLS, but this side expects plaintext.
    Tls,
    /// The peer rejected the local certificate because it does not trust the issuing CA.
    OtherCaHere,
    /// The peer rejected the local certificate as expired.
    ExpiredHere,
    /// The peer rejected the local certificate for another reason.
    RefusedHere,
    /// The peer did not respond in time.
    Late,
    /// The handshake failed for any other reason.
    Other,
}

impl Trouble {
    /// Returns the label value that identifies this cause in metrics.
    pub const fn word(self) -> &'static str {
        match self {
            Self::OtherCa => "other_ca",
            Self::Expired => "expired",
            Self::OtherName => "other_name",
            Self::PlainText => "plain_text",
            Self::Tls => "tls",
            Self::OtherCaHere => "other_ca_here",
            Self::ExpiredHere => "expired_here",
            Self::RefusedHere => "refused_here",
            Self::Late => "late",
            Self::Other => "other",
        }
    }

    /// Returns whether a retry may succeed without any change to the certificates.
    pub const fn may_pass(self) -> bool {
        matches!(self, Self::Late | Self::Other)
    }

    const fn words(self) -> &'static str {
        match self {
            Self::OtherCa => {
                "the peer's certificate was issued by an untrusted CA: check that both sides use the same ca.crt"
            }
            Self::Expired => {
                "the peer's certificate has expired or is not valid yet: renew it, or check the system clocks"
            }
            Self::OtherName => {
                "the peer's certificate does not belong to the expected node and cluster"
            }
            Self::PlainText => "the peer is not using TLS, but this side expects TLS",
            Self::Tls => "the peer is using TLS, but this side expects a plaintext connection",
            Self::OtherCaHere => "the peer does not trust the CA that issued our certificate",
            Self::ExpiredHere => {
                "the peer rejected our certificate as expired: renew it, or check the system clocks"
            }
            Self::RefusedHere => "the peer rejected our certificate",
            Self::Late => "the TLS handshake timed out",
            Self::Other => "the TLS handshake failed",
        }
    }

    /// Extracts the cause from a connection error. Returns `None` if the error did not come from
    /// TLS.
    pub fn of(error: &io::Error) -> Option<Self> {
        let inner = error.get_ref()?;
        if let Some(known) = inner.downcast_ref::<Self>() {
            return Some(*known);
        }
        Some(Self::of_tls(inner.downcast_ref::<Error>()?))
    }

    fn of_tls(error: &Error) -> Self {
        match error {
            Error::InvalidCertificate(error) => Self::of_certificate(error),
            Error::InvalidMessage(_) => Self::PlainText,
            Error::AlertReceived(alert) => Self::of_alert(*alert),
            _ => Self::Other,
        }
    }

    fn of_certificate(error: &CertificateError) -> Self {
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::OtherCa,
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => Self::Expired,
            CertificateError::NotValidForName
            | CertificateError::InvalidPurpose
            | CertificateError::InvalidPurposeContext { .. } => Self::OtherName,
            _ => Self::Other,
        }
    }

    fn of_alert(alert: AlertDescription) -> Self {
        match alert {
            AlertDescription::UnknownCA | AlertDescription::DecryptError => Self::OtherCaHere,
            AlertDescription::CertificateExpired => Self::ExpiredHere,
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::AccessDenied => Self::RefusedHere,
            _ => Self::Other,
        }
    }

    /// Replaces the message of a TLS error with that of its `HandshakeError`. Other errors are
    /// returned unchanged.
    pub(crate) fn explain(error: io::Error) -> io::Error {
        match Self::of(&error) {
            Some(trouble) => io::Error::new(error.kind(), trouble),
            None => error,
        }
    }
}

/// Returns the reason why other nodes would reject the local certificate, given the error from
/// verifying it.
pub(crate) fn unfit(error: &Error) -> &'static str {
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

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())
    }
}

impl std::error::Error for Trouble {}
