//! One open `Operate` stream: its send queue, its operations in flight, and the task that reads
//! responses.
//!
//! Operations that are queued when the transport polls for the next message are sent as one batch,
//! which amortizes the cost per message under load.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use futures::Stream;
use meridian_proto::kv::v1 as wire;
use meridian_proto::kv::v1::kv_client::KvClient;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout_at;
use tonic::{Status, Streaming};
use wire::operation::Operation;

use super::taking_large_answers;
use crate::MESSAGE_SIZE_BYTES_MAX;
use crate::error::Error;
use crate::login::Channel;

/// Maximum number of queued or in-flight operations on one stream. Each 16 KiB of payload counts as
/// one more operation.
const SLOTS_MAX: u32 = 8_192;
const SLOT_BYTES: usize = 16 << 10;
/// Maximum number of operations in one message.
const BATCH_OPERATIONS_MAX: usize = 128;
/// No more operations are added to a message that has reached this size. The first operation is
/// always included.
const BATCH_BYTES: usize = 256 << 10;
/// If fewer operations than this are queued, the sender yields once so that more can join the
/// batch.
const BATCH_WORTH_SENDING: usize = 16;

type Answer = Result<wire::outcome::Outcome, Error>;

struct Queued {
    keyspace: Arc<str>,
    operation: wire::Operation,
    waiter: Waiter,
}

/// A caller that is waiting for a response, and the slots that its operation occupies until then.
struct Waiter {
    reply: oneshot::Sender<Answer>,
    _slots: OwnedSemaphorePermit,
}

#[derive(Default)]
struct InFlight {
    last_id: u64,
    waiters: HashMap<u64, Waiter>,
}

struct Shared {
    closed: AtomicBool,
    in_flight: Mutex<InFlight>,
    born: Instant,
    /// The offset to add to the milliseconds since `created_at` to get the zone's time.
    stamp_offset_ms: AtomicU64,
}

impl Shared {
    fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn elapsed_ms(&self) -> u64 {
        crate::options::millis(self.born.elapsed())
    }

    fn note_stamp(&self, stamp_ms: u64) {
        if stamp_ms != 0 {
            let offset = stamp_ms.wrapping_sub(self.elapsed_ms());
            self.stamp_offset_ms.store(offset, Ordering::Relaxed);
        }
    }

    fn close(&self, why: &str) {
        self.closed.store(true, Ordering::Release);
        let waiters = std::mem::take(&mut self.in_flight().waiters);
        for waiter in waiters.into_values() {
            answer(waiter, Err(Error::unanswered(why)));
        }
    }
}

/// Delivers a result to a caller. The result is discarded if the caller has stopped waiting.
fn answer(waiter: Waiter, answer: Answer) {
    drop(waiter.reply.send(answer));
}

/// An open `Operate` stream.
pub(super) struct Session {
    queue: mpsc::UnboundedSender<Queued>,
    slots: Arc<Semaphore>,
    shared: Arc<Shared>,
    served_by: Arc<wire::ServedBy>,
}

