//! Who is at the other end: the certificates of a cluster, and connections that know them.
//!
//! **What this is.** One CA belongs to one cluster. A certificate says who holds it: a node, a user or an operator, by name. Both ends
//! of a connection are judged by that, never by the address that was dialled.
//!
//! **What this is not.** It does not decide who may do what: the node does, in `access`.
//!
//! **Invariants.**
//! * TLS 1.3 only, and no session is resumed: each connection shows its certificates anew.
//! * A private key that others can read is refused.
//! * Files that make no sense never replace certificates that do.
//! * No byte of a key is part of a message: `flaw` has fixed words for whatever may be wrong with a file.
//!
//! **What to read.** `identity`, then `credentials` (what lies in the files), `keeper` (files that change), `dial` and `accept`.

mod accept;
#[cfg(feature = "authority")]
pub mod authority;
mod credentials;
mod description;
mod dial;
mod explained;
mod files;
mod flaw;
#[cfg(feature = "authority")]
mod host;
mod identity;
mod keeper;
mod pem;
mod taken;
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "rustls has dozens of errors, and will have more"
)]
mod trouble;
mod unsaid;

pub use accept::{Accepted, Application, Shown, accept};
pub use credentials::{Credentials, Own};
pub use description::Description;
pub use dial::{Dial, connect_plain, connector};
pub use explained::Explained;
pub use files::{Files, TlsError};
pub use identity::{Identity, Role};
pub use keeper::{Keeper, Look};
pub use trouble::Trouble;
pub use unsaid::{at_line, without_content};

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, ring};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(ring::default_provider()));

fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}
