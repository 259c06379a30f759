//! The retry loop of an operation: it chooses a node for each attempt and determines the final
//! error.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_proto::kv::v1 as wire;
use meridian_proto::retry::MAJORITY_REACHABLE;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::calls::client::SharedClientState;
use crate::connection::link::OperationReply;
use crate::reason;
use crate::retries::failed_attempts::FailedAttempts;
use crate::retries::rate_limit_wait::{RATE_LIMIT_WAIT_MAX, RateLimitWait, await_turn};
use crate::retries::retry::{attempt_timeout, backoff, delay_after_rejection};
use crate::routing::routes::{RouteNode, RoutingScope, RoutingTable};
use crate::routing::shard_routing::target_shard;
use crate::routing::sync_failover::SyncFailover;
use crate::values::error::{Effect, Error, ErrorKind};
use crate::values::options::millis;
use crate::values::tokens_and_op_ids::OpId;

/// How long to retry `NO_QUORUM` for a keyspace whose shards span zones, unless the responding node
/// reaches a majority of those zones.
///
/// The limit is short because such a node may be partitioned for hours. A node that does reach a
/// majority is only waiting for an election, so the operation is then retried until its deadline.
const NO_QUORUM_RETRY_TIME: Duration = Duration::from_secs(1);

/// Maximum size of an operation that the client sends.
///
/// Nodes enforce much lower limits and report which one was exceeded. They accept messages of up to
/// 16 MiB.
const OPERATION_BYTES_MAX: usize = 8 << 20;

/// The state of one operation across its attempts.
pub(crate) struct RetryLoop<'a> {
    inner: &'a Arc<SharedClientState>,
    keyspace: &'a Arc<str>,
    operation: Operation,
    scope: RoutingScope,
    timeout: Duration,
    deadline: Instant,
    /// The addresses of the nodes at which this operation has failed. The list is cleared when no
    /// untried healthy node remains, so that all are tried again.
    tried: Vec<String>,
    /// The round-robin offset that selects a node when the leader is unknown.
    rotation: usize,
    attempts: u32,
    failures: FailedAttempts,
    /// Whether the caller has supplied the op id, with which it may have sent the operation before.
    may_be_retry: bool,
    /// The `CORRUPTION` error from the client's zone, if the read is being retried in another zone
    /// because of it. It is reported if the retry fails too.
    corruption_error: Option<Error>,
    /// Whether the last attempt has gone to a zone that no longer serves the keyspace.
    has_moved: bool,
}

impl<'a> RetryLoop<'a> {
    pub(crate) fn new(
        inner: &'a Arc<SharedClientState>,
        keyspace: &'a Arc<str>,
        mut operation: Operation,
        scope: RoutingScope,
    ) -> Self {
        Self {
            may_be_retry: operation.op_id_mut().is_some_and(|op_id| op_id.is_some()),
            inner,
            keyspace,
            operation,
            scope,
            timeout: inner.timeout,
            deadline: Instant::now() + inner.timeout,
            tried: Vec::new(),
            rotation: inner.next_rotation(),
            attempts: 0,
            failures: FailedAttempts::default(),
            corruption_error: None,
            has_moved: false,
        }
    }

    /// Retries until the operation succeeds, fails with a final error, or reaches its deadline.
    /// With `turn`, it also waits for the user's rate limit.
    pub(crate) async fn run(
        mut self,
        turn: Option<&RateLimitWait>,
    ) -> Result<OperationReply, Error> {
        check_size(&self.operation)?;
        let started = self
            .deadline
            .checked_sub(self.timeout)
            .unwrap_or(self.deadline);
        loop {
            let error = match self.attempt().await {
                Ok(reply) => {
                    self.inner.budget.record_success();
                    return Ok(reply);
                }
                Err(error) => error,
            };
            if let Some(turn) = turn
                && Box::pin(self.await_turn(turn, &error, started)).await
            {
                continue;
            }

            if std::mem::take(&mut self.has_moved) && !self.time_left().is_zero() {
                continue;
            }
            self.failures.record(&error);
            if self.try_redirect(&error) || self.try_leave_corrupt_zone(&error) {
                continue;
            }
            match self.retry_delay(&error) {
                Some(wait) if wait.is_zero() => {}
                Some(wait) => tokio::time::sleep(wait).await,
                None => return Err(self.finish(error)),
            }
        }
    }

