//! Passes the requests that the cores have completed to the sampler and the slow log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_core::Error;
use meridian_core::api::request::{ReadLevel, ReadResult, Response};
use meridian_core::api::transaction::ActionResult;

use crate::cluster::ClusterState;
use crate::cores::{CompletedRequest, ResponseTicket};
use crate::limits::{SAMPLE_KEYS_MAX, SLOW_REQUEST_ROUND_TRIPS};
use crate::usage::{Load, NodeUsage, RequestKind, Sample, TimedRequest, log_if_slow, reported_key};

/// Returns the time for which a read at `level` waits for other zones while replication is normal.
fn replication_wait(cluster: &ClusterState, level: ReadLevel) -> Duration {
    match level {
        ReadLevel::Session | ReadLevel::Bounded { .. } | ReadLevel::Zones { .. } => {
            cluster.round_trips.longest() * SLOW_REQUEST_ROUND_TRIPS
        }
        ReadLevel::Linearizable
        | ReadLevel::Eventual
        | ReadLevel::View { .. }
        | ReadLevel::Mirror { .. } => Duration::ZERO,
    }
}

/// Records a request for data that has taken `duration`.
pub(crate) fn record_completed(
    cluster: &ClusterState,
    usage: &NodeUsage,
    done: &CompletedRequest,
    duration: Duration,
) {
    let ticket = &done.ticket;
    let mut load = measure(cluster, done);
    // A Redis command is counted by its connection, also if another node runs it.
    if ticket
        .source
        .as_ref()
        .is_none_or(|source| source.is_redis())
    {
        load = Load {
            is_conflict: load.is_conflict,
            ..Load::default()
        };
    }
    if load.is_request || load.is_conflict {
        usage.sampler.offer(load, || describe(cluster, ticket));
    }

    // A request for a lock waits for its holder on purpose.
    let Some(source) = ticket
        .source
        .as_deref()
        .filter(|_| ticket.kind != RequestKind::Lease)
    else {
        return;
    };
    if let Some(mut command) = source.command() {
        let end = ticket.started + duration;
        command.add(ticket.started, end, ticket.timer.finish(end));
    } else if duration >= usage.slow_log.threshold
        && duration >= usage.slow_log.threshold + replication_wait(cluster, ticket.level)
        && let Some(keyspace) = cluster.catalog().keyspaces.get(&ticket.keyspace)
    {
        let request = TimedRequest {
            source,
            keyspace,
            operation: ticket.kind.name(),
            key: keys(ticket).first().map(|key| &key[..]),
            outcome: done.result.as_ref().err().map_or("ok", Error::reason),
            duration,
            phases: ticket.timer.finish(ticket.started + duration),
        };
        log_if_slow(cluster, usage, &request);
    }
}

fn keys(ticket: &ResponseTicket) -> &[Bytes] {
    match &ticket.action_keys {
        Some(keys) => &keys.then,
        None if ticket.key.is_empty() => &[],
        None => std::slice::from_ref(&ticket.key),
    }
}

fn describe(cluster: &ClusterState, ticket: &ResponseTicket) -> Option<Sample> {
    let sharding = cluster.catalog().sharding_of(ticket.keyspace)?;
    let keys = keys(ticket).iter().take(SAMPLE_KEYS_MAX);
    let mut keys: Vec<_> = keys
        .map(|key| (sharding.shard_of(key), reported_key(key)))
        .collect();
    keys.dedup();

    Some(Sample {
        keyspace: ticket.keyspace,
        shard: Some(ticket.shard),
        keys,
        client: ticket
            .source
            .as_ref()
            .map(|source| Arc::clone(&source.client)),
    })
}

fn measure(cluster: &ClusterState, done: &CompletedRequest) -> Load {
    let shows_conflict = |set: &SiblingSet| {
        let catalog = cluster.catalog();
        let keyspace = catalog.keyspaces.get(&done.ticket.keyspace);
        keyspace.is_some_and(|keyspace| catalog.conflict_policy(keyspace).is_conflict(set))
    };
    let action_bytes = |result: &ActionResult| match result {
        ActionResult::Read(set) => value_bytes(set),
        ActionResult::Written(_) => 0,
    };

    let (bytes_out, is_conflict) = match &done.result {
        Ok(Response::Read(result)) => measure_read(result, shows_conflict),
        Ok(Response::Transacted(done)) => {
            (done.results.iter().map(action_bytes).sum(), !done.succeeded)
        }
        Err(Error::Conflict { .. } | Error::VersionMismatch { .. }) => (0, true),
        Ok(_) | Err(_) => (0, false),
    };
    Load {
        is_request: true,
        bytes_in: done.ticket.request_bytes,
        bytes_out,
        is_conflict,
    }
}

/// Returns the size of a read's values, and whether it has found a conflict.
fn measure_read(
    result: &ReadResult,
    shows_conflict: impl Fn(&SiblingSet) -> bool,
) -> (usize, bool) {
    match result {
        ReadResult::Key(set) | ReadResult::StampedKey { set, .. } => (
            value_bytes(set),
            set.siblings().len() > 1 && shows_conflict(set),
        ),
        ReadResult::Page { keys, .. } | ReadResult::Range { keys, .. } => (
            keys.iter()
                .map(|(key, set)| key.len() + value_bytes(set))
                .sum(),
            false,
        ),
        ReadResult::Validated(holds) => (0, !holds),
        ReadResult::Annotated(annotated) => measure_read(&annotated.result, shows_conflict),
        ReadResult::Mirrored(result, _) => measure_read(result, shows_conflict),
        ReadResult::Digest(_)
        | ReadResult::DigestPage(..)
        | ReadResult::Leases(_)
        | ReadResult::LeasePage(_)
        | ReadResult::RecoveredWrites { .. }
        | ReadResult::BackupDelta(_)
        | ReadResult::Count(_)
        | ReadResult::Invalidation(_)
        | ReadResult::Changes(_) => (0, false),
    }
}

fn value_bytes(set: &SiblingSet) -> usize {
    set.siblings()
        .iter()
        .map(|sibling| sibling.content.size_bytes())
        .sum()
}
