//! Queues the replies and pub/sub messages for one client. Each is sent as soon as all earlier ones
//! have been sent.
//!
//! Memory use is bounded in three ways:
//! * The task that executes commands waits while the queue is full.
//! * A subscriber that falls too far behind is disconnected.
//! * A client that stops reading is disconnected, and sooner if the node is short of memory
//!   (`memory::client_buffers`).

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use meridian_node_server::memory::{BufferAccount, BufferCharge};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::limits::{REDIS_REPLIES_BYTES_MAX, SUBSCRIBER_BYTES_MAX};
use crate::protocol::output_buffer::OutputBuffer;
use crate::protocol::reply::{Reply, RespVersion};

/// A client that reads nothing for this long is disconnected.
const STALL_TIME_MAX: Duration = Duration::from_mins(1);

/// The replies and pub/sub messages that are waiting to be sent on one connection. The connection's
/// task both drains the queue and waits for free capacity in it.
#[derive(Debug)]
pub(crate) struct ReplyQueue {
    inner: Mutex<ReplyQueueState>,
    pushed: Notify,
    drained: Notify,
    aborted: Notify,
}

#[derive(Debug)]
struct ReplyQueueState {
    buffer: OutputBuffer,
    /// Covers `buffer`, and the chunks that are being written.
    charge: BufferCharge,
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
    pub(crate) fn new(account: &Arc<BufferAccount>) -> Self {
        Self {
            inner: Mutex::new(ReplyQueueState {
                buffer: OutputBuffer::default(),
                charge: account.charge(0),
                state: ReplyQueueStatus::default(),
            }),
            pushed: Notify::new(),
            drained: Notify::new(),
            aborted: Notify::new(),
        }
    }

    /// Queues a reply, and returns its encoded size.
    pub(crate) fn push(&self, reply: &Reply, protocol: RespVersion) -> usize {
        let mut inner = self.inner.lock();
        if inner.state != ReplyQueueStatus::Open {
            return 0;
        }

        let before = inner.buffer.len();
        reply.encode(protocol, &mut inner.buffer);
        let added = inner.buffer.len() - before;
        inner.charge.add(added);
        self.pushed.notify_one();
        added
    }

    /// Queues a pub/sub message. A publisher cannot wait for free capacity, so the connection is
    /// aborted if the queue is already too large.
    pub(crate) fn push_message(&self, reply: &Reply, protocol: RespVersion) {
        let is_memory_short = self.inner.lock().charge.buffers().is_full();
        let bytes_max = if is_memory_short {
            REDIS_REPLIES_BYTES_MAX
        } else {
            SUBSCRIBER_BYTES_MAX
        };
        if self.size_bytes() > bytes_max {
            self.abort();
        }
        self.push(reply, protocol);
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.inner.lock().buffer.len()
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
        let mut inner = self.inner.lock();
        if inner.state == ReplyQueueStatus::Open {
            inner.state = ReplyQueueStatus::Closed;
        }
        self.pushed.notify_one();
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.inner.lock().state == ReplyQueueStatus::Aborted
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
        let written = async {
            client.write_all_buf(&mut bytes).await?;
            client.flush().await
        };
        tokio::select! {
            biased;
            written = timeout(STALL_TIME_MAX, written) => matches!(written, Ok(Ok(()))),
            () = self.aborted.notified() => false,
        }
    }

    async fn next_chunks(&self) -> Option<impl Buf + use<>> {
        loop {
            {
                let mut inner = self.inner.lock();
                let unsent = inner.buffer.len();
                inner.charge.shrink_to(unsent);

                // Take three chunks, so that a large value is sent in one write with the framing
                // before and after it.
                let [head, body, tail]: [Bytes; 3] =
                    std::array::from_fn(|_| inner.buffer.pop_chunk().unwrap_or_default());
                let bytes = head.chain(body).chain(tail);
                if bytes.has_remaining() {
                    self.drained.notify_one();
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
        let mut inner = self.inner.lock();
        inner.state = ReplyQueueStatus::Aborted;
        inner.buffer = OutputBuffer::default();
        inner.charge.shrink_to(0);

        self.aborted.notify_one();
        self.drained.notify_one();
        self.pushed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::Instant;

    use super::*;
    use meridian_node_server::memory::ClientBuffers;

    fn queue_in(buffers: &Arc<ClientBuffers>) -> ReplyQueue {
        ReplyQueue::new(&buffers.open_account(tokio_util::sync::CancellationToken::new()))
    }

    fn mebibytes(count: usize) -> Reply {
        Reply::List(vec![Reply::Bulk(vec![0; 1 << 20].into()); count])
    }

    #[tokio::test]
    async fn reply_is_sent_immediately_and_nothing_is_queued_after_close() {
        let (queue, mut sent) = (queue_in(&ClientBuffers::new(usize::MAX)), Vec::new());
        queue.push(&Reply::OK, RespVersion::Resp2);
        assert_eq!(queue.next_chunks().await.unwrap().chunk(), b"+OK\r\n");
        queue.push(&Reply::Number(1), RespVersion::Resp2);
        queue.close();
        queue.push(&Reply::Number(2), RespVersion::Resp2);
        queue.send_to(&mut sent).await;
        assert_eq!(sent, b":1\r\n");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_client_is_disconnected_and_its_memory_is_released() {
        let buffers = ClientBuffers::new(usize::MAX);
        let (queue, (mut client, _idle_peer)) = (queue_in(&buffers), duplex(8));
        queue.push(&mebibytes(2), RespVersion::Resp2);
        assert!(buffers.used_bytes() > 2 << 20);

        let started = Instant::now();
        queue.send_to(&mut client).await;
        assert_eq!(started.elapsed().as_secs(), 60);
        assert!(queue.is_aborted());
        assert_eq!(buffers.used_bytes(), 0);
    }

    #[test]
    fn subscriber_may_fall_behind_less_while_memory_is_short() {
        for (limit, is_aborted) in [(usize::MAX, false), (1 << 20, true)] {
            let queue = queue_in(&ClientBuffers::new(limit));
            queue.push_message(&mebibytes(2), RespVersion::Resp2);
            queue.push_message(&mebibytes(2), RespVersion::Resp2);
            assert_eq!(queue.is_aborted(), is_aborted);
        }
    }
}
