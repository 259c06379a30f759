//! The report of the failover experiment: the measurements, and whether they meet the performance
//! targets and the guarantees.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::minority::MinorityResults;
use crate::processes::experiment_runner::{ExperimentFailures, ExperimentReport};
use crate::processes::markdown_table::{median_and_max, print};
use crate::processes::put_load::percentile;

/// The target for the median failover time, in election timeouts. `WORST_TIMEOUTS_MAX` is the limit
/// for the slowest shard.
const MEDIAN_TIMEOUTS_MAX: f64 = 3.0;
const WORST_TIMEOUTS_MAX: f64 = 5.0;
/// The minority side must reject a put or a linearizable get within this time.
const REJECTION_TIME_MAX: Duration = Duration::from_secs(1);
/// The error reasons with which the minority side may reject a put or a linearizable get.
const ALLOWED_REASONS: [&str; 2] = ["NO_QUORUM", "OUTCOME_UNKNOWN"];

/// The measurements from partitioning the leaders' zone once.
pub(super) struct PartitionResult {
    /// For each shard, the time from the start of the partition until it accepted a write, or
    /// `None` if it never did.
    pub(super) failover_times: Vec<Option<Duration>>,
    pub(super) minority: MinorityResults,
    /// The keys whose puts were acknowledged during the partition, but that are missing after it
    /// was healed.
    pub(super) lost: Vec<String>,
}

/// The number and the latencies of the requests that the minority side of the partition rejected
/// with one error reason.
#[derive(Debug, Default, Serialize)]
struct RejectionStats {
    count: usize,
    #[serde(skip)]
    times: Vec<Duration>,
    most_ms: f64,
}

/// The results of all partitions of the failover experiment.
#[derive(Debug, Serialize)]
pub(super) struct FailoverReport {
    processors: usize,
    election_timeout_ms: f64,
    cuts: usize,
    /// The number of shards that accepted writes again, summed over all partitions.
    shards: usize,
    median_ms: f64,
    most_ms: f64,
    /// The median failover time, in election timeouts. `most_timeouts` is the maximum.
    median_timeouts: f64,
    most_timeouts: f64,
    /// The failover time of the slowest shard in each partition, in milliseconds.
    last_shard_ms: Vec<f64>,
    refused: BTreeMap<String, RejectionStats>,
    eventual_gets: usize,
    eventual_most_ms: f64,
    #[serde(skip)]
    eventual: Vec<Duration>,
    wrong: ExperimentFailures,
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

impl FailoverReport {
    pub(super) fn new(election_timeout: Duration, partitions: &[PartitionResult]) -> Self {
        let all = partitions
            .iter()
            .flat_map(|partition| partition.failover_times.iter().flatten());
        let mut all: Vec<Duration> = all.copied().collect();
        let mut at = |thousandths| percentile(&mut all, thousandths).map_or(f64::NAN, ms);
        let (median_ms, most_ms) = (at(500), at(1000));
        let minority = || partitions.iter().map(|partition| &partition.minority);
        let mut rejections: BTreeMap<String, RejectionStats> = BTreeMap::new();
        for (time, reason) in minority().flat_map(|minority| &minority.rejected) {
            let stats = rejections.entry(reason.clone()).or_default();
            stats.count += 1;
            stats.times.push(*time);
            stats.most_ms = stats.most_ms.max(ms(*time));
        }
        let eventual: Vec<Duration> = minority()
            .flat_map(|minority| minority.eventual.clone())
            .collect();
        let slowest =
            |partition: &PartitionResult| partition.failover_times.iter().flatten().max().copied();
        let timeout_ms = ms(election_timeout);
        let mut report = Self {
            processors: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            election_timeout_ms: timeout_ms,
            cuts: partitions.len(),
            shards: all.len(),
            median_ms,
            most_ms,
            median_timeouts: median_ms / timeout_ms,
            most_timeouts: most_ms / timeout_ms,
            last_shard_ms: partitions.iter().filter_map(slowest).map(ms).collect(),
            refused: rejections,
            eventual_gets: eventual.len(),
            eventual_most_ms: eventual.iter().max().copied().map_or(f64::NAN, ms),
            eventual,
            wrong: ExperimentFailures::default(),
        };
        report.check(partitions);
        report
    }

