//! Published messages on their way, bounded in bytes. What finds no room is dropped.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meridian_proto::peer::v1::Published;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::PUBLISHED_BYTES_MAX;

/// Bytes at which taking ends: they share a frame with messages that writes wait for.
const TAKEN_BYTES: usize = 128 << 10;

/// A mailbox from which nothing was taken for so long leads to a node that is gone: no publisher waits for that.
const STALLED_AFTER: Duration = Duration::from_millis(500);

/// What a message takes in memory.
pub(crate) fn size_bytes(message: &Published) -> usize {
    size_of::<Published>() + message.keyspace.len() + message.channel.len() + message.payload.len()
}

/// See the module. One task empties it.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    waiting: Mutex<Waiting>,
    some: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    messages: VecDeque<Published>,
    bytes: usize,
    /// Since when the first of them is the first.
    since: Option<Instant>,
}

impl Mailbox {
    /// Whether it found room.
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

    /// The oldest, with their size; at least one if there is any.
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

    /// Whether publishers should wait: much is here, and it does leave.
    pub(crate) fn is_crowded(&self) -> bool {
        let waiting = self.waiting();
        let moves = |since: Instant| since.elapsed() < STALLED_AFTER;
        waiting.bytes > PUBLISHED_BYTES_MAX / 4 && waiting.since.is_some_and(moves)
    }

    /// Drops all, and says how many.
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
