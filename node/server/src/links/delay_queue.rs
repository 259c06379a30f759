//! A FIFO queue that releases each item after a delay. Items keep their order even if the delay
//! changes.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Capacity of the delay queue in bytes. When it is reached, no more items are added and the link's
/// send queue fills instead.
const BYTES_MAX: usize = 64 << 20;

/// Delayed items, each with its due time and size.
#[derive(Debug)]
pub(super) struct DelayQueue<T> {
    items: VecDeque<(Instant, T, usize)>,
    bytes: usize,
}

impl<T> DelayQueue<T> {
    pub(super) const fn new() -> Self {
        Self {
            items: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Adds an item of size `bytes`. It becomes due after `delay`, but not before any item that was
    /// added earlier.
    pub(super) fn push(&mut self, now: Instant, delay: Duration, item: T, bytes: usize) {
        let earliest = self.items.back().map_or(now, |(last, ..)| *last);
        self.bytes += bytes;
        self.items
            .push_back((earliest.max(now + delay), item, bytes));
    }

    /// Removes and returns the oldest item, if it is due.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<T> {
        if self.items.front().is_none_or(|(due, ..)| *due > now) {
            return None;
        }
        let (_, item, bytes) = self.items.pop_front()?;
        self.bytes = self.bytes.saturating_sub(bytes);
        Some(item)
    }

    /// Waits until the oldest item is due. Never completes if the queue is empty.
    pub(super) async fn wait_until_due(&self) {
        match self.items.front() {
            Some((due, ..)) => tokio::time::sleep_until(*due).await,
            None => std::future::pending().await,
        }
    }

    pub(super) const fn has_capacity(&self) -> bool {
        self.bytes < BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn items_keep_their_order_when_the_delay_shrinks() {
        let mut queue = DelayQueue::new();
        queue.push(Instant::now(), 50 * MS, "first", 1);
        queue.push(Instant::now(), 10 * MS, "second", 1);
        tokio::time::advance(20 * MS).await;
        assert_eq!(queue.pop_due(Instant::now()), None);
        tokio::time::advance(30 * MS).await;
        assert_eq!(queue.pop_due(Instant::now()), Some("first"));
        assert_eq!(queue.pop_due(Instant::now()), Some("second"));
        assert!(queue.items.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn item_is_due_after_its_delay() {
        let mut queue = DelayQueue::new();
        let started = Instant::now();
        queue.push(started, 70 * MS, (), 1);
        queue.wait_until_due().await;
        assert_eq!(started.elapsed(), 70 * MS);
        assert!(queue.pop_due(Instant::now()).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_has_no_capacity_until_it_is_drained() {
        let mut queue = DelayQueue::new();
        queue.push(Instant::now(), MS, (), BYTES_MAX);
        assert!(!queue.has_capacity());
        tokio::time::advance(MS).await;
        queue.pop_due(Instant::now());
        assert!(queue.has_capacity());
    }
}
