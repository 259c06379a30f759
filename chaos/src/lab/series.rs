//! Aggregates individual operations into the time series that the report displays for each zone.

use std::collections::BTreeMap;

use super::outages;
use super::outcome::{Gap, Kind, KindSeries, Outages, ZoneSeries};
use super::tried::Tried;
use crate::histories::samples::Sample;

/// The approximate number of steps in a chart.
const STEPS: u64 = 100;
const STEP_MS_MIN: u64 = 100;

/// Returns the duration of one step in a run of `length_ms`.
pub(super) fn step_ms(length_ms: u64) -> u64 {
    (length_ms / STEPS).max(STEP_MS_MIN).next_multiple_of(100)
}

/// Builds the time series of each zone. Times are relative to `begin_ns`.
pub(super) fn zones(
    names: &[String],
    operations: &[Tried],
    begin_ns: u64,
    length_ms: u64,
) -> Vec<ZoneSeries> {
    let step_ms = step_ms(length_ms);
    let steps = usize::try_from(length_ms.div_ceil(step_ms)).unwrap_or(1);
    let span = Span {
        begin_ns,
        step_ms,
        steps,
    };
    let of_zone = |(zone, name): (usize, &String)| {
        let own = operations.iter().filter(|one| one.sample.zone == zone);
        let own: Vec<&Tried> = own.collect();
        let outages = outages::of_zone(&own, begin_ns, length_ms);
        let samples = || own.iter().map(|one| &one.sample);
        let kind = |is_write: bool| {
            let of_kind = samples().filter(|one| one.is_write == is_write);
            span.kind(&of_kind.collect::<Vec<_>>())
        };
        ZoneSeries {
            zone: name.clone(),
            writes: KindSeries {
                longest_gap: longest(&outages, &[Kind::Writes])
                    .or_else(|| longest(&outages, &[Kind::Transactions])),
                ..kind(true)
            },
            reads: KindSeries {
                longest_gap: longest(&outages, &[Kind::Linearizable, Kind::Eventual]),
                ..kind(false)
            },
            lag_ms: vec![None; steps],
            conflicts: span.count(samples().filter(|one| one.conflict)),
            outages,
        }
    };
    names.iter().enumerate().map(of_zone).collect()
}

/// Returns the longest outage of any of `kinds`.
fn longest(outages: &[Outages], kinds: &[Kind]) -> Option<Gap> {
    let meant = outages.iter().filter(|one| kinds.contains(&one.of));
    let each = meant.filter_map(Outages::longest);
    each.max_by_key(|one| one.ms())
}

#[derive(Clone, Copy)]
struct Span {
    begin_ns: u64,
    step_ms: u64,
    steps: usize,
}

impl Span {
    fn at_ms(self, ns: u64) -> u64 {
        ns.saturating_sub(self.begin_ns) / 1_000_000
    }

    /// Returns the step in which an operation ended, or `None` if it ended before or after the
    /// load.
    fn step(self, sample: &Sample) -> Option<usize> {
        if sample.return_ns < self.begin_ns {
            return None;
        }
        let step = usize::try_from(self.at_ms(sample.return_ns) / self.step_ms).ok()?;
        (step < self.steps).then_some(step)
    }

