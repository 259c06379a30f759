//! Sends requests to the cores and waits for all of their responses. Unary calls, scans, admin.v1
//! and the metrics endpoint use this module.

mod recent_statuses;
mod recent_successes;
mod request_usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::mirror::{MirrorReadInfo, MirrorRequest, MirrorStatus};
use meridian_core::api::replica_health::ReplicaHealth;
use meridian_core::api::request::{
    DriverRequest, GroupStatus, LocalRequest, ReadLevel, Request, Response, ShardRequest, ZoneLag,
};
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::error::EffectStatus;
use meridian_core::ids::{KeyspaceId, ShardId};

use crate::access::Authorized;
use crate::cluster::ClusterState;
use crate::cores::{CompletedRequest, CoreSubmission, Cores, ResponseQueue, ResponseTicket};
use crate::history::{Attempt, AttemptOutcome, ConsoleHistory};
use crate::links::Links;
use crate::metrics::Metrics;
use crate::status::LocalStatus;
use crate::usage::{NodeUsage, PhaseTimer, RequestKind, RequestSource};
use recent_statuses::RecentStatuses;
use recent_successes::RecentSuccesses;

/// Extra time to wait for a response after the request's deadline. It is needed because a core
/// thread reports an expired deadline only on its next timer tick.
const DEADLINE_GRACE: Duration = Duration::from_secs(2);

/// A request for a core, with the keyspace and shard that determine which core receives it.
#[derive(Debug)]
pub(crate) struct CoreCall {
    pub(crate) kind: RequestKind,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) shard: ShardId,
    pub(crate) request: DriverRequest,
    /// Proof that the caller is authorized to make the request.
    pub(crate) authorized: Authorized,
}

impl CoreCall {
    /// If `forward` is set, marks the request so that a mirror zone forwards it to the home zone.
    pub(crate) const fn with_forwarding(mut self, forward: bool) -> Self {
        self.request.forward_to_home = forward;
        self
    }
}

/// Returns a call to the control group.
pub(crate) fn control_call(request: impl Into<Request>, authorized: Authorized) -> CoreCall {
    CoreCall {
        kind: RequestKind::Admin,
        keyspace: KeyspaceId::CONTROL,
        shard: ShardId(0),
        request: request.into().with_forwarding(false),
        authorized,
    }
}

/// The handle through which services send requests to this node's cores, the per-thread state
/// machines that run its replicas.
#[derive(Debug)]
pub struct CoreClient {
    /// The inboxes of the core threads.
    pub cores: Arc<Cores>,
    /// The links on which the cores reach their peers, which also carry calls to other nodes.
    pub links: Arc<Links>,
    /// The catalog and the clock, from which requests are built.
    pub cluster: Arc<ClusterState>,
    /// Decides whether the node accepts requests.
    pub status: Arc<LocalStatus>,
    /// Counts and times every response.
    pub metrics: Arc<Metrics>,
    /// Samples the responses, and logs the slow ones.
    pub usage: Arc<NodeUsage>,
    pub(crate) history: ConsoleHistory,
    pub(crate) successes: RecentSuccesses,
    statuses: RecentStatuses,
    /// A round-robin counter that selects the core thread on which the next view is opened.
    round_robin: AtomicUsize,
}

impl CoreClient {
    /// Creates the client of running cores.
    pub fn new(
        cores: Arc<Cores>,
        links: Arc<Links>,
        cluster: Arc<ClusterState>,
        status: Arc<LocalStatus>,
        metrics: Arc<Metrics>,
        usage: Arc<NodeUsage>,
    ) -> Self {
        Self {
            cores,
            links,
            cluster,
            status,
            metrics,
            usage,
            history: ConsoleHistory::default(),
            successes: RecentSuccesses::default(),
            statuses: RecentStatuses::default(),
            round_robin: AtomicUsize::new(0),
        }
    }

    /// Creates the `ResponseTicket` for `call`: the record that accompanies a pending request and routes
    /// its response to `replies`. The fields that are only needed to encode a client response, such
    /// as the key and the session token, are left empty.
    pub(crate) fn new_ticket(
        &self,
        call: &CoreCall,
        slot: u64,
        replies: &Arc<ResponseQueue>,
        timeout: Duration,
    ) -> ResponseTicket {
        let started = Instant::now();
        ResponseTicket {
            responses: Arc::clone(replies),
            slot,
            kind: call.kind,
            started,
            timer: PhaseTimer::start(started),
            source: RequestSource::current(),
            request_bytes: 0,
            deadline_ns: self.cluster.clock.now().after_ms(millis(timeout)),
            keyspace: call.keyspace,
            shard: call.shard,
            key: Bytes::new(),
            session: Bytes::new(),
            level: ReadLevel::Linearizable,
            all_versions: false,
            needs_result: false,
            op_id: None,
            action_keys: None,
            member_ops: Vec::new(),
            memory: Vec::new(),
            authorized: call.authorized,
        }
    }

