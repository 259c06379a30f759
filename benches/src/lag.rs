//! Samples the replication backlog: the effects that one zone has and another zone has not yet
//! received.

use std::time::{Duration, Instant};

use meridian_client::{Client, proto::admin::v1 as wire};
use serde::Serialize;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(20);
/// Number of equal periods into which the samples are divided for comparison. The first period is
/// the warm-up and is ignored.
const PARTS: usize = 3;

/// One measurement of the replication backlog.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Sample {
    /// Seconds since the load started.
    pub(crate) at_s: f64,
    /// Number of effects in the backlog, summed over all pairs of zones.
    pub(crate) entries: u64,
    /// Total size of those effects.
    pub(crate) bytes: u64,
    /// The maximum replication lag of any pair of zones.
    pub(crate) lag_ms: u64,
}

/// The replication backlog over the duration of a load.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Backlog {
    pub(crate) samples: Vec<Sample>,
    /// Seconds from the end of the load until the backlog was empty.
    pub(crate) drained_after_s: Option<f64>,
    pub(crate) grows: bool,
}

async fn look(client: &Client, begun: Instant) -> Option<Sample> {
    let request = wire::LagRequest {
        keyspace: meridian_client::DEFAULT_KEYSPACE.to_owned(),
    };
    let answers = client
        .admin()
        .each_zone(|node| {
            let request = request.clone();
            async move { node.lag(request).await }
        })
        .await;
    let mut sample = Sample {
        at_s: begun.elapsed().as_secs_f64(),
        entries: 0,
        bytes: 0,
        lag_ms: 0,
    };
    for answer in answers {
        for row in answer.ok()?.rows {
            sample.entries += row.entries;
            sample.bytes += row.bytes;
            sample.lag_ms = sample.lag_ms.max(row.lag_ms);
        }
    }
    Some(sample)
}

/// Samples the backlog once per second until `deadline`. Failed samples are omitted.
pub(crate) async fn watch(client: &Client, begun: Instant, until: Instant) -> Vec<Sample> {
    let mut samples = Vec::new();
    while Instant::now() < until {
        samples.extend(look(client, begun).await);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    samples
}

/// Waits until the backlog is empty, and returns the seconds that this took. Returns `None` after
/// `timeout`.
pub(crate) async fn drained(client: &Client, within: Duration) -> Option<f64> {
    let begun = Instant::now();
    while begun.elapsed() < within {
        if look(client, begun)
            .await
            .is_some_and(|sample| sample.entries == 0)
        {
            return Some(begun.elapsed().as_secs_f64());
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
    None
}

/// Returns whether the backlog is growing. Under a sustainable load it stays constant.
///
/// The backlog counts as growing if its median in the last third of the samples exceeds its median
/// in the middle third both by 50 % and by half a second of writes.
pub(crate) fn grows(samples: &[Sample], writes_per_second: f64) -> bool {
    let part = samples.len() / PARTS;
    if part == 0 {
        return false;
    }
    let median = |part: &[Sample]| {
        let mut entries: Vec<u64> = part.iter().map(|sample| sample.entries).collect();
        entries.sort_unstable();
        entries.get(entries.len() / 2).copied().unwrap_or_default() as f64
    };
    let middle = median(samples.get(part..2 * part).unwrap_or_default());
    let last = median(samples.get(2 * part..).unwrap_or_default());
    last > middle * 1.5 && last - middle > writes_per_second / 2.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(entries: impl IntoIterator<Item = u64>) -> Vec<Sample> {
        let sample = |entries| Sample {
            at_s: 0.0,
            entries,
            bytes: 0,
            lag_ms: 0,
        };
        entries.into_iter().map(sample).collect()
    }

    #[test]
    fn a_steady_backlog_does_not_grow_however_large_and_a_rising_one_does() {
        assert!(!grows(
            &samples([0, 90_000, 80_000, 95_000, 85_000, 90_000]),
            20_000.0
        ));
        assert!(!grows(&samples([10, 20, 10, 40, 10, 60]), 20_000.0));
        assert!(grows(
            &samples((0..60).map(|second| second * 2_000)),
            20_000.0
        ));
        assert!(!grows(&[], 20_000.0));
    }
}
