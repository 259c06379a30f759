//! Queues of responses to clients, one per gRPC stream or call. Core threads fill a queue in
//! batches, and the task that encodes the responses drains it. All responses that are ready at that
//! point are sent in one message.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use meridian_causal::OpId;
use meridian_core::Error;
use meridian_core::api::request::{ReadLevel, Response};
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::access::Authorized;
use crate::convert::request_scope::ActionKeys;
use crate::limits::UNCOUNTED_RESPONSE_BYTES_MAX;
use crate::memory::{BufferCharge, BytePool, Reservation};
use crate::usage::{PhaseTimer, RequestKind, RequestSource};

/// The state that is kept for a pending request in order to route and encode its response.
#[derive(Debug)]
pub(crate) struct ResponseTicket {
    pub(crate) responses: Arc<ResponseQueue>,
    /// Matches the response to its request: the id that the client gave the request, or the
    /// request's position in a call that contains several.
    pub(crate) slot: u64,
    pub(crate) kind: RequestKind,
    pub(crate) started: Instant,
    pub(crate) timer: PhaseTimer,
    /// The client, or `None` if the node has made the request on its own behalf.
    pub(crate) source: Option<Arc<RequestSource>>,
    /// The size of the request's keys and values, once it has reached a core.
    pub(crate) request_bytes: usize,
    pub(crate) deadline_ns: u64,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) shard: ShardId,
    pub(crate) key: Bytes,
    pub(crate) session: Bytes,
    pub(crate) level: ReadLevel,
    /// Whether the read returns all versions, including those that the keyspace's conflict policy
    /// hides.
    pub(crate) all_versions: bool,
    /// Whether a retry of the write must fail if its first result is not stored.
    pub(crate) needs_result: bool,
    pub(crate) op_id: Option<OpId>,
    /// If the request is a transaction, the keys that its actions read or write.
    pub(crate) action_keys: Option<Box<ActionKeys>>,
    /// The operations of a read of a set, a sorted set or a list.
    pub(crate) member_ops: Vec<meridian_causal::MemberOp>,
    /// The memory that is reserved for the value of the request, and later of its response.
    pub(crate) memory: Vec<Reservation>,
    /// Proof that the request was authorized. No request can be submitted to a core without it.
    #[expect(dead_code, reason = "that there is one says all")]
    pub(crate) authorized: Authorized,
}

/// A completed request: its result, and the state that is needed to route and encode its response.
#[derive(Debug)]
pub(crate) struct CompletedRequest {
    pub(crate) ticket: ResponseTicket,
    /// The node that served the request, if it was not this one.
    pub(crate) served_by: Option<NodeId>,
    pub(crate) result: Result<Response, Error>,
}

/// A queue of completed requests whose responses have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct ResponseQueue {
    ready: Mutex<ReadyResponses>,
    notify: Notify,
    /// The size of the large values in `ready`, if the node has a memory limit.
    pub(super) unsent: BytePool,
}

#[derive(Debug, Default)]
struct ReadyResponses {
    completions: Vec<CompletedRequest>,
    /// Counts the completions toward the budget for client buffers, in the queue of a stream.
    charge: Option<BufferCharge>,
    /// The bytes that are not part of the charge yet. All cores share the budget's counter, so it grows in steps.
    uncounted_bytes: usize,
}

impl ResponseQueue {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Creates a queue that adds the memory of its entries to `charge`.
    pub(crate) fn with_charge(charge: BufferCharge) -> Arc<Self> {
        let queue = Self::new();
        queue.ready.lock().charge = Some(charge);
        queue
    }

    /// Adds a completed request. Returns `true` if the queue was empty, in which case the caller
    /// must call [`ResponseQueue::wake`] after it has added the rest of its batch.
    pub(crate) fn push(&self, completion: CompletedRequest) -> bool {
        let ready = &mut *self.ready.lock();
        if let Some(charge) = &mut ready.charge {
            ready.uncounted_bytes += completion.memory_bytes();
            if ready.uncounted_bytes > UNCOUNTED_RESPONSE_BYTES_MAX {
                charge.add(std::mem::take(&mut ready.uncounted_bytes));
            }
        }

        ready.completions.push(completion);
        ready.completions.len() == 1
    }

    /// Wakes the task that drains the queue.
    pub(crate) fn wake(&self) {
        self.notify.notify_one();
    }

    /// Waits until the queue is not empty, and then takes all of its entries.
    pub(crate) async fn take(&self) -> Vec<CompletedRequest> {
        loop {
            let completions = self.take_ready();
            if !completions.is_empty() {
                return completions;
            }
            self.notify.notified().await;
        }
    }

    /// Waits for a call to [`ResponseQueue::wake`]. Returns immediately if there was such a call
    /// while no task was waiting.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }

    /// Takes all entries without waiting.
    pub(crate) fn take_ready(&self) -> Vec<CompletedRequest> {
        let ready = &mut *self.ready.lock();
        ready.uncounted_bytes = 0;
        if let Some(charge) = &mut ready.charge {
            charge.shrink_to(0);
        }
        std::mem::take(&mut ready.completions)
    }
}

impl CompletedRequest {
    /// Estimates the memory that this entry holds. Its key keeps the whole request alive.
    fn memory_bytes(&self) -> usize {
        let value_bytes = match &self.result {
            Ok(Response::Read(result)) => result.value_bytes(),
            Ok(_) | Err(_) => 0,
        };
        size_of::<Self>() + self.ticket.request_bytes + self.ticket.session.len() + value_bytes
    }

    /// Adds this completed request to its response queue, and wakes the task that drains the queue.
    pub(crate) fn deliver(self) {
        let queue = Arc::clone(&self.ticket.responses);
        if queue.push(self) {
            queue.wake();
        }
    }
}
