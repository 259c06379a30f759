//! Request statistics for one sampling interval of the web console's charts.
//!
//! Latencies are stored as histograms, because percentiles from several nodes cannot be combined.

use std::time::Duration;

use az::SaturatingAs;
use meridian_proto::peer::v1::{Behind, Errors, Histogram, Traffic};

/// The number of histogram buckets per power of two.
const SUB_BUCKETS: u32 = 4;

/// The index of the last bucket, which is for latencies of more than an hour.
const LAST_BUCKET: u32 = 32 * SUB_BUCKETS - 1;

pub(crate) fn observe(histogram: &mut Histogram, latency: Duration) {
    let us = latency.as_micros().saturating_as::<u32>().max(SUB_BUCKETS);
    let power = us.ilog2();
    add_to_bucket(
        histogram,
        power * SUB_BUCKETS + (us >> (power - SUB_BUCKETS.ilog2())) % SUB_BUCKETS,
        1,
    );
}

fn add_to_bucket(histogram: &mut Histogram, bucket: u32, count: u32) {
    let Histogram { first, counts } = histogram;
    if counts.is_empty() {
        *first = bucket;
    }
    if bucket < *first {
        counts.splice(..0, (bucket..*first).map(|_| 0));
        *first = bucket;
    }
    let index = (bucket - *first) as usize;
    counts.resize(counts.len().max(index + 1), 0);
    if let Some(existing) = counts.get_mut(index) {
        *existing = existing.saturating_add(count);
    }
}

fn buckets(histogram: &Histogram) -> impl Iterator<Item = (u32, u32)> {
    (histogram.first..=LAST_BUCKET).zip(histogram.counts.iter().copied())
}

/// Returns the histogram of the served and the failed requests together.
pub(crate) fn merged(served: Option<&Histogram>, failed: Option<&Histogram>) -> Histogram {
    let mut all = served.cloned().unwrap_or_default();
    for (bucket, count) in failed.into_iter().flat_map(buckets) {
        add_to_bucket(&mut all, bucket, count);
    }
    all
}

pub(crate) fn count(histogram: &Histogram) -> f64 {
    buckets(histogram).map(|(_, count)| f64::from(count)).sum()
}

/// Returns the latency in milliseconds at `quantile` (0 to 1), or `None` if the histogram is empty.
/// Latencies are assumed to be evenly distributed within a bucket.
pub(crate) fn percentile(histogram: &Histogram, quantile: f64) -> Option<f64> {
    let mut remaining = quantile * count(histogram);
    for (bucket, count) in buckets(histogram).filter(|(_, count)| *count > 0) {
        if remaining <= f64::from(count) {
            let within = (f64::from(bucket % SUB_BUCKETS) + remaining / f64::from(count))
                / f64::from(SUB_BUCKETS);
            return Some(f64::from(bucket / SUB_BUCKETS).exp2() * (1.0 + within) / 1000.0);
        }
        remaining -= f64::from(count);
    }
    None
}

pub(crate) fn record_errors(traffic: &mut Traffic, reason: &str, count: u64) {
    match traffic
        .errors
        .iter_mut()
        .find(|entry| entry.reason == reason)
    {
        Some(existing) => existing.count = existing.count.saturating_add(count),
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
pub(crate) fn record_lag(traffic: &mut Traffic, behind: Behind) {
    match traffic
        .behind
        .iter_mut()
        .find(|entry| entry.zone == behind.zone)
    {
        Some(existing) => existing.ms = existing.ms.max(behind.ms),
        None => traffic.behind.push(behind),
    }
}

pub(crate) fn add(sum: &mut Traffic, part: &Traffic) {
    for (sum, part) in [
        (&mut sum.reads, &part.reads),
        (&mut sum.writes, &part.writes),
        (&mut sum.failed_reads, &part.failed_reads),
        (&mut sum.failed_writes, &part.failed_writes),
    ] {
        for (bucket, count) in part.iter().flat_map(buckets) {
            add_to_bucket(sum.get_or_insert_default(), bucket, count);
        }
    }
    sum.retries = sum.retries.saturating_add(part.retries);
    for errors in &part.errors {
        record_errors(sum, &errors.reason, errors.count);
    }
    for behind in &part.behind {
        record_lag(sum, *behind);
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
    fn merged_histograms_give_the_percentiles_of_all_requests() {
        let all = sum(&[reads(9_000..10_000), reads((0..9_000).rev())])
            .reads
            .unwrap();
        assert_eq!(Some(&all), reads(0..10_000).reads.as_ref());
        for (quantile, ms) in [(0.5, 5.0), (0.99, 9.9)] {
            let found = percentile(&all, quantile).unwrap();
            assert!((found / ms - 1.0).abs() < 0.03, "{found}");
        }
    }

    #[test]
    fn empty_histogram_has_no_percentile_and_out_of_range_buckets_are_ignored() {
        assert!(percentile(&Histogram::default(), 0.5).is_none());
        let out_of_range = Traffic {
            reads: Some(Histogram {
                first: u32::MAX,
                counts: vec![1, 1],
            }),
            ..Traffic::default()
        };
        assert_eq!(sum(&[reads([u64::MAX]), out_of_range]), reads([u64::MAX]));
    }
}
