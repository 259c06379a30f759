//! The retry loop of an operation: it chooses a node for each attempt and determines the final
//! error.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::client::Inner;
use crate::error::{Error, ErrorKind};
use crate::failures::Failures;
use crate::ids::OpId;
use crate::link::{Reply, size_of};
use crate::options::millis;
use crate::reason;
use crate::retry::{attempt_time, backoff, wait_after_refusal};
use crate::routes::{Reach, RouteNode, Routes};
use crate::transaction::{Place, place_of_compare, place_of_transact};

/// How long to retry `NO_QUORUM` for a keyspace whose shards span zones.
///
/// The limit is short because the responding node may be partitioned for hours, while a connected
/// majority elects a leader quickly.
const QUORUM_PATIENCE: Duration = Duration::from_secs(1);

/// Maximum size of an operation that the client sends.
///
/// Nodes enforce much lower limits and report which one was exceeded. They accept messages of up to
/// 16 MiB.
const OPERATION_BYTES_MAX: usize = 8 << 20;

/// The state of one operation across its attempts.
pub(crate) struct Execution<'a> {
    inner: &'a Arc<Inner>,
    keyspace: &'a Arc<str>,
    operation: Operation,
    reach: Reach,
    time: Duration,
    deadline: Instant,
    /// Addresses that have failed in the current round over the eligible nodes.
    tried: Vec<String>,
    /// The round-robin offset that selects a node when the leader is unknown.
    spread: usize,
    attempts: u32,
    failures: Failures,
    /// The `CORRUPTION` error that made this read move to another zone.
    damage: Option<Error>,
}

impl<'a> Execution<'a> {
    pub(crate) fn new(
        inner: &'a Arc<Inner>,
        keyspace: &'a Arc<str>,
        operation: Operation,
        reach: Reach,
    ) -> Self {
        Self {
            inner,
            keyspace,
            operation,
            reach,
            time: inner.timeout,
            deadline: Instant::now() + inner.timeout,
            tried: Vec::new(),
            spread: inner.next_turn(),
            attempts: 0,
            failures: Failures::default(),
            damage: None,
        }
    }

    /// Retries until the operation succeeds, fails with a final error, or reaches its deadline.
    pub(crate) async fn run(mut self) -> Result<Reply, Error> {
        check_size(&self.operation)?;
        loop {
            let error = match self.attempt().await {
                Ok(reply) => {
                    self.inner.budget.succeeded();
                    return Ok(reply);
                }
                Err(error) => error,
            };
            self.failures.record(&error);
            if self.redirected(&error) || self.leaves_damaged_zone(&error) {
                continue;
            }
            match self.wait_before_retry(&error) {
                Some(wait) if wait.is_zero() => {}
                Some(wait) => tokio::time::sleep(wait).await,
                None => return Err(self.finish(error)),
            }
        }
    }

    async fn attempt(&mut self) -> Result<Reply, Error> {
        let routes = self.inner.routes();
        let shard = match place_of(&self.operation) {
            Some(Place::Key(key)) => routes.shard(self.keyspace, key),
            Some(Place::Shard(shard)) => Some(shard),
            None => None,
        };
        let node = self.choose(&routes, shard)?;
        self.attempts += 1;
        let until = Instant::now() + attempt_time(self.time_left());
        let sent = async {
            self.ensure_op_id(node, until).await?;
            node.link
                .call(self.keyspace, self.message(until), until)
                .await
        };
        let result = match sent.await {
            Ok(reply) => without_errors(reply),
            Err(error) => {
                node.link.shun();
                self.inner.refresh_soon();
                Err(error)
            }
        };
        if let Err(error) = &result {
            self.tried.push(node.addr.clone());
            if error.reason() == reason::NOT_ADMITTED {
                // The node may have been removed from the cluster, and its zone rebuilt with other
                // nodes.
                self.inner.refresh_soon();
            }
        }
        let effectless = is_read(&self.operation);
        match result {
            Ok(reply) => {
                self.learn(&routes, shard, &reply);
                Ok(reply)
            }
            Err(error) if effectless => Err(error.without_effect()),
            Err(error) => Err(error),
        }
    }

