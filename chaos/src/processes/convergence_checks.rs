//! The checks that run after faults have stopped: all zones must have the same data, and that data
//! must agree with the responses that the writers received.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Client, ReadOptions};

use super::acked_writes::WriteLedger;
use super::recording_writer::observed_siblings;

const CONVERGED_TIME_MAX: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of keys in one batch read.
const READ_BATCH_KEYS: usize = 512;

/// Waits until all writes are replicated and all zones report the same digest (hash) of their data.
/// Returns the number of keys in `keyspace`.
pub(crate) async fn wait_for_convergence(admin: &Admin, keyspace: &str) -> Result<u64, String> {
    let deadline = Instant::now() + CONVERGED_TIME_MAX;
    loop {
        let state = match (
            unreplicated_entries(admin, keyspace).await,
            fetch_digests(admin, keyspace).await,
        ) {
            (Some(0), Some(digests)) if digests.len() == 1 => {
                return Ok(digests.first().map_or(0, |(_, keys)| *keys));
            }
            (entries, digests) => {
                format!(
                    "log entries not yet replicated: {entries:?}; data digests of the zones: {digests:?}"
                )
            }
        };
        if Instant::now() >= deadline {
            return Err(format!("zones did not converge: {state}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the number of log entries that are not yet replicated, over all pairs of zones, or
/// `None` if a zone did not respond.
async fn unreplicated_entries(admin: &Admin, keyspace: &str) -> Option<u64> {
    let request = wire::LagRequest {
        keyspace: keyspace.to_owned(),
    };
    let call = |node: meridian_client::NodeAdmin| {
        let request = request.clone();
        async move { node.lag(request).await }
    };
    let mut entries = 0;
    for response in admin.each_zone(call).await {
        entries += response
            .ok()?
            .rows
            .iter()
            .map(|row| row.entries)
            .sum::<u64>();
    }
    Some(entries)
}

/// Returns the distinct pairs of digest and key count that the zones report, or `None` if a zone
/// did not respond. There is exactly one pair if all zones have the same data.
async fn fetch_digests(admin: &Admin, keyspace: &str) -> Option<BTreeSet<(String, u64)>> {
    let request = wire::DigestRequest {
        keyspace: keyspace.to_owned(),
    };
    let call = |node: meridian_client::NodeAdmin| {
        let request = request.clone();
        async move { node.digest(request).await }
    };
    let mut digests = BTreeSet::new();
    for response in admin.each_zone(call).await {
        let rows = response.ok()?.rows;
        digests.extend(rows.into_iter().map(|row| (row.digest, row.keys)));
    }
    Some(digests)
}

/// Reads from one zone every key that `ledger` records writes for. Returns a message for each lost
/// write, unexpected value and failed read.
pub(crate) async fn check_zone(
    zone: &str,
    client: &Client,
    ledger: &WriteLedger,
) -> Result<Vec<String>, String> {
    let mut violations = Vec::new();
    let keys: Vec<&str> = ledger.keys().collect();
    for chunk in keys.chunks(READ_BATCH_KEYS) {
        let batch = chunk
            .iter()
            .map(|key| Bytes::copy_from_slice(key.as_bytes()))
            .collect();
        let responses = client.batch_get(batch, &ReadOptions::default()).await;
        for (key, response) in chunk.iter().zip(responses) {
            match response {
                Ok(versions) => {
                    let findings = ledger.check(key, &observed_siblings(&versions));
                    violations.extend(
                        findings
                            .into_iter()
                            .map(|finding| format!("{zone}: {finding}")),
                    );
                }
                Err(error) => violations.push(format!("{zone}: cannot read key {key}: {error}")),
            }
        }
    }
    Ok(violations)
}
