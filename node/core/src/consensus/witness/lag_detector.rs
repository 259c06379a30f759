//! Detects that a data zone lags, so that its group needs the witness.

/// Election timeouts for which the witness keeps receiving entries after a data zone has caught up.
const FEED_TIMEOUTS: usize = 2;

/// Detects that a data zone is silent, or acknowledges entries too slowly.
#[derive(Debug, Default)]
pub(super) struct LagDetector {
    /// The index that the data zones must store next, and the ticks for which they have not.
    awaited: u64,
    waited_ticks: usize,
    /// Ticks until the witness is parked again.
    feed_ticks: usize,
}

impl LagDetector {
    pub(super) fn tick(&mut self, stored: u64, last: u64, is_silent: bool, election_ticks: usize) {
        if stored >= self.awaited {
            (self.awaited, self.waited_ticks) = (last, 0);
        } else {
            self.waited_ticks = self.waited_ticks.saturating_add(1);
        }
        self.feed_ticks = if is_silent || self.waited_ticks >= election_ticks {
            election_ticks.saturating_mul(FEED_TIMEOUTS)
        } else {
            self.feed_ticks.saturating_sub(1)
        };
    }

    pub(super) const fn is_lagging(&self) -> bool {
        self.feed_ticks > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_TICKS: usize = 10;

    /// Returns whether a zone that trails a growing log by `delay_ticks` ever counts as lagging.
    fn ever_lags(delay_ticks: u64) -> bool {
        let mut lag = LagDetector::default();
        (100..200).any(|last| {
            lag.tick(last - delay_ticks, last, false, ELECTION_TICKS);
            lag.is_lagging()
        })
    }

    #[test]
    fn zone_lags_only_if_it_takes_longer_than_an_election_timeout() {
        assert_eq!([0, 4, 10, 11].map(ever_lags), [false, false, false, true]);
    }

    #[test]
    fn witness_stays_in_use_for_a_while_after_a_silence() {
        let mut lag = LagDetector::default();
        lag.tick(5, 5, true, ELECTION_TICKS);
        for _ in 0..FEED_TIMEOUTS * ELECTION_TICKS {
            assert!(lag.is_lagging());
            lag.tick(5, 5, false, ELECTION_TICKS);
        }
        assert!(!lag.is_lagging());
    }
}