    /// Chooses the node for the next attempt, round-robin within the client's zone.
    ///
    /// Nodes of other zones are used only if all local nodes are unreachable, or half of the
    /// timeout has elapsed.
    fn choose<'r>(
        &mut self,
        routes: &'r Routes,
        shard: Option<u32>,
    ) -> Result<&'r RouteNode, Error> {
        let nobody = || Error::no_node_in(&routes.home);
        if self.attempts == 0 {
            let first = routes.first(self.keyspace, shard, &self.reach, self.spread);
            return first.ok_or_else(nobody);
        }
        let mut order = routes.order(self.keyspace, shard, &self.reach, self.spread);
        let at_home = |node: &&RouteNode| node.zone == routes.home;
        let home_reachable = order
            .iter()
            .any(|node| at_home(node) && !node.link.is_shunned());
        if self.reach == Reach::Anywhere && home_reachable && self.time_left() > self.time / 2 {
            order.retain(at_home);
        }
        let fit = |node: &&&RouteNode| !node.link.is_shunned();
        let untried = order
            .iter()
            .filter(fit)
            .find(|node| !self.tried.contains(&node.addr));
        if untried.is_none() {
            self.tried.clear();
        }
        let choice = untried.or(order.iter().find(fit)).or(order.first());
        choice.copied().ok_or_else(nobody)
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Assigns an op id to a write that has none, with a timestamp from the first node that is
    /// reached.
    async fn ensure_op_id(&mut self, node: &RouteNode, until: Instant) -> Result<(), Error> {
        if let Some(op_id) = op_id_of(&mut self.operation)
            && op_id.is_none()
        {
            let stamp_ms = node.link.stamp_ms(until).await?;
            *op_id = Some(OpId::fresh(stamp_ms).to_wire());
        }
        Ok(())
    }

    fn message(&self, until: Instant) -> wire::Operation {
        let left = until.saturating_duration_since(Instant::now());
        wire::Operation {
            id: 0,
            deadline_ms: u32::try_from(millis(left)).unwrap_or(u32::MAX).max(1),
            forward: self.inner.forward,
            operation: Some(self.operation.clone()),
        }
    }

    /// Records the node that served a write or a linearizable read as the leader of the shard.
    fn learn(&self, routes: &Routes, shard: Option<u32>, reply: &Reply) {
        let served_by = match &reply.outcome {
            Outcome::Get(get) if get.level.is_none_or(is_linearizable) => &get.served_by,
            Outcome::Write(write) => &write.served_by,
            Outcome::Transact(transact) => &transact.served_by,
            Outcome::Get(_) | Outcome::Scan(_) | Outcome::Validate(_) | Outcome::Error(_) => return,
        };
        let node = served_by.as_ref().unwrap_or(&reply.via);
        routes.learn(self.keyspace, shard, &node.node);
    }

    /// Redirects a session read to the zone named in a `STALE` error, if the read allows redirects.
    /// Returns whether the read was redirected.
    fn redirected(&mut self, error: &Error) -> bool {
        let redirects = behind_of(&self.operation) == Some(wire::OnBehind::Redirect.into());
        let Some(zone) = error.metadata().get("zone").filter(|_| redirects) else {
            return false;
        };
        let elsewhere = Reach::Zone(zone.clone());
        let may = self.reach == Reach::Anywhere && error.reason() == reason::STALE;
        if may {
            // A read is redirected only once. From then on, only the nodes of that zone are tried.
            self.reach = elsewhere;
        }
        may
    }

    /// Moves a read to another zone if no replica in the client's zone has an intact copy. Returns
    /// whether the read was moved, which happens at most once.
    fn leaves_damaged_zone(&mut self, error: &Error) -> bool {
        let may_leave = self.reach == Reach::Anywhere && is_read(&self.operation);
        if !may_leave || error.reason() != reason::CORRUPTION {
            return false;
        }
        let routes = self.inner.routes();
        let mut nodes = routes
            .order(self.keyspace, None, &self.reach, 0)
            .into_iter();
        let Some(other) = nodes.find(|node| node.zone != routes.home && !node.link.is_shunned())
        else {
            return false;
        };
        self.reach = Reach::Zone(other.zone.clone());
        self.damage = Some(error.clone());
        true
    }

    /// Returns the delay before the next attempt, or `None` if the operation must not be retried.
    ///
    /// There is no fixed limit on the number of attempts, because a mode change or a leader
    /// election ends after some time.
    fn wait_before_retry(&self, error: &Error) -> Option<Duration> {
        if is_final(&self.operation, error) {
            return None;
        }
        if !self.failures.should_resend(error) {
            return None;
        }
        let waited = self.time.saturating_sub(self.time_left());
        if error.reason() == reason::NO_QUORUM
            && waited >= QUORUM_PATIENCE
            && self.inner.routes().spans_zones(self.keyspace)
        {
            return None;
        }
        if !self.inner.budget.try_retry() {
            return None;
        }
        let wait = match error.retry_after() {
            Some(asked_for) => wait_after_refusal(asked_for, waited),
            None if error.reason() == reason::UNREACHABLE && self.reaches_another() => {
                Duration::ZERO
            }
            None => backoff(self.attempts, rand::random()),
        };
        (wait < self.time_left()).then_some(wait)
    }

    /// Returns whether an eligible node remains that has not failed recently.
    fn reaches_another(&self) -> bool {
        let routes = self.inner.routes();
        let order = routes.order(self.keyspace, None, &self.reach, 0);
        order.iter().any(|node| !node.link.is_shunned())
    }

    /// Returns the error that ends the operation.
    fn finish(mut self, error: Error) -> Error {
        let op_id = op_id_of(&mut self.operation)
            .and_then(|op_id| op_id.as_ref())
            .and_then(OpId::from_wire);
        let error = self.damage.unwrap_or_else(|| self.failures.finish(error));
        error.with_op_id(op_id)
    }
}

