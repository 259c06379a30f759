//! Groups the backups in a destination by the cluster that they were taken from.
//!
//! A cluster's name does not identify it, because a replacement is deployed from the same cluster
//! file. A manifest therefore records the cluster's random id. Those of earlier releases do not,
//! and are attributed to a cluster by these rules, in order:
//!
//! 1. Log ids are random too, so two backups that have read the same shard log are of one cluster.
//! 2. A backup that was taken between two backups of a cluster with the same name is of that
//!    cluster. It may have been read from another zone, whose logs differ.
//! 3. The remaining backups form one *unidentified* cluster per name.

use std::collections::{BTreeMap, BTreeSet};

use crate::{BackupId, Manifest};

/// The number of leading digits of a cluster id that are enough to select the cluster.
const SHORT_ID_CHARS: usize = 8;

/// A cluster that has backups in a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceCluster {
    /// The cluster's name.
    pub name: String,
    /// The cluster's id, or `None` if the cluster is unidentified.
    pub id: Option<String>,
    /// The cluster's backups.
    pub backups: BTreeSet<BackupId>,
    /// The time of its oldest backup, in Unix milliseconds.
    pub oldest_ms: u64,
    /// The time of its newest backup, in Unix milliseconds.
    pub newest_ms: u64,
}

impl SourceCluster {
    /// Returns the clusters of `manifests`. The one with the newest backup is last.
    pub fn group<'a>(manifests: impl IntoIterator<Item = &'a Manifest>) -> Vec<Self> {
        let (identified, mut remaining): (Vec<_>, Vec<_>) = manifests
            .into_iter()
            .partition(|manifest| manifest.cluster_id.is_some());
        let mut groups = ClusterGroups::default();
        for manifest in identified {
            groups.add(manifest, manifest.cluster_id.as_deref());
        }

        // Each attributed backup may have further logs, which attribute further backups.
        for _ in 0..remaining.len() {
            let count = remaining.len();
            remaining.retain(|manifest| !groups.add_by_log(manifest));
            if remaining.len() == count {
                break;
            }
        }

        for manifest in remaining {
            groups.add(manifest, groups.surrounding_id(manifest));
        }

        let mut clusters: Vec<Self> = groups.clusters.into_values().collect();
        clusters.sort_by_key(|cluster| cluster.newest_ms);
        clusters
    }

    /// Returns the short form of the id, which an operator can use to select the cluster.
    pub fn label(&self) -> String {
        match &self.id {
            Some(id) => id.chars().take(SHORT_ID_CHARS).collect(),
            None => format!("unidentified-{}", self.name),
        }
    }

    /// Returns whether `text` is the cluster's name, its label or its id.
    pub fn is_called(&self, text: &str) -> bool {
        text == self.name || text == self.label() || self.id.as_deref() == Some(text)
    }
}

#[derive(Default)]
struct ClusterGroups<'a> {
    /// The clusters, by name and id.
    clusters: BTreeMap<(&'a str, Option<&'a str>), SourceCluster>,
    /// The id of the cluster to which each shard log belongs.
    log_owners: BTreeMap<&'a str, &'a str>,
}

impl<'a> ClusterGroups<'a> {
    fn add(&mut self, manifest: &'a Manifest, id: Option<&'a str>) {
        let taken_ms = manifest.taken_ms();
        let cluster = self.clusters.entry((manifest.cluster.as_str(), id));
        let cluster = cluster.or_insert_with(|| SourceCluster {
            name: manifest.cluster.clone(),
            id: id.map(str::to_owned),
            backups: BTreeSet::new(),
            oldest_ms: taken_ms,
            newest_ms: taken_ms,
        });
        cluster.backups.insert(manifest.id);
        cluster.oldest_ms = cluster.oldest_ms.min(taken_ms);
        cluster.newest_ms = cluster.newest_ms.max(taken_ms);

        if let Some(id) = id {
            self.log_owners
                .extend(manifest.log_ids().map(|log| (log, id)));
        }
    }

