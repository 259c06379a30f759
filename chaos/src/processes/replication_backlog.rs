//! Polls the replication backlog that the zones report: the writes that one zone has and another
//! zone has not yet acknowledged.

use std::time::{Duration, Instant};

use meridian_client::DEFAULT_KEYSPACE;
use meridian_client::proto::admin::v1 as admin;

use super::three_zone_cluster::ThreeZoneCluster;

/// The interval between two polls of the replication backlog. Each poll queries every shard of
/// every zone, so an experiment that compares two phases must poll at the same rate in both.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the replication backlog of the keyspace `default`: the number of committed writes that
/// one zone has and another is missing, summed over all pairs of zones. Returns `None` if a zone
/// did not respond.
pub(super) async fn total_entries(zones: &ThreeZoneCluster) -> Option<u64> {
    let request = admin::LagRequest {
        keyspace: DEFAULT_KEYSPACE.to_owned(),
    };
    let admin = zones.admin();
    let responses = admin.each_zone(|node| {
        let request = request.clone();
        async move { node.lag(request).await }
    });
    let mut entries = 0;
    for response in responses.await {
        entries += response
            .ok()?
            .rows
            .iter()
            .map(|row| row.entries)
            .sum::<u64>();
    }
    Some(entries)
}

/// Waits until at most `limit` writes remain to be replicated between zones, and returns how long
/// that took.
pub(super) async fn wait_until_at_most(
    zones: &ThreeZoneCluster,
    limit: u64,
    timeout: Duration,
) -> Result<Duration, String> {
    let start = Instant::now();
    loop {
        let remaining = total_entries(zones).await;
        if remaining.is_some_and(|entries| entries <= limit) {
            return Ok(start.elapsed());
        }
        if start.elapsed() >= timeout {
            let timeout = timeout.as_secs();
            return Err(format!(
                "the replication backlog has not drained after {timeout} s: {remaining:?} writes remain"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until no writes remain to be replicated between zones, and returns how long that took.
pub(super) async fn wait_until_drained(
    zones: &ThreeZoneCluster,
    timeout: Duration,
) -> Result<Duration, String> {
    wait_until_at_most(zones, 0, timeout).await
}
