//! Sends the operations of Redis clients to the `KvService` that also serves gRPC, so that the same
//! validation, permissions, limits and metrics apply.
//!
//! This module retries an operation that had no effect and may succeed later. It also retries a
//! write whose outcome is unknown, with the same op id, so that the write takes effect only once.
//! Redis clients cannot do that: most of them resend a command that got no reply as a new command.
//!
//! | module | responsibility |
//! |---|---|
//! | `retries` | tracks the failed attempts of one operation |
//! | `reorder_buffer` | delivers the results of concurrent operations in request order |
//! | `scan`, `scan_cursors` | operations on all keys of a keyspace; the cursors of `SCAN` |
//! | `hash_pages` | the pages of `HSCAN`, `SSCAN` and `ZSCAN` |
//! | `members` | single operations on a set, a sorted set or a list |
//! | `wait`, `awaited_writes` | `WAIT`, and the writes that it refers to |

pub(super) mod awaited_writes;
mod hash_pages;
mod members;
mod memory_budget;
mod reorder_buffer;
mod retries;
pub(super) mod scan;
pub(super) mod scan_cursors;
pub(super) mod wait;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_node_server::access::Permissions;
use meridian_node_server::api_error::ApiError;
use meridian_node_server::limits::BATCH_OPERATIONS_MAX;
use meridian_node_server::redis_state::RedisState;
use meridian_node_server::service::{CallContext, KvService, ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use crate::limits::{
    REDIS_ALTER_TIME, REDIS_EXTRA_TIME_MAX, REDIS_ITEMS_WITHOUT_EXTRA_TIME, REDIS_TIME_PER_ITEM,
};
use crate::protocol::errors;
use crate::protocol::reply::Reply;
pub(crate) use memory_budget::{check_memory, memory_budget};
use reorder_buffer::ResultReorderBuffer;
use retries::{OperationRetries, retry_delay};

/// The result of one operation that was sent to the `KvService`.
pub(super) type OpResult = Result<WireResponse, Box<kv::Error>>;

/// A handle for calling the `KvService` on behalf of a Redis client. It holds the keyspace, the
/// client's permissions, and the deadline of the current commands.
#[derive(Debug)]
pub(super) struct KeyspaceClient<'a> {
    pub(super) service: &'a KvService,
    pub(super) redis: &'a Arc<RedisState>,
    pub(super) keyspace: &'a str,
    pub(super) permissions: Arc<Permissions>,
    timeout: Duration,
    deadline: Instant,
    /// The most keys and members that the current commands have been found to use.
    items: AtomicUsize,
    /// Whether an alter or a split has delayed the current commands.
    has_met_alter: AtomicBool,
}

impl<'a> KeyspaceClient<'a> {
    pub(super) fn new(
        service: &'a KvService,
        redis: &'a Arc<RedisState>,
        keyspace: &'a str,
        permissions: Arc<Permissions>,
        timeout: Duration,
    ) -> Self {
        Self {
            service,
            redis,
            keyspace,
            permissions,
            timeout,
            deadline: Instant::now() + timeout,
            items: AtomicUsize::new(0),
            has_met_alter: AtomicBool::new(false),
        }
    }

    /// Returns a copy whose timeout starts now. Commands that process many pages use one copy per
    /// page.
    pub(super) fn with_new_deadline(&self) -> Self {
        self.with_time(self.timeout)
    }

    /// Returns a copy whose deadline is `time` from now.
    pub(super) fn with_time(&self, time: Duration) -> Self {
        let permissions = Arc::clone(&self.permissions);
        Self {
            deadline: Instant::now() + time,
            ..Self::new(
                self.service,
                self.redis,
                self.keyspace,
                permissions,
                self.timeout,
            )
        }
    }

    /// Returns the `eventual` read level if this zone has only a mirror of the keyspace, because
    /// mirrors support no other level.
    pub(super) fn mirror_read_level(&self) -> Option<kv::ReadLevel> {
        self.service
            .is_mirrored(self.keyspace)
            .then(|| kv::ReadLevel {
                kind: kv::read_level::Kind::Eventual.into(),
                ..kv::ReadLevel::default()
            })
    }

    /// Returns whether a transaction can read from this zone's replica, and validate that at its commit.
    pub(super) fn has_tentative_reads(&self) -> bool {
        self.service.is_sync(self.keyspace)
    }