/// Rejects an operation that may exceed a node's message size limit. Sending it would close the
/// stream and fail other operations.
fn check_size(operation: &Operation) -> Result<(), Error> {
    let bytes = size_of(operation);
    if bytes <= OPERATION_BYTES_MAX {
        return Ok(());
    }
    let reason = match operation {
        Operation::Put(_) | Operation::ChangeFields(_) => reason::VALUE_TOO_LARGE,
        Operation::Transact(_) | Operation::Validate(_) => reason::TRANSACTION_TOO_LARGE,
        Operation::Get(_)
        | Operation::Delete(_)
        | Operation::Add(_)
        | Operation::Expire(_)
        | Operation::Scan(_) => reason::KEY_TOO_LARGE,
    };
    let message = format!(
        "request of {bytes} bytes exceeds the client's limit of {OPERATION_BYTES_MAX} bytes and was not sent"
    );
    Err(Error::new(ErrorKind::InvalidArgument, reason, message))
}

/// Returns the [`wire::OnBehind`] value of a read at the session level, or `None` for any other
/// operation.
fn behind_of(operation: &Operation) -> Option<i32> {
    let level = match operation {
        Operation::Get(get) => get.level.as_ref(),
        Operation::Scan(scan) => scan.level.as_ref(),
        Operation::Put(_)
        | Operation::Delete(_)
        | Operation::Add(_)
        | Operation::Expire(_)
        | Operation::ChangeFields(_)
        | Operation::Transact(_)
        | Operation::Validate(_) => None,
    };
    let session = level.filter(|level| level.kind == i32::from(wire::read_level::Kind::Session));
    session.map(|level| level.on_behind)
}

/// Returns whether a transient error must be returned without a retry, because the node has already
/// waited or the caller chose not to wait.
fn is_final(operation: &Operation, error: &Error) -> bool {
    match error.reason() {
        reason::RATE_LIMITED | reason::ZONES_SHORT => true,
        reason::STALE => behind_of(operation) != Some(wire::OnBehind::Wait.into()),
        _ => false,
    }
}

fn without_errors(reply: Reply) -> Result<Reply, Error> {
    let via = reply.via;
    match reply.outcome {
        Outcome::Error(error) => Err(Error::from(error)),
        outcome @ (Outcome::Get(_)
        | Outcome::Write(_)
        | Outcome::Scan(_)
        | Outcome::Transact(_)
        | Outcome::Validate(_)) => Ok(Reply { outcome, via }),
    }
}

