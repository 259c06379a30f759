//! Whether a client needs a role. Each node has a setting, and the cluster has a policy, which
//! changes only when the settings of all members agree.

use serde::Deserialize;

/// A node's setting for clients that have a valid certificate but no user account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GrantPolicy {
    /// The client has the permissions of its certificate's kind, unless the cluster has users or requires grants.
    #[default]
    ByCertificate,
    /// The client has no permissions. Once every member has this setting, the cluster requires grants.
    Required,
    /// Like `ByCertificate`. Once every member has this setting, the cluster admits such clients.
    ///
    /// The default cannot have this meaning, because it is also the setting of a node whose operator
    /// has forgotten the key.
    Optional,
}