    fn check(&mut self, partitions: &[PartitionResult]) {
        let mut failures = ExperimentFailures::default();
        for (number, partition) in (1..).zip(partitions) {
            check_partition(number, partition, &mut failures);
        }
        let (median, worst) = (self.median_timeouts, self.most_timeouts);
        failures.check_target(median <= MEDIAN_TIMEOUTS_MAX, || {
            format!("shards took a median of {median:.2} election timeouts to accept writes again, but the target is at most {MEDIAN_TIMEOUTS_MAX}")
        });
        failures.check_target(worst <= WORST_TIMEOUTS_MAX, || {
            format!("the slowest shard accepted writes again after {worst:.2} election timeouts, but the limit is {WORST_TIMEOUTS_MAX}")
        });
        for (reason, stats) in &self.refused {
            failures.check_target(stats.most_ms <= ms(REJECTION_TIME_MAX), || {
                format!(
                    "the minority side of the partition took too long to return the error {reason}: {:.0} ms",
                    stats.most_ms
                )
            });
        }
        self.wrong = failures;
    }
}

fn check_partition(number: usize, partition: &PartitionResult, failures: &mut ExperimentFailures) {
    let mut broken = |message: String| {
        failures
            .broken
            .push(format!("partition {number}: {message}"));
    };
    let unrecovered = partition
        .failover_times
        .iter()
        .filter(|shard| shard.is_none())
        .count();
    if unrecovered > 0 {
        broken(format!(
            "{unrecovered} shards accepted no writes on the majority side of the partition"
        ));
    }
    for operation in &partition.minority.succeeded {
        broken(format!(
            "a {operation} succeeded on the minority side of the partition"
        ));
    }
    let reasons = partition.minority.rejected.iter().map(|(_, reason)| reason);
    for reason in reasons.filter(|reason| !ALLOWED_REASONS.contains(&reason.as_str())) {
        broken(format!(
            "the minority side of the partition returned the unexpected error {reason}"
        ));
    }
    for error in &partition.minority.eventual_errors {
        broken(format!(
            "an eventually consistent get failed on the minority side of the partition: {error}"
        ));
    }
    if partition.minority.eventual.is_empty() || partition.minority.rejected.is_empty() {
        broken(
            "incomplete test: expected at least one rejected request and one successful eventually consistent get on the minority \
             side of the partition".to_owned(),
        );
    }
    for lost in &partition.lost {
        broken(format!("an acknowledged write is missing: {lost}"));
    }
}

impl ExperimentReport for FailoverReport {
    fn failures(&self) -> &ExperimentFailures {
        &self.wrong
    }

    fn print_text(&self) {
        let slowest: Vec<String> = self
            .last_shard_ms
            .iter()
            .map(|ms| format!("{ms:.0}"))
            .collect();
        print(
            [
                "partitions",
                "shards",
                "median failover time",
                "worst",
                "slowest shard per partition",
            ],
            &[[
                self.cuts.to_string(),
                self.shards.to_string(),
                format!(
                    "{:.0} ms, {:.2} election timeouts",
                    self.median_ms, self.median_timeouts
                ),
                format!(
                    "{:.0} ms, {:.2} election timeouts",
                    self.most_ms, self.most_timeouts
                ),
                format!("{} ms", slowest.join(", ")),
            ]],
        );
        let mut rows: Vec<[String; 3]> = Vec::new();
        for (reason, stats) in &self.refused {
            rows.push([
                format!("puts and linearizable gets: {reason}"),
                stats.count.to_string(),
                median_and_max(stats.times.clone()),
            ]);
        }
        rows.push([
            "eventual gets: succeeded".to_owned(),
            self.eventual_gets.to_string(),
            median_and_max(self.eventual.clone()),
        ]);
        print(["minority side", "count", "p50 (max)"], &rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    fn passing_result() -> PartitionResult {
        PartitionResult {
            failover_times: vec![Some(2 * TIMEOUT), Some(3 * TIMEOUT)],
            minority: MinorityResults {
                rejected: vec![(TIMEOUT, "NO_QUORUM".to_owned())],
                eventual: vec![Duration::from_millis(1)],
                ..MinorityResults::default()
            },
            lost: Vec::new(),
        }
    }

    fn failures_after(modify: impl FnOnce(&mut PartitionResult)) -> ExperimentFailures {
        let mut partition = passing_result();
        modify(&mut partition);
        FailoverReport::new(TIMEOUT, &[partition]).wrong
    }

    #[test]
    fn partition_passes_if_the_majority_recovers_and_the_minority_rejects() {
        assert_eq!(failures_after(|_| {}), ExperimentFailures::default());
    }

    #[test]
    fn violations_on_the_minority_side_are_detected() {
        let broken = |modify: fn(&mut PartitionResult)| failures_after(modify).broken.len();
        assert_eq!(
            broken(|partition| partition.minority.succeeded.push("put".to_owned())),
            1
        );
        let other = (TIMEOUT, "NOT_LEADER".to_owned());
        assert_eq!(
            failures_after(|partition| partition.minority.rejected.push(other))
                .broken
                .len(),
            1
        );
        assert_eq!(
            broken(|partition| partition.minority.eventual_errors.push("gone".to_owned())),
            1
        );
        assert_eq!(broken(|partition| partition.minority.eventual.clear()), 1);
    }

    #[test]
    fn missing_or_slow_failover_and_lost_writes_are_detected() {
        assert_eq!(
            failures_after(|partition| partition.failover_times = vec![None])
                .broken
                .len(),
            1
        );
        assert_eq!(
            failures_after(|partition| partition.lost.push("k".to_owned()))
                .broken
                .len(),
            1
        );
        let late = failures_after(|partition| partition.failover_times = vec![Some(6 * TIMEOUT)]);
        assert_eq!((late.missed.len(), late.broken.len()), (2, 0));
    }

    #[test]
    fn rejection_slower_than_one_second_misses_the_target() {
        let slow = (Duration::from_millis(1001), "OUTCOME_UNKNOWN".to_owned());
        assert_eq!(
            failures_after(|partition| partition.minority.rejected.push(slow))
                .missed
                .len(),
            1
        );
    }
}