    /// Waits for the user's rate limit, if that has caused `error`. Returns whether the operation starts again, on its first
    /// choice of node.
    async fn await_turn(&mut self, turn: &RateLimitWait, error: &Error, started: Instant) -> bool {
        let wait_max = match turn {
            RateLimitWait::Uncounted(_) => RATE_LIMIT_WAIT_MAX,
            RateLimitWait::Counted(Some(until)) => self
                .inner
                .rate_limit_wait_max()
                .min(until.saturating_duration_since(started)),
            RateLimitWait::Counted(None) => self.timeout,
        };
        if !await_turn(error, started, wait_max).await {
            return false;
        }

        (self.attempts, self.tried) = (0, Vec::new());
        if !self.inner.is_timeout_explicit {
            let deadline = Instant::now() + self.timeout;
            let waited = deadline - std::mem::replace(&mut self.deadline, deadline);
            if let RateLimitWait::Uncounted(total_ms) = turn {
                total_ms.fetch_add(millis(waited), Ordering::Relaxed);
            }
        }
        true
    }

    async fn attempt(&mut self) -> Result<OperationReply, Error> {
        let routes = self.inner.routes();
        let shard = routes.shard_of_operation(self.keyspace, &self.operation);
        let is_transaction = matches!(self.operation, Operation::Transact(_));
        let anchor = is_transaction
            .then(|| routes.anchor(self.keyspace, target_shard(&self.operation)?))
            .flatten();
        self.inner.check_route(&routes, self.keyspace)?;
        let mut node = self.choose_node(&routes, shard)?;
        let may_diverge = self.may_write_in_several_zones(&routes);
        if may_diverge {
            if self.keep_with_earlier_write(&routes, node) {
                node = self.choose_node(&routes, shard)?;
            }
            self.inner
                .own_writes
                .attach(self.keyspace, &node.zone, &mut self.operation);
        }
        self.attempts += 1;
        let started = Instant::now();
        let until = started + attempt_timeout(self.time_left());
        let failover = SyncFailover::at(node, &routes, self.keyspace, &self.scope);
        let sync_only: Option<Arc<str>> = failover.map(|failover| failover.keyspace.into());

        let send = async {
            self.ensure_op_id(node, anchor, until).await?;
            let keyspace = sync_only.as_ref().unwrap_or(self.keyspace);
            node.link
                .call(keyspace, self.build_message(until), until)
                .await
        };
        let mut result = match send.await {
            Ok(reply) => {
                node.link.record_latency(started.elapsed());
                reply_to_result(reply)
            }
            Err(error) => {
                node.link
                    .record_failure(&error, waits_for_other_zones(&self.operation));
                self.inner.refresh_soon();
                Err(error)
            }
        };
        if sync_only.is_some() && result.as_ref().is_err_and(SyncFailover::is_refusal) {
            self.scope = RoutingScope::Local;
            self.inner.refresh_soon();
            result = result.map_err(|error| SyncFailover::explain(error, node));
        }

        if let Err(error) = &result {
            Box::pin(self.record_failure(&routes, node, error)).await;
        }
        match result {
            Ok(reply) => {
                self.record_leader(&routes, shard, &reply);
                if may_diverge {
                    self.inner.own_writes.record(
                        self.keyspace,
                        &self.operation,
                        &reply.outcome,
                        &reply.via,
                    );
                }
                Ok(reply)
            }
            Err(error) if !self.operation.is_write() => Err(error.without_effect()),
            Err(error) => {
                self.pin_uncertain_write(&error, node, &routes);
                Err(error)
            }
        }
    }

    async fn record_failure(&mut self, routes: &RoutingTable, node: &RouteNode, error: &Error) {
        self.tried.push(node.addr.clone());
        let is_local = node.zone == routes.zone_for(self.keyspace);
        self.has_moved = is_local && self.inner.has_moved(self.keyspace, &node.zone, error).await;
        if error.reason() == reason::NOT_ADMITTED {
            // The node may have been removed from the cluster, and its zone rebuilt with other nodes.
            self.inner.refresh_soon();
        }
    }

