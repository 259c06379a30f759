//! Rejects an alter, a split or a drain whose copies would not fit on the receiving nodes.
//!
//! The check rests on estimates, and leaves out the nodes that do not respond, so that it never
//! blocks a change that works without them. A copy that runs out of space after all pauses
//! (`monitors::disk_space`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_core::Error;
use meridian_core::api::request::KeyspaceAlter;
use meridian_core::catalog::Catalog;
use meridian_core::copy_forecast::{ForecastCopy, forecast_alter, forecast_drain, stored_shards};
use meridian_core::ids::{KeyspaceId, NodeId};
use meridian_proto::peer::v1::{SpaceRequest, SpaceResponse};

use crate::api_error::ApiError;
use crate::reports::space;
use crate::service::AdminService;

/// The longest wait for the nodes' reports.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The check may use 1/`TIMEOUT_DIVISOR` of the call's timeout.
const TIMEOUT_DIVISOR: u32 = 3;

/// A copy needs 1/`OVERHEAD_DIVISOR` more than its data, for the Raft log and uncompacted tables.
const OVERHEAD_DIVISOR: u64 = 8;

/// The maximum number of nodes that an error message lists.
const LISTED_NODES_MAX: usize = 3;

/// The reports of the nodes that responded, with the keyspaces that they measured.
struct SpaceSurvey {
    keyspaces: Vec<KeyspaceId>,
    reports: BTreeMap<NodeId, SpaceResponse>,
}

impl AdminService {
    /// Checks that the nodes have space for the second copy of the keyspace that `alter` needs.
    pub(super) async fn check_space_for_alter(
        &self,
        catalog: &Catalog,
        alter: &KeyspaceAlter,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let copies = forecast_alter(catalog, alter);
        let Some(first) = copies.first() else {
            return Ok(());
        };

        let survey = self.survey_space(vec![first.keyspace], timeout).await;
        let action = format!(
            "alter keyspace {}, which needs a second copy of it",
            alter.name
        );
        survey.check(catalog, &copies, &action)
    }

    /// Checks that the other nodes have space for the replicas of the node `name`. The drain of a
    /// node that does not respond is a repair, and is never rejected.
    pub(super) async fn check_space_for_drain(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let catalog = self.calls.cluster.catalog();
        let survey = self
            .survey_space(catalog.keyspaces.keys().copied().collect(), timeout)
            .await;
        let mut responsive = survey
            .reports
            .keys()
            .filter_map(|node| catalog.nodes.get(node));
        if !responsive.any(|node| node.name == name) {
            return Ok(());
        }

        let copies = forecast_drain(&catalog, name, survey.nodes_short_of_space());
        survey.check(&catalog, &copies, &format!("drain node {name}"))
    }

    async fn survey_space(&self, keyspaces: Vec<KeyspaceId>, timeout: Duration) -> SpaceSurvey {
        let calls = &self.calls;
        let timeout = REPORT_TIMEOUT.min(timeout / TIMEOUT_DIVISOR);
        let request = SpaceRequest {
            keyspaces: keyspaces.iter().map(|keyspace| keyspace.0).collect(),
        };

        let own = space::measure(
            &calls.status,
            &calls.metrics,
            &self.engine.0,
            request.clone(),
        );
        let peers = self.calls.links.call_all_peers(timeout, |mut peer| {
            let request = request.clone();
            async move { peer.space(request).await }
        });
        let (own, mut reports) = tokio::join!(tokio::time::timeout(timeout, own), Box::pin(peers));
        if let Ok(Ok(own)) = own {
            reports.insert(calls.cluster.local.id, own);
        }
        SpaceSurvey { keyspaces, reports }
    }
}

impl SpaceSurvey {
    fn nodes_short_of_space(&self) -> BTreeSet<NodeId> {
        let reports = self.reports.iter();
        let short = reports.filter(|(_, report)| report.free_bytes < report.kept_free_bytes);
        short.map(|(node, _)| *node).collect()
    }

    /// Estimates the size of one copy of each keyspace, from the average of the measured replicas.
    fn keyspace_sizes(&self, catalog: &Catalog) -> BTreeMap<KeyspaceId, u64> {
        let sizes = self.keyspaces.iter().enumerate().filter_map(|(index, id)| {
            let keyspace = catalog.keyspaces.get(id)?;
            let stored = stored_shards(catalog, keyspace).into_iter();
            let measured = stored
                .filter(|(node, _)| self.reports.contains_key(node))
                .count();
            let reports = self.reports.values();
            let bytes: u64 = reports
                .filter_map(|report| report.keyspace_bytes.get(index))
                .sum();
            Some((
                *id,
                bytes.checked_div(measured as u64)? * u64::from(keyspace.shards),
            ))
        });
        sizes.collect()
    }

    /// Fails if `copies` would make a node pause. `action` completes "not enough disk space to".
    fn check(
        &self,
        catalog: &Catalog,
        copies: &[ForecastCopy],
        action: &str,
    ) -> Result<(), ApiError> {
        let sizes = self.keyspace_sizes(catalog);
        let mut needs: BTreeMap<NodeId, u64> = BTreeMap::new();
        for copy in copies {
            let bytes =
                sizes.get(&copy.keyspace).unwrap_or(&0) * copy.shards / copy.of_shards.max(1);
            *needs.entry(copy.node).or_default() += bytes + bytes / OVERHEAD_DIVISOR;
        }

        let shortages: Vec<(&str, String)> = needs
            .iter()
            .filter_map(|(node, bytes)| {
                let name = catalog.nodes.get(node)?.name.as_str();
                Some((
                    name,
                    describe_shortage(name, *bytes, self.reports.get(node)?)?,
                ))
            })
            .collect();
        if shortages.is_empty() {
            return Ok(());
        }

        let (nodes, mut lines): (Vec<&str>, Vec<String>) = shortages.into_iter().unzip();
        if lines.len() > LISTED_NODES_MAX {
            let others = lines.split_off(LISTED_NODES_MAX).len();
            lines.push(format!("more nodes are short of space ({others})"));
        }
        let message = format!(
            "not enough disk space to {action}: {}. Nothing was changed. Enlarge the disks, delete data or add nodes, and try again",
            lines.join("; ")
        );
        let error = ApiError::from_core(Error::DiskFull).with_message(message);
        Err(error.with("nodes", nodes.join(",")))
    }
}

/// Describes the space that `node` is missing to receive `bytes`, if any.
fn describe_shortage(node: &str, bytes: u64, report: &SpaceResponse) -> Option<String> {
    let (copy_mib, kept_mib) = (
        bytes.div_ceil(1 << 20),
        report.kept_free_bytes.div_ceil(1 << 20),
    );
    (bytes.saturating_add(report.kept_free_bytes) > report.free_bytes).then(|| {
        format!(
            "node {node} has {} MiB free and needs about {} MiB ({copy_mib} MiB for the data, and {kept_mib} MiB that stay free for \
             client writes)",
            report.free_bytes >> 20,
            copy_mib + kept_mib
        )
    })
}
