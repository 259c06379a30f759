//! Mutual TLS for a cluster: certificates, the client and server sides of a connection, and
//! reloading of renewed certificates.
//!
//! Each cluster has its own CA. A certificate identifies its holder by name as a node, a user or an
//! operator. Both sides of a connection are verified by that identity, never by the address that
//! was dialed. Authorization is in the node's `access` module.
//!
//! Invariants:
//! * Only TLS 1.3 is used, and sessions are never resumed, so every connection presents its
//!   certificates again.
//! * A private key that other users can read is rejected.
//! * Invalid files never replace valid certificates that are in use.
//! * No error message contains any byte of a key: `cert_file_error` has a fixed message for each
//!   problem that a file can have.
//!
//! `identity` defines the names in certificates, `credentials` parses the files, and `reload` picks
//! up changed files. `dial` is the client side of a connection, and `accept` is the server side.

mod accept;
#[cfg(feature = "authority")]
pub mod authority;
mod cert_file_error;
mod cert_files;
mod cert_info;
mod chain_validity;
mod credentials;
mod diagnostic_stream;
mod dial;
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "rustls has dozens of errors, and will have more"
)]
mod handshake_error;
#[cfg(feature = "authority")]
mod host_names;
mod identity;
mod name_lookup;
mod own_cert_check;
mod parse_error_redaction;
mod pem;
mod reload;

pub use accept::{AcceptedStream, AppProtocol, FRAMED_ALPN_ID, PeerCert, accept};
pub use cert_files::{CertFiles, TlsError};
pub use cert_info::CertInfo;
pub use credentials::{Credentials, OwnCert};
pub use diagnostic_stream::DiagnosticStream;
pub use dial::{Dialer, connect_plain, connector};
pub use handshake_error::HandshakeError;
pub use identity::{Identity, Role};
pub use name_lookup::resolve;
pub use parse_error_redaction::{format_parse_error, redact_parse_error};
pub use reload::{CertReloader, ReloadOutcome};

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, ring};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(ring::default_provider()));

fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}
