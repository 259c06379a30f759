//! One open stream of the `Operate` RPC, which carries a client's reads and writes to a node: its
//! send queue, its operations in flight, and the task that reads responses.
//!
//! Operations that are queued when the transport polls for the next message are sent as one batch,
//! which amortizes the cost per message under load.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Instant;

use az::SaturatingAs;
use futures::Stream;
use meridian_proto::kv::v1 as wire;
use meridian_proto::kv::v1::kv_client::KvClient;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout_at;
use tonic::{Status, Streaming};
use wire::operation::Operation;

use super::request_with_size_limit;
use crate::connection::password_auth::AuthenticatedChannel;
use crate::values::constants::MESSAGE_SIZE_BYTES_MAX;
use crate::values::error::Error;
use crate::values::trace::traced_keyspace;

/// Maximum number of queued or in-flight operations on one stream. Each 16 KiB of payload counts as
/// one more operation.
const SLOTS_MAX: u32 = 8_192;
const SLOT_BYTES: usize = 16 << 10;
/// Maximum number of operations in one message.
const BATCH_OPERATIONS_MAX: usize = 128;
/// The payload size at which a request message is considered full, so that no more operations are
/// batched into it. The first operation is always included.
const BATCH_BYTES: usize = 256 << 10;
/// If fewer operations than this are queued, the sender yields once so that more can join the
/// batch.
const BATCH_YIELD_THRESHOLD: usize = 16;

type OperationResult = Result<wire::outcome::Outcome, Error>;

struct QueuedOperation {
    keyspace: Arc<str>,
    operation: wire::Operation,
    waiter: ResponseWaiter,
}

/// A caller that is waiting for a response, and the share of the stream's capacity (`SLOTS_MAX`)
/// that its operation occupies until then.
struct ResponseWaiter {
    reply: oneshot::Sender<OperationResult>,
    _slots: OwnedSemaphorePermit,
}

#[derive(Default)]
struct InFlightOperations {
    last_id: u64,
    waiters: HashMap<u64, ResponseWaiter>,
}

struct SharedStreamState {
    closed: AtomicBool,
    in_flight: Mutex<InFlightOperations>,
    created_at: Instant,
    /// The offset that converts the milliseconds since `created_at` to the node's clock for op id
    /// timestamps.
    stamp_offset_ms: AtomicU64,
}

impl SharedStreamState {
    fn in_flight(&self) -> MutexGuard<'_, InFlightOperations> {
        self.in_flight
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn elapsed_ms(&self) -> u64 {
        crate::values::options::millis(self.created_at.elapsed())
    }

    fn record_stamp(&self, stamp_ms: u64) {
        if stamp_ms != 0 {
            let offset = stamp_ms.wrapping_sub(self.elapsed_ms());
            self.stamp_offset_ms.store(offset, Ordering::Relaxed);
        }
    }

    fn close(&self, cause: &str) {
        self.closed.store(true, Ordering::Release);
        let waiters = std::mem::take(&mut self.in_flight().waiters);
        for waiter in waiters.into_values() {
            complete_waiter(waiter, Err(Error::outcome_unknown(cause)));
        }
    }
}

/// Delivers a result to a caller. The result is discarded if the caller has stopped waiting.
fn complete_waiter(waiter: ResponseWaiter, result: OperationResult) {
    drop(waiter.reply.send(result));
}

/// An open bidirectional gRPC stream (the `Operate` RPC), on which the client sends batches of
/// reads and writes to one node.
pub(super) struct OperateStream {
    queue: mpsc::UnboundedSender<QueuedOperation>,
    slots: Arc<Semaphore>,
    shared: Arc<SharedStreamState>,
    served_by: Arc<wire::ServedBy>,
}