    /// Submits all requests together, and returns their responses in the order of the requests.
    pub(crate) async fn call_all(
        &self,
        calls: Vec<CoreCall>,
        timeout: Duration,
    ) -> Vec<Result<Response, Error>> {
        if self.status.lifecycle.is_bootstrapping() {
            return calls.iter().map(|_| Err(Error::NotAdmitted)).collect();
        }
        let replies = ResponseQueue::new();
        let count = calls.len();
        let submissions = (0..).zip(calls).map(|(slot, call)| CoreSubmission {
            ticket: self.new_ticket(&call, slot, &replies, timeout),
            request: call.request,
        });
        self.cores.submit(submissions.collect());
        let done = self.collect_responses(&replies, count, timeout).await;
        order_by_slot(done, count)
    }

    /// Submits one request and returns its response.
    pub(crate) async fn call(&self, call: CoreCall, timeout: Duration) -> Result<Response, Error> {
        self.call_all(vec![call], timeout)
            .await
            .pop()
            .unwrap_or(Err(TIMED_OUT))
    }

    /// Sends a request to the core thread with the given index, regardless of which thread runs the
    /// request's shard, and returns the response.
    pub(crate) async fn call_core(
        &self,
        index: usize,
        call: CoreCall,
        timeout: Duration,
    ) -> Result<Response, Error> {
        let replies = ResponseQueue::new();
        let ticket = self.new_ticket(&call, 0, &replies, timeout);
        let request = call.request;
        self.cores
            .submit_to(index, vec![CoreSubmission { request, ticket }]);
        let done = self.collect_responses(&replies, 1, timeout).await;
        order_by_slot(done, 1).pop().unwrap_or(Err(TIMED_OUT))
    }

    /// Returns the generation that this node's mirror of `keyspace` currently serves, or `None` if
    /// the node has no mirror of the keyspace.
    ///
    /// To read several shards consistently, call this first and then request that generation from
    /// each shard.
    pub(crate) async fn visible_generation(
        &self,
        keyspace: &Keyspace,
        timeout: Duration,
    ) -> Result<Option<MirrorReadInfo>, Error> {
        self.generation_for_level(keyspace, ReadLevel::Eventual, timeout)
            .await
    }

