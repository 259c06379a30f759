//! The policy for clients that have a certificate but no user account.

use serde::Deserialize;

/// Determines the permissions of a client that has a valid certificate but no user account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GrantPolicy {
    /// The client has the permissions of its certificate's kind (user or operator).
    #[default]
    ByCertificate,
    /// The client has no permissions until they are granted explicitly.
    Required,
}
