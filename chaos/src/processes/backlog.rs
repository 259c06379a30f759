//! Polls the replication backlog that the zones report: the writes that one zone has and another
//! zone has not yet acknowledged.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_client::DEFAULT_KEYSPACE;
use meridian_client::proto::admin::v1 as admin;

use super::zones::Zones;

/// The interval between two polls. Each poll queries every shard of every zone, so an experiment
/// that compares two phases must poll at the same rate in both.
pub(super) const POLL: Duration = Duration::from_millis(200);

/// Returns the number of effects in the keyspace `default` that some zone is missing, summed over
/// all pairs of zones. Returns `None` if a zone did not respond.
pub(super) async fn entries(zones: &Zones) -> Option<u64> {
    let request = admin::LagRequest {
        keyspace: DEFAULT_KEYSPACE.to_owned(),
    };
    let admin = zones.admin();
    let answers = admin.each_zone(|node| {
        let request = request.clone();
        async move { node.lag(request).await }
    });
    let mut entries = 0;
    for answer in answers.await {
        entries += answer.ok()?.rows.iter().map(|row| row.entries).sum::<u64>();
    }
    Some(entries)
}

/// Waits until the backlog has at most `limit` entries, and returns how long that took.
pub(super) async fn shrinks_to(
    zones: &Zones,
    most: u64,
    within: Duration,
) -> Result<Duration, String> {
    let begun = Instant::now();
    loop {
        let found = entries(zones).await;
        if found.is_some_and(|entries| entries <= most) {
            return Ok(begun.elapsed());
        }
        if begun.elapsed() >= within {
            let within = within.as_secs();
            return Err(format!(
                "the replication backlog has not drained after {within} s: {found:?} writes remain"
            ));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until the backlog is empty, and returns how long that took.
pub(super) async fn drained(zones: &Zones, within: Duration) -> Result<Duration, String> {
    shrinks_to(zones, 0, within).await
}

/// Waits until all zones have the same digest. Call this after the backlog has drained. On timeout,
/// the error lists the digests.
pub(super) async fn converged(zones: &Zones, within: Duration) -> Result<(), String> {
    let until = Instant::now() + within;
    loop {
        let digests = digests(zones).await;
        if digests.as_ref().is_some_and(|digests| digests.len() == 1) {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err(format!(
                "zones did not converge: their digests are {digests:?}"
            ));
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn digests(zones: &Zones) -> Option<BTreeSet<String>> {
    let request = admin::DigestRequest {
        keyspace: DEFAULT_KEYSPACE.to_owned(),
    };
    let admin = zones.admin();
    let answers = admin.each_zone(|node| {
        let request = request.clone();
        async move { node.digest(request).await }
    });
    let mut digests = BTreeSet::new();
    for answer in answers.await {
        digests.extend(answer.ok()?.rows.into_iter().map(|row| row.digest));
    }
    Some(digests)
}
