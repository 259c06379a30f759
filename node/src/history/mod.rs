//! The last hour of this node's metrics and events, kept in memory for the web console's charts.
//!
//! ```text
//! traffic   request statistics of one step, and their aggregation across nodes
//! events    faults and cluster changes
//! ```
//!
//! The history is lost on restart. Monitoring and alerts use `metrics` instead. `run/history.rs`
//! takes the samples, one per step of `STEP_MS`.
//!
//! Invariants: steps are in ascending order, and both their number and their total size are
//! bounded.

mod events;
pub(crate) mod traffic;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meridian_core::ids::KeyspaceId;
use meridian_proto::peer::v1::{HistoryResponse, Sample, Traffic};
use prost::Message as _;

use crate::cores::Kind;
use crate::limits::HISTORY_BYTES_MAX;
pub(crate) use events::Events;

pub(crate) const STEP_MS: u64 = 10_000;

/// The number of steps that are kept, which covers one hour.
pub(crate) const STEPS: u64 = 360;

/// The traffic of the current step, the samples of completed steps, and the recent events.
#[derive(Debug, Default)]
pub(crate) struct History {
    open: Mutex<BTreeMap<KeyspaceId, Traffic>>,
    closed: Mutex<VecDeque<Step>>,
    events: Mutex<Events>,
}

#[derive(Debug)]
struct Step {
    /// The sample, with the traffic of all keyspaces combined.
    sample: Sample,
    /// The traffic of each keyspace that had any. It is stored in protobuf encoding, which takes a
    /// fifth of the memory.
    each: Vec<(u64, Box<[u8]>)>,
    bytes: usize,
}

impl Step {
    fn sample_of(&self, keyspace: u64) -> Sample {
        let own = self.each.iter().find(|(id, _)| *id == keyspace);
        Sample {
            traffic: own.and_then(|(_, bytes)| Traffic::decode(&**bytes).ok()),
            ..self.sample
        }
    }
}

impl History {
    /// Records a completed client request. `outcome` is `ok` or an error reason.
    pub(crate) fn answered(&self, keyspace: KeyspaceId, kind: Kind, outcome: &str, took: Duration) {
        let writes = match kind {
            Kind::Get | Kind::Page => false,
            Kind::Put | Kind::Delete | Kind::Add | Kind::Expire | Kind::Fields | Kind::Transact => {
                true
            }
            Kind::Validate
            | Kind::View
            | Kind::Lease
            | Kind::Digest
            | Kind::Touched
            | Kind::Admin => return,
        };
        let mut open = held(&self.open);
        let open = open.entry(keyspace).or_default();
        match (outcome, writes) {
            ("ok", true) => traffic::observe(open.writes.get_or_insert_default(), took),
            ("ok", false) => traffic::observe(open.reads.get_or_insert_default(), took),
            (reason, _) => traffic::fail(open, reason, 1),
        }
    }

    /// Returns the traffic recorded since the previous call, and resets it.
    pub(crate) fn take_open(&self) -> BTreeMap<KeyspaceId, Traffic> {
        std::mem::take(&mut held(&self.open))
    }

    /// Stores the sample of a completed step, and evicts samples beyond the age and size limits. If
    /// the clock has moved backwards, samples of the same or later steps are dropped.
    pub(crate) fn keep(&self, mut sample: Sample, each: &BTreeMap<u64, Traffic>) {
        sample.traffic = Some(traffic::sum(each.values()));
        let each: Vec<(u64, Box<[u8]>)> = each
            .iter()
            .map(|(id, one)| (*id, one.encode_to_vec().into()))
            .collect();
        let bytes = each.iter().map(|one| size_of_val(one) + one.1.len()).sum();
        let mut closed = held(&self.closed);
        closed.retain(|old| {
            (sample.step.saturating_sub(STEPS)..sample.step).contains(&old.sample.step)
        });
        closed.push_back(Step {
            sample,
            each,
            bytes,
        });
        while closed.iter().map(|step| step.bytes).sum::<usize>() > HISTORY_BYTES_MAX {
            closed.pop_front();
        }
    }

    pub(crate) fn events(&self) -> MutexGuard<'_, Events> {
        held(&self.events)
    }

    /// Returns the history of one keyspace, or of all keyspaces combined if `keyspace` is `None`.
    pub(crate) fn of(&self, keyspace: Option<u64>, uptime_ms: u64) -> HistoryResponse {
        let sample =
            |step: &Step| keyspace.map_or_else(|| step.sample.clone(), |id| step.sample_of(id));
        let samples = held(&self.closed).iter().map(sample).collect();
        HistoryResponse {
            samples,
            events: self.events().all(),
            uptime_ms,
        }
    }
}

fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(steps: impl IntoIterator<Item = u64>, reason_bytes: usize) -> Vec<u64> {
        let (history, mut each) = (History::default(), BTreeMap::new());
        traffic::fail(each.entry(1).or_default(), &"X".repeat(reason_bytes), 1);
        for step in steps {
            history.keep(
                Sample {
                    step,
                    ..Sample::default()
                },
                &each,
            );
        }
        assert_eq!(history.of(Some(1), 0), history.of(None, 0));
        assert!(
            history
                .of(Some(2), 0)
                .samples
                .iter()
                .all(|one| one.traffic.is_none())
        );
        history
            .of(None, 0)
            .samples
            .iter()
            .map(|one| one.step)
            .collect()
    }

    #[test]
    fn an_hour_is_kept_within_its_bytes_wherever_the_clock_goes() {
        assert_eq!(kept(0..=500, 1), (140..=500).collect::<Vec<_>>());
        assert_eq!(kept([7, 8, 9, 8], 1), [7, 8]);
        assert_eq!(kept(0..6, HISTORY_BYTES_MAX / 4), [3, 4, 5]);
    }
}
