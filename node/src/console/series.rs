//! Combines the samples of a zone's nodes into time series with one value per sampling step.
//!
//! A step for which no node has a sample is `null`, never 0.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use meridian_proto::peer::v1::{Histogram, HistoryResponse, Sample, Traffic};
use serde_json::{Value, json};

use crate::history::{STEP_MS, traffic};

type Figures = Vec<Option<f64>>;

/// The samples of one zone's nodes, grouped by sampling step.
pub(super) struct Series<'a>(Vec<Step<'a>>);

struct Step<'a> {
    samples: Vec<&'a Sample>,
    sum: Traffic,
}

impl<'a> Series<'a> {
    pub(super) fn of(nodes: impl Iterator<Item = &'a HistoryResponse>, steps: &Range<u64>) -> Self {
        let mut by_step: BTreeMap<u64, Vec<&Sample>> = BTreeMap::new();
        for sample in nodes.flat_map(|node| &node.samples) {
            by_step.entry(sample.step).or_default().push(sample);
        }
        let step = |step| {
            let samples = by_step.remove(&step).unwrap_or_default();
            Step {
                sum: traffic::sum(samples.iter().flat_map(|one| &one.traffic)),
                samples,
            }
        };
        Self(steps.clone().map(step).collect())
    }

    /// Returns all time series of `zone` as JSON. `replica_zones` maps the names of the zones that
    /// can lag behind this zone to their ids.
    pub(super) fn shown(&self, zone: &str, holders: &BTreeMap<String, u32>) -> Value {
        let others = holders
            .iter()
            .filter(|(name, _)| *name != zone && holders.contains_key(zone));
        let behind: BTreeMap<_, _> = others.map(|(name, id)| (name, self.behind(*id))).collect();
        json!({
            "zone": zone,
            "reads": self.requests(|traffic| traffic.reads.as_ref()),
            "writes": self.requests(|traffic| traffic.writes.as_ref()),
            "errors": self.errors(),
            "behind_ms": behind,
            "store_bytes": self.largest(|sample| sample.store_bytes),
            "memory_bytes": self.largest(|sample| sample.memory_bytes),
        })
    }

    fn each(&self, figure: impl Fn(&Step<'a>) -> Option<f64>) -> Figures {
        let told = |step: &Step<'a>| figure(step).filter(|_| !step.samples.is_empty());
        self.0.iter().map(told).collect()
    }

    fn per_second(&self, count: impl Fn(&Traffic) -> f64) -> Figures {
        let rate = |sample: &&Sample| {
            sample.traffic.as_ref().map_or(0.0, &count) * 1000.0
                / sample.length_ms.max(STEP_MS) as f64
        };
        self.each(|step| Some(step.samples.iter().map(rate).sum()))
    }

    fn requests(&self, kind: fn(&Traffic) -> Option<&Histogram>) -> Value {
        let percentile = |share| self.each(|step| traffic::percentile(kind(&step.sum)?, share));
        let per_second = self.per_second(|all| kind(all).map_or(0.0, traffic::count));
        json!({ "per_second": per_second, "p50_ms": percentile(0.5), "p99_ms": percentile(0.99) })
    }

    fn errors(&self) -> BTreeMap<&str, Figures> {
        let reasons: BTreeSet<&str> = self
            .0
            .iter()
            .flat_map(|step| &step.sum.errors)
            .map(|one| &*one.reason)
            .collect();
        let count = |all: &Traffic, reason| {
            all.errors
                .iter()
                .find(|one| one.reason == reason)
                .map_or(0.0, |one| one.count as f64)
        };
        reasons
            .into_iter()
            .map(|reason| (reason, self.per_second(|all| count(all, reason))))
            .collect()
    }

    fn behind(&self, zone: u32) -> Figures {
        self.each(|step| {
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

    fn largest(&self, of: fn(&Sample) -> Option<u64>) -> Figures {
        self.each(|step| Some(step.samples.iter().filter_map(|one| of(one)).max()? as f64))
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::peer::v1::Behind;

    use super::*;

    #[test]
    fn nodes_add_up_and_a_step_that_nobody_has_is_not_a_quiet_one() {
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
        let holders = [("a".to_owned(), 1), ("b".to_owned(), 2)].into();
        let shown = Series::of([&node, &node].into_iter(), &(5..8)).shown("a", &holders);
        assert_eq!(shown["writes"]["per_second"], json!([null, 0.0, 6.0]));
        assert_eq!(shown["writes"]["p50_ms"], json!([null, null, 1.152]));
        assert_eq!(shown["behind_ms"], json!({ "b": [null, 0.0, null] }));
    }
}