    /// Returns whether this is a write, and the client's next one may go to a zone that has not received it.
    fn may_write_in_several_zones(&self, routes: &RoutingTable) -> bool {
        !self.inner.stay_in_zone
            && self.operation.is_write()
            && routes.has_concurrent_zones(self.keyspace)
    }

    /// Stops a write from failing over to `node` if it could not replace the client's earlier write there. Returns
    /// whether it has.
    fn keep_with_earlier_write(&mut self, routes: &RoutingTable, node: &RouteNode) -> bool {
        let zone = routes.zone_for(self.keyspace);
        let must_stay = node.zone != zone
            && self.scope == RoutingScope::AnyZone
            && self
                .inner
                .own_writes
                .must_stay_in(self.keyspace, zone, &mut self.operation);
        if must_stay {
            self.scope = RoutingScope::AnyZoneIfSync;
        }
        must_stay
    }

    /// Keeps a proxied write in the zone that may have applied it. A fault of the load balancer makes all nodes of a
    /// healthy zone fail at once, and another zone would apply the write again.
    fn pin_uncertain_write(&mut self, error: &Error, node: &RouteNode, routes: &RoutingTable) {
        if self.scope == RoutingScope::AnyZone
            && error.effect() != Effect::None
            && self.inner.is_proxied()
        {
            self.scope = if node.zone == routes.zone_for(self.keyspace) {
                RoutingScope::AnyZoneIfSync
            } else {
                RoutingScope::Zone(node.zone.clone())
            };
        }
    }

