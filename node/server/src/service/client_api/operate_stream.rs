//! The bidirectional `Operate` stream, on which a client keeps many operations in flight. The
//! outcome of each is returned as soon as it is ready, and outcomes that are ready together share
//! one message.
//!
//! A reader task receives the request messages and submits the operations of each as one batch. The
//! response side encodes all results that the shards have produced since it was last polled.
//!
//! Backpressure: the reader task stops reading while the number of operations in flight is at its
//! limit. The outcomes that wait for the client, and the requests that it may send meanwhile, count
//! against the budget for client buffers. If that is exhausted, the stream ends with `OVERLOADED`
//! after the outcomes of all operations that were read.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::Stream;
use meridian_core::reads::merge_scan_pages::ScanOrder;
use meridian_proto::kv::v1 as kv;
use meridian_proto::trace::{TRACEPARENT_SEPARATOR, trace_id};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, watch};
use tonic::{Request, Status, Streaming};

use super::dispatch::{ReplyDestination, ResponseMode, ShardOp, WireResponse};
use super::scan::{PageOptions, PageRequest};
use super::transact::validation_call;
use crate::access::{Permissions, Principal, RemoteInfo};
use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::convert::transactions::ShardComparisons;
use crate::core_client::CoreCall;
use crate::cores::ResponseQueue;
use crate::limits::{
    BATCH_OPERATIONS_MAX, STREAM_IN_FLIGHT_MAX, UNCOUNTED_RESPONSE_BYTES_MAX, WINDOW_BYTES,
};
use crate::memory::{BufferAccount, BufferCharge};
use crate::service::keyspace_lookup::find_scope;
use crate::service::request_body::RequestMessages;
use crate::service::size_limit::PageBudget;
use crate::service::{KvService, deadline, size_limit};
use crate::support::task::AbortOnDrop;
use crate::usage::RequestSource;

pub(in crate::service) type OperateStream =
    Pin<Box<dyn Stream<Item = Result<kv::OperateResponse, Status>> + Send>>;

/// The state of one `Operate` stream, shared by the task that reads its requests and the side that
/// sends its responses.
#[derive(Debug)]
struct OperateState {
    account: Arc<BufferAccount>,
    /// The size in bytes of the largest response that the client accepts.
    size_limit: usize,
    /// Becomes `true` when the connection is about to close.
    conn_closing: Option<watch::Receiver<bool>>,
    /// The principal that opened the stream.
    principal: Option<Principal>,
    replies: Arc<ResponseQueue>,
    /// Results that are already encoded and ready to send: errors of operations that were rejected
    /// before submission, and results of operations that ran in a separate task, such as scans.
    encoded: Mutex<Vec<(kv::Outcome, BufferCharge)>>,
    /// The number of operations whose outcome has not been sent yet.
    in_flight: AtomicUsize,
    capacity_freed: Notify,
    /// Set when the client must be sent the node's current time, from which it timestamps its op
    /// ids. The client requests this with a message without operations.
    stamp_needed: AtomicBool,
    /// Set when the client has stopped sending: `Some(Ok)` after a clean end, `Some(Err)` after an
    /// invalid message or when memory has run out.
    input_ended: Mutex<Option<Result<(), Status>>>,
}

impl OperateState {
    fn is_conn_closing(&self) -> bool {
        self.conn_closing
            .as_ref()
            .is_some_and(|closing| *closing.borrow())
    }

    /// Rejects new operations while the connection is closing. The client can retry them
    /// immediately on another connection.
    fn admit(&self) -> Result<(), ApiError> {
        if self.is_conn_closing() {
            return Err(ApiError::certificate_expiring());
        }
        Ok(())
    }

    /// Returns the principal's current permissions, which may have changed since the stream was
    /// opened.
    fn permissions(&self) -> Arc<Permissions> {
        let principal = self.principal.as_ref();
        principal.map_or_else(Arc::default, Principal::permissions)
    }

    fn push_outcome(&self, outcome: kv::Outcome) {
        let charge = self
            .account
            .charge(size_of::<kv::Outcome>() + outcome.encoded_len());
        self.encoded.lock().push((outcome, charge));
        self.replies.wake();
    }