impl OperateStream {
    /// Opens the stream and waits for the node's first message, which contains the current
    /// timestamp for new op ids.
    pub(super) async fn open(channel: AuthenticatedChannel) -> Result<Arc<Self>, Status> {
        let (queue, queued) = mpsc::unbounded_channel();
        let shared = Arc::new(SharedStreamState {
            closed: AtomicBool::new(false),
            in_flight: Mutex::default(),
            created_at: Instant::now(),
            stamp_offset_ms: AtomicU64::new(0),
        });
        let outbound = OutboundRequests {
            sent_first_message: false,
            has_yielded: false,
            queued,
            carried_over: None,
            shared: Arc::clone(&shared),
        };
        let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_BYTES_MAX);
        let response = client.operate(request_with_size_limit(outbound)).await?;

        let mut inbound = response.into_inner();
        let first = inbound.message().await?;
        let first = first.ok_or_else(|| {
            Status::unavailable("the node closed the gRPC stream before sending its first message")
        })?;
        shared.record_stamp(first.stamp_ms);
        tokio::spawn(read_responses(inbound, Arc::clone(&shared)));
        Ok(Arc::new(Self {
            queue,
            slots: Arc::new(Semaphore::new(SLOTS_MAX.saturating_as::<usize>())),
            shared,
            served_by: Arc::new(first.served_by.unwrap_or_default()),
        }))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::Acquire)
    }

    pub(super) fn served_by(&self) -> Arc<wire::ServedBy> {
        Arc::clone(&self.served_by)
    }

    pub(super) fn stamp_ms(&self) -> u64 {
        let offset = self.shared.stamp_offset_ms.load(Ordering::Relaxed);
        offset.wrapping_add(self.shared.elapsed_ms())
    }

    /// Waits for queue capacity, queues the operation, and returns the receiver for its result.
    pub(super) async fn submit(
        &self,
        keyspace: &Arc<str>,
        operation: wire::Operation,
        until: Instant,
    ) -> Result<oneshot::Receiver<OperationResult>, Error> {
        let slots = self.acquire_slots(&operation, until).await?;
        let (reply, receiver) = oneshot::channel();
        let queued = QueuedOperation {
            keyspace: traced_keyspace(keyspace).unwrap_or_else(|| Arc::clone(keyspace)),
            operation,
            waiter: ResponseWaiter {
                reply,
                _slots: slots,
            },
        };
        match self.queue.send(queued) {
            Ok(()) => Ok(receiver),
            Err(_closed) => Err(Error::unreachable(
                "the gRPC stream to the node is closed; the request was not sent",
            )),
        }
    }

    async fn acquire_slots(
        &self,
        operation: &wire::Operation,
        until: Instant,
    ) -> Result<OwnedSemaphorePermit, Error> {
        let extra_slots =
            u32::try_from(wire_payload_size(operation) / SLOT_BYTES).unwrap_or(SLOTS_MAX);
        let slot_count = extra_slots.saturating_add(1).min(SLOTS_MAX);
        let acquiring = Arc::clone(&self.slots).acquire_many_owned(slot_count);
        match timeout_at(until.into(), acquiring).await {
            Ok(Ok(slots)) => Ok(slots),
            Ok(Err(_closed)) => Err(Error::unreachable(
                "the gRPC stream to the node is closed; the request was not sent",
            )),
            Err(_elapsed) => {
                // The node is not responding to the operations that occupy the slots. Close the
                // stream, so that later calls open a new one.
                self.shared
                    .close("the client closed the gRPC stream because the node stopped responding");
                Err(Error::unreachable(
                    "too many requests to the node are waiting for a response; this request was not sent",
                ))
            }
        }
    }
}

async fn read_responses(
    mut inbound: Streaming<wire::OperateResponse>,
    shared: Arc<SharedStreamState>,
) {
    let why = loop {
        match inbound.message().await {
            Ok(Some(message)) => deliver(message, &shared),
            Ok(None) => break "the node closed the gRPC stream before responding".to_owned(),
            Err(status) => break super::root_cause_message(&status),
        }
        if shared.closed.load(Ordering::Acquire) {
            break "the client closed the gRPC stream before the response arrived".to_owned();
        }
    };
    tracing::debug!(%why, "gRPC stream to node closed");
    shared.close(&why);
}

