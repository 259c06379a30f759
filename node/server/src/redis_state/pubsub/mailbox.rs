//! A queue of published messages, bounded in bytes. Messages that arrive while it is full are
//! dropped.

use std::collections::VecDeque;
use std::time::Duration;

use meridian_proto::peer::v1::Published;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::PUBLISHED_BYTES_MAX;

/// The size at which a batch of pub/sub messages is complete. It is limited because the batch
/// shares a network frame with Raft and other messages that client writes are waiting for.
const BATCH_BYTES: usize = 128 << 10;

/// If a non-empty queue of pub/sub messages is not read for this long, its destination node is
/// considered unreachable, and publishers stop waiting for it.
const STALLED_AFTER: Duration = Duration::from_millis(500);

/// Returns the memory used by a message, in bytes.
pub fn size_bytes(message: &Published) -> usize {
    size_of::<Published>() + message.keyspace.len() + message.channel.len() + message.payload.len()
}

/// A bounded queue of published messages with a single consumer task.
#[derive(Debug, Default)]
pub(crate) struct PubSubMailbox {
    queue: Mutex<MailboxState>,
    not_empty: Notify,
}

#[derive(Debug, Default)]
struct MailboxState {
    messages: VecDeque<Published>,
    bytes: usize,
    /// The time at which the oldest message reached the front of the queue.
    front_since: Option<Instant>,
}

impl PubSubMailbox {
    /// Queues a message. Returns `false` if the mailbox is full and the message was dropped.
    pub(crate) fn push(&self, message: Published) -> bool {
        let mut queue = self.queue.lock();
        if queue.bytes >= PUBLISHED_BYTES_MAX {
            return false;
        }
        queue.front_since.get_or_insert_with(Instant::now);
        queue.bytes += size_bytes(&message);
        queue.messages.push_back(message);
        self.not_empty.notify_one();
        true
    }

    /// Removes a batch of the oldest messages, and returns it with its size in bytes. The batch is
    /// empty only if the mailbox is empty.
    pub(crate) fn take_batch(&self) -> (Vec<Published>, usize) {
        let mut queue = self.queue.lock();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(message) = queue.messages.pop_front()
        {
            bytes += size_bytes(&message);
            batch.push(message);
        }
        queue.bytes -= bytes;
        queue.front_since = (queue.bytes > 0).then(Instant::now);
        (batch, bytes)
    }

    pub(crate) async fn ready(&self) {
        while self.queue.lock().messages.is_empty() {
            self.not_empty.notified().await;
        }
    }

    /// Returns whether publishers should wait, which is the case if the backlog is large and the
    /// consumer is still making progress.
    pub(crate) fn is_congested(&self) -> bool {
        let queue = self.queue.lock();
        let is_draining = |since: Instant| since.elapsed() < STALLED_AFTER;
        queue.bytes > PUBLISHED_BYTES_MAX / 4 && queue.front_since.is_some_and(is_draining)
    }

    /// Drops all queued messages and returns their number.
    pub(crate) fn clear(&self) -> usize {
        std::mem::take(&mut *self.queue.lock()).messages.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn publishers_wait_for_a_slow_node_but_not_for_a_stalled_one() {
        let mailbox = PubSubMailbox::default();
        let large = Published {
            payload: vec![0; 1 << 20].into(),
            ..Published::default()
        };
        assert!(!mailbox.is_congested());
        let queued = (0..100).filter(|_| mailbox.push(large.clone())).count();
        assert_eq!(queued, PUBLISHED_BYTES_MAX >> 20);
        assert!(mailbox.is_congested());
        tokio::time::advance(STALLED_AFTER).await;
        assert!(!mailbox.is_congested());
        assert_eq!(mailbox.take_batch().0.len(), 1);
        assert!(mailbox.is_congested());
        assert_eq!(mailbox.clear(), queued - 1);
    }
}
