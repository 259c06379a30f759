//! Reports the keyspaces that have reached their size quota.

use std::collections::BTreeSet;

use crate::cluster_view::ClusterView;
use crate::finding::Finding;

pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let names: BTreeSet<&String> = view
        .statuses()
        .flat_map(|status| &status.keyspaces_over_quota)
        .collect();
    let finding = |name| {
        let problem =
            format!("Keyspace {name} has reached its size quota, and rejects writes that add data");
        Finding::warn(problem, "Delete keys, or raise the quota:")
            .with_command(format!("kv keyspace alter {name} --max-size SIZE"))
    };
    names.into_iter().map(finding).collect()
}