    fn count<'a>(self, samples: impl Iterator<Item = &'a Sample>) -> Vec<u64> {
        let mut counts = vec![0; self.steps];
        for sample in samples {
            if let Some(count) = self.step(sample).and_then(|step| counts.get_mut(step)) {
                *count += 1;
            }
        }
        counts
    }

    fn kind(self, samples: &[&Sample]) -> KindSeries {
        let ok = || samples.iter().copied().filter(|one| one.error.is_none());
        let mut times: Vec<Vec<u64>> = vec![Vec::new(); self.steps];
        for sample in ok() {
            if let Some(times) = self.step(sample).and_then(|step| times.get_mut(step)) {
                times.push(sample.return_ns - sample.call_ns);
            }
        }
        for times in &mut times {
            times.sort_unstable();
        }
        let percentile = |percent: usize| {
            let at = |times: &Vec<u64>| {
                let place = times.len().saturating_sub(1) * percent / 100;
                times.get(place).map(|ns| milliseconds(*ns))
            };
            times.iter().map(at).collect()
        };
        let mut errors: BTreeMap<&str, Vec<&Sample>> = BTreeMap::new();
        for sample in samples {
            if let Some(reason) = &sample.error {
                errors.entry(reason).or_default().push(sample);
            }
        }
        KindSeries {
            ok: self.count(ok()),
            p50_ms: percentile(50),
            p99_ms: percentile(99),
            errors: errors
                .into_iter()
                .map(|(reason, failed)| (reason.to_owned(), self.count(failed.into_iter())))
                .collect(),
            longest_gap: None,
        }
    }
}

/// Converts nanoseconds to milliseconds, truncated to two decimal places for readability.
fn milliseconds(ns: u64) -> f64 {
    let micros = u32::try_from(ns / 1_000).unwrap_or(u32::MAX);
    f64::from(micros / 10) / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tried(
        (zone, kind): (usize, Kind),
        call_ms: u64,
        return_ms: u64,
        error: Option<&str>,
    ) -> Tried {
        Tried {
            kind: Some(kind),
            sample: Sample {
                zone,
                is_write: kind == Kind::Writes,
                call_ns: call_ms * 1_000_000,
                return_ns: return_ms * 1_000_000,
                error: error.map(str::to_owned),
                conflict: false,
            },
        }
    }

    #[test]
    fn a_zone_that_could_not_write_for_a_while_says_so_and_the_other_does_not() {
        let names = ["a".to_owned(), "b".to_owned()];
        let (in_a, in_b) = ((0, Kind::Writes), (1, Kind::Writes));
        let each =
            |zone, from: u64, to| (from..to).map(move |n| tried(zone, n * 100, n * 100 + 5, None));
        let mut operations: Vec<Tried> = each(in_b, 0, 100).chain(each(in_a, 40, 100)).collect();
        operations.push(tried(in_a, 100, 105, None));
        operations.push(tried(in_a, 110, 3_110, Some("NO_QUORUM")));
        let [a, b] = <[ZoneSeries; 2]>::try_from(zones(&names, &operations, 0, 10_000)).unwrap();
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
        let each =
            |kind, error| (0..100).map(move |n| tried((0, kind), n * 100, n * 100 + 5, error));
        let refused = each(Kind::Linearizable, Some("NO_QUORUM"));
        let operations: Vec<Tried> = refused.chain(each(Kind::Eventual, None)).collect();
        let [a] = <[ZoneSeries; 1]>::try_from(zones(&names, &operations, 0, 10_000)).unwrap();
        let times = |kind| a.outages_of(kind).unwrap().times.len();
        assert_eq!((times(Kind::Linearizable), times(Kind::Eventual)), (1, 0));
        assert_eq!(a.reads.longest_gap.unwrap().ms(), 9_905);
        assert!(a.outages_of(Kind::Writes).is_none(), "nobody asked");
    }

    #[test]
    fn what_ended_before_the_load_counts_nowhere() {
        let names = ["a".to_owned()];
        let early = [tried((0, Kind::Writes), 100, 105, None)];
        let [a] =
            <[ZoneSeries; 1]>::try_from(zones(&names, &early, 1_000_000_000, 10_000)).unwrap();
        assert_eq!(a.writes.ok.iter().sum::<u64>(), 0);
    }

    #[test]
    fn what_is_never_asked_has_no_outage() {
        let names = ["a".to_owned()];
        let [a] = <[ZoneSeries; 1]>::try_from(zones(&names, &[], 0, 10_000)).unwrap();
        assert_eq!((a.writes.longest_gap, a.reads.longest_gap), (None, None));
        assert_eq!(a.outages, []);
        assert_eq!(a.writes.ok.len(), 100);
    }
}