fn is_linearizable(level: wire::ReadLevel) -> bool {
    level.kind == i32::from(wire::read_level::Kind::Linearizable)
}

fn is_read(operation: &Operation) -> bool {
    match operation {
        Operation::Get(_) | Operation::Scan(_) | Operation::Validate(_) => true,
        Operation::Put(_)
        | Operation::Delete(_)
        | Operation::Add(_)
        | Operation::Expire(_)
        | Operation::ChangeFields(_)
        | Operation::Transact(_) => false,
    }
}

/// Returns the key or shard by which an operation is routed. Scans and reads from a view can go to
/// any node.
fn place_of(operation: &Operation) -> Option<Place<'_>> {
    match operation {
        Operation::Get(get) => get.view.is_empty().then_some(Place::Key(&get.key)),
        Operation::Put(put) => Some(Place::Key(&put.key)),
        Operation::Delete(delete) => Some(Place::Key(&delete.key)),
        Operation::Add(add) => Some(Place::Key(&add.key)),
        Operation::Expire(expire) => Some(Place::Key(&expire.key)),
        Operation::ChangeFields(change) => Some(Place::Key(&change.key)),
        Operation::Transact(transact) => place_of_transact(transact),
        Operation::Validate(validate) => place_of_compare(&validate.compare),
        Operation::Scan(_) => None,
    }
}

/// Returns the op id field of a write, or `None` for a read.
fn op_id_of(operation: &mut Operation) -> Option<&mut Option<wire::OpId>> {
    match operation {
        Operation::Put(put) => Some(&mut put.op_id),
        Operation::Delete(delete) => Some(&mut delete.op_id),
        Operation::Add(add) => Some(&mut add.op_id),
        Operation::Expire(expire) => Some(&mut expire.op_id),
        Operation::ChangeFields(change) => Some(&mut change.op_id),
        Operation::Transact(transact) => Some(&mut transact.op_id),
        Operation::Get(_) | Operation::Scan(_) | Operation::Validate(_) => None,
    }
}

/// Returns whether an operation may fail over to another zone.
///
/// This holds for plain reads, the first page of a scan, and unconditional writes without a lease
/// (a lease is valid only in its zone). The conditional writes of an update may fail over too; the
/// `update` module explains why.
pub(crate) fn may_leave_zone(operation: &Operation) -> bool {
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
        Operation::Scan(scan) => {
            scan.page_token.is_empty() && !scan.stamped && scan.view.is_empty()
        }
        // Another zone would count an add a second time. A TTL change or a field change depends on
        // the data that the zone stores.
        Operation::Add(_)
        | Operation::Expire(_)
        | Operation::ChangeFields(_)
        | Operation::Transact(_)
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
    fn only_reads_and_writes_without_a_condition_leave_their_zone() {
        assert!(may_leave_zone(&Operation::Get(wire::Get::default())));
        assert!(may_leave_zone(&put(wire::Intent::Blind)));
        assert!(!may_leave_zone(&Operation::Add(wire::Add::default())));
        assert!(!may_leave_zone(&put(wire::Intent::IfAbsent)));
        assert!(!may_leave_zone(&put(wire::Intent::IfContext)));
        assert!(!may_leave_zone(&Operation::Put(wire::Put {
            intent: 77,
            ..wire::Put::default()
        })));
        assert!(!may_leave_zone(&Operation::Put(wire::Put {
            lease: Some(wire::LeaseRef::default()),
            ..wire::Put::default()
        })));
    }

    #[test]
    fn a_replica_that_is_behind_is_waited_for_only_by_a_session_that_waits() {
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
        assert!(!is_final(&get(Kind::Session, wire::OnBehind::Wait), &stale));
        assert!(is_final(&get(Kind::Session, wire::OnBehind::Fail), &stale));
        assert!(is_final(&get(Kind::Bounded, wire::OnBehind::Wait), &stale));
    }

    #[test]
    fn a_scan_goes_on_where_it_began() {
        let mut scan = wire::Scan::default();
        assert!(may_leave_zone(&Operation::Scan(scan.clone())));
        scan.page_token = Bytes::from_static(b"token");
        assert!(!may_leave_zone(&Operation::Scan(scan)));
    }
}
