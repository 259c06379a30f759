//! The send queue for one peer, bounded in messages and in bytes. When it is full, the newest
//! messages are dropped, because the peer is waiting for the oldest ones.

use std::collections::VecDeque;

use meridian_core::api::peer_message::PeerMessage;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::{FRAME_MESSAGES_MAX, LINK_MESSAGES_MAX};
use meridian_core::api::message_size::estimate_size;

#[derive(Debug, Default)]
struct SendQueueState {
    messages: VecDeque<(PeerMessage, usize)>,
    bytes: usize,
}

/// The send queue of one link.
#[derive(Debug)]
pub(super) struct SendQueue {
    bytes_max: usize,
    state: Mutex<SendQueueState>,
    notify: Notify,
}

impl SendQueue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            state: Mutex::default(),
            notify: Notify::new(),
        }
    }

    /// Adds messages, and returns the number that were dropped because the queue was full.
    pub(super) fn push(&self, messages: Vec<PeerMessage>) -> usize {
        let mut dropped = 0;
        let mut state = self.state.lock();
        for message in messages {
            let bytes = estimate_size(&message);
            // One message of any size may exceed the byte limit. Otherwise a large message would
            // never fit on a busy link.
            let full = state.messages.len() >= LINK_MESSAGES_MAX || state.bytes >= self.bytes_max;
            if full {
                dropped += 1;
            } else {
                state.bytes += bytes;
                state.messages.push_back((message, bytes));
            }
        }
        drop(state);
        self.notify.notify_one();
        dropped
    }

    /// Takes as many messages as fit into one frame, and at least one if the queue is not empty.
    /// Also returns their total size.
    pub(super) fn take_frame(&self, bytes_max: usize) -> (Vec<PeerMessage>, usize) {
        let mut state = self.state.lock();
        let mut taken = Vec::new();
        let mut size = 0;
        while let Some((_, bytes)) = state.messages.front() {
            let fits = taken.len() < FRAME_MESSAGES_MAX && size + bytes <= bytes_max;
            if !fits && !taken.is_empty() {
                break;
            }
            if let Some((message, bytes)) = state.messages.pop_front() {
                state.bytes = state.bytes.saturating_sub(bytes);
                size += bytes;
                taken.push(message);
            }
        }
        (taken, size)
    }

    /// Waits until the queue is not empty.
    pub(super) async fn ready(&self) {
        while self.len() == 0 {
            self.notify.notified().await;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.state.lock().messages.len()
    }

    /// Drops all queued messages, which have become stale, and returns their number.
    pub(super) fn clear(&self) -> usize {
        let mut state = self.state.lock();
        state.bytes = 0;
        let dropped = state.messages.len();
        state.messages.clear();
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::FRAME_BYTES_MAX;
    use crate::limits::LINK_BYTES_MAX;
    use bytes::Bytes;
    use meridian_core::api::peer_message::RaftSnapshotMessage;
    use meridian_core::ids::GroupId;

    fn page(value: usize) -> PeerMessage {
        let records = [([], vec![0; value])].into_iter().collect();
        let body = RaftSnapshotMessage::Page {
            snapshot: 1,
            after: Bytes::new(),
            records,
            is_packed: true,
            done: false,
        };
        PeerMessage::RaftSnapshot {
            group: GroupId::CONTROL,
            body,
        }
    }

    #[test]
    fn full_queue_drops_and_counts_the_newest_messages() {
        let queue = SendQueue::new(LINK_BYTES_MAX);
        let pages = LINK_BYTES_MAX / (1 << 20);
        let dropped = queue.push((0..pages + 3).map(|_| page(1 << 20)).collect());
        assert!(dropped >= 3, "{dropped}");
        assert_eq!(queue.len() + dropped, pages + 3);
    }

    #[test]
    fn frame_is_bounded_and_holds_at_least_one_message() {
        let queue = SendQueue::new(LINK_BYTES_MAX);
        queue.push(vec![page(FRAME_BYTES_MAX * 2), page(1)]);
        assert_eq!(queue.take_frame(FRAME_BYTES_MAX).0.len(), 1);
        assert_eq!(queue.take_frame(FRAME_BYTES_MAX).0.len(), 1);
        assert_eq!(queue.take_frame(FRAME_BYTES_MAX).0.len(), 0);
        queue.push((0..=FRAME_MESSAGES_MAX).map(|_| page(1)).collect());
        assert_eq!(
            queue.take_frame(FRAME_BYTES_MAX).0.len(),
            FRAME_MESSAGES_MAX
        );
    }

    #[test]
    fn message_larger_than_the_queue_is_accepted_and_later_ones_are_dropped() {
        let queue = SendQueue::new(LINK_BYTES_MAX);
        let dropped = queue.push(vec![page(1), page(LINK_BYTES_MAX + 1), page(1)]);
        assert_eq!((dropped, queue.len()), (1, 2));
    }
}
