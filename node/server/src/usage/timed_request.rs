//! Decides whether a request is slow, and describes it for the slow log.

use std::time::Duration;

use az::SaturatingAs;
use meridian_core::catalog::{Keyspace, Mode};
use meridian_proto::admin::v1::SlowRequest;

use super::phases::PhaseTimes;
use super::{NodeUsage, RequestSource, reported_key};
use crate::cluster::ClusterState;
use crate::limits::SLOW_REQUEST_ROUND_TRIPS;

/// A completed request or Redis command.
pub struct TimedRequest<'a> {
    /// The sender.
    pub source: &'a RequestSource,
    /// The keyspace that the request names.
    pub keyspace: &'a Keyspace,
    /// The kind of request, or the name of the command.
    pub operation: &'a str,
    /// The first key, if there is one.
    pub key: Option<&'a [u8]>,
    /// `ok`, or the reason of the error.
    pub outcome: &'a str,
    /// The time from the arrival to the response.
    pub duration: Duration,
    /// How that time is divided.
    pub phases: PhaseTimes,
}

/// Adds a request to the slow log if it has taken longer than its keyspace should.
pub fn log_if_slow(cluster: &ClusterState, usage: &NodeUsage, request: &TimedRequest<'_>) {
    let log = &usage.slow_log;
    let round_trips = if request.keyspace.policy.mode == Mode::Sync {
        SLOW_REQUEST_ROUND_TRIPS
    } else {
        0
    };
    if request.duration < log.threshold + cluster.round_trips.longest() * round_trips {
        return;
    }

    let total_us = request.duration.as_micros().saturating_as();
    let target = request
        .phases
        .forwarded_to
        .and_then(|node| cluster.served_by_node(node));
    log.push(SlowRequest {
        id: 0,
        at_ms: cluster.clock.times().wall_ms,
        node: cluster.local.name.clone(),
        keyspace: request.keyspace.name.clone(),
        operation: request.operation.to_owned(),
        key: request.key.map(reported_key),
        client: Some((*request.source.client).clone()),
        outcome: request.outcome.to_owned(),
        trace_id: request
            .source
            .trace_id
            .map(|id| format!("{id:032x}"))
            .unwrap_or_default(),
        total_us,
        phases: request.phases.to_wire(total_us),
        forwarded_to: target.map(|target| target.node).unwrap_or_default(),
    });
}
