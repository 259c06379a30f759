//! The measurements of one run of the catch-up experiment: how the backlog grew and drained, and
//! the put latencies in each phase.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::processes::puts::{Answered, Outcomes, percentile};

/// The start time of each phase of a run, and the size of the backlog.
pub(super) struct Times {
    pub(super) quiet_from: Instant,
    pub(super) blocked: Instant,
    pub(super) healed: Instant,
    pub(super) drained: Instant,
    /// The largest backlog during the baseline phase.
    pub(super) quiet_backlog: u64,
    /// The backlog at the end of the partition.
    pub(super) backlog: u64,
    pub(super) stolen: Stolen,
}

/// The CPU steal time during the baseline phase and the drain phase, in percent.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Stolen {
    pub(super) quiet_percent: f64,
    pub(super) draining_percent: f64,
}

impl Stolen {
    /// Formats the steal time of the baseline phase and of the drain phase.
    pub(super) fn told(&self) -> String {
        let Self {
            quiet_percent,
            draining_percent,
        } = self;
        format!("{quiet_percent:.1} / {draining_percent:.1} %")
    }
}

/// The number of puts in a period, and their latency percentiles in milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Latencies {
    pub(super) puts: usize,
    p50_ms: f64,
    p99_ms: f64,
    most_ms: f64,
}

impl Latencies {
    fn of(answered: &[Answered], zone: Option<usize>) -> Self {
        let of_zone = |put: &&Answered| zone.is_none_or(|zone| put.zone == zone);
        let latencies = answered.iter().filter(of_zone).map(|put| put.latency);
        let mut latencies: Vec<Duration> = latencies.collect();
        let mut at = |share| {
            let time = percentile(&mut latencies, share);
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
    pub(super) fn told(&self) -> String {
        let Self {
            puts: _,
            p50_ms,
            p99_ms,
            most_ms,
        } = self;
        format!("{p50_ms:.1} / {p99_ms:.0} / {most_ms:.0} ms")
    }
}

/// The put latencies in each phase, for one zone or for all zones.
#[derive(Debug, Serialize)]
pub(super) struct Puts {
    zone: String,
    pub(super) quiet: Latencies,
    pub(super) blocked: Latencies,
    pub(super) draining: Latencies,
}

impl Puts {
    fn of(outcomes: &Outcomes, times: &Times, zone: Option<usize>) -> Self {
        let of = |from, to| Latencies::of(&outcomes.within(from, to), zone);
        Self {
            zone: zone.map_or_else(|| "all".to_owned(), |zone| format!("zone-{}", zone + 1)),
            quiet: of(times.quiet_from, times.blocked),
            blocked: of(times.blocked, times.healed),
            draining: of(times.healed, times.drained),
        }
    }
}

/// The results of one run.
#[derive(Debug, Serialize)]
pub(super) struct Run {
    pub(super) quiet_backlog: u64,
    pub(super) backlog: u64,
    pub(super) stolen: Stolen,
    pub(super) blocked_s: f64,
    pub(super) drained_s: f64,
    /// The rate at which the backlog grew, in effects per second.
    built_up_per_s: f64,
    drained_per_s: f64,
    /// The drain rate of the backlog divided by its growth rate.
    pub(super) faster: f64,
    /// The median put latency during the drain phase divided by that during the baseline phase.
    /// `p99_times` is the same ratio for p99.
    pub(super) median_times: f64,
    pub(super) p99_times: f64,
    pub(super) all: Puts,
    zones: Vec<Puts>,
    /// The put latencies of all zones, for each second after the partition was healed.
    draining_by_second: Vec<Latencies>,
    pub(super) errors: BTreeMap<String, u64>,
}

impl Run {
    pub(super) fn of(times: &Times, outcomes: &Outcomes) -> Self {
        let seconds = |from: Instant, to: Instant| to.saturating_duration_since(from).as_secs_f64();
        let blocked_s = seconds(times.blocked, times.healed);
        let drained_s = seconds(times.healed, times.drained);
        let all = Puts::of(outcomes, times, None);
        let zones = (0..3).map(|zone| Puts::of(outcomes, times, Some(zone)));
        let built_up_per_s = times.backlog as f64 / blocked_s;
        let drained_per_s = times.backlog as f64 / drained_s;
        Self {
            quiet_backlog: times.quiet_backlog,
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
            draining_by_second: by_second(outcomes, times),
            errors: outcomes.errors.clone(),
        }
    }
}

fn by_second(outcomes: &Outcomes, times: &Times) -> Vec<Latencies> {
    let second = Duration::from_secs(1);
    let starts = std::iter::successors(Some(times.healed), |start| start.checked_add(second));
    let starts = starts.take_while(|start| *start < times.drained);
    let of = |start: Instant| outcomes.within(start, times.drained.min(start + second));
    starts
        .map(|start| Latencies::of(&of(start), None))
        .collect()
}
