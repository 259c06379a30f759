//! Aggregates individual operations into the time series that the report displays for each zone.

use std::collections::BTreeMap;

use az::SaturatingAs;

use super::outages;
use super::outcome::{LatencySeries, OpKind, OpSeries, Outages, TimeInterval, ZoneSeries};
use super::recorded_op::RecordedOp;
use crate::histories::operation_sample::OperationSample;

/// The approximate number of time intervals (steps) into which a chart divides a run.
const STEPS: u64 = 100;
const STEP_MS_MIN: u64 = 100;

/// The time after which the clients of an experiment give up on an operation.
pub(super) const OPERATION_TIMEOUT_NS: u64 = 3_000_000_000;

/// Returns the duration that one data point of a time series covers, in a run of `length_ms`.
pub(super) fn step_ms(length_ms: u64) -> u64 {
    (length_ms / STEPS).max(STEP_MS_MIN).next_multiple_of(100)
}

/// Builds the time series of each zone. Times are relative to `begin_ns`.
pub(super) fn by_zone(
    names: &[String],
    operations: &[RecordedOp],
    begin_ns: u64,
    length_ms: u64,
) -> Vec<ZoneSeries> {
    let step_ms = step_ms(length_ms);
    let steps = usize::try_from(length_ms.div_ceil(step_ms)).unwrap_or(1);
    let axis = TimeAxis {
        begin_ns,
        step_ms,
        steps,
    };
    let zone_series = |(zone, name): (usize, &String)| {
        let zone_ops = operations.iter().filter(|op| op.sample.zone == zone);
        let zone_ops: Vec<&RecordedOp> = zone_ops.collect();
        let outages = outages::find_in_zone(&zone_ops, begin_ns, length_ms);
        let samples = || zone_ops.iter().map(|op| &op.sample);
        let op_series = |is_write: bool| {
            let matching = samples().filter(|op| op.is_write == is_write);
            axis.op_series(&matching.collect::<Vec<_>>())
        };
        ZoneSeries {
            zone: name.clone(),
            writes: OpSeries {
                longest_gap: longest_outage(&outages, &[OpKind::Writes])
                    .or_else(|| longest_outage(&outages, &[OpKind::Transactions])),
                ..op_series(true)
            },
            reads: OpSeries {
                longest_gap: longest_outage(&outages, &[OpKind::Linearizable, OpKind::Eventual]),
                ..op_series(false)
            },
            latencies: outages
                .iter()
                .map(|kind| axis.latency_series(kind.of, &zone_ops))
                .collect(),
            lag_ms: vec![None; steps],
            conflicts: axis.count_per_step(samples().filter(|op| op.conflict)),
            outages,
        }
    };
    names.iter().enumerate().map(zone_series).collect()
}

/// Returns the longest outage of any of `kinds`.
fn longest_outage(outages: &[Outages], kinds: &[OpKind]) -> Option<TimeInterval> {
    let matching = outages.iter().filter(|item| kinds.contains(&item.of));
    let longest_per_kind = matching.filter_map(Outages::longest);
    longest_per_kind.max_by_key(|item| item.duration_ms())
}

#[derive(Clone, Copy)]
struct TimeAxis {
    begin_ns: u64,
    step_ms: u64,
    steps: usize,
}

impl TimeAxis {
    fn at_ms(self, ns: u64) -> u64 {
        ns.saturating_sub(self.begin_ns) / 1_000_000
    }

    /// Returns the index of the time interval in which an operation ended, or `None` if it ended
    /// before or after the load.
    fn step_index(self, sample: &OperationSample) -> Option<usize> {
        if sample.return_ns < self.begin_ns {
            return None;
        }
        let step = usize::try_from(self.at_ms(sample.return_ns) / self.step_ms).ok()?;
        (step < self.steps).then_some(step)
    }