impl Session {
    /// Opens the stream and waits for the node's first message, which contains the zone's time.
    pub(super) async fn open(channel: Channel) -> Result<Arc<Self>, Status> {
        let (queue, queued) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared {
            closed: AtomicBool::new(false),
            in_flight: Mutex::default(),
            born: Instant::now(),
            stamp_offset_ms: AtomicU64::new(0),
        });
        let outbound = Outbound {
            greeted: false,
            lingered: false,
            queued,
            held: None,
            shared: Arc::clone(&shared),
        };
        let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_BYTES_MAX);
        let mut inbound = client
            .operate(taking_large_answers(outbound))
            .await?
            .into_inner();
        let first = inbound.message().await?;
        let first = first.ok_or_else(|| {
            Status::unavailable("the node closed the gRPC stream before sending its first message")
        })?;
        shared.note_stamp(first.stamp_ms);
        tokio::spawn(read(inbound, Arc::clone(&shared)));
        Ok(Arc::new(Self {
            queue,
            slots: Arc::new(Semaphore::new(
                usize::try_from(SLOTS_MAX).unwrap_or(usize::MAX),
            )),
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
    ) -> Result<oneshot::Receiver<Answer>, Error> {
        let slots = self.take_slots(&operation, until).await?;
        let (reply, answer) = oneshot::channel();
        let queued = Queued {
            keyspace: Arc::clone(keyspace),
            operation,
            waiter: Waiter {
                reply,
                _slots: slots,
            },
        };
        match self.queue.send(queued) {
            Ok(()) => Ok(answer),
            Err(_closed) => Err(Error::unreachable(
                "the gRPC stream to the node is closed; the request was not sent",
            )),
        }
    }

    async fn take_slots(
        &self,
        operation: &wire::Operation,
        until: Instant,
    ) -> Result<OwnedSemaphorePermit, Error> {
        let large = u32::try_from(bytes_of(operation) / SLOT_BYTES).unwrap_or(SLOTS_MAX);
        let wanted = large.saturating_add(1).min(SLOTS_MAX);
        let acquiring = Arc::clone(&self.slots).acquire_many_owned(wanted);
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

async fn read(mut inbound: Streaming<wire::OperateResponse>, shared: Arc<Shared>) {
    let why = loop {
        match inbound.message().await {
            Ok(Some(message)) => deliver(message, &shared),
            Ok(None) => break "the node closed the gRPC stream before responding".to_owned(),
            Err(status) => break super::describe(&status),
        }
        if shared.closed.load(Ordering::Acquire) {
            break "the client closed the gRPC stream before the response arrived".to_owned();
        }
    };
    tracing::debug!(%why, "gRPC stream to node closed");
    shared.close(&why);
}

fn deliver(message: wire::OperateResponse, shared: &Shared) {
    shared.note_stamp(message.stamp_ms);
    let mut answered = Vec::with_capacity(message.outcomes.len());
    {
        let mut in_flight = shared.in_flight();
        for outcome in message.outcomes {
            if let Some(waiter) = in_flight.waiters.remove(&outcome.id) {
                answered.push((waiter, outcome.outcome));
            }
        }
    }
    for (waiter, outcome) in answered {
        let outcome = outcome.ok_or_else(|| {
            Error::bad_answer(
                "invalid response from the node: the result of the operation is empty",
            )
        });
        answer(waiter, outcome);
    }
}

fn bytes_of(operation: &wire::Operation) -> usize {
    operation.operation.as_ref().map_or(0, size_of)
}

/// Returns the size of an operation's variable-length fields, in bytes.
pub(crate) fn size_of(operation: &Operation) -> usize {
    let sum = |parts: &[&Bytes]| parts.iter().map(|part| part.len()).sum();
    match operation {
        Operation::Put(put) => {
            let condition = put.context.len() + put.expected.len();
            put.key.len() + put.value.len() + put.session.len() + condition
        }
        Operation::Delete(delete) => sum(&[
            &delete.key,
            &delete.context,
            &delete.expected,
            &delete.session,
        ]),
        Operation::Add(add) => sum(&[&add.key, &add.session]),
        Operation::Expire(expire) => sum(&[&expire.key, &expire.session]),
        Operation::ChangeFields(change) => prost::Message::encoded_len(change),
        Operation::Get(get) => sum(&[&get.key, &get.session, &get.view]),
        Operation::Scan(scan) => {
            let range = sum(&[&scan.prefix, &scan.from, &scan.to]);
            range + scan.page_token.len() + scan.session.len() + scan.view.len()
        }
        Operation::Transact(transact) => transact.encoded_len(),
        Operation::Validate(validate) => validate.encoded_len(),
    }
}

/// The stream of request messages that the transport polls.
struct Outbound {
    greeted: bool,
    /// Whether the sender has already yielded once for the current batch.
    lingered: bool,
    queued: mpsc::UnboundedReceiver<Queued>,
    /// An operation that was already dequeued and starts the next message.
    held: Option<Queued>,
    shared: Arc<Shared>,
}

impl Stream for Outbound {
    type Item = wire::OperateRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.greeted {
            self.greeted = true;
            return Poll::Ready(Some(wire::OperateRequest::default()));
        }
        if self.shared.closed.load(Ordering::Acquire) {
            return Poll::Ready(None);
        }
        let first = match self.held.take() {
            Some(first) => first,
            None => match self.queued.poll_recv(cx) {
                Poll::Ready(Some(first)) => first,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            },
        };
        if !self.lingered && self.queued.len() < BATCH_WORTH_SENDING {
            self.lingered = true;
            self.held = Some(first);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.lingered = false;
        Poll::Ready(Some(self.gather(first)))
    }
}

impl Outbound {
    fn gather(&mut self, first: Queued) -> wire::OperateRequest {
        let keyspace = Arc::clone(&first.keyspace);
        let mut bytes = bytes_of(&first.operation);
        let mut batch = vec![first];
        while batch.len() < BATCH_OPERATIONS_MAX && bytes < BATCH_BYTES {
            let Ok(next) = self.queued.try_recv() else {
                break;
            };
            if next.keyspace != keyspace {
                self.held = Some(next);
                break;
            }
            bytes += bytes_of(&next.operation);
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
    fn register(&self, batch: Vec<Queued>) -> Vec<wire::Operation> {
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

impl Drop for Outbound {
    /// Fails the queued operations without effect. The transport has dropped the stream, so they
    /// will never be sent.
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.queued.close();
        let held = self.held.take();
        let rest = std::iter::from_fn(|| self.queued.try_recv().ok());
        for queued in held.into_iter().chain(rest) {
            let error = Error::unreachable(
                "the gRPC stream to the node closed before the request was sent",
            );
            answer(queued.waiter, Err(error));
        }
    }
}
