//! The report of the cache experiment: the reader's statistics for each phase, and whether any read
//! was staler than the cache's maximum age.

use std::time::Duration;

use serde::Serialize;

use crate::processes::experiment_runner::{ExperimentFailures, ExperimentReport};
use crate::processes::markdown_table;

/// The read and write statistics of one phase of the cache experiment, such as the time during a
/// partition.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct PhaseStats {
    name: &'static str,
    seconds: u64,
    pub(super) writes: usize,
    from_memory: u64,
    from_store: u64,
    failed: u64,
    oldest: Duration,
}

impl PhaseStats {
    pub(super) fn new(name: &'static str, time: Duration) -> Self {
        Self {
            name,
            seconds: time.as_secs(),
            ..Self::default()
        }
    }

    pub(super) fn record_hit(&mut self, age: Duration) {
        self.from_memory += 1;
        self.oldest = self.oldest.max(age);
    }

    /// Records a read that missed the cache. `age` is the staleness of the value that the store
    /// returned, or `None` if the read failed.
    pub(super) fn record_miss(&mut self, age: Option<Duration>) {
        self.from_store += u64::from(age.is_some());
        self.failed += u64::from(age.is_none());
        self.oldest = self.oldest.max(age.unwrap_or_default());
    }
}

/// The results of the cache experiment: the statistics of each phase, and the failures found in
/// them.
#[derive(Debug, Serialize)]
pub(super) struct CacheReport {
    phases: Vec<PhaseStats>,
    #[serde(flatten)]
    wrong: ExperimentFailures,
}

impl CacheReport {
    pub(super) fn new(phases: Vec<PhaseStats>, max_age: Duration) -> Self {
        let mut failures = ExperimentFailures::default();
        for phase in phases.iter().filter(|phase| phase.oldest > max_age) {
            let (oldest, bound) = (
                markdown_table::ms(phase.oldest),
                markdown_table::ms(max_age),
            );
            failures.broken.push(format!(
                "{}: a cached value was out of date by {oldest}, more than the cache's maximum age of {bound}",
                phase.name
            ));
        }
        for phase in [phases.first(), phases.last()].into_iter().flatten() {
            let was_exercised =
                phase.writes > 0 && phase.from_memory > phase.from_store + phase.failed;
            failures.check_target(was_exercised, || {
                format!(
                    "{}: the cache was not exercised, because no write succeeded or most reads missed the cache",
                    phase.name
                )
            });
        }
        Self {
            phases,
            wrong: failures,
        }
    }
}

impl ExperimentReport for CacheReport {
    fn failures(&self) -> &ExperimentFailures {
        &self.wrong
    }

    fn print_text(&self) {
        let row = |phase: &PhaseStats| {
            [
                phase.name.to_owned(),
                phase.writes.to_string(),
                format!(
                    "{} ({}/s)",
                    phase.from_memory,
                    phase.from_memory / phase.seconds.max(1)
                ),
                phase.from_store.to_string(),
                phase.failed.to_string(),
                markdown_table::ms(phase.oldest),
            ]
        };
        let header = [
            "phase",
            "writes",
            "cache hits",
            "cache misses",
            "failed",
            "max staleness",
        ];
        markdown_table::print(header, &self.phases.iter().map(row).collect::<Vec<_>>());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_secs(1);

    fn count_failures(age: Duration, writes: usize) -> (usize, bool) {
        let mut phase = PhaseStats {
            writes,
            ..PhaseStats::new("quiet", BOUND)
        };
        phase.record_hit(age);
        let ExperimentFailures { broken, missed } = CacheReport::new(vec![phase], BOUND).wrong;
        (broken.len(), !missed.is_empty())
    }

    #[test]
    fn stale_read_is_a_violation_and_run_without_writes_is_a_missed_target() {
        assert_eq!(count_failures(BOUND, 1), (0, false));
        assert_eq!(count_failures(BOUND * 2, 1), (1, false));
        assert_eq!(count_failures(Duration::ZERO, 0), (0, true));
    }
}
