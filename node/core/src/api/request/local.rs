//! The requests that need no leader.

use crate::api::quorum_recovery::RecoveryRequest;
use crate::api::transaction::ViewHandle;
use crate::ids::KeyspaceId;

/// A request that the receiving core serves.
#[derive(Clone, Debug, PartialEq)]
pub enum LocalRequest {
    /// Returns the status of the groups on this core.
    Groups,
    /// Returns this core's report on which replicas are present.
    ReplicaHealth,
    /// Opens a view. The view covers only the shards of this zone.
    ViewOpen {
        /// The keyspace.
        keyspace: KeyspaceId,
    },
    /// Closes a view. This request never fails. A view that is not closed explicitly times out.
    ViewClose {
        /// The view.
        view: ViewHandle,
    },
    /// A step of a recovery from the loss of a quorum. It is passed on to the node that it names.
    Recovery(Box<RecoveryRequest>),
    /// Waits until `zones` zones have all writes that this zone has acknowledged in a keyspace. Requires
    /// feature level `TRANSACTION_LEVELS`, which the sender checks.
    AwaitZones {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The number of zones, including this one.
        zones: u16,
        /// The op id timestamp of the oldest write of interest. If a shard has lost writes since, the
        /// request fails.
        since_ms: u64,
    },
}