    fn count_per_step<'a>(self, samples: impl Iterator<Item = &'a OperationSample>) -> Vec<u64> {
        let mut counts = vec![0; self.steps];
        for sample in samples {
            if let Some(count) = self
                .step_index(sample)
                .and_then(|step| counts.get_mut(step))
            {
                *count += 1;
            }
        }
        counts
    }

    fn op_series(self, samples: &[&OperationSample]) -> OpSeries {
        let ok = || samples.iter().copied().filter(|op| op.error.is_none());
        let mut latencies: Vec<Vec<u64>> = vec![Vec::new(); self.steps];
        for sample in ok() {
            if let Some(latencies) = self
                .step_index(sample)
                .and_then(|step| latencies.get_mut(step))
            {
                latencies.push(sample.return_ns - sample.call_ns);
            }
        }

        let expected = samples
            .iter()
            .copied()
            .filter(|sample| outages::has_expected_error(sample));
        OpSeries {
            ok: self.count_per_step(ok()),
            p50_ms: percentiles(&mut latencies, 50),
            p99_ms: percentiles(&mut latencies, 99),
            errors: self.count_errors(samples.iter().copied()),
            expected_errors: self.count_errors(expected),
            longest_gap: None,
        }
    }

    fn count_errors<'a>(
        self,
        samples: impl Iterator<Item = &'a OperationSample>,
    ) -> BTreeMap<String, Vec<u64>> {
        let mut errors: BTreeMap<&str, Vec<&OperationSample>> = BTreeMap::new();
        for sample in samples {
            if let Some(reason) = &sample.error {
                errors.entry(reason).or_default().push(sample);
            }
        }

        let counts = errors
            .into_iter()
            .map(|(reason, failed)| (reason.to_owned(), self.count_per_step(failed.into_iter())));
        counts.collect()
    }

    fn latency_series(self, of: OpKind, operations: &[&RecordedOp]) -> LatencySeries {
        let step_at = |ns: u64| (self.at_ms(ns) / self.step_ms).saturating_as::<usize>();
        let samples = operations
            .iter()
            .filter(|op| op.kind == Some(of))
            .map(|op| &op.sample);

        let mut latencies: Vec<Vec<u64>> = vec![Vec::new(); self.steps];
        for sample in samples.filter(|sample| sample.return_ns >= self.begin_ns) {
            let elapsed_ns = sample.return_ns - sample.call_ns;
            let (from_ns, latency_ns) =
                if sample.error.is_none() || outages::has_expected_error(sample) {
                    (sample.return_ns, elapsed_ns)
                } else {
                    (sample.call_ns, elapsed_ns.max(OPERATION_TIMEOUT_NS))
                };
            for step in latencies
                .iter_mut()
                .take(step_at(sample.return_ns) + 1)
                .skip(step_at(from_ns))
            {
                step.push(latency_ns);
            }
        }

        LatencySeries {
            of,
            p50_ms: percentiles(&mut latencies, 50),
            p99_ms: percentiles(&mut latencies, 99),
        }
    }
}

/// Returns the percentile of each step by the nearest rank, so that the p99 of a few operations is the slowest.
fn percentiles(steps: &mut [Vec<u64>], percent: usize) -> Vec<Option<f64>> {
    let of_step = |latencies: &mut Vec<u64>| {
        latencies.sort_unstable();
        let index = (latencies.len() * percent).div_ceil(100).checked_sub(1)?;
        latencies.get(index).copied().map(to_millis)
    };
    steps.iter_mut().map(of_step).collect()
}

