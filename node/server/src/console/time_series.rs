//! Combines the metric samples of a zone's nodes into time series with one value per step (sampling
//! interval).
//!
//! A step for which no node has a sample is `null`, never 0.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use meridian_proto::peer::v1::{Histogram, HistoryResponse, Sample, Traffic};
use serde_json::{Value, json};

use crate::history::{STEP_MS, traffic};

type SeriesValues = Vec<Option<f64>>;

type ServedAndFailed<'a> = (Option<&'a Histogram>, Option<&'a Histogram>);

/// The metric samples of one zone's nodes, grouped by sampling interval.
pub(super) struct ZoneTimeSeries<'a>(Vec<StepSamples<'a>>);

struct StepSamples<'a> {
    samples: Vec<&'a Sample>,
    sum: Traffic,
}

impl<'a> ZoneTimeSeries<'a> {
    pub(super) fn new(
        nodes: impl Iterator<Item = &'a HistoryResponse>,
        steps: &Range<u64>,
    ) -> Self {
        let mut by_step: BTreeMap<u64, Vec<&Sample>> = BTreeMap::new();
        for sample in nodes.flat_map(|node| &node.samples) {
            by_step.entry(sample.step).or_default().push(sample);
        }
        let step = |step| {
            let samples = by_step.remove(&step).unwrap_or_default();
            StepSamples {
                sum: traffic::sum(samples.iter().flat_map(|one| &one.traffic)),
                samples,
            }
        };
        Self(steps.clone().map(step).collect())
    }

    /// Returns all time series of `zone` as JSON. `replica_zones` maps the names of the zones that
    /// can lag behind this zone to their ids.
    pub(super) fn to_json(&self, zone: &str, replica_zones: &BTreeMap<String, u32>) -> Value {
        let others = replica_zones
            .iter()
            .filter(|(name, _)| *name != zone && replica_zones.contains_key(zone));
        let lags: BTreeMap<_, _> = others.map(|(name, id)| (name, self.lag_ms(*id))).collect();
        json!({
            "zone": zone,
            "reads": self.request_stats(|traffic| (traffic.reads.as_ref(), traffic.failed_reads.as_ref())),
            "writes": self.request_stats(|traffic| (traffic.writes.as_ref(), traffic.failed_writes.as_ref())),
            "retries": self.per_second(|traffic| traffic.retries as f64),
            "errors": self.error_rates(),
            "behind_ms": lags,
            "store_bytes": self.max_per_step(|sample| sample.store_bytes),
            "memory_bytes": self.max_per_step(|sample| sample.memory_bytes),
        })
    }

    fn map_steps(&self, value_of: impl Fn(&StepSamples<'a>) -> Option<f64>) -> SeriesValues {
        let value_if_sampled =
            |step: &StepSamples<'a>| value_of(step).filter(|_| !step.samples.is_empty());
        self.0.iter().map(value_if_sampled).collect()
    }

    fn per_second(&self, count: impl Fn(&Traffic) -> f64) -> SeriesValues {
        let rate = |sample: &&Sample| {
            sample.traffic.as_ref().map_or(0.0, &count) * 1000.0
                / sample.length_ms.max(STEP_MS) as f64
        };
        self.map_steps(|step| Some(step.samples.iter().map(rate).sum()))
    }

    /// Returns the rate of served requests, and the latency of served and failed ones together.
    fn request_stats(&self, kind: fn(&Traffic) -> ServedAndFailed<'_>) -> Value {
        let percentile = |quantile| {
            self.map_steps(|step| {
                let (served, failed) = kind(&step.sum);
                traffic::percentile(&traffic::merged(served, failed), quantile)
            })
        };
        let per_second = self.per_second(|total| kind(total).0.map_or(0.0, traffic::count));
        json!({ "per_second": per_second, "p50_ms": percentile(0.5), "p99_ms": percentile(0.99) })
    }

    fn error_rates(&self) -> BTreeMap<&str, SeriesValues> {
        let reasons: BTreeSet<&str> = self
            .0
            .iter()
            .flat_map(|step| &step.sum.errors)
            .map(|one| &*one.reason)
            .collect();
        let count = |total: &Traffic, reason| {
            total
                .errors
                .iter()
                .find(|one| one.reason == reason)
                .map_or(0.0, |one| one.count as f64)
        };
        reasons
            .into_iter()
            .map(|reason| (reason, self.per_second(|total| count(total, reason))))
            .collect()
    }

    fn lag_ms(&self, zone: u32) -> SeriesValues {
        self.map_steps(|step| {
            let ms = step
                .sum
                .behind
                .iter()
                .find(|one| one.zone == zone)
                .map_or(Some(0), |one| one.ms)?;
            step.samples
                .iter()
                .all(|one| !one.lag_unknown)
                .then_some(ms as f64)
        })
    }

    fn max_per_step(&self, field: fn(&Sample) -> Option<u64>) -> SeriesValues {
        self.map_steps(|step| Some(step.samples.iter().filter_map(|one| field(one)).max()? as f64))
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::peer::v1::Behind;

    use super::*;

    #[test]
    fn samples_are_summed_and_step_without_samples_is_null() {
        let busy = Traffic {
            writes: Some(Histogram {
                first: 40,
                counts: vec![30],
            }),
            behind: vec![Behind { zone: 2, ms: None }],
            ..Traffic::default()
        };
        let sample = |step, traffic| Sample {
            step,
            traffic,
            ..Sample::default()
        };
        let node = HistoryResponse {
            samples: vec![sample(6, None), sample(7, Some(busy))],
            ..HistoryResponse::default()
        };
        let replica_zones = [("a".to_owned(), 1), ("b".to_owned(), 2)].into();
        let encoded =
            ZoneTimeSeries::new([&node, &node].into_iter(), &(5..8)).to_json("a", &replica_zones);
        assert_eq!(encoded["writes"]["per_second"], json!([null, 0.0, 6.0]));
        assert_eq!(encoded["writes"]["p50_ms"], json!([null, null, 1.152]));
        assert_eq!(encoded["behind_ms"], json!({ "b": [null, 0.0, null] }));
    }
}
