//! Combines the nodes' reports of the replicas, zones and mirrors that are catching up.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_proto::admin::v1 as pb;
use serde::Serialize;

use crate::cluster_view::ClusterView;
use crate::finding::Finding;
use crate::format::{format_bytes, pluralize};

/// The progress of one node or zone in one keyspace, over all nodes that send to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CatchUpSummary {
    /// The keyspace. Empty for the cluster metadata.
    pub keyspace: String,
    /// The receiving zone.
    pub zone: String,
    /// The receiving node, unless the receiver is the whole zone.
    pub node: Option<String>,
    /// The methods in use, as named in [`pb::CatchUp`].
    pub methods: Vec<String>,
    /// The estimated bytes that remain.
    pub remaining_bytes: u64,
    /// The rate at which they fall.
    pub gain_bytes_per_s: i64,
    /// The estimated time of the slowest sender, if all of them are gaining.
    pub eta_ms: Option<u64>,
    /// Whether any sender has gained nothing for 30 seconds.
    pub not_gaining: bool,
}

impl CatchUpSummary {
    /// Returns the catch-ups that `statuses` report, ordered by receiver.
    pub fn list<'a>(statuses: impl IntoIterator<Item = &'a pb::StatusResponse>) -> Vec<Self> {
        let mut by_receiver: BTreeMap<_, Self> = BTreeMap::new();
        for part in statuses.into_iter().flat_map(|status| &status.catch_ups) {
            let entry = by_receiver.entry((&part.zone, &part.node, &part.keyspace));
            let summary = entry.or_insert_with(|| Self {
                keyspace: part.keyspace.clone(),
                zone: part.zone.clone(),
                node: Some(part.node.clone()).filter(|node| !node.is_empty()),
                eta_ms: Some(0),
                ..Self::default()
            });
            summary.add(part);
        }
        by_receiver.into_values().collect()
    }

    fn add(&mut self, part: &pb::CatchUp) {
        if !self.methods.contains(&part.method) {
            self.methods.push(part.method.clone());
        }
        self.remaining_bytes = self.remaining_bytes.saturating_add(part.remaining_bytes);
        self.gain_bytes_per_s = self.gain_bytes_per_s.saturating_add(part.gain_bytes_per_s);
        self.eta_ms = self.eta_ms.zip(part.eta_ms).map(|(a, b)| a.max(b));
        self.not_gaining |= part.not_gaining;
    }

    /// Names the receiver and the keyspace, such as `node n3 in keyspace orders`.
    pub fn subject(&self) -> String {
        let receiver = self.node.as_ref().map_or_else(
            || format!("zone {}", self.zone),
            |node| format!("node {node}"),
        );
        match self.keyspace.as_str() {
            "" => format!("{receiver} in the cluster metadata"),
            keyspace => format!("{receiver} in keyspace {keyspace}"),
        }
    }

    /// Describes the progress, such as `log: 1.5 GiB left, gaining 8.0 MiB/s, about 3m 12s`.
    pub fn progress(&self) -> String {
        let trend = if self.gain_bytes_per_s < 0 {
            "losing"
        } else {
            "gaining"
        };
        let outlook = match self.eta_ms {
            _ if self.not_gaining => "not catching up".to_owned(),
            Some(ms) => format!(
                "about {}",
                humantime::format_duration(Duration::from_secs(ms.div_ceil(1_000)))
            ),
            None => "no estimate yet".to_owned(),
        };
        format!(
            "{}: {} left, {trend} {}/s, {outlook}",
            self.methods.join(", "),
            format_bytes(self.remaining_bytes),
            format_bytes(self.gain_bytes_per_s.unsigned_abs()),
        )
    }

    /// Describes the catch-up in one line.
    pub fn line(&self) -> String {
        format!("catch-up of {} by {}", self.subject(), self.progress())
    }
}

/// Reports the catch-ups that are not gaining, and the replicas that were erased for a snapshot.
pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let stalled = CatchUpSummary::list(view.statuses()).into_iter();
    let stalled = stalled.filter(|catch_up| catch_up.not_gaining).map(|catch_up| {
        let behind = format_bytes(catch_up.remaining_bytes);
        Finding::warn(
            format!("The catch-up of {} is not gaining, with {behind} left", catch_up.subject()),
            "Writes arrive at least as fast as the receiver gets them. Lower the write rate, or check the link and the receiver's disk.",
        )
    });

    let erased = view.statuses().filter_map(|status| {
        let count: u32 = status.keyspaces.iter().map(|keyspace| keyspace.erased_replicas).sum();
        let replicas = pluralize(count, "replica", "replicas");
        (count > 0).then(|| {
            Finding::warn(
                format!("Node {} has erased {replicas} to make room for a snapshot", status.node),
                "Its disk cannot hold both copies. A recovery cannot use those replicas until the snapshots are complete.",
            )
        })
    });
    stalled.chain(erased).collect()
}