    /// Chooses the node for the next attempt, round-robin within the client's zone.
    ///
    /// Nodes of other zones are used only if all local nodes are unreachable, or half of the
    /// timeout has elapsed.
    fn choose_node<'r>(
        &mut self,
        routes: &'r RoutingTable,
        shard: Option<u32>,
    ) -> Result<&'r RouteNode, Error> {
        let no_node_error = || Error::no_node_in(routes.zone_for(self.keyspace));
        if self.attempts == 0 {
            let first = routes.first_candidate(self.keyspace, shard, &self.scope, self.rotation);
            return first.ok_or_else(no_node_error);
        }
        let mut order = routes.candidates(self.keyspace, shard, &self.scope, self.rotation);
        let is_local = |node: &&RouteNode| node.zone == routes.zone_for(self.keyspace);
        let is_local_reachable = order
            .iter()
            .any(|node| is_local(node) && !node.link.is_suspect());
        if matches!(
            self.scope,
            RoutingScope::AnyZone | RoutingScope::AnyZoneIfSync
        ) && is_local_reachable
            && self.time_left() > self.timeout / 2
        {
            order.retain(is_local);
        }
        let is_healthy = |node: &&&RouteNode| !node.link.is_suspect();
        let untried = order
            .iter()
            .filter(is_healthy)
            .find(|node| !self.tried.contains(&node.addr));
        if untried.is_none() {
            self.tried.clear();
        }
        let choice = untried.or(order.iter().find(is_healthy)).or(order.first());
        choice.copied().ok_or_else(no_node_error)
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Assigns an op id to a write that has none. The id contains a timestamp, which is obtained
    /// from `node`. That of a transaction names its `anchor`, which is given with the number of shards.
    async fn ensure_op_id(
        &mut self,
        node: &RouteNode,
        anchor: Option<(u32, u32)>,
        until: Instant,
    ) -> Result<(), Error> {
        if let Some(op_id) = self.operation.op_id_mut()
            && op_id.is_none()
        {
            let stamp_ms = node.link.stamp_ms(until).await?;
            let fresh = OpId::fresh(stamp_ms);
            *op_id = Some(
                anchor
                    .map_or(fresh, |(shard, shards)| fresh.for_shard(shard, shards))
                    .to_wire(),
            );
        }
        Ok(())
    }

    fn build_message(&self, until: Instant) -> wire::Operation {
        let remaining = until.saturating_duration_since(Instant::now());
        wire::Operation {
            id: 0,
            deadline_ms: millis(remaining).saturating_as::<u32>().max(1),
            forward: self.inner.forward,
            operation: Some(self.operation.clone()),
        }
    }

    /// Records the node that served a write or a linearizable read as the leader of the shard.
    fn record_leader(&self, routes: &RoutingTable, shard: Option<u32>, reply: &OperationReply) {
        let served_by = match &reply.outcome {
            Outcome::Get(get) if get.level.is_none_or(is_linearizable) => &get.served_by,
            Outcome::Write(write) => &write.served_by,
            Outcome::Transact(transact) => &transact.served_by,
            Outcome::Get(_) | Outcome::Scan(_) | Outcome::Validate(_) | Outcome::Error(_) => return,
        };
        let node = served_by.as_ref().unwrap_or(&reply.via);
        if routes.record_leader(self.keyspace, shard, &node.node) {
            self.inner.refresh_after_wrong_hint();
        }
    }

    /// Redirects a read at the session consistency level to the more up-to-date zone that a `STALE`
    /// error names, if the read allows redirects. Returns whether the read was redirected.
    fn try_redirect(&mut self, error: &Error) -> bool {
        let allows_redirect =
            on_behind_policy(&self.operation) == Some(wire::OnBehind::Redirect.into());
        let Some(zone) = error.metadata().get("zone").filter(|_| allows_redirect) else {
            return false;
        };
        let target_scope = RoutingScope::Zone(zone.clone());
        let should_redirect =
            self.scope == RoutingScope::AnyZone && error.reason() == reason::STALE;
        if should_redirect {
            // A read is redirected only once. From then on, only the nodes of that zone are tried.
            self.scope = target_scope;
        }
        should_redirect
    }

    /// Moves a read to another zone if no replica in the client's zone has an intact copy. Returns
    /// whether the read was moved, which happens at most once.
    fn try_leave_corrupt_zone(&mut self, error: &Error) -> bool {
        let can_leave = self.scope == RoutingScope::AnyZone && !self.operation.is_write();
        if !can_leave || error.reason() != reason::CORRUPTION {
            return false;
        }
        let routes = self.inner.routes();
        let mut nodes = routes
            .candidates(self.keyspace, None, &self.scope, 0)
            .into_iter();
        let Some(other) = nodes
            .find(|node| node.zone != routes.zone_for(self.keyspace) && !node.link.is_suspect())
        else {
            return false;
        };
        self.scope = RoutingScope::Zone(other.zone.clone());
        self.corruption_error = Some(error.clone());
        true
    }

    /// Returns the delay before the next attempt, or `None` if the operation must not be retried.
    ///
    /// There is no fixed limit on the number of attempts, because temporary conditions such as a
    /// leader election or a change of replication mode end after some time, not after some number
    /// of attempts.
    fn retry_delay(&self, error: &Error) -> Option<Duration> {
        if must_not_retry(&self.operation, error) {
            return None;
        }
        if !self.failures.should_resend(error) {
            return None;
        }
        let waited = self.timeout.saturating_sub(self.time_left());
        if is_lasting_quorum_loss(error, waited) && self.inner.routes().spans_zones(self.keyspace) {
            return None;
        }
        if !self.inner.budget.try_retry() {
            return None;
        }
        let wait = match error.retry_after() {
            Some(retry_after) => delay_after_rejection(retry_after, waited),
            None if error.reason() == reason::UNREACHABLE && self.has_healthy_node() => {
                Duration::ZERO
            }
            None => backoff(self.attempts, rand::random()),
        };
        (wait < self.time_left()).then_some(wait)
    }

    /// Returns whether the operation can be sent to some node that has not failed recently.
    fn has_healthy_node(&self) -> bool {
        let routes = self.inner.routes();
        let order = routes.candidates(self.keyspace, None, &self.scope, 0);
        order.iter().any(|node| !node.link.is_suspect())
    }

    /// Returns the error to report to the caller after the last attempt has failed with `error`.
    /// For a write, it includes the op id.
    fn finish(mut self, error: Error) -> Error {
        let op_id = self
            .operation
            .op_id_mut()
            .and_then(|op_id| op_id.as_ref())
            .and_then(OpId::from_wire);
        let error = self
            .corruption_error
            .unwrap_or_else(|| self.failures.finish(error));
        let error = if self.may_be_retry {
            error.for_possible_retry()
        } else {
            error
        };
        let error = error.with_op_id(op_id);

        // A load balancer may have chosen the zone, and a retry must go to the same one.
        if op_id.is_none() || !self.inner.is_proxied() {
            return error;
        }
        let zone = if let RoutingScope::Zone(zone) = self.scope {
            zone
        } else {
            self.inner.routes().zone_for(self.keyspace).to_owned()
        };
        error.with_metadata("sent_to_zone", zone)
    }
}

