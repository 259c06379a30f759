//! The report of the lag experiment: the measurements, and whether every sampled write was
//! replicated.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::samples::Sample;
use crate::processes::experiment::{Findings, Wrong};
use crate::processes::over::Over;
use crate::processes::puts::{Outcomes, percentile};
use crate::processes::rate::MaximalRate;
use crate::processes::table::print;
use crate::processes::zones::Zones;

/// The raw measurements of one run.
pub(super) struct Run {
    samples: Vec<Sample>,
    latencies: Vec<Duration>,
    errors: BTreeMap<String, u64>,
    /// The CPU steal time during the run, in percent. [`Report`] summarizes it over all runs.
    stolen_percent: f64,
}

impl Run {
    pub(super) fn of(samples: Vec<Sample>, load: &Outcomes, stolen_percent: f64) -> Self {
        let latencies = load.answered.iter().map(|put| put.latency);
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
struct Pair {
    from: String,
    to: String,
    delay_ms: f64,
    samples: usize,
    /// The number of samples that never became visible.
    lost: usize,
    /// The median time from a put's acknowledgment until it was visible. The next two fields are
    /// the p99 and the maximum.
    median_ms: Over,
    p99_ms: Over,
    most_ms: Over,
    /// The p99 of the time from the start of a put until it was visible.
    since_asked_p99_ms: Over,
}

/// The results of all runs of the lag experiment.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    processors: usize,
    /// The maximum rate at which puts are replicated to every zone, per second.
    maximal_puts_per_second: f64,
    /// The rate at which puts are acknowledged, per second, during a load that exceeds the
    /// replicated rate.
    taken_puts_per_second: f64,
    /// The CPU steal time, in percent.
    stolen_percent: Over,
    /// The total number of puts that were acknowledged during the runs.
    puts: usize,
    put_p50_ms: f64,
    put_p99_ms: f64,
    errors: BTreeMap<String, u64>,
    pairs: Vec<Pair>,
    wrong: Wrong,
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

impl Report {
    pub(super) fn of(zones: &Zones, maximal: MaximalRate, runs: Vec<Run>) -> Self {
        let mut pairs = Vec::new();
        for from in 0..zones.count() {
            for to in (0..zones.count()).filter(|to| *to != from) {
                pairs.push(pair(from, to, ms(zones.delay(from, to)), &runs));
            }
        }
        let mut wrong = Wrong::default();
        for pair in &pairs {
            judge(pair, &mut wrong);
        }
        let stolen_percent = Over::of(runs.iter().map(|run| run.stolen_percent).collect());
        let mut errors = BTreeMap::new();
        let mut latencies = Vec::new();
        for run in runs {
            latencies.extend(run.latencies);
            for (reason, count) in run.errors {
                *errors.entry(reason).or_default() += count;
            }
        }
        let mut at = |share| percentile(&mut latencies, share).map_or(f64::NAN, ms);
        let (put_p50_ms, put_p99_ms) = (at(500), at(990));
        Self {
            processors: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            maximal_puts_per_second: maximal.carried,
            taken_puts_per_second: maximal.taken,
            stolen_percent,
            puts: latencies.len(),
            put_p50_ms,
            put_p99_ms,
            errors,
            pairs,
            wrong,
        }
    }
}

fn pair(from: usize, to: usize, delay_ms: f64, runs: &[Run]) -> Pair {
    let of = |run: &Run| -> Vec<Sample> {
        let samples = run.samples.iter();
        let samples = samples.filter(|sample| (sample.from, sample.to) == (from, to));
        samples.copied().collect()
    };
    let over = |share: usize, time: fn(&Sample) -> Option<Duration>| {
        let of_run = |run: &Run| {
            let mut times: Vec<Duration> = of(run).iter().filter_map(time).collect();
            percentile(&mut times, share).map_or(f64::NAN, ms)
        };
        Over::of(runs.iter().map(of_run).collect())
    };
    let all: Vec<Sample> = runs.iter().flat_map(of).collect();
    Pair {
        from: format!("zone-{}", from + 1),
        to: format!("zone-{}", to + 1),
        delay_ms,
        samples: all.len(),
        lost: all.iter().filter(|sample| sample.lag.is_none()).count(),
        median_ms: over(500, |sample| sample.lag),
        p99_ms: over(990, |sample| sample.lag),
        most_ms: over(1000, |sample| sample.lag),
        since_asked_p99_ms: over(990, |sample| sample.since_asked),
    }
}

fn judge(pair: &Pair, wrong: &mut Wrong) {
    let Pair { from, to, .. } = pair;
    if pair.samples == 0 {
        wrong.broken.push(format!(
            "cannot measure the lag from zone {from} to zone {to}: no put was acknowledged"
        ));
    }
    if pair.lost > 0 {
        let (lost, samples) = (pair.lost, pair.samples);
        wrong.broken.push(format!(
            "{from} to {to}: {lost} of {samples} puts never became visible"
        ));
    }
}

impl Findings for Report {
    fn wrong(&self) -> &Wrong {
        &self.wrong
    }

    fn show(&self) {
        let head = [
            "from".to_owned(),
            "to".to_owned(),
            "delay".to_owned(),
            "lag p50".to_owned(),
            "p99 (each run)".to_owned(),
            "max".to_owned(),
            "p99 including the put".to_owned(),
        ];
        let rows: Vec<[String; 7]> = self.pairs.iter().map(row).collect();
        print(head.each_ref().map(String::as_str), &rows);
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
                self.stolen_percent.told(1, " %"),
                format!("{:?}", self.errors),
            ]],
        );
    }
}

fn row(pair: &Pair) -> [String; 7] {
    [
        pair.from.clone(),
        pair.to.clone(),
        format!("{:.0} ms", pair.delay_ms),
        format!("{:.0} ms", pair.median_ms.median),
        pair.p99_ms.told(0, " ms"),
        format!("{:.0} ms", pair.most_ms.median),
        format!("{:.0} ms", pair.since_asked_p99_ms.median),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(lags_ms: &[Option<u64>]) -> Run {
        let sample = |ms: &Option<u64>| Sample {
            from: 0,
            to: 1,
            lag: ms.map(Duration::from_millis),
            since_asked: ms.map(|ms| Duration::from_millis(ms + 5)),
        };
        let samples = lags_ms.iter().map(sample).collect();
        Run::of(samples, &Outcomes::default(), 0.0)
    }

    fn judged(runs: &[Run]) -> Wrong {
        let mut wrong = Wrong::default();
        judge(&pair(0, 1, 30.0, runs), &mut wrong);
        wrong
    }

    #[test]
    fn the_median_of_the_runs_is_told_not_the_worst() {
        let (fast, slow) = (run(&[Some(31), Some(80)]), run(&[Some(31), Some(900)]));
        let runs = [fast, slow, run(&[Some(31), Some(81)])];
        assert!((pair(0, 1, 30.0, &runs).p99_ms.median - 81.0).abs() < 0.01);
        assert_eq!(judged(&runs), Wrong::default());
    }

    #[test]
    fn a_put_that_is_never_seen_is_a_broken_promise_and_so_is_none_at_all() {
        assert_eq!(judged(&[run(&[Some(31), None])]).broken.len(), 1);
        assert_eq!(judged(&[run(&[])]).broken.len(), 1);
    }
}