/// Converts nanoseconds to milliseconds, truncated to two decimal places for readability.
fn to_millis(ns: u64) -> f64 {
    let micros = (ns / 1_000).saturating_as::<u32>();
    f64::from(micros / 10) / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded_op(
        (zone, kind): (usize, OpKind),
        call_ms: u64,
        return_ms: u64,
        error: Option<&str>,
    ) -> RecordedOp {
        RecordedOp {
            kind: Some(kind),
            sample: OperationSample {
                zone,
                is_write: kind == OpKind::Writes,
                call_ns: call_ms * 1_000_000,
                return_ns: return_ms * 1_000_000,
                error: error.map(str::to_owned),
                conflict: false,
            },
        }
    }

    #[test]
    fn only_the_zone_that_could_not_write_has_an_outage() {
        let names = ["a".to_owned(), "b".to_owned()];
        let (in_a, in_b) = ((0, OpKind::Writes), (1, OpKind::Writes));
        let steady_ops = |zone, from: u64, to| {
            (from..to).map(move |n| recorded_op(zone, n * 100, n * 100 + 5, None))
        };
        let mut operations: Vec<RecordedOp> = steady_ops(in_b, 0, 100)
            .chain(steady_ops(in_a, 40, 100))
            .collect();
        operations.push(recorded_op(in_a, 100, 105, None));
        operations.push(recorded_op(in_a, 110, 3_110, Some("NO_QUORUM")));
        let [a, b] = <[ZoneSeries; 2]>::try_from(by_zone(&names, &operations, 0, 10_000)).unwrap();
        let gap = a.writes.longest_gap.unwrap();
        assert_eq!((gap.from_ms, gap.to_ms), (110, 4_005));
        assert_eq!(b.writes.longest_gap, None);
        assert_eq!(a.writes.errors["NO_QUORUM"].iter().sum::<u64>(), 1);
        assert_eq!(b.writes.ok.iter().sum::<u64>(), 100);
        assert_eq!(a.writes.p99_ms[1], Some(5.0));
        assert_eq!(a.writes.p99_ms[20], None);
    }

    #[test]
    fn linearizable_reads_have_an_outage_while_eventual_ones_succeed() {
        let names = ["a".to_owned()];
        let steady_ops = |kind, error| {
            (0..100).map(move |n| recorded_op((0, kind), n * 100, n * 100 + 5, error))
        };
        let rejected = steady_ops(OpKind::Linearizable, Some("NO_QUORUM"));
        let operations: Vec<RecordedOp> =
            rejected.chain(steady_ops(OpKind::Eventual, None)).collect();
        let [a] = <[ZoneSeries; 1]>::try_from(by_zone(&names, &operations, 0, 10_000)).unwrap();
        let times = |kind| a.outages_of(kind).unwrap().times.len();
        assert_eq!(
            (times(OpKind::Linearizable), times(OpKind::Eventual)),
            (1, 0)
        );
        assert_eq!(a.reads.longest_gap.unwrap().duration_ms(), 9_905);
        assert!(a.outages_of(OpKind::Writes).is_none(), "nobody asked");
    }

    #[test]
    fn failure_counts_as_the_timeout_but_a_failed_condition_does_not() {
        let operations = [
            recorded_op((0, OpKind::Writes), 0, 5, Some("VERSION_MISMATCH")),
            recorded_op((0, OpKind::Writes), 100, 250, Some("NO_QUORUM")),
            recorded_op((0, OpKind::Eventual), 100, 101, None),
        ];
        let zone = by_zone(&["a".to_owned()], &operations, 0, 400).remove(0);

        assert_eq!(
            zone.latencies[0].p50_ms,
            [Some(5.0), Some(3000.0), Some(3000.0), None]
        );
        assert_eq!(zone.latencies[1].p50_ms, [None, Some(1.0), None, None]);
        assert!(zone.writes.expected_errors.keys().eq(["VERSION_MISMATCH"]));
    }

    #[test]
    fn operation_that_ended_before_the_load_is_not_counted() {
        let names = ["a".to_owned()];
        let early = [recorded_op((0, OpKind::Writes), 100, 105, None)];
        let [a] =
            <[ZoneSeries; 1]>::try_from(by_zone(&names, &early, 1_000_000_000, 10_000)).unwrap();
        assert_eq!(a.writes.ok.iter().sum::<u64>(), 0);
    }

    #[test]
    fn zone_without_operations_has_no_outage() {
        let names = ["a".to_owned()];
        let [a] = <[ZoneSeries; 1]>::try_from(by_zone(&names, &[], 0, 10_000)).unwrap();
        assert_eq!((a.writes.longest_gap, a.reads.longest_gap), (None, None));
        assert_eq!(a.outages, []);
        assert_eq!(a.writes.ok.len(), 100);
    }
}