/// Returns whether `error` indicates a loss of quorum that an election will not end, for an
/// operation that has been retried for `waited`.
fn is_lasting_quorum_loss(error: &Error, waited: Duration) -> bool {
    error.reason() == reason::NO_QUORUM
        && waited >= NO_QUORUM_RETRY_TIME
        && !error.metadata().contains_key(MAJORITY_REACHABLE)
}

/// Rejects an operation that may exceed a node's message size limit. Sending it would close the
/// stream and fail other operations.
fn check_size(operation: &Operation) -> Result<(), Error> {
    let bytes = operation.payload_bytes();
    if bytes <= OPERATION_BYTES_MAX {
        return Ok(());
    }
    let has_value = matches!(
        operation,
        Operation::Put(_)
            | Operation::ChangeFields(_)
            | Operation::ChangeMembers(_)
            | Operation::BoundedWrite(_)
    );
    let reason = if has_value {
        reason::VALUE_TOO_LARGE
    } else if matches!(operation, Operation::Transact(_) | Operation::Validate(_)) {
        reason::TRANSACTION_TOO_LARGE
    } else {
        reason::KEY_TOO_LARGE
    };
    let message = format!(
        "request of {bytes} bytes exceeds the client's limit of {OPERATION_BYTES_MAX} bytes and was not sent"
    );
    Err(Error::new(ErrorKind::InvalidArgument, reason, message))
}

/// Returns whether a node may hold the operation until its deadline, while it waits for other zones.
fn waits_for_other_zones(operation: &Operation) -> bool {
    matches!(operation, Operation::ReservingGet(_))
        || on_behind_policy(operation) == Some(wire::OnBehind::Wait.into())
        || operation
            .write_level()
            .is_some_and(|level| level.kind() != wire::write_level::Kind::Zone)
}

/// Returns what a read at the session consistency level does if the replica lags behind the session
/// (a [`wire::OnBehind`] value), or `None` for any other operation.
fn on_behind_policy(operation: &Operation) -> Option<i32> {
    let session = operation
        .read_level()
        .filter(|level| level.kind == i32::from(wire::read_level::Kind::Session));
    session.map(|level| level.on_behind)
}

/// Returns whether an otherwise retryable error must be returned to the caller at once. That is the
/// case if the node has already waited for the condition to clear, or if the read's options say not
/// to wait for a stale replica.
fn must_not_retry(operation: &Operation, error: &Error) -> bool {
    match error.reason() {
        reason::RATE_LIMITED | reason::ZONES_SHORT => true,
        reason::STALE => on_behind_policy(operation) != Some(wire::OnBehind::Wait.into()),
        _ => false,
    }
}

fn reply_to_result(reply: OperationReply) -> Result<OperationReply, Error> {
    let via = reply.via;
    match reply.outcome {
        Outcome::Error(error) => Err(Error::from(error)),
        outcome @ (Outcome::Get(_)
        | Outcome::Write(_)
        | Outcome::Scan(_)
        | Outcome::Transact(_)
        | Outcome::Validate(_)) => Ok(OperationReply { outcome, via }),
    }
}

fn is_linearizable(level: wire::ReadLevel) -> bool {
    level.kind == i32::from(wire::read_level::Kind::Linearizable)
}

