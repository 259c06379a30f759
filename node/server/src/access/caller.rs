//! The identity of the client or peer that sent a request.

use std::fmt;
use std::sync::Arc;

use meridian_tls::Identity;

/// A caller's identity, and how it was established.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// An anonymous caller on a plain-text connection, where plain text is allowed. Any client that
    /// can reach the port has full access, unless the node or the cluster requires grants.
    Anonymous,
    /// A caller on a plain-text connection to a port that requires TLS.
    PlainText,
    /// A caller on a TLS connection without a certificate from this cluster's CA.
    NoCertificate,
    /// A caller that is identified by its certificate.
    Certificate(Arc<Identity>),
    /// A caller that logged in with a user name and password.
    LoggedIn(Arc<PasswordLogin>),
}

impl Caller {
    /// Returns the identity in the caller's certificate, if the caller is identified by one.
    pub(crate) fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Certificate(identity) => Some(identity),
            Self::Anonymous | Self::PlainText | Self::NoCertificate | Self::LoggedIn(_) => None,
        }
    }

    /// Returns the name from the caller's certificate or login, or `None` for an anonymous caller.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Certificate(identity) => Some(identity.name()),
            Self::LoggedIn(login) => Some(&login.name),
            Self::Anonymous | Self::PlainText | Self::NoCertificate => None,
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous | Self::PlainText => f.write_str("anyone"),
            Self::NoCertificate => f.write_str("a stranger"),
            Self::Certificate(identity) => identity.fmt(f),
            Self::LoggedIn(login) => write!(f, "user {}", login.name),
        }
    }
}

/// A successful login with a user name and password.
#[derive(Debug, PartialEq, Eq)]
pub struct PasswordLogin {
    pub(super) name: String,
    /// The stored hash that the password was verified against. The login becomes invalid when the
    /// user's hash changes.
    pub(super) hash: String,
}
