//! Core threads. Each thread owns one core (a deterministic state machine that runs a share of the
//! node's replicas), which no other thread accesses.
//!
//! This module only routes work; the cores make all decisions. Requests and peer messages are
//! passed in batches to the core that owns their shard. When a core's inbox is full, requests are
//! rejected immediately. Peer messages are delayed and then dropped, which is safe because links
//! may lose messages.
//!
//! Invariants: every submitted request gets exactly one response; each core's inbox is bounded.
//!
//! `event_loop` contains the loop that each thread runs, `output_dispatch` dispatches a core's
//! outputs, `response_queue` collects responses, and `local_messages` passes messages between the
//! cores of this node. `heartbeat_replay` keeps a long turn from causing elections. `get_batches` submits
//! gets that need no ticket.

pub(crate) mod change_notifier;
mod context;
mod disk_full;
mod event_loop;
mod get_batches;
mod heartbeat_replay;
mod local_messages;
mod output_dispatch;
mod request_memory;
pub(crate) mod response_queue;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SendError, Sender};
use std::time::Duration;

use meridian_core::Error;
use meridian_core::api::core_routing;
use meridian_core::api::inputs_outputs::ReleasedRead;
use meridian_core::api::message_relay::PeerRoutes;
use meridian_core::api::message_size::transaction_size;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{DriverRequest, Request, ShardRequest};
use meridian_core::api::round_gets::{RoundGet, RoundValue};
use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};

use crate::limits::{CORE_REQUESTS_MAX, TURN_BYTES_MAX};

use change_notifier::ChangeNotifier;
pub use context::CoreContext;
pub use event_loop::{CoreStartError, start};
pub(crate) use response_queue::{CompletedRequest, ResponseQueue, ResponseTicket};

/// How long peer messages may wait for capacity in a core's inbox before they are dropped.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval at which waiting peer messages check whether a core thread's full inbox has capacity
/// again.
const PEER_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A request to submit to a core thread, with the state that is needed to route and encode its
/// response.
#[derive(Debug)]
pub(crate) struct CoreSubmission {
    pub(crate) request: DriverRequest,
    pub(crate) ticket: ResponseTicket,
}

impl CoreSubmission {
    /// Returns the combined size of the key and the value, in bytes.
    fn bytes(&self) -> usize {
        self.ticket.key.len() + value_bytes(&self.request.body)
    }
}

/// Returns the size of the value that `request` carries, in bytes.
fn value_bytes(request: &Request) -> usize {
    match request {
        Request::Shard(ShardRequest::Write(write, _)) => write.content.size_bytes(),
        Request::Shard(ShardRequest::Transact(transaction, _)) => transaction_size(transaction),
        Request::Shard(_) | Request::Control(_) | Request::Local(_) | Request::Internal(_) => 0,
    }
}

type GetsReply = tokio::sync::oneshot::Sender<Vec<Option<RoundValue>>>;

/// Gets for the shards of one core. Dropping it leaves them unserved.
#[derive(Debug)]
struct GetBatch {
    keyspace: KeyspaceId,
    gets: Vec<RoundGet>,
    reply: GetsReply,
}

/// An item in a core thread's inbox.
#[derive(Debug)]
enum InboxItem {
    Requests(Vec<CoreSubmission>),
    Gets(GetBatch),
    Peer {
        from: NodeId,
        messages: Vec<PeerMessage>,
        bytes: usize,
    },
    /// A read that failed in the store while it ran on Tokio's blocking thread pool.
    ReadFailed(Box<FailedRead>),
    /// Another node's range read, and its result.
    PeerRead(
        Box<ReleasedRead>,
        Box<Result<meridian_core::api::request::ReadResult, Error>>,
    ),
    Catalog(Arc<Catalog>),
    StoreValidity(StoreValidity),
    PeerRoutes(Arc<PeerRoutes>),
    StoreRolledBack,
    /// The health that a node has reported, such as being low on disk space or about to stop. The
    /// node may be this one.
    NodeCondition {
        node: NodeId,
        condition: NodeCondition,
    },
    PeerVersion {
        node: NodeId,
        announcement: Option<VersionAnnouncement>,
    },
    Stop,
}

/// A read that the core cleared to run but that then failed in the store. The core decides whether
/// another replica can serve it.
#[derive(Debug)]
struct FailedRead {
    ticket: ResponseTicket,
    read: ReleasedRead,
    error: Error,
}

/// The sending end of one core's inbox.
#[derive(Clone, Debug)]
struct Inbox {
    sender: Sender<InboxItem>,
    depth: Arc<InboxDepth>,
}

