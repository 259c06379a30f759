//! Request statistics for one step of the history.
//!
//! Latencies are stored as histograms, because percentiles from several nodes cannot be combined.

use std::time::Duration;

use meridian_proto::peer::v1::{Behind, Errors, Histogram, Traffic};

/// The number of histogram buckets per power of two.
const FINE: u32 = 4;

/// The index of the last bucket, which is for latencies of more than an hour.
const LAST: u32 = 32 * FINE - 1;

pub(crate) fn observe(histogram: &mut Histogram, took: Duration) {
    let us = u32::try_from(took.as_micros())
        .unwrap_or(u32::MAX)
        .max(FINE);
    let power = us.ilog2();
    count_in(
        histogram,
        power * FINE + (us >> (power - FINE.ilog2())) % FINE,
        1,
    );
}

fn count_in(histogram: &mut Histogram, bucket: u32, count: u32) {
    let Histogram { first, counts } = histogram;
    if counts.is_empty() {
        *first = bucket;
    }
    if bucket < *first {
        counts.splice(..0, (bucket..*first).map(|_| 0));
        *first = bucket;
    }
    let place = (bucket - *first) as usize;
    counts.resize(counts.len().max(place + 1), 0);
    if let Some(known) = counts.get_mut(place) {
        *known = known.saturating_add(count);
    }
}

fn buckets(histogram: &Histogram) -> impl Iterator<Item = (u32, u32)> {
    (histogram.first..=LAST).zip(histogram.counts.iter().copied())
}

pub(crate) fn count(histogram: &Histogram) -> f64 {
    buckets(histogram).map(|(_, count)| f64::from(count)).sum()
}

/// Returns the latency in milliseconds at `quantile` (0 to 1), or `None` if the histogram is empty.
/// Latencies are assumed to be evenly distributed within a bucket.
pub(crate) fn percentile(histogram: &Histogram, share: f64) -> Option<f64> {
    let mut left = share * count(histogram);
    for (bucket, count) in buckets(histogram).filter(|(_, count)| *count > 0) {
        if left <= f64::from(count) {
            let within = (f64::from(bucket % FINE) + left / f64::from(count)) / f64::from(FINE);
            return Some(f64::from(bucket / FINE).exp2() * (1.0 + within) / 1000.0);
        }
        left -= f64::from(count);
    }
    None
}

pub(crate) fn fail(traffic: &mut Traffic, reason: &str, count: u64) {
    match traffic.errors.iter_mut().find(|one| one.reason == reason) {
        Some(known) => known.count = known.count.saturating_add(count),
        None => traffic.errors.push(Errors {
            reason: reason.to_owned(),
            count,
        }),
    }
}

/// Records a zone's replication lag for one shard, keeping the maximum over all shards.
///
/// The lag stays unknown only if the zone has not reported its position for some shard, and is not
/// behind in any other.
pub(crate) fn lag(traffic: &mut Traffic, behind: Behind) {
    match traffic
        .behind
        .iter_mut()
        .find(|one| one.zone == behind.zone)
    {
        Some(known) => known.ms = known.ms.max(behind.ms),
        None => traffic.behind.push(behind),
    }
}

pub(crate) fn add(sum: &mut Traffic, part: &Traffic) {
    for (sum, part) in [
        (&mut sum.reads, &part.reads),
        (&mut sum.writes, &part.writes),
    ] {
        for (bucket, count) in part.iter().flat_map(buckets) {
            count_in(sum.get_or_insert_default(), bucket, count);
        }
    }
    for errors in &part.errors {
        fail(sum, &errors.reason, errors.count);
    }
    for behind in &part.behind {
        lag(sum, *behind);
    }
}

pub(crate) fn sum<'a>(parts: impl IntoIterator<Item = &'a Traffic>) -> Traffic {
    let mut sum = Traffic::default();
    for part in parts {
        add(&mut sum, part);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads(times_us: impl IntoIterator<Item = u64>) -> Traffic {
        let mut traffic = Traffic::default();
        for us in times_us {
            observe(
                traffic.reads.get_or_insert_default(),
                Duration::from_micros(us),
            );
        }
        traffic
    }

    #[test]
    fn percentiles_of_several_nodes_are_those_of_all_their_requests() {
        let all = sum(&[reads(9_000..10_000), reads((0..9_000).rev())])
            .reads
            .unwrap();
        assert_eq!(Some(&all), reads(0..10_000).reads.as_ref());
        for (share, ms) in [(0.5, 5.0), (0.99, 9.9)] {
            let found = percentile(&all, share).unwrap();
            assert!((found / ms - 1.0).abs() < 0.03, "{found}");
        }
    }

    #[test]
    fn nothing_has_no_percentile_and_buckets_that_cannot_be_take_no_room() {
        assert!(percentile(&Histogram::default(), 0.5).is_none());
        let odd = Traffic {
            reads: Some(Histogram {
                first: u32::MAX,
                counts: vec![1, 1],
            }),
            ..Traffic::default()
        };
        assert_eq!(sum(&[reads([u64::MAX]), odd]), reads([u64::MAX]));
    }
}
