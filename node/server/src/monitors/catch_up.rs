//! Determines when a node that has just started has caught up, which `/readyz` waits for.
//!
//! A replica cannot tell how far it is behind, so the node relies on the reports of the leaders. A
//! group without a reachable leader is left out: there is nothing to catch up with, and an isolated
//! zone must still become ready. An isolated node must not. The result never reverts, so that a burst of writes does not take
//! nodes out of a load balancer.

use std::time::Duration;

use futures::future::join_all;
use meridian_core::api::request::GroupStatus;
use meridian_core::catalog::{Catalog, Mode};
use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use meridian_proto::peer::v1::LookResponse;
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};

use crate::core_client::CoreClient;
use crate::links::StatusProvider;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for one node's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the node waits for a connected peer that sends no report. That peer may run a release
/// that has no such reports.
const MISSING_REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of consecutive checks that must find no incomplete replica. One check can fall between
/// two replica moves, or into an election.
const CHECKS: u32 = 2;

/// Waits until no leader reports an incomplete replica on this node, and then marks the node as caught
/// up.
pub async fn wait(calls: &CoreClient, own_status: &StatusProvider) {
    let (started, mut passed) = (Instant::now(), 0);
    while passed < CHECKS {
        sleep(POLL_INTERVAL).await;
        let reports = fetch_reports(calls, own_status).await;
        let (catalog, node) = (calls.cluster.catalog(), calls.cluster.local.id);
        let is_clear = |report: &Option<pb::Copies>| match report {
            Some(report) => !is_behind(&catalog, node, report),
            None => started.elapsed() >= MISSING_REPORT_TIMEOUT,
        };
        let groups = calls.group_statuses(REPORT_TIMEOUT).await;
        let can_serve = groups.is_some_and(|groups| {
            groups.iter().all(|group| !group.disk_lost) && !is_alone(calls, &groups)
        });
        passed = if can_serve && reports.iter().all(is_clear) {
            passed + 1
        } else {
            0
        };
    }
    calls.status.lifecycle.mark_caught_up();
    tracing::info!("the node has caught up");
}

/// Returns whether this node has no contact with its zone, and has replicas there of which none has a leader.
/// The health monitor reaches that result too, but needs several seconds of evidence.
fn is_alone(calls: &CoreClient, groups: &[GroupStatus]) -> bool {
    let zone = calls.cluster.local.zone;
    let mut in_zone = groups
        .iter()
        .filter(|status| status.group.zone == zone)
        .peekable();
    in_zone.peek().is_some()
        && in_zone.all(|status| status.leader.is_none())
        && super::health::silent_neighbors(&calls.cluster).is_some()
}

/// Returns the replica reports of this node and of all connected peers.
async fn fetch_reports(calls: &CoreClient, own_status: &StatusProvider) -> Vec<Option<pb::Copies>> {
    let decode = |response: LookResponse| pb::StatusResponse::decode(response.status).ok()?.copies;
    let peers = calls.links.peers().into_iter();
    let connected = peers.filter(|(_, _, is_connected)| *is_connected);
    let from_peers = connected.map(|(node, ..)| async move {
        let sample = timeout(REPORT_TIMEOUT, calls.links.fetch_status(node)).await;
        decode(sample.ok()??.response)
    });
    let (own, mut reports) = tokio::join!((own_status.0)(), join_all(from_peers));
    reports.push(decode(own));
    reports
}

/// Returns whether `report` lists an incomplete replica on `node`. Mirrors do not count, because they
/// cannot be filled while their home zone is unreachable.
fn is_behind(catalog: &Catalog, node: NodeId, report: &pb::Copies) -> bool {
    let Some(own) = catalog.nodes.get(&node) else {
        return true;
    };
    let is_mirrored = |name: &str| {
        let policy = catalog.keyspace_named(name).map(|found| &found.policy);
        policy.is_some_and(|policy| policy.mode == Mode::Snapshot && policy.home != Some(own.zone))
    };
    let mut missing = report.missing.iter();
    missing.any(|missing| missing.node == own.name && !is_mirrored(&missing.keyspace))
}