    fn end_input(&self, result: Result<(), Status>) {
        *self.input_ended.lock() = Some(result);
        self.replies.wake();
    }

    async fn wait_for_capacity(&self) -> Result<(), Status> {
        while self.in_flight.load(Ordering::Relaxed) >= STREAM_IN_FLIGHT_MAX {
            // The client may fill the stream's window meanwhile.
            let _charge = self.account.charge(WINDOW_BYTES as usize);
            self.check_memory()?;
            self.capacity_freed.notified().await;
        }
        self.check_memory()
    }

    /// Fails if the stream has a backlog for which there is no memory. Waiting would free nothing, because the
    /// client would fill the flow-control window.
    fn check_memory(&self) -> Result<(), Status> {
        if !self.account.is_overdrawn(UNCOUNTED_RESPONSE_BYTES_MAX) {
            return Ok(());
        }
        let what = "the memory for unsent outcomes".to_owned();
        Err(ApiError::from_core(meridian_core::Error::Overloaded { what }).to_status())
    }
}

impl KvService {
    /// Serves an `Operate` call: spawns the task that reads the client's requests, and returns the
    /// stream of responses.
    pub(super) fn serve_operate(
        &self,
        request: &Request<Streaming<kv::OperateRequest>>,
        mut incoming: RequestMessages,
        account: Arc<BufferAccount>,
    ) -> OperateStream {
        let limit =
            size_limit::from_header(request.metadata()).saturating_sub(size_limit::ENVELOPE_BYTES);
        let remote = request.extensions().get::<RemoteInfo>();
        let conn_closing = remote.map(|remote| remote.closing.clone());
        let principal = request.extensions().get::<Principal>().cloned();
        let state = Arc::new(OperateState {
            size_limit: limit,
            conn_closing: conn_closing.clone(),
            principal,
            replies: ResponseQueue::with_charge(account.charge(0)),
            account,
            encoded: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            capacity_freed: Notify::new(),
            stamp_needed: AtomicBool::new(false),
            input_ended: Mutex::default(),
        });
        let (service, reader_state) = (self.clone(), Arc::clone(&state));
        // The stream outlives the trace of the request that has opened it.
        let source = RequestSource::current().map(|source| source.with_trace(None));
        let reader = tokio::spawn(async move {
            loop {
                if let Err(status) = reader_state.wait_for_capacity().await {
                    break reader_state.end_input(Err(status));
                }
                match incoming.next().await {
                    Ok(Some(mut message)) => {
                        let source = take_source(&mut message, source.as_ref());
                        RequestSource::sync_scope(source, || {
                            service.accept_message(message, &reader_state);
                        });
                    }
                    Ok(None) => break reader_state.end_input(Ok(())),
                    Err(status) => break reader_state.end_input(Err(status)),
                }
            }
        });
        let responder = OperateResponder {
            service: self.clone(),
            backlog_charge: state.account.charge(0),
            state,
            backlog: VecDeque::new(),
            node_closing: self.calls.status.lifecycle.watch_closing(),
            conn_closing,
            stamp_jumps: self.calls.cluster.clock.watch_jumps(),
            finished: false,
            _reader: AbortOnDrop(reader),
        };
        Box::pin(futures::stream::unfold(
            responder,
            |mut responder| async move { responder.next().await.map(|message| (message, responder)) },
        ))
    }

