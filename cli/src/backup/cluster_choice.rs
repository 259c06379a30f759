//! Selects one of the clusters that have backups in a destination (`--cluster`).
//!
//! Invariant: the newest backup of one cluster never hides those of another. The newest is often
//! that of an empty replacement, whose schedule has run before the restore.

use meridian_backup::SourceCluster;

use crate::exit::Failure;
use crate::{human_format, json};

/// Returns the cluster that `requested` names or, without a request, the only cluster. Returns
/// `None` if there are no backups.
pub(super) fn choose<'a>(
    location: &str,
    clusters: &'a [SourceCluster],
    requested: Option<&str>,
) -> Result<Option<&'a SourceCluster>, Failure> {
    match (requested, clusters) {
        (Some(requested), _) => find(location, clusters, requested).map(Some),
        (None, [] | [_]) => Ok(clusters.first()),
        (None, _) => Err(Failure::usage(format!(
            "{location} has backups of several clusters; select one with --cluster ID, or select a backup with --at ID:{}",
            describe_all(clusters)
        ))),
    }
}

/// Returns the only cluster that has the name or id `requested`.
pub(super) fn find<'a>(
    location: &str,
    clusters: &'a [SourceCluster],
    requested: &str,
) -> Result<&'a SourceCluster, Failure> {
    let mut matching = clusters
        .iter()
        .filter(|cluster| cluster.is_called(requested));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(Failure::usage(format!(
            "{location} has backups of several clusters called {requested}; select one by its id:{}",
            describe_all(clusters)
        ))),
        (None, _) => Err(Failure::other(format!(
            "{location} has no backups of cluster {requested}{}",
            describe_all(clusters)
        ))),
    }
}

/// Returns the cluster's id and name, and the number and times of its backups.
pub(super) fn describe(cluster: &SourceCluster) -> String {
    format!(
        "{} (cluster {}, {} from {} to {})",
        cluster.label(),
        cluster.name,
        human_format::pluralize(cluster.backups.len(), "backup", "backups"),
        json::time(cluster.oldest_ms),
        json::time(cluster.newest_ms)
    )
}

fn describe_all(clusters: &[SourceCluster]) -> String {
    let lines = clusters.iter().map(describe);
    lines.fold(String::new(), |text, line| text + "\n  " + &line)
}
