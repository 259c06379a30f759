//! The summary of unavailable and under-replicated shards, combined from the reports of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::admin::v1 as pb;
use serde::Serialize;

/// The shards of one keyspace that reject requests in one zone.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct UnavailableShards<'a> {
    keyspace: &'a str,
    zone: &'a str,
    reason: &'a str,
    shards: usize,
}

/// The replicas of one keyspace that are missing or incomplete. The name is empty for the cluster
/// metadata.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct MissingReplicas<'a> {
    replicas: u32,
    nodes: BTreeSet<&'a str>,
}

/// The state of all shards, as far as the responding nodes know it.
#[derive(Debug, Serialize)]
pub(super) struct ShardSummary<'a> {
    unavailable: Vec<UnavailableShards<'a>>,
    under_replicated: BTreeMap<&'a str, MissingReplicas<'a>>,
    /// The number of Raft groups for which no responding node is the leader.
    unreported_groups: u32,
}

impl<'a> ShardSummary<'a> {
    pub(super) fn new(statuses: &[&'a pb::StatusResponse]) -> Self {
        let mut rejecting: BTreeMap<(&str, &str, &str), BTreeSet<u32>> = BTreeMap::new();
        for status in statuses {
            for refusal in &status.refused {
                let key = (&*refusal.keyspace, &*status.zone, &*refusal.reason);
                rejecting.entry(key).or_default().extend(&refusal.shards);
            }
        }
        let reports = || statuses.iter().filter_map(|status| status.copies.as_ref());
        let mut under_replicated: BTreeMap<&str, MissingReplicas<'_>> = BTreeMap::new();
        for missing in reports().flat_map(|report| &report.missing) {
            let entry = under_replicated.entry(&missing.keyspace).or_default();
            entry.replicas = entry.replicas.saturating_add(missing.copies);
            entry.nodes.insert(&missing.node);
        }
        let groups = reports().map(|report| report.wanted).max().unwrap_or(0);
        let unavailable = rejecting
            .into_iter()
            .map(|((keyspace, zone, reason), shards)| UnavailableShards {
                keyspace,
                zone,
                reason,
                shards: shards.len(),
            });
        Self {
            unavailable: unavailable.collect(),
            under_replicated,
            unreported_groups: groups.saturating_sub(reports().map(|report| report.led).sum()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(shards: &[u32], led: u32) -> pb::StatusResponse {
        let missing = pb::MissingCopies {
            keyspace: "orders".into(),
            node: "n9".into(),
            copies: 2,
            ..Default::default()
        };
        pb::StatusResponse {
            zone: "a".into(),
            refused: vec![pb::Refusal {
                keyspace: "orders".into(),
                shards: shards.to_vec(),
                ..Default::default()
            }],
            copies: Some(pb::Copies {
                wanted: 10,
                led,
                missing: vec![missing],
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn shard_that_several_nodes_report_counts_once_and_unreported_groups_are_counted() {
        let (first, second) = (status(&[0, 1], 3), status(&[1, 2], 4));
        let summary = ShardSummary::new(&[&first, &second]);
        assert_eq!(
            (summary.unavailable.len(), summary.unavailable[0].shards),
            (1, 3)
        );
        assert_eq!(summary.under_replicated["orders"].replicas, 4);
        assert_eq!(summary.unreported_groups, 3);
    }
}
