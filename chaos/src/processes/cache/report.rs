//! The report of the cache experiment: the reader's statistics for each phase, and whether the
//! staleness bound held.

use std::time::Duration;

use serde::Serialize;

use crate::processes::experiment::{Findings, Wrong};
use crate::processes::table;

/// The read and write statistics of one phase.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Phase {
    name: &'static str,
    seconds: u64,
    pub(super) writes: usize,
    from_memory: u64,
    from_store: u64,
    failed: u64,
    oldest: Duration,
}

impl Phase {
    pub(super) fn new(name: &'static str, time: Duration) -> Self {
        Self {
            name,
            seconds: time.as_secs(),
            ..Self::default()
        }
    }

    pub(super) fn answered(&mut self, age: Duration) {
        self.from_memory += 1;
        self.oldest = self.oldest.max(age);
    }

    /// Records a read that missed the cache. `age` is the staleness of the value that the store
    /// returned, or `None` if the read failed.
    pub(super) fn asked_store(&mut self, age: Option<Duration>) {
        self.from_store += u64::from(age.is_some());
        self.failed += u64::from(age.is_none());
        self.oldest = self.oldest.max(age.unwrap_or_default());
    }
}

/// The statistics of all phases, and the failures found in them.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    phases: Vec<Phase>,
    #[serde(flatten)]
    wrong: Wrong,
}

impl Report {
    pub(super) fn of(phases: Vec<Phase>, max_age: Duration) -> Self {
        let mut wrong = Wrong::default();
        for phase in phases.iter().filter(|phase| phase.oldest > max_age) {
            let (oldest, bound) = (table::ms(phase.oldest), table::ms(max_age));
            wrong.broken.push(format!(
                "{}: a cached value was out of date by {oldest}, more than the cache's maximum age of {bound}",
                phase.name
            ));
        }
        for phase in [phases.first(), phases.last()].into_iter().flatten() {
            let is_tried = phase.writes > 0 && phase.from_memory > phase.from_store + phase.failed;
            wrong.expect(is_tried, || {
                format!(
                    "{}: the cache was not exercised, because no write succeeded or most reads missed the cache",
                    phase.name
                )
            });
        }
        Self { phases, wrong }
    }
}

impl Findings for Report {
    fn wrong(&self) -> &Wrong {
        &self.wrong
    }

    fn show(&self) {
        let row = |phase: &Phase| {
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
                table::ms(phase.oldest),
            ]
        };
        let head = [
            "phase",
            "writes",
            "cache hits",
            "cache misses",
            "failed",
            "max staleness",
        ];
        table::print(head, &self.phases.iter().map(row).collect::<Vec<_>>());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_secs(1);

    fn wrong(age: Duration, writes: usize) -> (usize, bool) {
        let mut phase = Phase {
            writes,
            ..Phase::new("quiet", BOUND)
        };
        phase.answered(age);
        let Wrong { broken, missed } = Report::of(vec![phase], BOUND).wrong;
        (broken.len(), !missed.is_empty())
    }

    #[test]
    fn an_answer_past_the_bound_breaks_the_promise_and_a_run_without_writes_shows_nothing() {
        assert_eq!(wrong(BOUND, 1), (0, false));
        assert_eq!(wrong(BOUND * 2, 1), (1, false));
        assert_eq!(wrong(Duration::ZERO, 0), (0, true));
    }
}