/// Returns whether an operation may fail over to another zone in a keyspace of any mode.
///
/// This holds for plain reads, the first page of a scan, and unconditional writes without a lease
/// (a lease is valid only in its zone). The conditional writes of an update may fail over too; the
/// `update` module explains why.
pub(crate) fn can_fail_over(operation: &Operation) -> bool {
    // An intent that this client does not recognize is treated as conditional.
    let unconditional = |intent| match wire::Intent::try_from(intent) {
        Ok(wire::Intent::Blind | wire::Intent::Context | wire::Intent::Overwrite) => true,
        Ok(wire::Intent::IfAbsent | wire::Intent::IfContext | wire::Intent::IfValue) | Err(_) => {
            false
        }
    };
    match operation {
        Operation::Get(get) => !get.stamped && get.view.is_empty(),
        Operation::Put(put) => put.lease.is_none() && unconditional(put.intent),
        Operation::Delete(delete) => unconditional(delete.intent),
        Operation::ReservingGet(get) => !get.stamped,
        Operation::Scan(scan) | Operation::DescendingScan(scan) => {
            scan.page_token.is_empty() && !scan.stamped && scan.view.is_empty()
        }
        Operation::Query(query) => query.page_token.is_empty() && query.view.is_empty(),
        // Another zone would count an add a second time. A TTL change or a field change depends on
        // the data that the zone stores.
        Operation::Add(_)
        | Operation::Expire(_)
        | Operation::ChangeFields(_)
        | Operation::ChangeMembers(_)
        | Operation::Transact(_)
        | Operation::BoundedWrite(_)
        | Operation::Validate(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn put(intent: wire::Intent) -> Operation {
        Operation::Put(wire::Put {
            intent: intent.into(),
            ..wire::Put::default()
        })
    }

    #[test]
    fn only_reads_and_unconditional_writes_fail_over() {
        assert!(can_fail_over(&Operation::Get(wire::Get::default())));
        assert!(can_fail_over(&put(wire::Intent::Blind)));
        assert!(!can_fail_over(&Operation::Add(wire::Add::default())));
        assert!(!can_fail_over(&put(wire::Intent::IfAbsent)));
        assert!(!can_fail_over(&put(wire::Intent::IfContext)));
        assert!(!can_fail_over(&Operation::Put(wire::Put {
            intent: 77,
            ..wire::Put::default()
        })));
        assert!(!can_fail_over(&Operation::Put(wire::Put {
            lease: Some(wire::LeaseRef::default()),
            ..wire::Put::default()
        })));
    }

    #[test]
    fn stale_error_is_retried_only_for_session_reads_that_wait() {
        let stale = Error::from(wire::Error {
            reason: "STALE".to_owned(),
            ..wire::Error::default()
        });
        let get = |kind: wire::read_level::Kind, on_behind: wire::OnBehind| {
            Operation::Get(wire::Get {
                level: Some(wire::ReadLevel {
                    kind: kind.into(),
                    on_behind: on_behind.into(),
                    ..wire::ReadLevel::default()
                }),
                ..wire::Get::default()
            })
        };
        use wire::read_level::Kind;
        assert!(!must_not_retry(
            &get(Kind::Session, wire::OnBehind::Wait),
            &stale
        ));
        assert!(must_not_retry(
            &get(Kind::Session, wire::OnBehind::Fail),
            &stale
        ));
        assert!(must_not_retry(
            &get(Kind::Bounded, wire::OnBehind::Wait),
            &stale
        ));
    }

    #[test]
    fn only_first_page_of_a_scan_fails_over() {
        let mut scan = wire::Scan::default();
        assert!(can_fail_over(&Operation::Scan(scan.clone())));
        scan.page_token = Bytes::from_static(b"token");
        assert!(!can_fail_over(&Operation::Scan(scan)));
    }

    #[test]
    fn no_quorum_is_retried_for_longer_only_if_the_node_reaches_a_majority() {
        let error = |keys: &[&str]| {
            Error::from(wire::Error {
                reason: reason::NO_QUORUM.to_owned(),
                metadata: keys
                    .iter()
                    .map(|key| ((*key).to_owned(), "true".to_owned()))
                    .collect(),
                ..wire::Error::default()
            })
        };
        assert!(!is_lasting_quorum_loss(
            &error(&[]),
            NO_QUORUM_RETRY_TIME / 2
        ));
        assert!(is_lasting_quorum_loss(&error(&[]), NO_QUORUM_RETRY_TIME));
        assert!(!is_lasting_quorum_loss(
            &error(&[MAJORITY_REACHABLE]),
            NO_QUORUM_RETRY_TIME * 4
        ));
    }
}