    /// Adds the backup to the cluster that owns one of its logs. Returns whether there is one.
    fn add_by_log(&mut self, manifest: &'a Manifest) -> bool {
        let mut logs = manifest.log_ids();
        let owner = logs.find_map(|log| self.log_owners.get(log).copied());
        if owner.is_some() {
            self.add(manifest, owner);
        }
        owner.is_some()
    }

    /// Returns the id of the cluster that has the name in `manifest`, and backups from before and
    /// after it, if there is exactly one.
    fn surrounding_id(&self, manifest: &Manifest) -> Option<&'a str> {
        let taken_ms = manifest.taken_ms();
        let surrounding = self.clusters.iter().filter(|(_, cluster)| {
            cluster.name == manifest.cluster
                && (cluster.oldest_ms..=cluster.newest_ms).contains(&taken_ms)
        });
        let mut ids = surrounding.filter_map(|((_, id), _)| *id);
        ids.next().filter(|_| ids.next().is_none())
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::admin::v1::LogPlace;

    use super::*;
    use crate::{KeyspaceManifest, LogPosition, Settings, ShardManifest};

    /// Builds the manifest of a backup of the cluster `shop` at second `at`. Log 0 stands for a
    /// shard that was read without a quorum.
    fn backup(at: u64, cluster_id: Option<&str>, logs: &[u64]) -> Manifest {
        let shards = logs.iter().map(|log| ShardManifest {
            place: match *log {
                0 => LogPosition::default(),
                log => LogPosition::from(&LogPlace { log, index: 1 }),
            },
            ..ShardManifest::default()
        });
        let keyspace = KeyspaceManifest {
            name: "orders".to_owned(),
            settings: Settings::default(),
            cut_time_ms: at * 1_000,
            cut_end_ms: None,
            stale: false,
            named_settings: std::collections::BTreeMap::new(),
            hash_tags: false,
            token_epoch: 0,
            zone: String::new(),
            zones_not_heard: Vec::new(),
            shards: shards.collect(),
        };
        let id = BackupId::from_ms(at * 1_000);
        let mut manifest = Manifest::new(id, "shop".to_owned(), true, vec![keyspace]);
        manifest.cluster_id = cluster_id.map(str::to_owned);
        manifest
    }

    /// Checks the label of each cluster, and the seconds at which its backups were taken.
    fn check(manifests: &[Manifest], expected: &[&str]) {
        let clusters = SourceCluster::group(manifests);
        let found = clusters.iter().map(|cluster| {
            let times = cluster.backups.iter().map(|id| id.started_ms() / 1_000);
            format!("{} {:?}", cluster.label(), times.collect::<Vec<_>>())
        });
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn replacement_with_the_same_name_is_another_cluster() {
        let manifests = [backup(1, Some("b"), &[1]), backup(2, Some("a"), &[2])];
        check(&manifests, &["b [1]", "a [2]"]);
    }

    #[test]
    fn backups_without_an_id_belong_to_the_cluster_that_continues_their_logs() {
        let manifests = [
            backup(1, None, &[1, 2]),
            backup(2, None, &[8, 9]),
            backup(3, None, &[2, 3]),
            backup(4, Some("a"), &[3, 4]),
        ];
        check(&manifests, &["a [1, 2, 3, 4]"]);
    }

    #[test]
    fn backups_without_an_id_are_not_attributed_to_a_replacement() {
        let manifests = [
            backup(1, None, &[1]),
            backup(2, None, &[0]),
            backup(3, Some("a"), &[0]),
            backup(4, Some("a"), &[2]),
        ];
        check(&manifests, &["unidentified-shop [1, 2]", "a [3, 4]"]);
    }

    #[test]
    fn backups_without_an_id_are_grouped_by_name() {
        let mut other = backup(2, None, &[2]);
        other.cluster = "staging".to_owned();
        let manifests = [backup(1, None, &[1]), other, backup(3, None, &[3])];
        let expected = ["unidentified-staging [2]", "unidentified-shop [1, 3]"];
        check(&manifests, &expected);
    }
}
