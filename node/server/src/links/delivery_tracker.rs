//! Tracks the undelivered messages of a data link, and decides whether the link is saturated. It
//! performs no I/O and reads no clock.

use std::collections::VecDeque;

const NS_PER_MS: u64 = 1_000_000;

/// Queueing delay from which a message counts as delayed.
const DELAYED_MS_MIN: u64 = 100;

/// Time for which all messages must be delayed before the link counts as saturated. One large value
/// or a short burst does not reach it.
const SATURATED_AFTER_MS: u64 = 2_000;

/// Time for which a link stays saturated after its last delayed message, so that it does not flap.
const SATURATED_FOR_MS: u64 = 5_000;

/// The queueing times of a link's undelivered messages, which are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct DeliveryTracker {
    /// The number of the last message of each group that was queued together, and its time.
    undelivered: VecDeque<(u64, u64)>,
    queued: u64,
    taken: u64,
    /// The shortest delivery time on this connection, which approximates its round trip.
    base_ms: Option<u64>,
    delayed_since_ns: Option<u64>,
    saturated_until_ns: u64,
    last_delivery_ns: u64,
}

impl DeliveryTracker {
    pub(super) fn record_queued(&mut self, now_ns: u64, messages: usize) {
        if messages > 0 {
            self.queued += messages as u64;
            self.undelivered.push_back((self.queued, now_ns));
        }
    }

    /// Records that messages have left the queue, and returns the number of the last one.
    pub(super) const fn record_taken(&mut self, messages: usize) -> u64 {
        self.taken += messages as u64;
        self.taken
    }

    /// Records that the messages up to number `through` have arrived. `injected_ms` is the delay that
    /// fault injection adds to each.
    pub(super) fn record_delivered(&mut self, now_ns: u64, through: u64, injected_ms: u64) {
        let elapsed_ms = self.oldest_age_ms(now_ns).saturating_sub(injected_ms);
        let base_ms = *self
            .base_ms
            .insert(self.base_ms.unwrap_or(u64::MAX).min(elapsed_ms));
        if elapsed_ms - base_ms < DELAYED_MS_MIN {
            self.delayed_since_ns = None;
        } else if now_ns
            >= *self.delayed_since_ns.get_or_insert(now_ns) + SATURATED_AFTER_MS * NS_PER_MS
        {
            self.saturated_until_ns = now_ns + SATURATED_FOR_MS * NS_PER_MS;
        }
        self.last_delivery_ns = now_ns;
        self.forget_through(through);
    }

    /// Returns for how long messages have waited without any being delivered.
    pub(super) fn stalled_ms(&self, now_ns: u64) -> u64 {
        let since_delivery_ms = now_ns.saturating_sub(self.last_delivery_ns) / NS_PER_MS;
        self.oldest_age_ms(now_ns).min(since_delivery_ms)
    }

    /// Forgets the messages that have left the queue, because their connection has closed.
    pub(super) fn reset_connection(&mut self) {
        self.forget_through(self.taken);
        self.base_ms = None;
    }

    fn forget_through(&mut self, through: u64) {
        while self
            .undelivered
            .pop_front_if(|(last, _)| *last <= through)
            .is_some()
        {}
        if self.undelivered.is_empty() {
            self.delayed_since_ns = None;
        }
    }

    /// Returns the time at which the oldest undelivered message was queued.
    pub(super) fn oldest_ns(&self) -> Option<u64> {
        self.undelivered.front().map(|(_, queued_ns)| *queued_ns)
    }

    pub(super) fn oldest_age_ms(&self, now_ns: u64) -> u64 {
        self.oldest_ns()
            .map_or(0, |queued_ns| now_ns.saturating_sub(queued_ns) / NS_PER_MS)
    }

    /// Returns the part of the oldest message's age that the link's distance does not explain.
    pub(super) fn queue_delay_ms(&self, now_ns: u64, injected_ms: u64) -> u64 {
        self.oldest_age_ms(now_ns)
            .saturating_sub(self.base_ms.unwrap_or(0) + injected_ms)
    }

    pub(super) const fn is_saturated(&self, now_ns: u64) -> bool {
        now_ns < self.saturated_until_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues 20 messages, 200 ms apart, and delivers each after `delay_ms` of its number.
    fn is_saturated_after(delay_ms: fn(u64) -> u64, pause_ms: u64) -> bool {
        let mut tracker = DeliveryTracker::default();
        (1..=20).for_each(|number| tracker.record_queued(number * 200 * NS_PER_MS, 1));
        let arrival_ns = |number| (number * 200 + delay_ms(number)) * NS_PER_MS;
        (1..=20).for_each(|number| tracker.record_delivered(arrival_ns(number), number, 0));
        tracker.is_saturated(arrival_ns(20) + pause_ms * NS_PER_MS)
    }

    #[test]
    fn growing_queue_saturates_the_link_until_it_has_drained() {
        assert!(is_saturated_after(|number| 60 + number * 50, 0));
        assert!(!is_saturated_after(
            |number| 60 + number * 50,
            SATURATED_FOR_MS
        ));
    }

    #[test]
    fn long_round_trip_or_one_late_message_is_not_saturation() {
        assert!(!is_saturated_after(|_| 700, 0));
        assert!(!is_saturated_after(
            |number| if number == 20 { 3_000 } else { 60 },
            0
        ));
    }

    #[test]
    fn messages_that_are_lost_with_their_connection_cause_no_delay() {
        let mut tracker = DeliveryTracker::default();
        tracker.record_queued(1, 2);
        tracker.record_queued(5, 1);
        tracker.record_taken(2);
        tracker.reset_connection();
        assert_eq!(tracker.oldest_ns(), Some(5));
    }
}
