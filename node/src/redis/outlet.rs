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

use super::chunks::Chunks;
use super::reply::{Protocol, Reply};
use crate::limits::{REDIS_UNREAD_BYTES_MAX, SUBSCRIBER_BYTES_MAX};

/// A client that reads nothing for this many seconds is disconnected.
const STALLED_SECONDS_MAX: u32 = 60;

/// The output queue of one connection. A single task drains it and waits for free capacity in it.
#[derive(Debug, Default)]
pub(super) struct Outlet {
    waiting: Mutex<Waiting>,
    some: Notify,
    less: Notify,
    /// The total size of all reply queues on this node.
    unread: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct Waiting {
    chunks: Chunks,
    state: State,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// No more replies are accepted, but the queued ones are still sent.
    Closed,
    GivenUp,
}

impl Outlet {
    pub(super) fn new(unread: &Arc<AtomicUsize>) -> Self {
        Self {
            unread: Arc::clone(unread),
            ..Self::default()
        }
    }

    pub(super) fn push(&self, reply: &Reply, protocol: Protocol) {
        let mut waiting = self.waiting();
        if waiting.state == State::Open {
            let before = waiting.chunks.len();
            reply.write(protocol, &mut waiting.chunks);
            self.unread
                .fetch_add(waiting.chunks.len() - before, Ordering::Relaxed);
            self.some.notify_one();
        }
    }

    /// Queues a pub/sub message. A publisher cannot wait for free capacity, so the connection is
    /// aborted if the queue is already too large.
    pub(super) fn push_unasked(&self, reply: &Reply, protocol: Protocol) {
        if self.bytes() > SUBSCRIBER_BYTES_MAX {
            self.give_up();
        }
        self.push(reply, protocol);
    }

    pub(super) fn bytes(&self) -> usize {
        self.waiting().chunks.len()
    }

    /// Waits until the queue holds at most `bytes` bytes.
    pub(super) async fn down_to(&self, bytes: usize) {
        while self.bytes() > bytes {
            self.less.notified().await;
        }
    }

    /// Marks the end of the output. The queued replies are still sent, and later ones are
    /// discarded.
    pub(super) fn close(&self) {
        let mut waiting = self.waiting();
        if waiting.state == State::Open {
            waiting.state = State::Closed;
        }
        self.some.notify_one();
    }

    pub(super) fn is_given_up(&self) -> bool {
        self.waiting().state == State::GivenUp
    }

    /// Writes the queue to `client` until the queue is closed and empty, or the connection is
    /// aborted.
    pub(super) async fn send_to(&self, client: &mut (impl AsyncWrite + Unpin)) {
        while let Some(bytes) = self.next().await {
            if !self.write(client, bytes).await {
                self.give_up();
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
            if self.is_given_up() || self.unread.load(Ordering::Relaxed) > REDIS_UNREAD_BYTES_MAX {
                break;
            }
        }
        false
    }

    async fn next(&self) -> Option<impl Buf + use<>> {
        loop {
            {
                let mut waiting = self.waiting();
                // Take three chunks, so that a large value is sent in one write with the framing
                // before and after it.
                let [head, body, tail]: [Bytes; 3] =
                    std::array::from_fn(|_| waiting.chunks.take().unwrap_or_default());
                let bytes = head.chain(body).chain(tail);
                if bytes.has_remaining() {
                    self.freed(bytes.remaining());
                    return Some(bytes);
                }
                if waiting.state != State::Open {
                    return None;
                }
            }
            self.some.notified().await;
        }
    }

    fn give_up(&self) {
        let mut waiting = self.waiting();
        waiting.state = State::GivenUp;
        self.freed(std::mem::take(&mut waiting.chunks).len());
        self.some.notify_one();
    }

    fn freed(&self, bytes: usize) {
        self.unread.fetch_sub(bytes, Ordering::Relaxed);
        self.less.notify_one();
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::Instant;

    use super::*;

    fn mebibytes(count: usize) -> Reply {
        Reply::List(vec![Reply::Bulk(vec![0; 1 << 20].into()); count])
    }

    #[tokio::test]
    async fn a_reply_leaves_before_the_next_is_there_and_nothing_follows_the_last() {
        let (outlet, mut sent) = (Outlet::default(), Vec::new());
        outlet.push(&Reply::OK, Protocol::Resp2);
        assert_eq!(outlet.next().await.unwrap().chunk(), b"+OK\r\n");
        outlet.push(&Reply::Number(1), Protocol::Resp2);
        outlet.close();
        outlet.push(&Reply::Number(2), Protocol::Resp2);
        outlet.send_to(&mut sent).await;
        assert_eq!(sent, b":1\r\n");
    }

    #[tokio::test(start_paused = true)]
    async fn who_reads_nothing_is_given_up_and_sooner_when_memory_is_short() {
        for (size, seconds) in [(1, 60), ((REDIS_UNREAD_BYTES_MAX >> 20) + 1, 1)] {
            let (outlet, (mut client, _deaf)) = (Outlet::default(), duplex(8));
            outlet.push(&mebibytes(size), Protocol::Resp2);
            let begun = Instant::now();
            outlet.send_to(&mut client).await;
            assert_eq!(begun.elapsed().as_secs(), seconds);
            assert!(outlet.is_given_up());
            assert_eq!(outlet.unread.load(Ordering::Relaxed), 0);
        }
    }
}