    /// Validates the operations of one request message, and submits them as one batch to the
    /// threads that run their shards.
    fn accept_message(&self, mut message: kv::OperateRequest, state: &Arc<OperateState>) {
        let count = message.operations.len();
        if count == 0 {
            state.stamp_needed.store(true, Ordering::Release);
            state.replies.wake();
            return;
        }
        state.in_flight.fetch_add(count, Ordering::Relaxed);
        if count <= BATCH_OPERATIONS_MAX {
            self.apply_rate_limit(&mut message.operations, state);
        }

        let catalog = self.calls.cluster.catalog();
        let permissions = state.permissions();
        let admitted = self.admit().and_then(|()| state.admit());
        let scope = admitted.and_then(|()| find_scope(&self.calls, &catalog, &message.keyspace));
        let scope = scope.map(|scope| scope.with_permissions(&permissions));
        let scope = if count > BATCH_OPERATIONS_MAX {
            Err(batch_too_large(count))
        } else {
            scope
        };
        let mut batch = Vec::with_capacity(count);
        for operation in message.operations {
            let id = operation.id;
            let accepted = match &scope {
                Ok(scope) => self.accept_operation(scope, operation, state),
                Err(error) => Err(error.clone()),
            };
            match accepted {
                Ok(submission) => batch.extend(submission),
                Err(error) => state.push_outcome(error_outcome(id, error)),
            }
        }
        if let Ok(scope) = &scope {
            self.submit(scope, batch);
        }
    }

    /// Removes the operations that exceed the user's rate limit, and rejects them.
    fn apply_rate_limit(&self, operations: &mut Vec<kv::Operation>, state: &Arc<OperateState>) {
        let limits = &self.calls.usage.rate_limits;
        let Some(limit) = state.principal.as_ref().and_then(|user| limits.of(user)) else {
            return;
        };
        let excess = operations.split_off(limit.take(operations.len()));
        let Some(timeout) = excess
            .iter()
            .map(|operation| deadline::from_ms(operation.deadline_ms))
            .min()
        else {
            return;
        };

        let ids: Vec<u64> = excess.iter().map(|operation| operation.id).collect();
        let state = Arc::clone(state);
        tokio::spawn(async move {
            let error = limit.reject(ids.len(), timeout).await;
            for id in ids {
                state.push_outcome(error_outcome(id, error.clone()));
            }
        });
    }

    /// Converts one operation from the stream into a request for its shard. Returns `None` if the
    /// operation is a scan or a check of conditions on several shards, which runs in a separate
    /// task instead.
    fn accept_operation(
        &self,
        scope: &RequestScope<'_>,
        operation: kv::Operation,
        state: &Arc<OperateState>,
    ) -> Result<Option<crate::cores::CoreSubmission>, ApiError> {
        use kv::operation::Operation;
        let timeout = deadline::from_ms(operation.deadline_ms);
        let slot = ReplyDestination {
            replies: &state.replies,
            id: operation.id,
            timeout,
            forward: operation.forward,
        };
        let op = match operation.operation {
            Some(Operation::Scan(scan)) => {
                self.spawn_scan(
                    scope,
                    PageRequest::Scan(scan, ScanOrder::Ascending),
                    &slot,
                    state,
                );
                return Ok(None);
            }
            Some(Operation::DescendingScan(scan)) => {
                self.spawn_scan(
                    scope,
                    PageRequest::Scan(scan, ScanOrder::Descending),
                    &slot,
                    state,
                );
                return Ok(None);
            }
            Some(Operation::Query(query)) => {
                self.spawn_scan(scope, PageRequest::Query(query), &slot, state);
                return Ok(None);
            }

            Some(Operation::Validate(validate)) => {
                let mut parts = scope.split_validation(validate)?;
                match (parts.pop(), parts.is_empty()) {
                    (Some(only), true) => ShardOp::Validate(only),
                    (last, _) => {
                        parts.extend(last);
                        self.spawn_validation(scope, parts, &slot, state)?;
                        return Ok(None);
                    }
                }
            }
            Some(operation) => ShardOp::Client(operation),
            None => return Err(ApiError::missing("operation")),
        };
        self.prepare_submission(scope, op, &slot).map(Some)
    }

