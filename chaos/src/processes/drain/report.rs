//! The report of the catch-up experiment: the measurements, and whether puts kept succeeding while
//! the backlog drained.

use serde::Serialize;

use super::run::Run;
use crate::processes::experiment::{Findings, Wrong};
use crate::processes::over::Over;
use crate::processes::rate::MaximalRate;
use crate::processes::table::print;

/// The results of all runs of the catch-up experiment.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    processors: usize,
    /// The maximum rate at which puts are replicated to every zone, per second.
    maximal_puts_per_second: f64,
    /// The rate at which puts are acknowledged, per second, during a load that exceeds the
    /// replicated rate.
    taken_puts_per_second: f64,
    /// This field and the next two summarize the [`RunResult`] fields of the same names over all
    /// runs.
    faster: Over,
    median_times: Over,
    p99_times: Over,
    runs: Vec<Run>,
    wrong: Wrong,
}

impl Report {
    /// Builds the report and checks the runs. `divergence` is an error message if the zones did not
    /// have the same data afterwards.
    pub(super) fn of(maximal: MaximalRate, runs: Vec<Run>, differs: Option<String>) -> Self {
        let over = |figure: fn(&Run) -> f64| Over::of(runs.iter().map(figure).collect());
        let mut report = Self {
            processors: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            maximal_puts_per_second: maximal.carried,
            taken_puts_per_second: maximal.taken,
            faster: over(|run| run.faster),
            median_times: over(|run| run.median_times),
            p99_times: over(|run| run.p99_times),
            runs,
            wrong: Wrong::default(),
        };
        report.judge(differs);
        report
    }

    fn judge(&mut self, differs: Option<String>) {
        let silent = self.runs.iter().filter(|run| run.all.draining.puts == 0);
        let silent = silent.map(|_| "no put was acknowledged while the backlog drained".to_owned());
        self.wrong.broken.extend(silent.chain(differs));
    }
}

impl Findings for Report {
    fn wrong(&self) -> &Wrong {
        &self.wrong
    }

    fn show(&self) {
        let rows = self.runs.iter().map(row);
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
                self.faster.told(2, ""),
                self.median_times.told(2, ""),
                self.p99_times.told(2, ""),
            ]],
        );
    }
}

fn row(run: &Run) -> [String; 9] {
    [
        run.quiet_backlog.to_string(),
        format!("{} in {:.0} s", run.backlog, run.blocked_s),
        format!("{:.1} s", run.drained_s),
        format!("{:.2}", run.faster),
        run.all.quiet.told(),
        run.all.blocked.told(),
        run.all.draining.told(),
        run.stolen.told(),
        format!("{:?}", run.errors),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::super::run::{Stolen, Times};
    use super::*;
    use crate::processes::puts::{Answered, Outcomes};

    const S: Duration = Duration::from_secs(1);

    /// Builds a run with a baseline of one second, a partition of six seconds and a drain of two
    /// seconds. Each phase has one put, with the given latency.
    fn run(latencies_ms: [u64; 3]) -> Run {
        let quiet_from = Instant::now();
        let (blocked, healed) = (quiet_from + S, quiet_from + 7 * S);
        let times = Times {
            quiet_from,
            blocked,
            healed,
            drained: healed + 2 * S,
            quiet_backlog: 1,
            backlog: 600,
            stolen: Stolen {
                quiet_percent: 0.0,
                draining_percent: 0.0,
            },
        };
        let answered = [quiet_from, blocked, healed].into_iter().zip(latencies_ms);
        let answered = answered.map(|(at, ms)| Answered {
            zone: 0,
            at,
            latency: Duration::from_millis(ms),
        });
        let outcomes = Outcomes {
            answered: answered.collect(),
            ..Outcomes::default()
        };
        Run::of(&times, &outcomes)
    }

    fn judged(runs: &[[u64; 3]], differs: Option<String>) -> Wrong {
        let maximal = MaximalRate {
            taken: 1200.0,
            carried: 1000.0,
        };
        Report::of(maximal, runs.iter().copied().map(run).collect(), differs).wrong
    }

    #[test]
    fn latencies_while_it_drains_are_told_and_judge_nothing() {
        assert_eq!(
            judged(&[[10, 90, 15], [10, 10, 300]], None),
            Wrong::default()
        );
        assert!((run([10, 90, 15]).median_times - 1.5).abs() < 0.01);
    }

    #[test]
    fn a_run_whose_puts_wait_for_the_backlog_has_broken_a_promise() {
        let mut stuck = run([10, 10, 10]);
        stuck.all.draining.puts = 0;
        let maximal = MaximalRate {
            taken: 1200.0,
            carried: 1000.0,
        };
        assert_eq!(Report::of(maximal, vec![stuck], None).wrong.broken.len(), 1);
    }

    #[test]
    fn zones_that_differ_have_broken_a_promise() {
        let differs = Some("differ".to_owned());
        assert_eq!(judged(&[[10, 10, 10]], differs).broken.len(), 1);
    }
}
