//! The report of the lag experiment: the measurements, and whether every sampled write was
//! replicated.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::samples::LagSample;
use crate::processes::experiment_runner::{ExperimentFailures, ExperimentReport};
use crate::processes::markdown_table::print;
use crate::processes::max_put_rate::MaxPutRate;
use crate::processes::put_load::{PutLoadResults, percentile};
use crate::processes::repeated_runs::MedianOfRuns;
use crate::processes::three_zone_cluster::ThreeZoneCluster;

/// The raw measurements of one run of the lag experiment.
pub(super) struct LagRunResult {
    samples: Vec<LagSample>,
    latencies: Vec<Duration>,
    errors: BTreeMap<String, u64>,
    /// The CPU steal time during the run, in percent. [`LagReport`] summarizes it over all runs.
    stolen_percent: f64,
}

impl LagRunResult {
    pub(super) fn new(samples: Vec<LagSample>, load: &PutLoadResults, stolen_percent: f64) -> Self {
        let latencies = load.acked.iter().map(|put| put.latency);
        Self {
            samples,
            latencies: latencies.collect(),
            errors: load.errors.clone(),
            stolen_percent,
        }
    }
}

/// The replication lag from one zone to another, over all runs.
#[derive(Debug, Serialize)]
struct ZonePairLag {
    from: String,
    to: String,
    delay_ms: f64,
    samples: usize,
    /// The number of sampled puts that never became visible in the destination zone.
    lost: usize,
    /// The median time from a put's acknowledgment until it was visible in the destination zone.
    /// The next two fields are the p99 and the maximum.
    median_ms: MedianOfRuns,
    p99_ms: MedianOfRuns,
    most_ms: MedianOfRuns,
    /// The p99 of the time from the start of a put until it was visible in the destination zone.
    since_asked_p99_ms: MedianOfRuns,
}

/// The results of all runs of the lag experiment.
#[derive(Debug, Serialize)]
pub(super) struct LagReport {
    processors: usize,
    /// The maximum rate at which puts are replicated to every zone, per second.
    maximal_puts_per_second: f64,
    /// The rate at which puts are acknowledged at full load, per second. It can exceed the rate at
    /// which they are replicated.
    taken_puts_per_second: f64,
    /// The CPU steal time, in percent.
    stolen_percent: MedianOfRuns,
    /// The total number of puts that were acknowledged during the runs.
    puts: usize,
    put_p50_ms: f64,
    put_p99_ms: f64,
    errors: BTreeMap<String, u64>,
    pairs: Vec<ZonePairLag>,
    wrong: ExperimentFailures,
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

impl LagReport {
    pub(super) fn new(
        zones: &ThreeZoneCluster,
        max_rate: MaxPutRate,
        runs: Vec<LagRunResult>,
    ) -> Self {
        let mut pairs = Vec::new();
        for from in 0..zones.count() {
            for to in (0..zones.count()).filter(|to| *to != from) {
                pairs.push(summarize_pair(from, to, ms(zones.delay(from, to)), &runs));
            }
        }
        let mut failures = ExperimentFailures::default();
        for pair in &pairs {
            check_pair(pair, &mut failures);
        }
        let stolen_percent =
            MedianOfRuns::from_runs(runs.iter().map(|run| run.stolen_percent).collect());
        let mut errors = BTreeMap::new();
        let mut latencies = Vec::new();
        for run in runs {
            latencies.extend(run.latencies);
            for (reason, count) in run.errors {
                *errors.entry(reason).or_default() += count;
            }
        }
        let mut at = |thousandths| percentile(&mut latencies, thousandths).map_or(f64::NAN, ms);
        let (put_p50_ms, put_p99_ms) = (at(500), at(990));
        Self {
            processors: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            maximal_puts_per_second: max_rate.replicated,
            taken_puts_per_second: max_rate.acknowledged,
            stolen_percent,
            puts: latencies.len(),
            put_p50_ms,
            put_p99_ms,
            errors,
            pairs,
            wrong: failures,
        }
    }
}

fn summarize_pair(from: usize, to: usize, delay_ms: f64, runs: &[LagRunResult]) -> ZonePairLag {
    let pair_samples = |run: &LagRunResult| -> Vec<LagSample> {
        let samples = run.samples.iter();
        let samples = samples.filter(|sample| (sample.from, sample.to) == (from, to));
        samples.copied().collect()
    };
    let summarize = |thousandths: usize, time: fn(&LagSample) -> Option<Duration>| {
        let run_percentile = |run: &LagRunResult| {
            let mut times: Vec<Duration> = pair_samples(run).iter().filter_map(time).collect();
            percentile(&mut times, thousandths).map_or(f64::NAN, ms)
        };
        MedianOfRuns::from_runs(runs.iter().map(run_percentile).collect())
    };
    let all: Vec<LagSample> = runs.iter().flat_map(pair_samples).collect();
    ZonePairLag {
        from: format!("zone-{}", from + 1),
        to: format!("zone-{}", to + 1),
        delay_ms,
        samples: all.len(),
        lost: all.iter().filter(|sample| sample.lag.is_none()).count(),
        median_ms: summarize(500, |sample| sample.lag),
        p99_ms: summarize(990, |sample| sample.lag),
        most_ms: summarize(1000, |sample| sample.lag),
        since_asked_p99_ms: summarize(990, |sample| sample.since_request),
    }
}

fn check_pair(pair: &ZonePairLag, failures: &mut ExperimentFailures) {
    let ZonePairLag { from, to, .. } = pair;
    if pair.samples == 0 {
        failures.broken.push(format!(
            "cannot measure the lag from zone {from} to zone {to}: no put was acknowledged"
        ));
    }
    if pair.lost > 0 {
        let (lost, samples) = (pair.lost, pair.samples);
        failures.broken.push(format!(
            "{from} to {to}: {lost} of {samples} puts never became visible"
        ));
    }
}

impl ExperimentReport for LagReport {
    fn failures(&self) -> &ExperimentFailures {
        &self.wrong
    }

