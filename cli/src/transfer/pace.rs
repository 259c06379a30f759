//! Flow control for imports: a congestion window that adapts the amount of data in flight to the
//! cluster's throughput.
//!
//! The window is measured in bytes, because one large value costs the cluster as much as hundreds
//! of small ones. As in TCP, the window grows while responses arrive, and halves on overload or
//! timeout. As in delay-based TCP variants, it stops growing once the latency is far above the
//! lowest latency observed, because additional records would only wait in queues.
//!
//! Invariant: the results of records that were sent before the window was halved do not change the
//! size of the halved window.

use std::time::Duration;

/// Fixed cost of a record, in bytes, that is added to the size of its key and value.
const RECORD_COST: u64 = 512;
/// Initial size of the window in bytes, which is enough for about 250 short records.
const WINDOW_AT_FIRST: u64 = 128 << 10;
const WINDOW_MIN: u64 = 16 << 10;
const WINDOW_MAX: u64 = 32 << 20;
/// Slows the growth of the window after congestion. Until the first congestion signal, the window
/// doubles with each full window of responses (slow start). Afterwards each full window of
/// responses grows it by its size divided by this number.
const CAREFUL: u64 = 16;
/// The window grows only while the latency is at most four times the lowest latency observed, plus
/// this slack. The limit is generous because the cluster batches writes more efficiently when more
/// are in flight.
const HICCUP: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Pace {
    records_max: usize,
    records: usize,
    bytes: u64,
    window: u64,
    /// Sequence number of the most recently sent record.
    sent: u64,
    /// Sequence number of the last record that was sent before the window was most recently halved.
    slowed_at: u64,
    /// True until the first congestion signal.
    is_free: bool,
    quickest: Duration,
}

/// Identifies a record in flight and the share of the window that it occupies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    number: u64,
    cost: u64,
}

impl Pace {
    pub(super) const fn new(records_max: usize) -> Self {
        Self {
            records_max,
            records: 0,
            bytes: 0,
            window: WINDOW_AT_FIRST,
            sent: 0,
            slowed_at: 0,
            is_free: true,
            quickest: Duration::MAX,
        }
    }

    /// Returns whether another record may be sent. One record is always allowed when none is in
    /// flight.
    pub(super) const fn has_room(&self) -> bool {
        self.records == 0 || (self.records < self.records_max && self.bytes < self.window)
    }

    pub(super) fn send(&mut self, bytes: usize) -> Ticket {
        let cost = RECORD_COST + u64::try_from(bytes).unwrap_or(u64::MAX / 2);
        self.sent += 1;
        self.records += 1;
        self.bytes += cost;
        Ticket {
            number: self.sent,
            cost,
        }
    }

    /// Records that the cluster processed a write, successfully or not, and grows the window if
    /// appropriate.
    pub(super) fn answered(&mut self, ticket: Ticket, took: Duration) {
        let was_full = self.bytes * 2 >= self.window;
        self.end(ticket);
        self.quickest = self.quickest.min(took);
        if !was_full || ticket.number <= self.slowed_at {
            return;
        }
        if took > self.quickest.saturating_mul(4).saturating_add(HICCUP) {
            return;
        }
        let more = if self.is_free {
            ticket.cost
        } else {
            ticket.cost / CAREFUL
        };
        self.window = self.window.saturating_add(more).min(WINDOW_MAX);
    }

    /// Records that the cluster was overloaded or did not respond in time. Halves the window,
    /// unless it was already halved after this record was sent.
    pub(super) fn troubled(&mut self, ticket: Ticket) {
        self.end(ticket);
        if ticket.number > self.slowed_at {
            self.slowed_at = self.sent;
            self.is_free = false;
            self.window = (self.window / 2).max(WINDOW_MIN);
        }
    }

    const fn end(&mut self, ticket: Ticket) {
        assert!(self.records > 0 && self.bytes >= ticket.cost);
        self.records -= 1;
        self.bytes -= ticket.cost;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const QUICK: Duration = Duration::from_millis(5);

    /// Sends records of size `bytes` until the window is full.
    fn fill(pace: &mut Pace, bytes: usize) -> VecDeque<Ticket> {
        let mut sent = VecDeque::new();
        while pace.has_room() {
            sent.push_back(pace.send(bytes));
        }
        sent
    }

    /// Returns how many records fit in the window after `responses` responses with the given
    /// latency.
    fn grown(pace: &mut Pace, bytes: usize, answers: u32, took: Duration) -> usize {
        let mut sent = fill(pace, bytes);
        for _ in 0..answers {
            pace.answered(sent.pop_front().unwrap(), took);
            sent.extend(fill(pace, bytes));
        }
        let fits = sent.len();
        for ticket in sent {
            pace.end(ticket);
        }
        fits
    }

    #[test]
    fn large_values_are_few_and_short_lines_are_many() {
        assert_eq!(fill(&mut Pace::new(4096), 100_000).len(), 2);
        assert!(fill(&mut Pace::new(4096), 20).len() > 200);
        assert_eq!(
            fill(&mut Pace::new(7), 20).len(),
            7,
            "no more than asked for"
        );
        assert_eq!(fill(&mut Pace::new(1), 1 << 20).len(), 1, "always one");
    }

    #[test]
    fn it_grows_while_answers_are_quick_and_stops_when_they_wait() {
        let mut pace = Pace::new(4096);
        assert!(grown(&mut pace, 20, 1_000, QUICK) > 1_000);
        let mut pace = Pace::new(4096);
        let before = grown(&mut pace, 20, 1, QUICK);
        let slow = Duration::from_secs(2);
        assert_eq!(grown(&mut pace, 20, 1_000, slow), before);
    }

    #[test]
    fn it_halves_once_for_all_that_was_sent_too_fast() {
        let mut pace = Pace::new(4096);
        grown(&mut pace, 100_000, 100, QUICK);
        let window = pace.window;
        for ticket in fill(&mut pace, 100_000) {
            pace.troubled(ticket);
        }
        assert_eq!(pace.window, window / 2);
        let [again] = [pace.send(100_000)];
        pace.troubled(again);
        assert_eq!(pace.window, window / 4);
    }

    #[test]
    fn a_store_that_refuses_all_gets_one_after_the_other() {
        let mut pace = Pace::new(4096);
        for _ in 0..100 {
            for ticket in fill(&mut pace, 100_000) {
                pace.troubled(ticket);
            }
        }
        assert_eq!(fill(&mut pace, 100_000).len(), 1);
    }

    #[test]
    fn after_a_trouble_it_grows_again_in_small_steps() {
        let mut pace = Pace::new(4096);
        let trouble = pace.send(20);
        pace.troubled(trouble);
        let before = pace.window;
        grown(&mut pace, 20, 200, QUICK);
        assert!((before + 1..before + before / 8).contains(&pace.window));
    }
}
