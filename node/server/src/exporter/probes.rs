//! The unauthenticated liveness and readiness probes, `/livez` and `/readyz`.
//!
//! Readiness describes the node, not the cluster. A node of an isolated zone stays ready, because it
//! still serves `async` keyspaces and no other node could serve its clients better. Responses name no
//! paths or addresses.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};

use super::scrape::Scraper;
use crate::cluster::ClusterState;
use crate::status::LocalStatus;
use crate::status::health::NodeFault;

type ProbeResponse = (StatusCode, String);

fn respond(problem: Option<String>) -> ProbeResponse {
    match problem {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n")),
    }
}

/// Fails only if a restart would help. A lost quorum or a full disk is no reason for one.
pub(super) fn livez(State(scraper): State<Arc<Scraper>>) -> std::future::Ready<ProbeResponse> {
    let failure = scraper.calls.status.store.failure();
    std::future::ready(respond(failure.map(|_| "the store has failed".to_owned())))
}

pub(super) fn readyz(
    State(scraper): State<Arc<Scraper>>,
    uri: Uri,
) -> std::future::Ready<ProbeResponse> {
    let calls = &scraper.calls;
    std::future::ready(check_readiness(&calls.cluster, &calls.status, uri.query()))
}

fn check_readiness(
    cluster: &ClusterState,
    status: &LocalStatus,
    query: Option<&str>,
) -> ProbeResponse {
    let query = query.unwrap_or_default();
    let name = query.strip_prefix("keyspace=");
    let name = name.filter(|name| !name.is_empty() && !name.contains('&'));
    if name.is_none() && !query.is_empty() {
        let usage = "use /readyz or /readyz?keyspace=NAME\n";
        return (StatusCode::BAD_REQUEST, usage.to_owned());
    }
    if let Some(problem) = node_problem(status) {
        return respond(Some(problem.to_owned()));
    }
    let Some(name) = name else {
        return respond(None);
    };
    match cluster.catalog().keyspace_named(name) {
        Some(keyspace) => respond(status.health().keyspace_problem(keyspace.id)),
        None => (StatusCode::NOT_FOUND, "no such keyspace\n".to_owned()),
    }
}

/// A node that is catching up serves through its peers, but a rollout must wait for it.
fn node_problem(status: &LocalStatus) -> Option<&'static str> {
    let catching_up =
        || (!status.lifecycle.is_caught_up()).then_some("the node's replicas are catching up");
    status.fault().map(NodeFault::describe).or_else(catching_up)
}
