//! Whether a node may serve requests from its store, which the cluster may have replaced or
//! removed.
//!
//! The protocol is described in `docs/internals/failure-recovery.md`.

use serde::{Deserialize, Serialize};

/// The result of a node's check that its store is the one that the cluster has on record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreValidity {
    /// The node serves requests: no node has reported that the store is invalid.
    #[default]
    Valid,
    /// The node is querying the other nodes for the store that they have on record, and serves no
    /// requests yet.
    Checking,
    /// The store is invalid, and the node will never serve requests from it again.
    Rejected(StoreRejection),
}

/// The reason why a store is permanently invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreRejection {
    /// The cluster has a different store on record for this node.
    Replaced,
    /// The node has been removed from the cluster.
    Removed,
    /// The node is about to discard the store, to be rebuilt from its peers.
    Rebuilding,
}