impl Inbox {
    /// Sends `work` to the core. Returns it in the error if the thread has exited.
    fn send(&self, work: InboxItem) -> Result<(), SendError<InboxItem>> {
        self.sender.send(work)
    }
}

/// The amount of work that is queued in a core's inbox.
#[derive(Debug, Default)]
pub(crate) struct InboxDepth {
    requests: AtomicUsize,
    peer_bytes: AtomicUsize,
    /// The number of times that the core has looked at its inbox. It stands still if the core hangs.
    turns: AtomicUsize,
}

/// A handle for sending work to this node's core threads, each of which runs a share of the node's
/// replicas.
#[derive(Debug)]
pub struct Cores {
    inboxes: Vec<Inbox>,
    context: Arc<CoreContext>,
}

impl Cores {
    /// Returns a counter for each core that grows for as long as the core runs.
    pub(crate) fn turns(&self) -> impl Iterator<Item = usize> {
        self.inboxes
            .iter()
            .map(|inbox| inbox.depth.turns.load(Ordering::Relaxed))
    }

    /// Returns the registry through which watchers are woken when their shards change.
    pub(crate) fn change_notifier(&self) -> &Arc<ChangeNotifier> {
        &self.context.change_notifier
    }

    /// Returns the number of cores.
    pub(crate) fn count(&self) -> usize {
        self.inboxes.len()
    }

    /// Returns the index of the core that owns `shard`.
    pub(crate) fn index_of(&self, shard: ShardId) -> usize {
        usize::from(shard.0) % self.inboxes.len().max(1)
    }

    /// Returns, for each core, the number of queued requests and the size of the queued peer
    /// messages in bytes.
    pub(crate) fn depths(&self) -> Vec<(usize, usize)> {
        let read = |depth: &InboxDepth| {
            (
                depth.requests.load(Ordering::Relaxed),
                depth.peer_bytes.load(Ordering::Relaxed),
            )
        };
        self.inboxes
            .iter()
            .map(|inbox| read(&inbox.depth))
            .collect()
    }

    /// Submits each request to the core that owns its shard. Requests that do not fit into the
    /// inbox fail immediately with `OVERLOADED`.
    pub(crate) fn submit(&self, batch: Vec<CoreSubmission>) {
        let mut by_core: Vec<Vec<CoreSubmission>> = Vec::new();
        by_core.resize_with(self.inboxes.len(), Vec::new);
        for submission in batch {
            let index = self.index_of(submission.ticket.shard);
            if let Some(submissions) = by_core.get_mut(index) {
                submissions.push(submission);
            }
        }
        for (index, submissions) in by_core.into_iter().enumerate() {
            for chunk in split_into_turns(submissions) {
                self.submit_to(index, chunk);
            }
        }
    }

    /// Submits requests to the core at `index`, regardless of their shards.
    pub(crate) fn submit_to(&self, index: usize, submissions: Vec<CoreSubmission>) {
        let Some(inbox) = self.inboxes.get(index) else {
            return;
        };
        let submissions = self.context.request_memory.admit(submissions);
        if submissions.is_empty() {
            return;
        }
        let count = submissions.len();
        let before = inbox.depth.requests.fetch_add(count, Ordering::Relaxed);
        self.context.status.lifecycle.add_in_flight(count);
        let rejected = if before.saturating_add(count) > CORE_REQUESTS_MAX {
            Some((
                submissions,
                Error::Overloaded {
                    what: "the request queue of a core thread".to_owned(),
                },
            ))
        } else {
            unsent_requests(inbox.send(InboxItem::Requests(submissions)).err())
                .map(|submissions| (submissions, Error::Poisoned))
        };
        if let Some((submissions, error)) = rejected {
            inbox.depth.requests.fetch_sub(count, Ordering::Relaxed);
            self.context.status.lifecycle.remove_in_flight(count);
            for submission in submissions {
                // The request was never started, so a failure of the store cannot have affected it.
                CompletedRequest {
                    ticket: submission.ticket,
                    served_by: None,
                    result: Err(error.clone()),
                }
                .deliver();
            }
        }
    }

