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

/// The round-trip times that a replica has measured, and those that other voters have reported.
#[derive(Default)]
pub(in crate::consensus) struct RoundTrips {
    own_us: BTreeMap<ReplicaId, u64>,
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

    pub(super) fn is_measurement_due(&self, now: Now) -> bool {
        (self.measurement_due_ns..self.active_until_ns).contains(&now.mono_ns)
    }

    pub(super) fn record_poll(&mut self, now: Now) {
        self.measurement_due_ns = now.after_ms(MEASUREMENT_INTERVAL_MS);
    }

    /// Records the duration of a poll of `voter`, and the estimates in its response.
    pub(super) fn record_sample(
        &mut self,
        voter: ReplicaId,
        sample_us: u64,
        reported_us: BTreeMap<ReplicaId, u64>,
    ) {
        let estimate = self.own_us.entry(voter).or_insert(sample_us);
        *estimate = sample_us.min(*estimate + sample_us.saturating_sub(*estimate) / RISE_DIVISOR);
        self.reported_us.insert(voter, reported_us);
    }

    /// Forgets the replicas that are not among `voters`.
    pub(super) fn retain(&mut self, voters: &[u64]) {
        self.own_us.retain(|replica, _| voters.contains(&replica.0));
        self.reported_us
            .retain(|replica, _| voters.contains(&replica.0));
    }

    pub(super) fn own_us(&self) -> BTreeMap<ReplicaId, u64> {
        self.own_us.clone()
    }

    /// Returns the round-trip time to the nearest voter, or 0 if none is known.
    pub(super) fn shortest_us(&self) -> u64 {
        self.own_us.values().copied().min().unwrap_or(0)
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
            let row = if from == own {
                &self.own_us
            } else {
                self.reported_us.get(&from)?
            };
            row.get(&to).copied()
        };
        estimate(one, other)
            .into_iter()
            .chain(estimate(other, one))
            .min()
    }
}
