//! Detects that a fault of this node keeps changes from reaching its watchers, who could not tell
//! that from an idle keyspace.

use meridian_core::Error;
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::ids::KeyspaceId;

use crate::api_error::ApiError;
use crate::status::health::{NodeFault, NodeHealth, Rejected};

/// Fails with a retryable error if the watches of `keyspace` should move to another node.
pub(super) fn check_receives_changes(
    health: &NodeHealth,
    keyspace: KeyspaceId,
) -> Result<(), ApiError> {
    if health.fault == Some(NodeFault::DiskStalled) {
        return Err(ApiError::disk_stalled());
    }

    // A node that is cut off from its zone may still reach the leaders through other zones.
    if lacks_leader(health, keyspace) && health.fault == Some(NodeFault::CutOff) {
        return Err(ApiError::watch_in_partition());
    }
    Ok(())
}

/// Like [`check_receives_changes`], for a watch that has delivered everything. A `sync` keyspace without a leader
/// here may be accepting writes in the other zones.
pub(super) fn check_idle_watch(health: &NodeHealth, keyspace: &Keyspace) -> Result<(), ApiError> {
    check_receives_changes(health, keyspace.id)?;
    if keyspace.policy.mode == Mode::Sync && lacks_leader(health, keyspace.id) {
        return Err(ApiError::from_core(Error::NoQuorum));
    }
    Ok(())
}

fn lacks_leader(health: &NodeHealth, keyspace: KeyspaceId) -> bool {
    let mut rejections = health.rejections.iter();
    rejections
        .any(|shards| shards.keyspace == keyspace && shards.rejection.requests == Rejected::All)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::health::{RejectingShards, Rejection};

    #[test]
    fn watch_moves_only_if_a_fault_of_this_node_affects_its_keyspace() {
        let (rejected, served) = (KeyspaceId(1), KeyspaceId(2));
        let moves = |fault, keyspace| {
            let health = NodeHealth {
                fault,
                is_disk_full: false,
                rejections: vec![RejectingShards {
                    keyspace: rejected,
                    rejection: Rejection {
                        requests: Rejected::All,
                        reason: "NO_QUORUM",
                    },
                    shards: Vec::new(),
                }],
            };
            check_receives_changes(&health, keyspace).is_err()
        };

        assert!(moves(Some(NodeFault::CutOff), rejected));
        assert!(moves(Some(NodeFault::DiskStalled), served));
        assert!(!moves(Some(NodeFault::CutOff), served));
        assert!(!moves(None, rejected));
    }
}
