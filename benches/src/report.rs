//! The benchmark report, and the performance targets that the results are checked against.

use std::fmt::Write as _;

use serde::Serialize;

use crate::cpu_usage::CpuUsage;
use crate::fdatasync_latency::FdatasyncStats;
use crate::latency::LatencySummary;
use crate::load::LoadResult;
use crate::replication_backlog::BacklogHistory;

/// The throughput targets. They assume two CPUs, three nodes, 100-byte values and 256 requests in
/// flight.
pub(crate) const PUTS_PER_SECOND_MIN: f64 = 20_000.0;
pub(crate) const GETS_PER_SECOND_MIN: f64 = 40_000.0;
/// The throughput targets for transactions of two reads and two writes, as a fraction of the put
/// throughput in the same run.
const ONE_SHARD_RATIO_MIN: f64 = 0.5;
const TWO_SHARDS_RATIO_MIN: f64 = 0.2;
/// The latency target for a single put: its p50 may exceed the time of two fdatasyncs by at most
/// this much.
const PUT_OVERHEAD_US_MAX: f64 = 300.0;

/// The throughput, latency and CPU usage of one benchmark phase, such as the puts or the gets.
#[derive(Debug, Serialize)]
pub(crate) struct PhaseResult {
    pub(crate) name: &'static str,
    pub(crate) per_second: f64,
    pub(crate) seconds: f64,
    pub(crate) latency: LatencySummary,
    pub(crate) found: u64,
    pub(crate) errors: std::collections::BTreeMap<String, u64>,
    pub(crate) cpu: CpuUsage,
    /// Number of operations that succeeded in each second of the phase.
    pub(crate) timeline: Vec<u64>,
}

impl PhaseResult {
    pub(crate) fn new(name: &'static str, result: LoadResult, cpu: CpuUsage) -> Self {
        Self {
            name,
            per_second: result.rate(),
            seconds: result.seconds,
            latency: LatencySummary::from_histogram(&result.latencies),
            found: result.found,
            errors: result.errors,
            cpu,
            timeline: result.per_second,
        }
    }
}

/// The result of checking one performance target.
#[derive(Debug, Serialize)]
pub(crate) struct TargetVerdict {
    pub(crate) target: String,
    pub(crate) measured: String,
    pub(crate) passed: bool,
}

/// The complete results of a benchmark run.
#[derive(Debug, Serialize)]
pub(crate) struct BenchReport {
    pub(crate) cluster: String,
    pub(crate) in_flight: usize,
    pub(crate) value_bytes: usize,
    pub(crate) keys: u64,
    pub(crate) processors: usize,
    pub(crate) fdatasync: Option<FdatasyncStats>,
    pub(crate) single_put: PhaseResult,
    pub(crate) puts: PhaseResult,
    pub(crate) backlog: BacklogHistory,
    pub(crate) gets: PhaseResult,
    /// One phase for each kind of transaction, followed by a second put phase.
    pub(crate) transactions: Vec<PhaseResult>,
    pub(crate) verdicts: Vec<TargetVerdict>,
}

impl BenchReport {
    /// Checks the measurements against the targets, and stores the results in `verdicts`.
    pub(crate) fn check_targets(&mut self) {
        let at_least = |operation: &str, phase: &PhaseResult, at_least: f64| TargetVerdict {
            target: format!("at least {at_least:.0} {operation} per second"),
            measured: format!("{:.0}", phase.per_second),
            passed: phase.per_second >= at_least,
        };
        let mut verdicts = vec![
            at_least("puts", &self.puts, PUTS_PER_SECOND_MIN),
            at_least("linearizable gets", &self.gets, GETS_PER_SECOND_MIN),
        ];
        let entries: Vec<_> = backlog_checkpoints(&self.backlog)
            .map(|entries| entries.to_string())
            .collect();
        verdicts.push(TargetVerdict {
            target: "replication backlog does not grow".to_owned(),
            measured: format!(
                "backlog entries at the start, middle and end of the put load: {}",
                entries.join(", ")
            ),
            passed: !self.backlog.grows && self.backlog.drained_after_s.is_some(),
        });
        if let Some(fdatasync) = &self.fdatasync {
            let max_us = 2.0 * fdatasync.latency.p50_us + PUT_OVERHEAD_US_MAX;
            verdicts.push(TargetVerdict {
                target: format!(
                    "p50 latency of a single put must be at most {max_us:.0} us (two fdatasync calls plus {PUT_OVERHEAD_US_MAX:.0} us)"
                ),
                measured: format!("{:.0} us", self.single_put.latency.p50_us),
                passed: self.single_put.latency.p50_us <= max_us,
            });
        }
        verdicts.extend(self.transaction_verdicts());
        let errors = self.errors();
        verdicts.push(TargetVerdict {
            target: "no errors".to_owned(),
            measured: errors.to_string(),
            passed: errors == 0,
        });
        self.verdicts = verdicts;
    }

