//! The last hour of this node's metrics and events, kept in memory for the web console's charts.
//!
//! ```text
//! request_stats   counts the requests of the current step, using pending_failures
//! traffic         request statistics of one step, and their aggregation across nodes
//! events          faults and cluster changes
//! ```
//!
//! The history is lost on restart. Monitoring and alerts use `metrics` instead. `run/history_sampler.rs`
//! takes one sample per step, which is a sampling interval of `STEP_MS`.
//!
//! Invariants: steps are in ascending order, and both their number and their total size are
//! bounded.

mod events;
mod pending_failures;
mod request_stats;
pub(crate) mod traffic;

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use meridian_core::ids::KeyspaceId;
use meridian_proto::peer::v1::{HistoryResponse, Sample, Traffic};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;

use crate::limits::HISTORY_BYTES_MAX;
pub(crate) use events::EventLog;
use request_stats::RequestStats;
pub(crate) use request_stats::{Attempt, AttemptOutcome};

pub(crate) const STEP_MS: u64 = 10_000;

/// The number of steps (sampling intervals) that are kept, which covers one hour.
pub(crate) const STEPS: u64 = 360;

/// The data behind the web console's charts: the request statistics of the current and past
/// sampling intervals, and the recent events.
#[derive(Debug, Default)]
pub(crate) struct ConsoleHistory {
    current: Mutex<RequestStats>,
    completed: Mutex<VecDeque<IntervalSample>>,
    events: Mutex<EventLog>,
}

#[derive(Debug)]
struct IntervalSample {
    /// The measurements of this sampling interval, with the request statistics of all keyspaces
    /// combined.
    sample: Sample,
    /// The request statistics of each keyspace that had any in this interval. They are stored in
    /// protobuf encoding, which takes a fifth of the memory.
    by_keyspace: Vec<(u64, Box<[u8]>)>,
    bytes: usize,
}

impl IntervalSample {
    fn keyspace_sample(&self, keyspace: u64) -> Sample {
        let entry = self.by_keyspace.iter().find(|(id, _)| *id == keyspace);
        Sample {
            traffic: entry.and_then(|(_, bytes)| Traffic::decode(&**bytes).ok()),
            ..self.sample
        }
    }
}

impl ConsoleHistory {
    pub(crate) fn record_attempt(&self, attempt: &Attempt<'_>) {
        lock(&self.current).record(attempt);
    }

    /// Returns each keyspace's request statistics since the previous call, and resets them.
    pub(crate) fn take_current(&self) -> BTreeMap<KeyspaceId, Traffic> {
        lock(&self.current).take(Instant::now())
    }

    /// Stores the sample of a completed sampling interval, and evicts samples beyond the age and
    /// size limits. If the clock has moved backwards, samples of the same or later intervals are
    /// dropped.
    pub(crate) fn push_sample(&self, mut sample: Sample, by_keyspace: &BTreeMap<u64, Traffic>) {
        sample.traffic = Some(traffic::sum(by_keyspace.values()));
        let by_keyspace: Vec<(u64, Box<[u8]>)> = by_keyspace
            .iter()
            .map(|(id, entry)| (*id, entry.encode_to_vec().into()))
            .collect();
        let bytes = by_keyspace
            .iter()
            .map(|entry| size_of_val(entry) + entry.1.len())
            .sum();
        let mut completed = lock(&self.completed);
        completed.retain(|old| {
            (sample.step.saturating_sub(STEPS)..sample.step).contains(&old.sample.step)
        });
        completed.push_back(IntervalSample {
            sample,
            by_keyspace,
            bytes,
        });
        while completed.iter().map(|step| step.bytes).sum::<usize>() > HISTORY_BYTES_MAX {
            completed.pop_front();
        }
    }

    pub(crate) fn events(&self) -> MutexGuard<'_, EventLog> {
        lock(&self.events)
    }

    /// Returns the history of one keyspace, or of all keyspaces combined if `keyspace` is `None`.
    pub(crate) fn to_response(&self, keyspace: Option<u64>, uptime_ms: u64) -> HistoryResponse {
        let sample = |step: &IntervalSample| {
            keyspace.map_or_else(|| step.sample.clone(), |id| step.keyspace_sample(id))
        };
        let samples = lock(&self.completed).iter().map(sample).collect();
        HistoryResponse {
            samples,
            events: self.events().to_vec(),
            uptime_ms,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retained_steps(steps: impl IntoIterator<Item = u64>, reason_bytes: usize) -> Vec<u64> {
        let (history, mut by_keyspace) = (ConsoleHistory::default(), BTreeMap::new());
        traffic::record_errors(
            by_keyspace.entry(1).or_default(),
            &"X".repeat(reason_bytes),
            1,
        );
        for step in steps {
            history.push_sample(
                Sample {
                    step,
                    ..Sample::default()
                },
                &by_keyspace,
            );
        }
        assert_eq!(
            history.to_response(Some(1), 0),
            history.to_response(None, 0)
        );
        assert!(
            history
                .to_response(Some(2), 0)
                .samples
                .iter()
                .all(|sample| sample.traffic.is_none())
        );
        history
            .to_response(None, 0)
            .samples
            .iter()
            .map(|sample| sample.step)
            .collect()
    }

    #[test]
    fn history_keeps_one_hour_within_its_size_limit_and_handles_clock_jumps() {
        assert_eq!(retained_steps(0..=500, 1), (140..=500).collect::<Vec<_>>());
        assert_eq!(retained_steps([7, 8, 9, 8], 1), [7, 8]);
        assert_eq!(retained_steps(0..6, HISTORY_BYTES_MAX / 4), [3, 4, 5]);
    }
}
