//! The measurements of one run of the catch-up experiment: how the backlog grew and drained, and
//! the put latencies in each phase.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::processes::put_load::{AckedPut, PutLoadResults, percentile};

/// The start time of each phase of a run (baseline, partition and drain), and the size of the
/// replication backlog.
pub(super) struct PhaseTimes {
    pub(super) baseline_start: Instant,
    pub(super) partitioned: Instant,
    pub(super) healed: Instant,
    pub(super) drained: Instant,
    /// The largest replication backlog before the partition, in writes.
    pub(super) baseline_backlog: u64,
    /// The replication backlog at the end of the partition, in writes.
    pub(super) backlog: u64,
    pub(super) stolen: PhaseCpuSteal,
}

/// The CPU steal time, in percent, before the partition and while the replication backlog drained.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct PhaseCpuSteal {
    pub(super) quiet_percent: f64,
    pub(super) draining_percent: f64,
}

impl PhaseCpuSteal {
    /// Formats the steal time before the partition and while the replication backlog drained.
    pub(super) fn format(&self) -> String {
        let Self {
            quiet_percent,
            draining_percent,
        } = self;
        format!("{quiet_percent:.1} / {draining_percent:.1} %")
    }
}

/// The number of puts in a period, and their latency percentiles in milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct LatencyPercentiles {
    pub(super) puts: usize,
    p50_ms: f64,
    p99_ms: f64,
    most_ms: f64,
}

impl LatencyPercentiles {
    fn new(acked: &[AckedPut], zone: Option<usize>) -> Self {
        let is_in_zone = |put: &&AckedPut| zone.is_none_or(|zone| put.zone == zone);
        let latencies = acked.iter().filter(is_in_zone).map(|put| put.latency);
        let mut latencies: Vec<Duration> = latencies.collect();
        let mut at = |thousandths| {
            let time = percentile(&mut latencies, thousandths);
            time.map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
        };
        let (p50_ms, p99_ms, most_ms) = (at(500), at(990), at(1000));
        Self {
            puts: latencies.len(),
            p50_ms,
            p99_ms,
            most_ms,
        }
    }

    /// Formats the p50, p99 and maximum latency.
    pub(super) fn format(&self) -> String {
        let Self {
            puts: _,
            p50_ms,
            p99_ms,
            most_ms,
        } = self;
        format!("{p50_ms:.1} / {p99_ms:.0} / {most_ms:.0} ms")
    }
}

/// The put latencies before, during and after the partition, for one zone or for all zones.
#[derive(Debug, Serialize)]
pub(super) struct PhaseLatencies {
    zone: String,
    pub(super) quiet: LatencyPercentiles,
    pub(super) blocked: LatencyPercentiles,
    pub(super) draining: LatencyPercentiles,
}

impl PhaseLatencies {
    fn new(results: &PutLoadResults, times: &PhaseTimes, zone: Option<usize>) -> Self {
        let latencies_between =
            |from, to| LatencyPercentiles::new(&results.acked_between(from, to), zone);
        Self {
            zone: zone.map_or_else(|| "all".to_owned(), |zone| format!("zone-{}", zone + 1)),
            quiet: latencies_between(times.baseline_start, times.partitioned),
            blocked: latencies_between(times.partitioned, times.healed),
            draining: latencies_between(times.healed, times.drained),
        }
    }
}

/// The measurements of one partition and the catch-up after it.
#[derive(Debug, Serialize)]
pub(super) struct CatchUpRunResult {
    pub(super) quiet_backlog: u64,
    pub(super) backlog: u64,
    pub(super) stolen: PhaseCpuSteal,
    pub(super) blocked_s: f64,
    pub(super) drained_s: f64,
    /// The rate at which the replication backlog grew during the partition, in writes per second.
    built_up_per_s: f64,
    drained_per_s: f64,
    /// The rate at which the replication backlog drained, divided by the rate at which it grew.
    pub(super) faster: f64,
    /// The median put latency while the replication backlog drained, divided by the median before
    /// the partition. `p99_times` is the same ratio for p99.
    pub(super) median_times: f64,
    pub(super) p99_times: f64,
    pub(super) all: PhaseLatencies,
    zones: Vec<PhaseLatencies>,
    /// The put latencies of all zones, for each second after the partition was healed.
    draining_by_second: Vec<LatencyPercentiles>,
    pub(super) errors: BTreeMap<String, u64>,
}

impl CatchUpRunResult {
    pub(super) fn new(times: &PhaseTimes, results: &PutLoadResults) -> Self {
        let seconds = |from: Instant, to: Instant| to.saturating_duration_since(from).as_secs_f64();
        let blocked_s = seconds(times.partitioned, times.healed);
        let drained_s = seconds(times.healed, times.drained);
        let all = PhaseLatencies::new(results, times, None);
        let zones = (0..3).map(|zone| PhaseLatencies::new(results, times, Some(zone)));
        let built_up_per_s = times.backlog as f64 / blocked_s;
        let drained_per_s = times.backlog as f64 / drained_s;
        Self {
            quiet_backlog: times.baseline_backlog,
            backlog: times.backlog,
            stolen: times.stolen,
            blocked_s,
            drained_s,
            built_up_per_s,
            drained_per_s,
            faster: drained_per_s / built_up_per_s,
            median_times: all.draining.p50_ms / all.quiet.p50_ms,
            p99_times: all.draining.p99_ms / all.quiet.p99_ms,
            all,
            zones: zones.collect(),
            draining_by_second: latencies_by_second(results, times),
            errors: results.errors.clone(),
        }
    }
}

fn latencies_by_second(results: &PutLoadResults, times: &PhaseTimes) -> Vec<LatencyPercentiles> {
    let second = Duration::from_secs(1);
    let starts = std::iter::successors(Some(times.healed), |start| start.checked_add(second));
    let starts = starts.take_while(|start| *start < times.drained);
    let puts_in_second =
        |start: Instant| results.acked_between(start, times.drained.min(start + second));
    starts
        .map(|start| LatencyPercentiles::new(&puts_in_second(start), None))
        .collect()
}