    /// Runs a scan in a separate task, because it sends a request to every shard and waits for all
    /// of them.
    fn spawn_scan(
        &self,
        scope: &RequestScope<'_>,
        request: PageRequest,
        slot: &ReplyDestination<'_>,
        state: &Arc<OperateState>,
    ) {
        let (service, state, name) = (self.clone(), Arc::clone(state), scope.keyspace.name.clone());
        let (id, timeout) = (slot.id, slot.timeout);
        let options = PageOptions {
            dir_len: None,
            mode: ResponseMode::Stream,
            forward: slot.forward,
            size_limit: state.size_limit,
        };
        let permissions = state.permissions();
        RequestSource::spawn(async move {
            let page = service.scan_page(&name, &permissions, request, timeout, options);
            let outcome = match page.await {
                Ok(page) => kv::Outcome {
                    id,
                    outcome: Some(kv::outcome::Outcome::Scan(page)),
                },
                Err(error) => error_outcome(id, error),
            };
            state.push_outcome(outcome);
        });
    }

    /// Checks a transaction's conditions in a separate task. Used unless they involve exactly one
    /// shard, because the check has to wait for all its shards, like a scan.
    fn spawn_validation(
        &self,
        scope: &RequestScope<'_>,
        parts: Vec<ShardComparisons>,
        slot: &ReplyDestination<'_>,
        state: &Arc<OperateState>,
    ) -> Result<(), ApiError> {
        let forward = slot.forward;
        let requests = parts.into_iter().map(|part| {
            let call = validation_call(scope, part)?;
            Ok(call.with_forwarding(forward))
        });
        let requests: Vec<CoreCall> = requests.collect::<Result<_, ApiError>>()?;
        let (service, state) = (self.clone(), Arc::clone(state));
        let (id, timeout) = (slot.id, slot.timeout);
        RequestSource::spawn(async move {
            let outcome = match service.validate_shards(requests, timeout).await {
                Ok(holds) => kv::Outcome {
                    id,
                    outcome: Some(kv::outcome::Outcome::Validate(kv::ValidateResponse {
                        holds,
                    })),
                },
                Err(error) => error_outcome(id, error),
            };
            state.push_outcome(outcome);
        });
        Ok(())
    }
}

/// Removes the `traceparent` from a message, if it has one, and returns the source of its operations.
fn take_source(
    message: &mut kv::OperateRequest,
    stream: Option<&Arc<RequestSource>>,
) -> Option<Arc<RequestSource>> {
    let Some((name, traceparent)) = message.keyspace.split_once(TRACEPARENT_SEPARATOR) else {
        return stream.cloned();
    };
    let trace = trace_id(traceparent);
    message.keyspace.truncate(name.len());
    stream.map(|source| source.with_trace(trace))
}

/// Completes when the connection is about to close.
async fn wait_for_conn_closing(conn_closing: &mut Option<watch::Receiver<bool>>) {
    let is_closing = match conn_closing {
        Some(conn_closing) => conn_closing
            .wait_for(|conn_closing| *conn_closing)
            .await
            .is_ok(),
        None => false,
    };
    if !is_closing {
        // The signal can no longer arrive, so never complete.
        std::future::pending::<()>().await;
    }
}

fn error_outcome(id: u64, error: ApiError) -> kv::Outcome {
    kv::Outcome {
        id,
        outcome: Some(kv::outcome::Outcome::Error(error.into_wire())),
    }
}

fn batch_too_large(count: usize) -> ApiError {
    ApiError::invalid(
        "BATCH_TOO_LARGE",
        format!(
            "the message contains {count} operations, which exceeds the limit of {BATCH_OPERATIONS_MAX}"
        ),
    )
}

/// The response side of an `Operate` stream.
struct OperateResponder {
    service: KvService,
    state: Arc<OperateState>,
    /// Outcomes that did not fit in the previous message, with their encoded sizes.
    backlog: VecDeque<(kv::Outcome, usize)>,
    backlog_charge: BufferCharge,
    node_closing: watch::Receiver<bool>,
    conn_closing: Option<watch::Receiver<bool>>,
    /// Signals a jump of the node's clock, after which the client is sent the new time immediately.
    /// The client may stay idle for hours, and would otherwise timestamp its next op id from an
    /// outdated time.
    stamp_jumps: watch::Receiver<()>,
    finished: bool,
    _reader: AbortOnDrop,
}