fn deliver(message: wire::OperateResponse, shared: &SharedStreamState) {
    shared.record_stamp(message.stamp_ms);
    let mut completed = Vec::with_capacity(message.outcomes.len());
    {
        let mut in_flight = shared.in_flight();
        for outcome in message.outcomes {
            if let Some(waiter) = in_flight.waiters.remove(&outcome.id) {
                completed.push((waiter, outcome.outcome));
            }
        }
    }
    for (waiter, outcome) in completed {
        let outcome = outcome.ok_or_else(|| {
            Error::bad_response(
                "invalid response from the node: the result of the operation is empty",
            )
        });
        complete_waiter(waiter, outcome);
    }
}

fn wire_payload_size(operation: &wire::Operation) -> usize {
    operation
        .operation
        .as_ref()
        .map_or(0, Operation::payload_bytes)
}

/// The sending half of the gRPC stream. When the transport polls it, it batches queued operations
/// into the next request message.
struct OutboundRequests {
    sent_first_message: bool,
    /// Whether this task has already yielded to the scheduler once, to let more operations join the
    /// current batch.
    has_yielded: bool,
    queued: mpsc::UnboundedReceiver<QueuedOperation>,
    /// An operation that was already dequeued and starts the next message.
    carried_over: Option<QueuedOperation>,
    shared: Arc<SharedStreamState>,
}

impl Stream for OutboundRequests {
    type Item = wire::OperateRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.sent_first_message {
            self.sent_first_message = true;
            return Poll::Ready(Some(wire::OperateRequest::default()));
        }
        if self.shared.closed.load(Ordering::Acquire) {
            return Poll::Ready(None);
        }
        let first = match self.carried_over.take() {
            Some(first) => first,
            None => match self.queued.poll_recv(cx) {
                Poll::Ready(Some(first)) => first,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            },
        };
        if !self.has_yielded && self.queued.len() < BATCH_YIELD_THRESHOLD {
            self.has_yielded = true;
            self.carried_over = Some(first);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.has_yielded = false;
        Poll::Ready(Some(self.build_batch(first)))
    }
}

impl OutboundRequests {
    fn build_batch(&mut self, first: QueuedOperation) -> wire::OperateRequest {
        let keyspace = Arc::clone(&first.keyspace);
        let mut bytes = wire_payload_size(&first.operation);
        let mut batch = vec![first];
        while batch.len() < BATCH_OPERATIONS_MAX && bytes < BATCH_BYTES {
            let Ok(next) = self.queued.try_recv() else {
                break;
            };
            if next.keyspace != keyspace {
                self.carried_over = Some(next);
                break;
            }
            bytes += wire_payload_size(&next.operation);
            batch.push(next);
        }
        let operations = self.register(batch);
        if self.shared.closed.load(Ordering::Acquire) {
            // The reader task stopped before these operations were registered as in flight, so it
            // could not fail them. Fail them here.
            self.shared
                .close("the gRPC stream to the node closed before the response arrived");
        }
        wire::OperateRequest {
            keyspace: keyspace.as_ref().to_owned(),
            operations,
        }
    }

    /// Assigns ids to the operations and records them as in flight. Operations whose callers have
    /// stopped waiting are dropped.
    fn register(&self, batch: Vec<QueuedOperation>) -> Vec<wire::Operation> {
        let mut in_flight = self.shared.in_flight();
        let mut operations = Vec::with_capacity(batch.len());
        for mut queued in batch {
            if queued.waiter.reply.is_closed() {
                continue;
            }
            in_flight.last_id += 1;
            queued.operation.id = in_flight.last_id;
            let id = queued.operation.id;
            in_flight.waiters.insert(id, queued.waiter);
            operations.push(queued.operation);
        }
        operations
    }
}

impl Drop for OutboundRequests {
    /// Fails the queued operations with an error that reports that they had no effect. The
    /// transport has dropped the stream, so they will never be sent.
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.queued.close();
        let carried_over = self.carried_over.take();
        let rest = std::iter::from_fn(|| self.queued.try_recv().ok());
        for queued in carried_over.into_iter().chain(rest) {
            let error = Error::unreachable(
                "the gRPC stream to the node closed before the request was sent",
            );
            complete_waiter(queued.waiter, Err(error));
        }
    }
}
