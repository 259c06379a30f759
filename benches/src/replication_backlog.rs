//! Samples the replication backlog: the committed writes that one zone has and another zone has not
//! yet received.

use std::time::{Duration, Instant};

use meridian_client::{Client, proto::admin::v1 as wire};
use serde::Serialize;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(20);
/// Number of equal periods into which the backlog samples are divided, to detect whether the
/// backlog grows. The first period is the warm-up and is ignored.
const PERIODS: usize = 3;

/// One measurement of the replication backlog.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct BacklogSample {
    /// Seconds since the load started.
    pub(crate) at_s: f64,
    /// Number of writes that are waiting to be replicated, summed over all pairs of zones.
    pub(crate) entries: u64,
    /// Total size of the writes that are waiting to be replicated.
    pub(crate) bytes: u64,
    /// The maximum replication lag of any pair of zones.
    pub(crate) lag_ms: u64,
}

/// The replication backlog over the duration of a load.
#[derive(Debug, Default, Serialize)]
pub(crate) struct BacklogHistory {
    pub(crate) samples: Vec<BacklogSample>,
    /// Seconds from the end of the load until the backlog was empty.
    pub(crate) drained_after_s: Option<f64>,
    pub(crate) grows: bool,
}

async fn take_sample(client: &Client, keyspace: &str, started: Instant) -> Option<BacklogSample> {
    let request = wire::LagRequest {
        keyspace: keyspace.to_owned(),
    };
    let responses = client
        .admin()
        .each_zone(|node| {
            let request = request.clone();
            async move { node.lag(request).await }
        })
        .await;
    let mut sample = BacklogSample {
        at_s: started.elapsed().as_secs_f64(),
        entries: 0,
        bytes: 0,
        lag_ms: 0,
    };
    for response in responses {
        for row in response.ok()?.rows {
            sample.entries += row.entries;
            sample.bytes += row.bytes;
            sample.lag_ms = sample.lag_ms.max(row.lag_ms);
        }
    }
    Some(sample)
}

/// Samples the backlog once per second until `deadline`. Failed samples are omitted.
pub(crate) async fn sample_until(
    client: &Client,
    keyspace: &str,
    started: Instant,
    deadline: Instant,
) -> Vec<BacklogSample> {
    let mut samples = Vec::new();
    while Instant::now() < deadline {
        samples.extend(take_sample(client, keyspace, started).await);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    samples
}

/// Waits until the backlog is empty, and returns the seconds that this took. Returns `None` after
/// `timeout`.
pub(crate) async fn wait_for_drain(
    client: &Client,
    keyspace: &str,
    timeout: Duration,
) -> Option<f64> {
    let started = Instant::now();
    while started.elapsed() < timeout {
        if take_sample(client, keyspace, started)
            .await
            .is_some_and(|sample| sample.entries == 0)
        {
            return Some(started.elapsed().as_secs_f64());
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
    None
}

/// Returns whether the backlog is growing. Under a sustainable load it stays constant.
///
/// The backlog counts as growing if its median in the last third of the samples exceeds its median
/// in the middle third both by 50 % and by half a second of writes.
pub(crate) fn is_growing(samples: &[BacklogSample], writes_per_second: f64) -> bool {
    let period = samples.len() / PERIODS;
    if period == 0 {
        return false;
    }
    let median = |period: &[BacklogSample]| {
        let mut entries: Vec<u64> = period.iter().map(|sample| sample.entries).collect();
        entries.sort_unstable();
        entries.get(entries.len() / 2).copied().unwrap_or_default() as f64
    };
    let middle = median(samples.get(period..2 * period).unwrap_or_default());
    let last = median(samples.get(2 * period..).unwrap_or_default());
    last > middle * 1.5 && last - middle > writes_per_second / 2.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(entries: impl IntoIterator<Item = u64>) -> Vec<BacklogSample> {
        let sample = |entries| BacklogSample {
            at_s: 0.0,
            entries,
            bytes: 0,
            lag_ms: 0,
        };
        entries.into_iter().map(sample).collect()
    }

    #[test]
    fn rising_backlog_counts_as_growing_but_large_steady_backlog_does_not() {
        assert!(!is_growing(
            &samples([0, 90_000, 80_000, 95_000, 85_000, 90_000]),
            20_000.0
        ));
        assert!(!is_growing(&samples([10, 20, 10, 40, 10, 60]), 20_000.0));
        assert!(is_growing(
            &samples((0..60).map(|second| second * 2_000)),
            20_000.0
        ));
        assert!(!is_growing(&[], 20_000.0));
    }
}
