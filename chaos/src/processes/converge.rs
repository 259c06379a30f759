//! The checks that run after faults have stopped: all zones must have the same data, and that data
//! must agree with the responses that the writers received.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Client, ReadOptions};

use super::ledger::Ledger;
use super::workload::held;

const CONVERGED_TIME_MAX: Duration = Duration::from_mins(2);
const POLL: Duration = Duration::from_millis(100);
/// The number of keys in one batch read.
const READ_CHUNK: usize = 512;

/// Waits until the replication backlog is empty and all zones have the same digest. Returns the
/// number of keys.
pub(crate) async fn converged(admin: &Admin, keyspace: &str) -> Result<u64, String> {
    let until = Instant::now() + CONVERGED_TIME_MAX;
    loop {
        let why = match (
            unshipped(admin, keyspace).await,
            digests(admin, keyspace).await,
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
        if Instant::now() >= until {
            return Err(format!("zones did not converge: {why}"));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the number of log entries that are not yet replicated, over all pairs of zones, or
/// `None` if a zone did not respond.
async fn unshipped(admin: &Admin, keyspace: &str) -> Option<u64> {
    let request = wire::LagRequest {
        keyspace: keyspace.to_owned(),
    };
    let ask = |node: meridian_client::NodeAdmin| {
        let request = request.clone();
        async move { node.lag(request).await }
    };
    let mut entries = 0;
    for answer in admin.each_zone(ask).await {
        entries += answer.ok()?.rows.iter().map(|row| row.entries).sum::<u64>();
    }
    Some(entries)
}

/// Returns the distinct pairs of digest and key count that the zones report, or `None` if a zone
/// did not respond. There is exactly one pair if all zones have the same data.
async fn digests(admin: &Admin, keyspace: &str) -> Option<BTreeSet<(String, u64)>> {
    let request = wire::DigestRequest {
        keyspace: keyspace.to_owned(),
    };
    let ask = |node: meridian_client::NodeAdmin| {
        let request = request.clone();
        async move { node.digest(request).await }
    };
    let mut digests = BTreeSet::new();
    for answer in admin.each_zone(ask).await {
        let rows = answer.ok()?.rows;
        digests.extend(rows.into_iter().map(|row| (row.digest, row.keys)));
    }
    Some(digests)
}

/// Reads every key of `ledger` in one zone, and returns the violations.
pub(crate) async fn check_zone(
    zone: &str,
    client: &Client,
    ledger: &Ledger,
) -> Result<Vec<String>, String> {
    let mut wrong = Vec::new();
    let keys: Vec<&str> = ledger.keys().collect();
    for chunk in keys.chunks(READ_CHUNK) {
        let asked = chunk
            .iter()
            .map(|key| Bytes::copy_from_slice(key.as_bytes()))
            .collect();
        let answers = client.batch_get(asked, &ReadOptions::default()).await;
        for (key, answer) in chunk.iter().zip(answers) {
            match answer {
                Ok(versions) => {
                    let findings = ledger.check(key, &held(&versions));
                    wrong.extend(
                        findings
                            .into_iter()
                            .map(|finding| format!("{zone}: {finding}")),
                    );
                }
                Err(error) => wrong.push(format!("{zone}: cannot read key {key}: {error}")),
            }
        }
    }
    Ok(wrong)
}
