//! Checks whether any read was staler than the cache's maximum age.

use std::time::Duration;

use crate::experiments::workloads::workload::Findings;

/// The number of seconds at each end of a run in which the cache must have worked at some point.
const EDGE_SECONDS: usize = 5;

/// The reads and writes of one second.
#[derive(Clone, Debug, Default)]
pub(super) struct SecondStats {
    pub(super) writes: usize,
    from_memory: u64,
    from_store: u64,
    failed: u64,
    oldest: Duration,
}

impl SecondStats {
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

    const fn has_used_cache(&self) -> bool {
        self.writes > 0 && self.from_memory > self.from_store + self.failed
    }
}

/// The cache counts as exercised only if it served most reads during writes, both before the faults and after them.
pub(super) fn check(seconds: &[SecondStats], max_age: Duration) -> Findings {
    let stale = seconds
        .iter()
        .enumerate()
        .filter(|(_, stats)| stats.oldest > max_age);
    let violations = stale.map(|(second, stats)| {
        format!(
            "after {second} s, a cached value was out of date by {:?}, more than the cache's maximum age of {max_age:?}",
            stats.oldest
        )
    });

    let total = |count: fn(&SecondStats) -> u64| seconds.iter().map(count).sum::<u64>();
    let oldest = seconds
        .iter()
        .map(|stats| stats.oldest)
        .max()
        .unwrap_or_default();
    Findings {
        summary: format!(
            "{} reads hit the cache, {} missed it, and {} failed; the greatest staleness was {} ms",
            total(|stats| stats.from_memory),
            total(|stats| stats.from_store),
            total(|stats| stats.failed),
            oldest.as_millis()
        ),
        violations: violations.collect(),
        is_exercised: seconds
            .iter()
            .take(EDGE_SECONDS)
            .any(SecondStats::has_used_cache)
            && seconds
                .iter()
                .rev()
                .take(EDGE_SECONDS)
                .any(SecondStats::has_used_cache),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_secs(1);

    fn outcome(age: Duration, writes: usize) -> (usize, bool) {
        let mut stats = SecondStats {
            writes,
            ..SecondStats::default()
        };
        stats.record_hit(age);
        let findings = check(&[stats], BOUND);
        (findings.violations.len(), findings.is_exercised)
    }

    #[test]
    fn stale_read_is_a_violation_and_run_without_writes_is_no_evidence() {
        assert_eq!(outcome(BOUND, 1), (0, true));
        assert_eq!(outcome(BOUND * 2, 1), (1, true));
        assert_eq!(outcome(Duration::ZERO, 0), (0, false));
    }
}
