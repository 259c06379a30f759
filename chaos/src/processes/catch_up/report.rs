//! The report of the catch-up experiment: the measurements, and whether puts kept succeeding while
//! the backlog drained.

use serde::Serialize;

use super::run_measurements::CatchUpRunResult;
use crate::processes::experiment_runner::{ExperimentFailures, ExperimentReport};
use crate::processes::markdown_table::print;
use crate::processes::max_put_rate::MaxPutRate;
use crate::processes::repeated_runs::MedianOfRuns;

/// The results of all runs of the catch-up experiment.
#[derive(Debug, Serialize)]
pub(super) struct CatchUpReport {
    processors: usize,
    /// The maximum rate at which puts are replicated to every zone, per second.
    maximal_puts_per_second: f64,
    /// The rate at which puts are acknowledged at full load, per second. It can exceed the rate at
    /// which they are replicated.
    taken_puts_per_second: f64,
    /// The rate at which the replication backlog drained, divided by the rate at which it grew.
    /// This field and the next two summarize the [`CatchUpRunResult`] fields of the same names over
    /// all runs.
    faster: MedianOfRuns,
    median_times: MedianOfRuns,
    p99_times: MedianOfRuns,
    runs: Vec<CatchUpRunResult>,
    wrong: ExperimentFailures,
}

impl CatchUpReport {
    /// Builds the report and checks the runs. `divergence` is an error message if the zones did not
    /// have the same data afterwards.
    pub(super) fn new(
        max_rate: MaxPutRate,
        runs: Vec<CatchUpRunResult>,
        divergence: Option<String>,
    ) -> Self {
        let summarize = |metric: fn(&CatchUpRunResult) -> f64| {
            MedianOfRuns::from_runs(runs.iter().map(metric).collect())
        };
        let mut report = Self {
            processors: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            maximal_puts_per_second: max_rate.replicated,
            taken_puts_per_second: max_rate.acknowledged,
            faster: summarize(|run| run.faster),
            median_times: summarize(|run| run.median_times),
            p99_times: summarize(|run| run.p99_times),
            runs,
            wrong: ExperimentFailures::default(),
        };
        report.check(divergence);
        report
    }

    fn check(&mut self, divergence: Option<String>) {
        let stalled = self.runs.iter().filter(|run| run.all.draining.puts == 0);
        let stalled =
            stalled.map(|_| "no put was acknowledged while the backlog drained".to_owned());
        self.wrong.broken.extend(stalled.chain(divergence));
    }
}

impl ExperimentReport for CatchUpReport {
    fn failures(&self) -> &ExperimentFailures {
        &self.wrong
    }

    fn print_text(&self) {
        let rows = self.runs.iter().map(format_row);
        print(
            [
                "max backlog before partition",
                "backlog after partition",
                "drained in",
                "replication backlog: drain rate / growth rate",
                "put latency (p50 / p99 / max): before partition",
                "during partition",
                "while draining",
                "CPU steal time (before partition / while backlog drains)",
                "errors",
            ],
            &rows.collect::<Vec<_>>(),
        );
        print(
            [
                "max replicated puts/s",
                "max acknowledged puts/s",
                "replication backlog: drain rate / growth rate",
                "put p50 slowdown while draining",
                "put p99 slowdown while draining",
            ],
            &[[
                format!("{:.0}", self.maximal_puts_per_second),
                format!("{:.0}", self.taken_puts_per_second),
                self.faster.format(2, ""),
                self.median_times.format(2, ""),
                self.p99_times.format(2, ""),
            ]],
        );
    }
}

fn format_row(run: &CatchUpRunResult) -> [String; 9] {
    [
        run.quiet_backlog.to_string(),
        format!("{} in {:.0} s", run.backlog, run.blocked_s),
        format!("{:.1} s", run.drained_s),
        format!("{:.2}", run.faster),
        run.all.quiet.format(),
        run.all.blocked.format(),
        run.all.draining.format(),
        run.stolen.format(),
        format!("{:?}", run.errors),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::super::run_measurements::{PhaseCpuSteal, PhaseTimes};
    use super::*;
    use crate::processes::put_load::{AckedPut, PutLoadResults};

    const S: Duration = Duration::from_secs(1);

    /// Builds a run with a baseline of one second, a partition of six seconds and a drain of two
    /// seconds. Each phase has one put, with the given latency.
    fn run(latencies_ms: [u64; 3]) -> CatchUpRunResult {
        let baseline_start = Instant::now();
        let (partitioned, healed) = (baseline_start + S, baseline_start + 7 * S);
        let times = PhaseTimes {
            baseline_start,
            partitioned,
            healed,
            drained: healed + 2 * S,
            baseline_backlog: 1,
            backlog: 600,
            stolen: PhaseCpuSteal {
                quiet_percent: 0.0,
                draining_percent: 0.0,
            },
        };
        let acked = [baseline_start, partitioned, healed]
            .into_iter()
            .zip(latencies_ms);
        let acked = acked.map(|(acked_at, ms)| AckedPut {
            zone: 0,
            acked_at,
            latency: Duration::from_millis(ms),
        });
        let results = PutLoadResults {
            acked: acked.collect(),
            ..PutLoadResults::default()
        };
        CatchUpRunResult::new(&times, &results)
    }

    fn failures_for(runs: &[[u64; 3]], divergence: Option<String>) -> ExperimentFailures {
        let max_rate = MaxPutRate {
            acknowledged: 1200.0,
            replicated: 1000.0,
        };
        CatchUpReport::new(
            max_rate,
            runs.iter().copied().map(run).collect(),
            divergence,
        )
        .wrong
    }

    #[test]
    fn latencies_during_the_drain_are_reported_but_not_checked() {
        assert_eq!(
            failures_for(&[[10, 90, 15], [10, 10, 300]], None),
            ExperimentFailures::default()
        );
        assert!((run([10, 90, 15]).median_times - 1.5).abs() < 0.01);
    }

    #[test]
    fn run_without_acknowledged_puts_during_the_drain_is_a_violation() {
        let mut stuck = run([10, 10, 10]);
        stuck.all.draining.puts = 0;
        let max_rate = MaxPutRate {
            acknowledged: 1200.0,
            replicated: 1000.0,
        };
        assert_eq!(
            CatchUpReport::new(max_rate, vec![stuck], None)
                .wrong
                .broken
                .len(),
            1
        );
    }

    #[test]
    fn diverged_zones_are_a_violation() {
        let divergence = Some("differ".to_owned());
        assert_eq!(failures_for(&[[10, 10, 10]], divergence).broken.len(), 1);
    }
}
