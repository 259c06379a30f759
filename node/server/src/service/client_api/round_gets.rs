//! Serves linearizable gets by the round (`meridian_core::api::round_gets`). A get that no round serves takes the general
//! path, which also reports every error.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_causal::SiblingSet;
use meridian_core::api::field_selection::FieldSelection;
use meridian_core::api::request::{Read, Request, Response, ShardRequest};
use meridian_core::api::round_gets::{KeyPart, RoundGet, RoundValue};
use meridian_core::catalog::Mode;
use meridian_core::catalog::users::Permission;
use meridian_core::collections::results_of_read;
use meridian_core::limits::CARRIER_MS_MAX;
use meridian_proto::kv::v1 as kv;

use crate::access::ProtectedResource;
use crate::convert::members::results_to_wire;
use crate::convert::operations::check_key;
use crate::convert::request_scope::RequestScope;
use crate::cores::{CompletedRequest, CoreSubmission};
use crate::limits::ROUND_GETS_PER_SHARD_MIN;
use crate::service::keyspace_lookup::find_scope;
use crate::service::{CallContext, KvService};
use crate::usage::{Phase, RequestSource};

/// The result of a get, without the tokens that a client of the native API needs.
#[derive(Debug)]
pub struct BareValue {
    /// What was read.
    pub content: BareContent,
    /// The log index of the key's last change, if it has a record.
    pub stamp: Option<u64>,
}

/// The part of a [`BareValue`] that depends on its [`KeyPart`].
#[derive(Debug)]
pub enum BareContent {
    /// The content and the expiry time of the only version. It is deleted if the key does not exist.
    Version(Box<kv::Sibling>),
    /// The results of operations on members.
    Results(Vec<kv::MemberResult>),
    /// Only the stamp was read.
    None,
}

impl KvService {
    /// Returns the value of each get that a round has served.
    pub async fn get_bare_values(
        &self,
        keyspace: &str,
        gets: Vec<RoundGet>,
        call: CallContext<'_>,
    ) -> Vec<Option<BareValue>> {
        let (started, catalog) = (Instant::now(), self.calls.cluster.catalog());
        let scope = self
            .admit()
            .and_then(|()| find_scope(&self.calls, &catalog, keyspace));
        let may_read = |scope: &RequestScope<'_>, key: &[u8]| {
            let resource = ProtectedResource::Key(scope.keyspace, key);
            check_key(key).is_ok()
                && call
                    .permissions
                    .find_grant(Permission::Read, resource)
                    .is_some()
        };
        let scope = scope.ok().filter(|scope| {
            has_rounds(scope)
                && !gets.is_empty()
                && gets.iter().all(|get| may_read(scope, &get.key))
        });
        let Some(scope) = scope else {
            return gets.iter().map(|_| None).collect();
        };

        let parts: Vec<_> = gets
            .iter()
            .map(|get| (scope.shard_of(&get.key), get.part.clone()))
            .collect();
        let values = self.start_round(&scope, gets, call.timeout).await;
        RequestSource::record_wait(Phase::Quorum, started, None);

        let latency = started.elapsed();
        let convert = |(value, (shard, part)): (Option<RoundValue>, _)| {
            let RoundValue { set, stamp, .. } = value?;
            let content = bare_content(&scope, &set, &part)?;
            if part != KeyPart::Stamp {
                self.calls
                    .record_served_get(scope.keyspace.id, shard, (started, latency));
                self.calls.metrics.record_read(set.siblings().len(), false);
            }
            Some(BareValue { content, stamp })
        };
        values.into_iter().zip(parts).map(convert).collect()
    }

    /// Submits requests to the cores. Many gets without anything else are served by the round, as far as it can.
    pub(super) fn submit(&self, scope: &RequestScope<'_>, batch: Vec<CoreSubmission>) {
        let is_worthwhile = has_rounds(scope)
            && batch.len() >= ROUND_GETS_PER_SHARD_MIN * usize::from(scope.keyspace.shards);
        let gets = || -> Option<Vec<_>> {
            batch
                .iter()
                .map(|submission| RoundGet::of(read_of(submission)?))
                .collect()
        };
        let memory = is_worthwhile
            .then(|| self.calls.cores.reserve_round(&batch))
            .flatten();
        let Some((gets, memory)) = memory.and_then(|memory| Some((gets()?, memory))) else {
            return self.calls.cores.submit(batch);
        };

        let deadline_ns = batch
            .iter()
            .map(|submission| submission.ticket.deadline_ns)
            .min();
        let left_ns = deadline_ns
            .unwrap_or(0)
            .saturating_sub(self.calls.cluster.clock.mono_ns());
        let round = self.start_round(scope, gets, Duration::from_nanos(left_ns));
        let (cores, submitted) = (Arc::clone(&self.calls.cores), Instant::now());
        tokio::spawn(async move {
            let values = batch.into_iter().zip(round.await);
            let unserved =
                values.filter_map(|(submission, value)| complete(submission, value, submitted));
            cores.submit(unserved.collect());
            drop(memory);
        });
    }

    fn start_round(
        &self,
        scope: &RequestScope<'_>,
        gets: Vec<RoundGet>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<Option<RoundValue>>> + use<> {
        let (cores, count) = (Arc::clone(&self.calls.cores), gets.len());
        let (keyspace, sharding) = (scope.keyspace.id, scope.catalog.sharding(scope.keyspace));
        // A core answers by itself, unless it hangs.
        let timeout = timeout.min(Duration::from_millis(2 * CARRIER_MS_MAX));
        async move {
            let values =
                tokio::time::timeout(timeout, cores.get_by_round(keyspace, sharding, gets)).await;
            values.unwrap_or_else(|_elapsed| vec![None; count])
        }
    }
}

/// Returns `None` for a conflict or an error.
fn bare_content(scope: &RequestScope<'_>, set: &SiblingSet, part: &KeyPart) -> Option<BareContent> {
    let set = scope.conflict_policy().read(set);
    Some(match part {
        KeyPart::Stamp => BareContent::None,
        KeyPart::Selected(FieldSelection::Members(ops)) => {
            let results = results_of_read(&set, ops, scope.catalog.level).ok();
            BareContent::Results(results_to_wire(
                &results.filter(|_| !set.has_live_non_map())?,
            ))
        }
        KeyPart::Whole | KeyPart::Metadata | KeyPart::Selected(_) | KeyPart::OnlyFields(_) => {
            BareContent::Version(Box::new(scope.bare_version(&set)?))
        }
    })
}

/// Responds to a get if a round has served it, and otherwise returns it.
fn complete(
    submission: CoreSubmission,
    value: Option<RoundValue>,
    submitted: Instant,
) -> Option<CoreSubmission> {
    let Some((value, read)) = value.zip(read_of(&submission)) else {
        return Some(submission);
    };
    let result = Ok(Response::Read(value.into_result(&read.query)));

    let mut ticket = submission.ticket;
    ticket.request_bytes = ticket.key.len();
    ticket.timer.enter(Phase::Quorum, submitted);
    CompletedRequest {
        ticket,
        served_by: None,
        result,
    }
    .deliver();
    None
}

fn has_rounds(scope: &RequestScope<'_>) -> bool {
    let policy = &scope.keyspace.policy;
    policy.mode == Mode::Async || (policy.mode == Mode::Snapshot && policy.home == Some(scope.zone))
}

const fn read_of(submission: &CoreSubmission) -> Option<&Read> {
    if let Request::Shard(ShardRequest::Read(read)) = &submission.request.body {
        Some(read)
    } else {
        None
    }
}