    /// Passes messages from another node to the cores that own their shards. `bytes` is their size
    /// on the wire.
    ///
    /// If an inbox is full, this waits for up to `PEER_TIMEOUT`, which also blocks the sender's
    /// stream, and then drops the messages for that core.
    pub(crate) async fn deliver(&self, from: NodeId, messages: Vec<PeerMessage>, bytes: usize) {
        let count = messages.len().max(1);
        let mut by_core: Vec<Vec<PeerMessage>> = Vec::new();
        by_core.resize_with(self.inboxes.len(), Vec::new);
        let catalog = self.context.cluster.catalog();
        for message in messages {
            let (index, message) = core_routing::incoming(message, &catalog, self.inboxes.len());
            if let Some(batch) = by_core.get_mut(index) {
                batch.push(message);
            }
        }
        for (inbox, batch) in self.inboxes.iter().zip(by_core) {
            let batch_bytes = bytes.saturating_mul(batch.len()) / count;
            self.deliver_to(inbox, from, batch, batch_bytes).await;
        }
    }

    async fn deliver_to(
        &self,
        inbox: &Inbox,
        from: NodeId,
        messages: Vec<PeerMessage>,
        bytes: usize,
    ) {
        if messages.is_empty() {
            return;
        }
        let queued_bytes = &inbox.depth.peer_bytes;
        let mut waited = Duration::ZERO;
        while queued_bytes.load(Ordering::Relaxed) > self.context.inbox_bytes {
            if waited >= PEER_TIMEOUT {
                self.context.metrics.record_dropped_in(messages.len());
                return;
            }
            tokio::time::sleep(PEER_RETRY_INTERVAL).await;
            waited += PEER_RETRY_INTERVAL;
        }
        queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let work = InboxItem::Peer {
            from,
            messages,
            bytes,
        };
        if inbox.send(work).is_err() {
            queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Sends a read that failed in the store back to the core at `index`, which had cleared it to
    /// run. If that core's thread has exited, the read is returned to the caller instead.
    fn return_read(&self, index: u64, failed: Box<FailedRead>) -> Option<Box<FailedRead>> {
        let inbox = usize::try_from(index)
            .ok()
            .and_then(|index| self.inboxes.get(index));
        let Some(inbox) = inbox else {
            return Some(failed);
        };
        let SendError(unsent) = inbox.send(InboxItem::ReadFailed(failed)).err()?;
        let InboxItem::ReadFailed(failed) = unsent else {
            return None;
        };
        Some(failed)
    }

    /// Notifies every core of a node's health, such as being low on disk space or about to stop.
    pub(crate) fn report_condition(&self, node: NodeId, condition: NodeCondition) {
        for inbox in &self.inboxes {
            // A thread that has exited neither leads nor writes, so it does not need the update.
            drop(inbox.send(InboxItem::NodeCondition { node, condition }));
        }
    }

    /// Passes the version information that a peer announced to the first core, which runs the Raft
    /// group for cluster metadata. `None` means that the peer's link has closed.
    pub(crate) fn report_announcement(
        &self,
        node: NodeId,
        announcement: Option<VersionAnnouncement>,
    ) {
        if let Some(inbox) = self.inboxes.first() {
            drop(inbox.send(InboxItem::PeerVersion { node, announcement }));
        }
    }

    /// Notifies the first core that this node must stop serving clients. The first core notifies
    /// the others.
    pub(crate) fn stop_serving(&self, rejection: StoreRejection) {
        if let Some(inbox) = self.inboxes.first() {
            drop(inbox.send(InboxItem::StoreValidity(StoreValidity::Rejected(rejection))));
        }
    }

    /// Signals every core thread to stop.
    pub fn stop(&self) {
        for inbox in &self.inboxes {
            // The send fails only if the thread has already exited.
            drop(inbox.send(InboxItem::Stop));
        }
    }
}

/// Splits requests into chunks that each fit into one turn.
fn split_into_turns(submissions: Vec<CoreSubmission>) -> Vec<Vec<CoreSubmission>> {
    let mut chunks = Vec::new();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for submission in submissions {
        bytes += submission.bytes();
        chunk.push(submission);
        if bytes >= TURN_BYTES_MAX {
            chunks.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
    }
    chunks.push(chunk);
    chunks
}

/// Extracts the unsent requests from the error of a failed send.
fn unsent_requests(error: Option<SendError<InboxItem>>) -> Option<Vec<CoreSubmission>> {
    match error?.0 {
        InboxItem::Requests(submissions) => Some(submissions),
        InboxItem::Peer { .. }
        | InboxItem::Gets(_)
        | InboxItem::ReadFailed(_)
        | InboxItem::PeerRead(..)
        | InboxItem::Catalog(_)
        | InboxItem::StoreValidity(_)
        | InboxItem::PeerRoutes(_)
        | InboxItem::StoreRolledBack
        | InboxItem::PeerVersion { .. }
        | InboxItem::NodeCondition { .. }
        | InboxItem::Stop => None,
    }
}
