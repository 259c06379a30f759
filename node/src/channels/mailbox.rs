//! A queue of published messages, bounded in bytes. Messages that arrive while it is full are
//! dropped.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meridian_proto::peer::v1::Published;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::PUBLISHED_BYTES_MAX;

/// The size at which a batch is complete. It is limited because the batch shares a frame with
/// messages that writes are waiting for.
const TAKEN_BYTES: usize = 128 << 10;

/// If a non-empty mailbox is not read for this long, its destination node is considered
/// unreachable, and publishers stop waiting for it.
const STALLED_AFTER: Duration = Duration::from_millis(500);

/// Returns the memory used by a message, in bytes.
pub(crate) fn size_bytes(message: &Published) -> usize {
    size_of::<Published>() + message.keyspace.len() + message.channel.len() + message.payload.len()
}

/// A bounded queue of published messages with a single consumer task.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    waiting: Mutex<Waiting>,
    some: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    messages: VecDeque<Published>,
    bytes: usize,
    /// The time at which the oldest message reached the front of the queue.
    since: Option<Instant>,
}

impl Mailbox {
    /// Queues a message. Returns `false` if the mailbox is full and the message was dropped.
    pub(crate) fn push(&self, message: Published) -> bool {
        let mut waiting = self.waiting();
        if waiting.bytes >= PUBLISHED_BYTES_MAX {
            return false;
        }
        waiting.since.get_or_insert_with(Instant::now);
        waiting.bytes += size_bytes(&message);
        waiting.messages.push_back(message);
        self.some.notify_one();
        true
    }

    /// Removes a batch of the oldest messages, and returns it with its size in bytes. The batch is
    /// empty only if the mailbox is empty.
    pub(crate) fn take(&self) -> (Vec<Published>, usize) {
        let mut waiting = self.waiting();
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while bytes < TAKEN_BYTES
            && let Some(message) = waiting.messages.pop_front()
        {
            bytes += size_bytes(&message);
            taken.push(message);
        }
        waiting.bytes -= bytes;
        waiting.since = (waiting.bytes > 0).then(Instant::now);
        (taken, bytes)
    }

    pub(crate) async fn ready(&self) {
        while self.waiting().messages.is_empty() {
            self.some.notified().await;
        }
    }

    /// Returns whether publishers should wait, which is the case if the backlog is large and the
    /// consumer is still making progress.
    pub(crate) fn is_crowded(&self) -> bool {
        let waiting = self.waiting();
        let moves = |since: Instant| since.elapsed() < STALLED_AFTER;
        waiting.bytes > PUBLISHED_BYTES_MAX / 4 && waiting.since.is_some_and(moves)
    }

    /// Drops all queued messages and returns their number.
    pub(crate) fn clear(&self) -> usize {
        std::mem::take(&mut *self.waiting()).messages.len()
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn publishers_wait_for_a_slow_node_and_not_for_one_that_takes_nothing() {
        let mailbox = Mailbox::default();
        let large = Published {
            payload: vec![0; 1 << 20].into(),
            ..Published::default()
        };
        assert!(!mailbox.is_crowded());
        let kept = (0..100).filter(|_| mailbox.push(large.clone())).count();
        assert_eq!(kept, PUBLISHED_BYTES_MAX >> 20);
        assert!(mailbox.is_crowded());
        tokio::time::advance(STALLED_AFTER).await;
        assert!(!mailbox.is_crowded());
        assert_eq!(mailbox.take().0.len(), 1);
        assert!(mailbox.is_crowded());
        assert_eq!(mailbox.clear(), kept - 1);
    }
}
