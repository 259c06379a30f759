//! Helpers for the recovery commands that the health summary suggests: whether `kv zone retire` can
//! currently succeed, and which zone to name in `kv promote`.

use meridian_proto::admin::v1 as pb;

/// The advice that is shown instead of the suggestion to retire a zone, while
/// [`is_quorum_lost`] returns `true`.
pub const RETIRE_NEEDS_QUORUM: &str = "No zone can be retired now, because the control group (the Raft group that stores the \
    cluster metadata) has no quorum. Restart the unreachable nodes with their existing data, or repair the network. If they are \
    permanently lost, use `kv cluster recover`; see docs/operations/lost-quorum.md";

/// Returns whether the control group (the Raft group that stores the cluster metadata) has lost its
/// quorum: at least one node has reported its state, and none of those nodes reaches a leader of
/// that group.
pub fn is_quorum_lost(statuses: &[&pb::StatusResponse]) -> bool {
    // A node whose cores did not respond reports no leader, even if there is one.
    let responsive = || statuses.iter().filter(|status| !status.cores_silent);
    let reaches_leader = |status: &pb::StatusResponse| {
        let leader = &status.control_leader;
        let is_unreachable = status
            .peers
            .iter()
            .any(|peer| peer.node == *leader && peer.silent_ms > 0);
        // A learner keeps reporting a leader that has stepped down, so the leader's own status
        // takes precedence.
        let has_stepped_down = responsive()
            .any(|candidate| candidate.node == *leader && candidate.control_leader != *leader);
        !(leader.is_empty() || is_unreachable || has_stepped_down)
    };
    responsive().next().is_some() && !responsive().copied().any(reaches_leader)
}

/// Chooses the zone to suggest as the new home zone of `keyspace`: the first one that responded to
/// the status request and has an intact mirror. That mirror does not necessarily have the newest
/// snapshot.
pub fn mirror_to_promote<'a>(
    topology: &'a pb::TopologyResponse,
    statuses: &[&pb::StatusResponse],
    keyspace: &str,
) -> Option<&'a str> {
    let found = topology
        .keyspaces
        .iter()
        .find(|entry| entry.name == keyspace)?;
    let policy = found.policy.as_ref()?;
    let has_lost_disks = |zone: &pb::Zone| {
        statuses
            .iter()
            .flat_map(|status| &status.keyspaces)
            .filter(|entry| {
                entry
                    .keyspace
                    .as_ref()
                    .is_some_and(|record| record.name == keyspace)
            })
            .any(|entry| entry.disk_lost_zones.contains(&zone.name))
    };
    let mirror = topology.zones.iter().find(|zone| {
        !zone.witness
            && zone.retiring.is_none()
            && zone.name != policy.home
            && (policy.zones.is_empty() || policy.zones.contains(&zone.name))
            && statuses.iter().any(|status| status.zone == zone.name)
            && !has_lost_disks(zone)
    })?;
    Some(&mirror.name)
}