    pub(super) const fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(super) fn time_left(&self) -> Duration {
        let items = self.items.load(Ordering::Relaxed);
        let items = items.saturating_sub(REDIS_ITEMS_WITHOUT_EXTRA_TIME);
        let extra = REDIS_EXTRA_TIME_MAX.min(REDIS_TIME_PER_ITEM * items.saturating_as::<u32>());
        let for_alter = REDIS_ALTER_TIME * self.has_met_alter.load(Ordering::Relaxed).into();
        (self.deadline + extra + for_alter).saturating_duration_since(Instant::now())
    }

    /// Extends the deadline if an alter or a split may have caused `error`.
    fn allow_time_after(&self, error: &kv::Error) {
        // Afterward, a mirror has nothing to serve until its first new snapshot has crossed the WAN.
        let awaits_snapshot = error.reason == "STALE" && self.service.is_mirrored(self.keyspace);
        if error.reason == "KEYSPACE_MOVING"
            || awaits_snapshot
            || (error.retryable && self.service.is_switching(self.keyspace))
        {
            self.has_met_alter.store(true, Ordering::Relaxed);
        }
    }

    /// Extends the deadline to suit commands that use this many keys and members.
    pub(super) fn allow_time_for(&self, items: usize) {
        self.items.fetch_max(items, Ordering::Relaxed);
    }

    /// Executes the operations concurrently and returns their results. Operations on the same key
    /// take effect in order.
    pub(super) async fn execute_all(&self, ops: &[ShardOp]) -> Vec<OpResult> {
        let mut results = Vec::with_capacity(ops.len());
        for ops in ops.chunks(BATCH_OPERATIONS_MAX) {
            self.execute_each(ops, |result| results.push(result)).await;
        }
        results
    }

    /// Executes the operations concurrently, with retries, and passes the results to `on_result` in
    /// order, each as soon as it is final.
    pub(super) async fn execute_each(
        &self,
        ops: &[ShardOp],
        on_result: impl FnMut(OpResult) + Send,
    ) {
        self.allow_time_for(ops.iter().map(ShardOp::named_items).sum());

        let mut pipeline = ResultReorderBuffer::new(ops.len(), on_result);
        let mut indexes: Vec<usize> = (0..ops.len()).collect();
        let mut pending = ops.to_vec();
        let mut retries: BTreeMap<usize, OperationRetries> = BTreeMap::new();
        loop {
            let record = |nth: usize, mut result: OpResult| {
                let Some(&index) = indexes.get(nth) else {
                    return;
                };
                if let (Err(error), Some(op)) = (&mut result, ops.get(index)) {
                    self.allow_time_after(error);
                    retries::allow_retry_after_lock(op, error);
                    error.retryable |=
                        error.reason == "NOT_HOME_ZONE" && self.for_mirror(op).is_some();
                    retries
                        .entry(index)
                        .or_default()
                        .record(error, op.is_write());
                }
                pipeline.record(index, result, is_retryable);
            };
            self.send_once(pending, record).await;
            let again = select_retries(ops, pipeline.undelivered());
            let pause = again.iter().map(|(_, pause)| *pause).max();
            let Some(pause) = pause.filter(|pause| *pause < self.time_left()) else {
                return pipeline.deliver_until(ops.len());
            };
            indexes = again.iter().map(|(index, _)| *index).collect();
            pipeline.deliver_until(indexes.first().copied().unwrap_or_default());
            tokio::time::sleep(pause).await;
            pending = copies_for_retry(ops, &indexes, pipeline.undelivered());
            for op in &mut pending {
                if let Some(adapted) = self.for_mirror(op) {
                    *op = adapted;
                }
            }
        }
    }

    /// Adapts a plain read to a zone that an alter has turned into a mirror since the read was built.
    fn for_mirror(&self, op: &ShardOp) -> Option<ShardOp> {
        let ShardOp::Client(Operation::Get(
            get @ kv::Get {
                level: None,
                stamped: false,
                ..
            },
        )) = op
        else {
            return None;
        };
        Some(ShardOp::Client(Operation::Get(kv::Get {
            level: Some(self.mirror_read_level()?),
            ..get.clone()
        })))
    }

    /// Executes one operation and returns its result.
    pub(super) async fn execute_one(&self, op: ShardOp) -> OpResult {
        let result = self.execute_all(&[op]).await.pop();
        result.unwrap_or_else(|| Err(Box::new(ApiError::no_response(None).into_wire())))
    }