    fn print_text(&self) {
        let header = [
            "from".to_owned(),
            "to".to_owned(),
            "delay".to_owned(),
            "lag p50".to_owned(),
            "p99 (each run)".to_owned(),
            "max".to_owned(),
            "p99 including the put".to_owned(),
        ];
        let rows: Vec<[String; 7]> = self.pairs.iter().map(format_row).collect();
        print(header.each_ref().map(String::as_str), &rows);
        print(
            [
                "max replicated puts/s",
                "max acknowledged puts/s",
                "total puts",
                "put p50",
                "put p99",
                "CPU steal",
                "errors",
            ],
            &[[
                format!("{:.0}", self.maximal_puts_per_second),
                format!("{:.0}", self.taken_puts_per_second),
                self.puts.to_string(),
                format!("{:.1} ms", self.put_p50_ms),
                format!("{:.1} ms", self.put_p99_ms),
                self.stolen_percent.format(1, " %"),
                format!("{:?}", self.errors),
            ]],
        );
    }
}

fn format_row(pair: &ZonePairLag) -> [String; 7] {
    [
        pair.from.clone(),
        pair.to.clone(),
        format!("{:.0} ms", pair.delay_ms),
        format!("{:.0} ms", pair.median_ms.median),
        pair.p99_ms.format(0, " ms"),
        format!("{:.0} ms", pair.most_ms.median),
        format!("{:.0} ms", pair.since_asked_p99_ms.median),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(lags_ms: &[Option<u64>]) -> LagRunResult {
        let sample = |ms: &Option<u64>| LagSample {
            from: 0,
            to: 1,
            lag: ms.map(Duration::from_millis),
            since_request: ms.map(|ms| Duration::from_millis(ms + 5)),
        };
        let samples = lags_ms.iter().map(sample).collect();
        LagRunResult::new(samples, &PutLoadResults::default(), 0.0)
    }

    fn failures_for(runs: &[LagRunResult]) -> ExperimentFailures {
        let mut failures = ExperimentFailures::default();
        check_pair(&summarize_pair(0, 1, 30.0, runs), &mut failures);
        failures
    }

    #[test]
    fn report_uses_the_median_run_and_not_the_worst() {
        let (fast, slow) = (run(&[Some(31), Some(80)]), run(&[Some(31), Some(900)]));
        let runs = [fast, slow, run(&[Some(31), Some(81)])];
        assert!((summarize_pair(0, 1, 30.0, &runs).p99_ms.median - 81.0).abs() < 0.01);
        assert_eq!(failures_for(&runs), ExperimentFailures::default());
    }

    #[test]
    fn put_that_never_becomes_visible_or_run_without_samples_is_a_violation() {
        assert_eq!(failures_for(&[run(&[Some(31), None])]).broken.len(), 1);
        assert_eq!(failures_for(&[run(&[])]).broken.len(), 1);
    }
}
