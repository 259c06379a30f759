//! The simulator's event queue. Events are ordered by virtual time in nanoseconds, and ties are
//! broken by the order of scheduling.
//!
//! Invariant: time never moves backward. An event that is scheduled in the past happens at the
//! current time.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// A priority queue of events, ordered by virtual time. It also holds the current time.
#[derive(Debug)]
pub struct EventQueue<E> {
    heap: BinaryHeap<ScheduledEvent<E>>,
    now: u64,
    sequence: u64,
}

#[derive(Debug)]
struct ScheduledEvent<E> {
    at: u64,
    sequence: u64,
    event: E,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        Self {
            heap: BinaryHeap::new(),
            now: 0,
            sequence: 0,
        }
    }
}

impl<E> EventQueue<E> {
    /// Returns the current virtual time, in nanoseconds since the start of the run.
    pub const fn now(&self) -> u64 {
        self.now
    }

    /// Schedules an event at the virtual time `at`.
    pub fn at(&mut self, at: u64, event: E) {
        let at = at.max(self.now);
        self.sequence += 1;
        self.heap.push(ScheduledEvent {
            at,
            sequence: self.sequence,
            event,
        });
    }

    /// Schedules an event `delay` nanoseconds from now.
    pub fn after(&mut self, delay: u64, event: E) {
        self.at(self.now.saturating_add(delay), event);
    }

    /// Removes and returns the next event, and advances the current time to that event.
    pub fn pop(&mut self) -> Option<E> {
        let entry = self.heap.pop()?;
        self.now = entry.at;
        Some(entry.event)
    }
}

impl<E> PartialEq for ScheduledEvent<E> {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl<E> Eq for ScheduledEvent<E> {}

impl<E> PartialOrd for ScheduledEvent<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for ScheduledEvent<E> {
    /// Compares in reverse order, so that the greatest entry of the max-heap is the earliest event.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_scheduling_order() {
        let mut queue = EventQueue::default();
        queue.at(20, "late");
        queue.at(10, "first");
        queue.at(10, "second");
        assert_eq!(
            [queue.pop(), queue.pop(), queue.pop()],
            [Some("first"), Some("second"), Some("late")]
        );
    }

    #[test]
    fn event_scheduled_in_the_past_happens_now() {
        let mut queue = EventQueue::default();
        queue.at(20, "a");
        queue.pop();
        queue.at(5, "b");
        queue.pop();
        assert_eq!(queue.now(), 20);
    }
}
