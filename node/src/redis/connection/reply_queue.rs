//! Queues the replies and pub/sub messages for one client. Each is sent as soon as all earlier ones
//! have been sent.
//!
//! Memory use is bounded in three ways:
//! * The task that executes commands waits while the queue is full.
//! * A subscriber that falls too far behind is disconnected.
//! * A client that stops reading is disconnected, and sooner if the queues of all clients together
//!   are too large.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::limits::SUBSCRIBER_BYTES_MAX;
use crate::memory::MemoryBudget;
use crate::redis::protocol::output_buffer::OutputBuffer;
use crate::redis::protocol::reply::{Reply, RespVersion};

/// A client that reads nothing for this many seconds is disconnected.
const STALLED_SECONDS_MAX: u32 = 60;

/// The replies and pub/sub messages that are waiting to be sent on one connection. The connection's
/// task both drains the queue and waits for free capacity in it.
#[derive(Debug, Default)]
pub(in crate::redis) struct ReplyQueue {
    inner: Mutex<ReplyQueueState>,
    pushed: Notify,
    drained: Notify,
    /// The total size of all reply queues on this node.
    unsent_bytes: Arc<AtomicUsize>,
    memory: MemoryBudget,
}

#[derive(Debug, Default)]
struct ReplyQueueState {
    buffer: OutputBuffer,
    state: ReplyQueueStatus,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplyQueueStatus {
    #[default]
    Open,
    /// No more replies are accepted, but the queued ones are still sent.
    Closed,
    Aborted,
}

impl ReplyQueue {
    pub(in crate::redis) fn new(unsent_bytes: &Arc<AtomicUsize>, memory: MemoryBudget) -> Self {
        Self {
            memory,
            unsent_bytes: Arc::clone(unsent_bytes),
            ..Self::default()
        }
    }

    pub(in crate::redis) fn push(&self, reply: &Reply, protocol: RespVersion) {
        let mut inner = self.lock();
        if inner.state == ReplyQueueStatus::Open {
            let before = inner.buffer.len();
            reply.encode(protocol, &mut inner.buffer);
            self.unsent_bytes
                .fetch_add(inner.buffer.len() - before, Ordering::Relaxed);
            self.pushed.notify_one();
        }
    }

    /// Queues a pub/sub message. A publisher cannot wait for free capacity, so the connection is
    /// aborted if the queue is already too large.
    pub(in crate::redis) fn push_message(&self, reply: &Reply, protocol: RespVersion) {
        if self.size_bytes() > SUBSCRIBER_BYTES_MAX {
            self.abort();
        }
        self.push(reply, protocol);
    }

    pub(in crate::redis) fn size_bytes(&self) -> usize {
        self.lock().buffer.len()
    }

    /// Waits until the queue holds at most `bytes` bytes.
    pub(super) async fn wait_until_at_most(&self, bytes: usize) {
        while self.size_bytes() > bytes {
            self.drained.notified().await;
        }
    }

    /// Marks the end of the output. The queued replies are still sent, and later ones are
    /// discarded.
    pub(super) fn close(&self) {
        let mut inner = self.lock();
        if inner.state == ReplyQueueStatus::Open {
            inner.state = ReplyQueueStatus::Closed;
        }
        self.pushed.notify_one();
    }

    pub(in crate::redis) fn is_aborted(&self) -> bool {
        self.lock().state == ReplyQueueStatus::Aborted
    }

    /// Writes the queue to `client` until the queue is closed and empty, or the connection is
    /// aborted.
    pub(super) async fn send_to(&self, client: &mut (impl AsyncWrite + Unpin)) {
        while let Some(bytes) = self.next_chunks().await {
            if !self.write(client, bytes).await {
                self.abort();
            }
        }
    }

    async fn write(&self, client: &mut (impl AsyncWrite + Unpin), mut bytes: impl Buf) -> bool {
        let mut written = pin!(async {
            client.write_all_buf(&mut bytes).await?;
            client.flush().await
        });
        for _ in 0..STALLED_SECONDS_MAX {
            if let Ok(written) = timeout(Duration::from_secs(1), &mut written).await {
                return written.is_ok();
            }
            if self.is_aborted()
                || self.unsent_bytes.load(Ordering::Relaxed) > self.memory.redis_unread_bytes()
            {
                break;
            }
        }
        false
    }

    async fn next_chunks(&self) -> Option<impl Buf + use<>> {
        loop {
            {
                let mut inner = self.lock();
                // Take three chunks, so that a large value is sent in one write with the framing
                // before and after it.
                let [head, body, tail]: [Bytes; 3] =
                    std::array::from_fn(|_| inner.buffer.pop_chunk().unwrap_or_default());
                let bytes = head.chain(body).chain(tail);
                if bytes.has_remaining() {
                    self.release_bytes(bytes.remaining());
                    return Some(bytes);
                }
                if inner.state != ReplyQueueStatus::Open {
                    return None;
                }
            }
            self.pushed.notified().await;
        }
    }

    fn abort(&self) {
        let mut inner = self.lock();
        inner.state = ReplyQueueStatus::Aborted;
        self.release_bytes(std::mem::take(&mut inner.buffer).len());
        self.pushed.notify_one();
    }

    fn release_bytes(&self, bytes: usize) {
        self.unsent_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.drained.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, ReplyQueueState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::Instant;

    use super::*;
    use crate::limits::REDIS_UNREAD_BYTES_MAX;

    fn mebibytes(count: usize) -> Reply {
        Reply::List(vec![Reply::Bulk(vec![0; 1 << 20].into()); count])
    }

    #[tokio::test]
    async fn reply_is_sent_immediately_and_nothing_is_queued_after_close() {
        let (queue, mut sent) = (ReplyQueue::default(), Vec::new());
        queue.push(&Reply::OK, RespVersion::Resp2);
        assert_eq!(queue.next_chunks().await.unwrap().chunk(), b"+OK\r\n");
        queue.push(&Reply::Number(1), RespVersion::Resp2);
        queue.close();
        queue.push(&Reply::Number(2), RespVersion::Resp2);
        queue.send_to(&mut sent).await;
        assert_eq!(sent, b":1\r\n");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_client_is_disconnected_and_sooner_under_memory_pressure() {
        for (size, seconds) in [(1, 60), ((REDIS_UNREAD_BYTES_MAX >> 20) + 1, 1)] {
            let (queue, (mut client, _idle_peer)) = (ReplyQueue::default(), duplex(8));
            queue.push(&mebibytes(size), RespVersion::Resp2);
            let started = Instant::now();
            queue.send_to(&mut client).await;
            assert_eq!(started.elapsed().as_secs(), seconds);
            assert!(queue.is_aborted());
            assert_eq!(queue.unsent_bytes.load(Ordering::Relaxed), 0);
        }
    }
}