    fn phases(&self) -> impl Iterator<Item = &PhaseResult> {
        [&self.single_put, &self.puts, &self.gets]
            .into_iter()
            .chain(&self.transactions)
    }

    /// Checks each transaction phase against the put throughput of the same run, which is the mean
    /// of the put phases before and after the transactions.
    fn transaction_verdicts(&self) -> Vec<TargetVerdict> {
        let Some((second_puts, kinds)) = self.transactions.split_last() else {
            return Vec::new();
        };
        let puts = f64::midpoint(self.puts.per_second, second_puts.per_second);
        let verdict = |phase: &PhaseResult| {
            let min_ratio = if phase.name.starts_with("one shard") {
                ONE_SHARD_RATIO_MIN
            } else {
                TWO_SHARDS_RATIO_MIN
            };
            let ratio = phase.per_second / puts;
            TargetVerdict {
                target: format!(
                    "transaction throughput in phase `{}` must be at least {min_ratio} times the put throughput",
                    phase.name
                ),
                measured: format!("{ratio:.2} x {puts:.0} puts/s"),
                passed: ratio >= min_ratio,
            }
        };
        kinds.iter().map(verdict).collect()
    }

    pub(crate) fn passed(&self) -> bool {
        self.verdicts.iter().all(|verdict| verdict.passed)
    }

    /// Returns the number of requests that have failed.
    pub(crate) fn errors(&self) -> u64 {
        self.phases().flat_map(|phase| phase.errors.values()).sum()
    }

    /// Formats the report as human-readable text.
    pub(crate) fn to_text(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        match self.write(&mut text) {
            Ok(()) | Err(std::fmt::Error) => text,
        }
    }

    fn write(&self, text: &mut String) -> std::fmt::Result {
        writeln!(
            text,
            "{}: {} requests in flight, {}-byte values, {} keys, {} CPUs\n",
            self.cluster, self.in_flight, self.value_bytes, self.keys, self.processors
        )?;
        writeln!(
            text,
            "{:24}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
            "", "ops/s", "p50 us", "p90 us", "p99 us", "p99.9 us", "max us"
        )?;
        if let Some(fdatasync) = &self.fdatasync {
            let name = format!("fdatasync, {} writers", fdatasync.writers);
            write_row(text, &name, None, &fdatasync.latency)?;
        }
        for phase in self.phases() {
            write_row(text, phase.name, Some(phase.per_second), &phase.latency)?;
        }
        writeln!(text, "\nCPU time per operation in us (user + system)")?;
        for phase in self.phases() {
            let cpu = &phase.cpu;
            let threads: Vec<_> = cpu
                .node_threads_us_per_op
                .iter()
                .map(|(name, used)| format!("{name} {used:.1}"))
                .collect();
            writeln!(
                text,
                "{:24}nodes {:.1} us, client {:.1} us, {:.2} CPUs busy in total; node time by thread (us): {}",
                phase.name,
                cpu.nodes_us_per_op,
                cpu.client_us_per_op,
                cpu.processors,
                threads.join(", ")
            )?;
        }
        let drained = self.backlog.drained_after_s.map_or(
            "the backlog did not drain before the timeout".to_owned(),
            |seconds| format!("the backlog drained {seconds:.2} s after the last put"),
        );
        let lag = self
            .backlog
            .samples
            .iter()
            .map(|sample| sample.lag_ms)
            .max()
            .unwrap_or_default();
        writeln!(
            text,
            "\nreplication between zones: maximum lag {lag} ms; {drained}"
        )?;
        for phase in self.phases() {
            for (reason, count) in &phase.errors {
                writeln!(
                    text,
                    "{}: {count} requests failed with {reason}",
                    phase.name
                )?;
            }
        }
        writeln!(text)?;
        for TargetVerdict {
            target,
            measured,
            passed,
        } in &self.verdicts
        {
            let status = if *passed { "PASS" } else { "FAIL" };
            writeln!(text, "{status}  {target}: {measured}")?;
        }
        Ok(())
    }
}

fn write_row(
    text: &mut String,
    name: &str,
    rate: Option<f64>,
    latency: &LatencySummary,
) -> std::fmt::Result {
    let rate = rate.map_or(String::new(), |rate| format!("{rate:.0}"));
    let LatencySummary {
        p50_us,
        p90_us,
        p99_us,
        p999_us,
        max_us,
        count: _,
        mean_us: _,
    } = latency;
    writeln!(
        text,
        "{name:24}{rate:>10}{p50_us:>10.0}{p90_us:>10.0}{p99_us:>10.0}{p999_us:>10.0}{max_us:>10.0}"
    )
}

/// Returns the number of backlog entries in the first, the middle and the last sample.
fn backlog_checkpoints(backlog: &BacklogHistory) -> impl Iterator<Item = u64> + '_ {
    let last = backlog.samples.len().saturating_sub(1);
    let indexes = [0, last / 2, last];
    indexes
        .into_iter()
        .filter_map(|index| backlog.samples.get(index))
        .map(|sample| sample.entries)
}
