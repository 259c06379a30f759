//! Estimates the round-trip times between the voters of a group from the durations of polls. An idle
//! group measures nothing.

use std::collections::BTreeMap;

use crate::ids::ReplicaId;
use crate::time::Now;

/// Maximum interval between the polls of an active group.
const MEASUREMENT_INTERVAL_MS: u64 = 2_000;

/// Time after its last request for which a group counts as active.
const ACTIVE_MS: u64 = 5_000;

/// Divisor of the step by which an estimate rises toward a longer sample. It falls to a shorter
/// sample immediately, because queues and fsyncs only ever add time.
const RISE_DIVISOR: u64 = 4;

/// Length of the periods whose shortest samples determine a distance. Queues come and go faster.
const PERIOD_MS: u64 = 10_000;

/// The measurements of the round trip to one voter.
struct RoundTrip {
    /// Follows the recent samples, including their time in queues.
    recent_us: u64,
    /// The shortest samples of the previous and the current period.
    shortest_us: [u64; 2],
    period_end_ns: u64,
}

impl RoundTrip {
    fn record(&mut self, now: Now, sample_us: u64) {
        let rise_us = sample_us.saturating_sub(self.recent_us) / RISE_DIVISOR;
        self.recent_us = sample_us.min(self.recent_us + rise_us);

        let [previous, current] = self.shortest_us;
        if now.mono_ns < self.period_end_ns {
            self.shortest_us = [previous, current.min(sample_us)];
        } else {
            self.shortest_us = [current, sample_us];
            self.period_end_ns = now.after_ms(PERIOD_MS);
        }
    }

    /// Returns the round trip without queues. Leaders are placed by it, because the queues follow them.
    fn distance_us(&self) -> u64 {
        let [previous, current] = self.shortest_us;
        previous.min(current)
    }
}

/// The round-trip times that a replica has measured, and those that other voters have reported.
#[derive(Default)]
pub(in crate::consensus) struct RoundTrips {
    own: BTreeMap<ReplicaId, RoundTrip>,
    reported_us: BTreeMap<ReplicaId, BTreeMap<ReplicaId, u64>>,
    last_index: u64,
    active_until_ns: u64,
    measurement_due_ns: u64,
}

impl RoundTrips {
    /// Marks the group as active if its log has grown.
    pub(super) fn record_log_end(&mut self, now: Now, last_index: u64) {
        if std::mem::replace(&mut self.last_index, last_index) != last_index {
            self.record_activity(now);
        }
    }

    pub(super) fn record_activity(&mut self, now: Now) {
        self.active_until_ns = now.after_ms(ACTIVE_MS);
    }

    pub(super) const fn is_active(&self, now: Now) -> bool {
        now.mono_ns < self.active_until_ns
    }

    pub(super) fn is_measurement_due(&self, now: Now) -> bool {
        (self.measurement_due_ns..self.active_until_ns).contains(&now.mono_ns)
    }

    pub(super) fn record_poll(&mut self, now: Now) {
        self.measurement_due_ns = now.after_ms(MEASUREMENT_INTERVAL_MS);
    }

    /// Records the duration of a poll of `voter`, and the estimates in its response.
    pub(super) fn record_sample(
        &mut self,
        now: Now,
        voter: ReplicaId,
        sample_us: u64,
        reported_us: BTreeMap<ReplicaId, u64>,
    ) {
        let first = RoundTrip {
            recent_us: sample_us,
            shortest_us: [sample_us; 2],
            period_end_ns: 0,
        };
        self.own
            .entry(voter)
            .or_insert(first)
            .record(now, sample_us);
        self.reported_us.insert(voter, reported_us);
    }

    /// Forgets the replicas that are not among `voters`.
    pub(super) fn retain(&mut self, voters: &[u64]) {
        self.own.retain(|replica, _| voters.contains(&replica.0));
        self.reported_us
            .retain(|replica, _| voters.contains(&replica.0));
    }

    pub(super) fn own_us(&self) -> BTreeMap<ReplicaId, u64> {
        self.own
            .iter()
            .map(|(voter, trip)| (*voter, trip.distance_us()))
            .collect()
    }

    /// Returns the round-trip time to the nearest voter, or 0 if none is known.
    pub(super) fn shortest_us(&self) -> u64 {
        self.own
            .values()
            .map(|trip| trip.recent_us)
            .min()
            .unwrap_or(0)
    }

    /// Returns the lower of the estimates that two voters have for each other. `own` is this replica.
    pub(in crate::consensus) fn between_us(
        &self,
        own: ReplicaId,
        one: ReplicaId,
        other: ReplicaId,
    ) -> Option<u64> {
        if one == other {
            return Some(0);
        }
        let estimate = |from: ReplicaId, to: ReplicaId| {
            if from == own {
                self.own.get(&to).map(RoundTrip::distance_us)
            } else {
                self.reported_us.get(&from)?.get(&to).copied()
            }
        };
        estimate(one, other)
            .into_iter()
            .chain(estimate(other, one))
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::MS;

    #[test]
    fn distance_ignores_seconds_of_queueing_but_follows_a_lasting_change() {
        let (own, other) = (ReplicaId(1), ReplicaId(2));
        let mut trips = RoundTrips::default();
        let mut poll = |during_ms: std::ops::Range<u64>, sample_us| {
            for wall_ms in during_ms.step_by(50) {
                let now = Now {
                    mono_ns: wall_ms * MS,
                    wall_ms,
                };
                trips.record_sample(now, other, sample_us, BTreeMap::new());
            }
            (
                trips.between_us(own, own, other).unwrap(),
                trips.shortest_us().div_ceil(1_000),
            )
        };

        assert_eq!(poll(0..9_000, 60_000), (60_000, 60));
        assert_eq!(poll(9_000..18_000, 200_000), (60_000, 200));
        assert_eq!(poll(18_000..21_000, 200_000), (200_000, 200));
    }
}