impl OperateResponder {
    async fn next(&mut self) -> Option<Result<kv::OperateResponse, Status>> {
        loop {
            if self.finished {
                return None;
            }
            // Results count toward the stream's share of the memory for responses until they are collected.
            if self.backlog.is_empty() {
                self.collect_ready();
            }
            let stamp_needed = self.state.stamp_needed.swap(false, Ordering::AcqRel);
            if stamp_needed || !self.backlog.is_empty() {
                return Some(Ok(self.build_message()));
            }
            if let Some(status) = self.final_status() {
                self.finished = true;
                return status.err().map(Err);
            }
            tokio::select! {
                () = self.state.replies.notified() => {}
                Ok(()) = self.stamp_jumps.changed() => {
                    self.state.stamp_needed.store(true, Ordering::Release);
                }
                _ = self.node_closing.wait_for(|closing| *closing), if !*self.node_closing.borrow() => {}
                () = wait_for_conn_closing(&mut self.conn_closing), if !self.state.is_conn_closing() => {}
            }
        }
    }

    /// Encodes the results of the operations that have completed, and appends all results that are
    /// ready to `backlog`, the queue of results to send.
    fn collect_ready(&mut self) {
        let mut outcomes = Vec::new();
        let ready = self.state.replies.take_ready();
        if !ready.is_empty() {
            let catalog = self.service.calls.cluster.catalog();
            for done in ready {
                self.service.calls.record_response(&done);
                let id = done.ticket.slot;
                let outcome = match self
                    .service
                    .encode_result(&catalog, done, ResponseMode::Stream)
                {
                    Ok(WireResponse::Get(get)) => kv::outcome::Outcome::Get(get),
                    Ok(WireResponse::Write(write)) => kv::outcome::Outcome::Write(write),
                    Ok(WireResponse::Transact(done)) => kv::outcome::Outcome::Transact(done),
                    Ok(WireResponse::Validate(done)) => kv::outcome::Outcome::Validate(done),
                    Err(error) => kv::outcome::Outcome::Error(error.into_wire()),
                };
                outcomes.push(kv::Outcome {
                    id,
                    outcome: Some(outcome),
                });
            }
        }
        let encoded = &self.state.encoded;
        let encoded = std::mem::take(&mut *encoded.lock());
        outcomes.extend(encoded.into_iter().map(|(outcome, _)| outcome));
        let limit = self.state.size_limit;
        let sized = outcomes
            .into_iter()
            .map(|outcome| size_limit::check_outcome(outcome, limit));
        self.backlog.extend(sized);
        self.backlog_charge.add(self.backlog_bytes());
    }

    fn backlog_bytes(&self) -> usize {
        self.backlog.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Builds the next response message from as many of the unsent results in `backlog` as fit, and
    /// removes them from it.
    fn build_message(&mut self) -> kv::OperateResponse {
        let mut outcomes = Vec::with_capacity(self.backlog.len());
        let mut page = PageBudget::new(self.state.size_limit, 0);
        while let Some((outcome, _)) = self.backlog.pop_front_if(|(_, bytes)| page.try_add(*bytes))
        {
            outcomes.push(outcome);
        }
        self.state
            .in_flight
            .fetch_sub(outcomes.len(), Ordering::Relaxed);
        self.backlog_charge.shrink_to(self.backlog_bytes());
        self.state.capacity_freed.notify_one();
        kv::OperateResponse {
            outcomes,
            stamp_ms: self.service.calls.cluster.clock.stamp_ms(),
            served_by: Some(self.service.calls.cluster.local.served_by()),
        }
    }

    /// Returns the stream's final status if the stream should end now. It ends only when
    /// all outcomes have been sent and no more operations will arrive.
    fn final_status(&self) -> Option<Result<(), Status>> {
        let ended = self.state.input_ended.lock().clone();
        let idle = self.state.in_flight.load(Ordering::Relaxed) == 0;
        match ended {
            Some(result) if idle => Some(result),
            None if idle && (*self.node_closing.borrow() || self.state.is_conn_closing()) => {
                Some(Ok(()))
            }
            Some(_) | None => None,
        }
    }
}