    /// Calls `read` until it succeeds, fails permanently or times out. It gets at least the whole timeout,
    /// counted from this call.
    pub(super) async fn read_with_retries<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        read: impl Fn(Duration) -> F,
    ) -> Result<T, Reply> {
        let backend = self.with_time(self.timeout.max(self.time_left()));
        loop {
            let error = match read(backend.time_left()).await {
                Ok(found) => return Ok(found),
                Err(failure) => failure.into_wire(),
            };
            backend.allow_time_after(&error);
            match retry_delay(&error).filter(|pause| *pause < backend.time_left()) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Err(errors::from_service(&error)),
            }
        }
    }

    /// Sends the operations once, without retries. Passes each result to `on_result` as it arrives,
    /// with the index of its operation.
    async fn send_once(
        &self,
        ops: Vec<ShardOp>,
        mut on_result: impl FnMut(usize, OpResult) + Send,
    ) {
        let count = ops.len();
        let access = CallContext::new(&self.permissions, self.time_left());
        let forward = |index, result: Result<WireResponse, ApiError>| {
            on_result(
                index,
                result.map_err(|failure| Box::new(failure.into_wire())),
            );
        };
        let request = self
            .service
            .execute_each(self.keyspace, ops, access, forward);
        if let Err(failure) = request.await {
            let error = Box::new(failure.into_wire());
            for index in 0..count {
                on_result(index, Err(error.clone()));
            }
        }
    }
}

/// Returns whether the result is an error after which the operation may be retried, so that the
/// result is not final.
fn is_retryable(result: &OpResult) -> bool {
    result
        .as_ref()
        .is_err_and(|error| retry_delay(error).is_some())
}

/// Returns copies of the operations at `indexes` for a retry. Each copy has the op id of its
/// earlier attempt.
fn copies_for_retry<'a>(
    ops: &[ShardOp],
    indexes: &[usize],
    results: impl Iterator<Item = (usize, &'a OpResult)>,
) -> Vec<ShardOp> {
    let again = results.filter(|(index, _)| indexes.binary_search(index).is_ok());
    let copies = again.filter_map(|(index, result)| {
        let op_id = result.as_ref().err()?.op_id.clone();
        ops.get(index).map(|op| op.with_op_id(op_id))
    });
    copies.collect()
}

/// Returns the indexes of the operations to retry, each with the delay before its retry.
///
/// A write is not retried if a later write to the same key has succeeded, because the retry would
/// undo that write.
fn select_retries<'a>(
    ops: &'a [ShardOp],
    results: impl DoubleEndedIterator<Item = (usize, &'a OpResult)>,
) -> Vec<(usize, Duration)> {
    let mut again = Vec::new();
    let mut written: Vec<&Bytes> = Vec::new();
    for (index, result) in results.rev() {
        let Some(op) = ops.get(index) else {
            continue;
        };
        let key = op.key();
        match result {
            Ok(_) => written.extend(key.filter(|_| op.is_write())),
            Err(error) => {
                let is_superseded = key.is_some_and(|key| written.contains(&key));
                let pause = retry_delay(error).filter(|_| !(is_superseded && op.is_write()));
                again.extend(pause.map(|pause| (index, pause)));
            }
        }
    }
    again.reverse();
    again
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> ShardOp {
        ShardOp::Client(Operation::Put(kv::Put {
            key: key.into(),
            ..kv::Put::default()
        }))
    }

    fn retryable_error(effect: kv::Effect, reason: &str) -> OpResult {
        Err(Box::new(kv::Error {
            reason: reason.to_owned(),
            effect: effect.into(),
            retryable: true,
            ..kv::Error::default()
        }))
    }

    fn retried_indexes(ops: &[ShardOp], results: &[OpResult]) -> Vec<usize> {
        let again = select_retries(ops, results.iter().enumerate()).into_iter();
        again.map(|(index, _)| index).collect()
    }

    #[test]
    fn write_is_not_retried_after_a_later_write_to_its_key_succeeds() {
        let ops = [put("a"), put("b"), put("a"), put("a")];
        let done = || Ok(WireResponse::Write(kv::WriteResponse::default()));
        let rejected = || retryable_error(kv::Effect::None, "NOT_LEADER");
        let results = [rejected(), rejected(), done(), rejected()];
        assert_eq!(retried_indexes(&ops, &results), [1, 3]);
    }

    #[test]
    fn write_with_unknown_outcome_is_retried_only_with_its_op_id() {
        let unknown = retryable_error(kv::Effect::Unknown, "OUTCOME_UNKNOWN");
        let mut with_op_id = unknown.clone();
        if let Err(error) = &mut with_op_id {
            error.op_id = Some(kv::OpId::default());
        }
        let draining = retryable_error(kv::Effect::None, "DRAINING");
        let ops = [put("a"), put("b"), put("c")];
        assert_eq!(retried_indexes(&ops, &[unknown, with_op_id, draining]), [1]);
    }
}