    /// Like [`Self::visible_generation`], but fails if `level` has a staleness bound that the mirror
    /// is not known to meet.
    pub(crate) async fn generation_for_level(
        &self,
        keyspace: &Keyspace,
        level: ReadLevel,
        timeout: Duration,
    ) -> Result<Option<MirrorReadInfo>, Error> {
        if keyspace.policy.mode != Mode::Snapshot
            || keyspace.policy.home == Some(self.cluster.local.zone)
        {
            return Ok(None);
        }

        let request = if let ReadLevel::Bounded { max_age_ms } = level {
            MirrorRequest::CurrentGenerationWithin { max_age_ms }
        } else {
            MirrorRequest::CurrentGeneration
        };
        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace: keyspace.id,
            shard: ShardId(0),
            request: ShardRequest::Mirrors {
                keyspace: keyspace.id,
                request,
            }
            .into(),
            authorized: Authorized::internal(),
        };
        if let Response::MirrorGeneration(generation) = self.call(call, timeout).await? {
            Ok(generation)
        } else {
            Err(TIMED_OUT)
        }
    }

    /// Returns the status of a keyspace's mirrors, as known in the zone that takes the snapshots
    /// that are sent to them.
    pub(crate) async fn mirror_status(
        &self,
        keyspace: KeyspaceId,
        timeout: Duration,
    ) -> Option<MirrorStatus> {
        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace,
            shard: ShardId(0),
            request: ShardRequest::Mirrors {
                keyspace,
                request: MirrorRequest::Status,
            }
            .into(),
            authorized: Authorized::internal(),
        };
        if let Ok(Response::Mirror(status)) = self.call(call, timeout).await {
            Some(*status)
        } else {
            None
        }
    }

    /// Returns the index of the next core thread in round-robin order.
    pub(crate) fn next_core(&self) -> usize {
        let counter = self.round_robin.fetch_add(1, Ordering::Relaxed);
        counter.checked_rem(self.cores.count()).unwrap_or(0)
    }

    /// Waits for `count` responses and returns those that arrive. Stops waiting shortly after
    /// `timeout`.
    pub(crate) async fn collect_responses(
        &self,
        replies: &ResponseQueue,
        count: usize,
        timeout: Duration,
    ) -> Vec<CompletedRequest> {
        let mut all = Vec::with_capacity(count);
        let on_batch = |done: Vec<CompletedRequest>| all.extend(done);
        self.for_each_response_batch(replies, count, timeout, on_batch)
            .await;
        all
    }

    /// Waits for `remaining` responses, and passes each batch of them to `on_batch` as it arrives.
    /// Stops waiting shortly after `timeout`.
    pub(crate) async fn for_each_response_batch(
        &self,
        replies: &ResponseQueue,
        mut remaining: usize,
        timeout: Duration,
        mut on_batch: impl FnMut(Vec<CompletedRequest>) + Send,
    ) {
        let collected = tokio::time::timeout(timeout + DEADLINE_GRACE, async {
            while remaining > 0 {
                let done = replies.take().await;
                remaining = remaining.saturating_sub(done.len());
                for response in &done {
                    self.record_response(response);
                }
                on_batch(done);
            }
        });
        // A request that still has no response is reported to the client as timed out.
        drop(collected.await);
    }

    /// Records a completed request in the metrics, and in the last hour's statistics that the web
    /// console displays. Probes and the reads that serve watches are not client requests, and are omitted.
    pub(crate) fn record_response(&self, done: &CompletedRequest) {
        if matches!(done.ticket.kind, RequestKind::Watch | RequestKind::Probe) {
            return;
        }
        if done.result.is_ok() && needs_quorum(&done.ticket) {
            self.successes
                .record(done.ticket.keyspace, done.ticket.shard);
        }

        let (ticket, latency) = (&done.ticket, done.ticket.started.elapsed());
        let error = done.result.as_ref().err();
        let reason = error.map_or("ok", Error::reason);
        self.metrics.record_request(ticket.kind, reason, latency);
        if ticket.kind.accesses_data() {
            request_usage::record_completed(&self.cluster, &self.usage, done, latency);
        }

        let left_ns = error.map_or(0, |_| {
            ticket
                .deadline_ns
                .saturating_sub(self.cluster.clock.now().mono_ns)
        });
        self.record_attempt(&Attempt {
            keyspace: ticket.keyspace,
            shard: ticket.shard,
            kind: ticket.kind,
            key: &ticket.key,
            op_id: ticket.op_id,
            started: ticket.started,
            latency,
            time_left: Duration::from_nanos(left_ns),
            outcome: error.map_or(AttemptOutcome::Served, AttemptOutcome::of_error),
        });
    }

    /// Like [`Self::record_response`], for a get that has had no ticket.
    pub(crate) fn record_served_get(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
        (started, latency): (Instant, Duration),
    ) {
        self.successes.record(keyspace, shard);
        self.metrics.record_request(RequestKind::Get, "ok", latency);
        self.record_attempt(&Attempt {
            keyspace,
            shard,
            kind: RequestKind::Get,
            key: &[],
            op_id: None,
            started,
            latency,
            time_left: Duration::ZERO,
            outcome: AttemptOutcome::Served,
        });
    }

    /// Records a request that was rejected before it reached a core thread, in the metrics and in the
    /// last hour's statistics that the web console displays.
    pub(crate) fn record_rejection(
        &self,
        keyspace: KeyspaceId,
        kind: RequestKind,
        reason: &'static str,
    ) {
        self.metrics.record_request(kind, reason, Duration::ZERO);
        self.record_attempt(&Attempt {
            keyspace,
            shard: ShardId(0),
            kind,
            key: &[],
            op_id: None,
            started: Instant::now(),
            latency: Duration::ZERO,
            time_left: Duration::ZERO,
            outcome: AttemptOutcome::Rejected(reason),
        });
    }

    fn record_attempt(&self, attempt: &Attempt<'_>) {
        self.history.record_attempt(attempt);
        if attempt.kind.accesses_data() {
            self.metrics
                .keyspaces
                .record(attempt, || self.cluster.catalog());
        }
    }

    /// Reports to this node's core threads whether the node is healthy, short of disk space,
    /// stopping or damaged.
    pub fn publish_condition(&self) {
        self.cores
            .report_condition(self.cluster.local.id, self.status.condition());
    }

    /// Returns the status of every Raft group that has a replica on this node, or `None` if a core
    /// thread does not respond.
    pub async fn group_statuses(&self, timeout: Duration) -> Option<Vec<GroupStatus>> {
        let mut groups = Vec::new();
        for response in self
            .call_each_core(&Request::Local(LocalRequest::Groups), timeout)
            .await
        {
            let Ok(Response::Groups(part)) = response else {
                return None;
            };
            if groups.is_empty() {
                groups = part;
            } else {
                groups.extend(part);
            }
        }
        Some(groups)
    }

    /// Like [`Self::group_statuses`], for periodic monitors. With many replicas, the result may be up to a
    /// second old.
    pub(crate) async fn recent_group_statuses(
        &self,
        timeout: Duration,
    ) -> Option<Arc<[GroupStatus]>> {
        if let Some(groups) = self.statuses.get(Instant::now()) {
            return Some(groups);
        }
        let groups = Arc::<[GroupStatus]>::from(self.group_statuses(timeout).await?);
        self.statuses.set(Instant::now(), Arc::clone(&groups));
        Some(groups)
    }

    /// Asks every core thread for the state of its replicas, and merges the reports. Returns `None`
    /// if a thread does not respond.
    pub(crate) async fn replica_health(&self, timeout: Duration) -> Option<ReplicaHealth> {
        let responses = self
            .call_each_core(&Request::Local(LocalRequest::ReplicaHealth), timeout)
            .await;
        let reports = responses.into_iter().map(|response| match response {
            Ok(Response::ReplicaHealth(copies)) => Some(*copies),
            Ok(_) | Err(_) => None,
        });
        let reports: Option<Vec<ReplicaHealth>> = reports.collect();
        reports?.into_iter().reduce(ReplicaHealth::merge)
    }

    /// Sends `request` to every core thread, and returns the responses ordered by thread index.
    async fn call_each_core(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Vec<Result<Response, Error>> {
        let replies = ResponseQueue::new();
        let cores = self.cores.count();
        for index in 0..cores {
            let call = CoreCall {
                kind: RequestKind::Admin,
                keyspace: KeyspaceId::CONTROL,
                shard: ShardId(0),
                request: request.clone().into(),
                authorized: Authorized::internal(),
            };
            let slot = index.saturating_as::<u64>();
            let ticket = self.new_ticket(&call, slot, &replies, timeout);
            self.cores.submit_to(
                index,
                vec![CoreSubmission {
                    request: call.request,
                    ticket,
                }],
            );
        }
        order_by_slot(
            self.collect_responses(&replies, cores, timeout).await,
            cores,
        )
    }

    /// Returns the replication lag of the given shards. Shards that do not respond are omitted.
    pub(crate) async fn shard_lag(
        &self,
        shards: Vec<(KeyspaceId, ShardId)>,
        timeout: Duration,
    ) -> Vec<(KeyspaceId, ZoneLag)> {
        let lag_request = |&(keyspace, shard): &(KeyspaceId, ShardId)| CoreCall {
            kind: RequestKind::Admin,
            keyspace,
            shard,
            request: ShardRequest::Lag { keyspace, shard }.into(),
            authorized: Authorized::internal(),
        };
        let responses = self
            .call_all(shards.iter().map(lag_request).collect(), timeout)
            .await;
        let mut lags = Vec::new();
        for ((keyspace, _), response) in shards.into_iter().zip(responses) {
            if let Ok(Response::Lag(zones)) = response {
                lags.extend(zones.into_iter().map(|lag| (keyspace, lag)));
            }
        }
        lags
    }
}

/// The error for a request to which its core thread did not respond in time. The request may or may
/// not have taken effect.
const TIMED_OUT: Error = Error::DeadlineExceeded {
    effect: EffectStatus::Unknown,
};

/// Returns whether the success of a request proves that its shard has a quorum.
fn needs_quorum(ticket: &ResponseTicket) -> bool {
    use RequestKind::{Add, Delete, Fields, Get, Put, Transact};

    matches!(ticket.kind, Put | Delete | Add | Fields | Transact)
        || ticket.kind == Get && ticket.level == ReadLevel::Linearizable
}

fn order_by_slot(done: Vec<CompletedRequest>, count: usize) -> Vec<Result<Response, Error>> {
    let mut by_slot: BTreeMap<u64, Result<Response, Error>> = done
        .into_iter()
        .map(|done| (done.ticket.slot, done.result))
        .collect();
    (0..)
        .take(count)
        .map(|slot| by_slot.remove(&slot).unwrap_or(Err(TIMED_OUT)))
        .collect()
}

/// Converts `duration` to milliseconds, rounded down but at least 1.
pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().saturating_as::<u64>().max(1)
}
