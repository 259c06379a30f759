//! This node's copy of the replicated state against which requests are authorized.
//!
//! Invariant: a node authorizes no access to keys or to the cluster until its copy is at least as
//! new as its own admission. A node with an empty store replays the catalog's history, and an earlier
//! state would allow certificates that the cluster denies.

use std::sync::Arc;

use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::Users;
use meridian_core::ids::NodeId;

/// The users and roles, and the cluster's policy for callers that are not users.
#[derive(Clone, Debug, Default)]
pub struct AccessRules {
    pub(crate) users: Arc<Users>,
    /// Whether a caller that is not a user needs grants.
    pub policy: ClusterPolicy,
}

/// Whether the cluster requires grants, according to this node's catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterPolicy {
    /// The node has not joined yet, so neither the policy nor the users are known.
    #[default]
    Unknown,
    /// Each node follows its own `grants` setting.
    PerNode,
    /// Like `PerNode`, but every node denies a certificate whose name is not a user.
    KnownNames,
    /// Every node requires grants.
    GrantsRequired,
}

impl ClusterPolicy {
    /// Returns the policy that `node` can derive from its copy of the catalog.
    ///
    /// A node whose store was wiped needs no check here: its core publishes no catalog that predates
    /// the registration of the new store.
    pub(crate) fn from_catalog(catalog: &Catalog, node: NodeId) -> Self {
        let record = catalog.nodes.get(&node);
        let has_joined =
            record.map_or_else(|| catalog.has_removed(node), |own| !own.is_pending_join());
        match (has_joined, catalog.grants_required) {
            (false, _) => Self::Unknown,
            (true, false) if catalog.denies_unknown_names => Self::KnownNames,
            (true, false) => Self::PerNode,
            (true, true) => Self::GrantsRequired,
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::ZoneId;
    use meridian_core::catalog::NodeRecord;

    use super::*;

    #[test]
    fn policy_is_unknown_until_the_catalog_has_admitted_the_node() {
        let record = |generation, store| NodeRecord {
            name: String::new(),
            zone: ZoneId(1),
            addr: String::new(),
            peer_addr: String::new(),
            store,
            generation,
        };
        let policy = |catalog: &Catalog| ClusterPolicy::from_catalog(catalog, NodeId(2));
        let mut catalog = Catalog::default();
        assert_eq!(policy(&catalog), ClusterPolicy::Unknown);

        catalog.revision = 1;
        catalog.nodes.insert(NodeId(1), record(0, Some(1)));
        assert_eq!(policy(&catalog), ClusterPolicy::Unknown);

        catalog.nodes.insert(NodeId(2), record(1, None));
        assert_eq!(policy(&catalog), ClusterPolicy::Unknown);

        catalog.nodes.insert(NodeId(2), record(1, Some(2)));
        assert_eq!(policy(&catalog), ClusterPolicy::PerNode);

        catalog.grants_required = true;
        assert_eq!(policy(&catalog), ClusterPolicy::GrantsRequired);
    }
}
