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
const RECORD_OVERHEAD_BYTES: u64 = 512;
/// Initial size of the window in bytes, which is enough for about 250 short records.
const WINDOW_INITIAL: u64 = 128 << 10;
const WINDOW_MIN: u64 = 16 << 10;
const WINDOW_MAX: u64 = 32 << 20;
/// Slows the growth of the window after congestion. Until the first congestion signal, the window
/// doubles with each full window of responses (slow start). Afterwards each full window of
/// responses grows it by its size divided by this number.
const GROWTH_DIVISOR: u64 = 16;
/// The window grows only while the latency is at most four times the lowest latency observed, plus
/// this slack. The limit is generous because the cluster batches writes more efficiently when more
/// are in flight.
const LATENCY_SLACK: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct SendWindow {
    records_max: usize,
    records: usize,
    bytes: u64,
    size: u64,
    /// Sequence number of the most recently sent record.
    last_sent: u64,
    /// Sequence number of the last record that was sent before the window was most recently halved.
    halved_at: u64,
    /// Whether the window still doubles with each full window of responses (slow start). True until
    /// the cluster first reports overload or a write times out.
    in_slow_start: bool,
    min_latency: Duration,
}

/// The share of the congestion window that one record occupies while its write is in flight, with
/// the record's sequence number.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowReservation {
    number: u64,
    cost: u64,
}

impl SendWindow {
    pub(super) const fn new(records_max: usize) -> Self {
        Self {
            records_max,
            records: 0,
            bytes: 0,
            size: WINDOW_INITIAL,
            last_sent: 0,
            halved_at: 0,
            in_slow_start: true,
            min_latency: Duration::MAX,
        }
    }

    /// Returns whether another record may be sent. One record is always allowed when none is in
    /// flight.
    pub(super) const fn has_capacity(&self) -> bool {
        self.records == 0 || (self.records < self.records_max && self.bytes < self.size)
    }

    pub(super) fn reserve(&mut self, bytes: usize) -> WindowReservation {
        let cost = RECORD_OVERHEAD_BYTES + u64::try_from(bytes).unwrap_or(u64::MAX / 2);
        self.last_sent += 1;
        self.records += 1;
        self.bytes += cost;
        WindowReservation {
            number: self.last_sent,
            cost,
        }
    }

    /// Records that the cluster processed a write, successfully or not, and grows the window if
    /// appropriate.
    pub(super) fn on_response(&mut self, reservation: WindowReservation, latency: Duration) {
        let was_full = self.bytes * 2 >= self.size;
        self.release(reservation);
        self.min_latency = self.min_latency.min(latency);
        if !was_full || reservation.number <= self.halved_at {
            return;
        }
        if latency
            > self
                .min_latency
                .saturating_mul(4)
                .saturating_add(LATENCY_SLACK)
        {
            return;
        }
        let growth = if self.in_slow_start {
            reservation.cost
        } else {
            reservation.cost / GROWTH_DIVISOR
        };
        self.size = self.size.saturating_add(growth).min(WINDOW_MAX);
    }

    /// Records that the cluster was overloaded or did not respond in time. Halves the window,
    /// unless it was already halved after this record was sent.
    pub(super) fn on_congestion(&mut self, reservation: WindowReservation) {
        self.release(reservation);
        if reservation.number > self.halved_at {
            self.halved_at = self.last_sent;
            self.in_slow_start = false;
            self.size = (self.size / 2).max(WINDOW_MIN);
        }
    }

    const fn release(&mut self, reservation: WindowReservation) {
        assert!(self.records > 0 && self.bytes >= reservation.cost);
        self.records -= 1;
        self.bytes -= reservation.cost;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const LOW_LATENCY: Duration = Duration::from_millis(5);

    /// Sends records of size `bytes` until the window is full.
    fn fill(window: &mut SendWindow, bytes: usize) -> VecDeque<WindowReservation> {
        let mut sent = VecDeque::new();
        while window.has_capacity() {
            sent.push_back(window.reserve(bytes));
        }
        sent
    }

    /// Returns how many records fit in the window after `responses` responses with the given
    /// latency.
    fn capacity_after(
        window: &mut SendWindow,
        bytes: usize,
        responses: u32,
        latency: Duration,
    ) -> usize {
        let mut sent = fill(window, bytes);
        for _ in 0..responses {
            window.on_response(sent.pop_front().unwrap(), latency);
            sent.extend(fill(window, bytes));
        }
        let capacity = sent.len();
        for reservation in sent {
            window.release(reservation);
        }
        capacity
    }

    #[test]
    fn window_admits_few_large_records_and_many_small_ones() {
        assert_eq!(fill(&mut SendWindow::new(4096), 100_000).len(), 2);
        assert!(fill(&mut SendWindow::new(4096), 20).len() > 200);
        assert_eq!(
            fill(&mut SendWindow::new(7), 20).len(),
            7,
            "no more than asked for"
        );
        assert_eq!(
            fill(&mut SendWindow::new(1), 1 << 20).len(),
            1,
            "always one"
        );
    }

    #[test]
    fn window_grows_at_low_latency_and_stops_at_high_latency() {
        let mut window = SendWindow::new(4096);
        assert!(capacity_after(&mut window, 20, 1_000, LOW_LATENCY) > 1_000);
        let mut window = SendWindow::new(4096);
        let before = capacity_after(&mut window, 20, 1, LOW_LATENCY);
        let slow = Duration::from_secs(2);
        assert_eq!(capacity_after(&mut window, 20, 1_000, slow), before);
    }

    #[test]
    fn window_halves_once_for_all_records_in_flight() {
        let mut window = SendWindow::new(4096);
        capacity_after(&mut window, 100_000, 100, LOW_LATENCY);
        let before = window.size;
        for reservation in fill(&mut window, 100_000) {
            window.on_congestion(reservation);
        }
        assert_eq!(window.size, before / 2);
        let [again] = [window.reserve(100_000)];
        window.on_congestion(again);
        assert_eq!(window.size, before / 4);
    }

    #[test]
    fn constant_overload_shrinks_the_window_to_one_record() {
        let mut window = SendWindow::new(4096);
        for _ in 0..100 {
            for reservation in fill(&mut window, 100_000) {
                window.on_congestion(reservation);
            }
        }
        assert_eq!(fill(&mut window, 100_000).len(), 1);
    }

    #[test]
    fn window_grows_slowly_after_congestion() {
        let mut window = SendWindow::new(4096);
        let reservation = window.reserve(20);
        window.on_congestion(reservation);
        let before = window.size;
        capacity_after(&mut window, 20, 200, LOW_LATENCY);
        assert!((before + 1..before + before / 8).contains(&window.size));
    }
}
