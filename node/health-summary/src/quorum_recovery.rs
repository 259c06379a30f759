//! Findings about the steps that remain after a recovery from the loss of a quorum.

use crate::cluster_view::ClusterView;
use crate::finding::Finding;

const ADVICE: &str = "To list the remaining steps, repeat the `kv cluster recover` command. See \
    docs/operations/lost-quorum.md.";

pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let keyspaces = view
        .topology
        .keyspaces
        .iter()
        .filter(|keyspace| keyspace.recovered && keyspace.altering.is_none());
    let keyspaces = keyspaces.map(|keyspace| {
        Finding::bad(
            format!(
                "Keyspace {} has lost its quorum, and is read-only until it is altered",
                keyspace.name
            ),
            ADVICE,
        )
    });
    let zones = view.topology.zones.iter().filter(|zone| zone.lost);
    let zones = zones.map(|zone| {
        Finding::warn(
            format!(
                "Zone {} is lost, and cannot be retired while a keyspace depends on it",
                zone.name
            ),
            ADVICE,
        )
    });
    keyspaces.chain(zones).collect()
}
