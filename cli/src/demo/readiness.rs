//! Waits until a newly started demo cluster is ready to serve requests.

use std::time::{Duration, Instant};

use meridian_client::{Client, Error, ReadOptions};

use super::cluster::{CALL_TIMEOUT, READY_TIMEOUT};
use crate::exit::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of keys that are read to check that every shard of a zone is ready. With 8 shards, the
/// probability that some shard gets none of them is about 1 in 100,000.
const PROBE_KEYS: u32 = 100;

/// Waits until every shard in `zone` responds to a read that requires a leader.
pub(super) async fn wait_for_zone(zone: &str, endpoints: Vec<String>) -> Result<(), Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while let Err(error) = probe(zone, endpoints.clone()).await {
        if Instant::now() >= deadline {
            let message = format!("timed out waiting for demo zone {zone} to serve reads: {error}");
            return Err(Failure::other(message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn probe(zone: &str, endpoints: Vec<String>) -> Result<(), Error> {
    let client = Client::builder()
        .endpoints(endpoints)
        .zone(zone)
        .stay_in_zone()
        .timeout(CALL_TIMEOUT)
        .connect()
        .await?;
    let keys = (0..PROBE_KEYS)
        .map(|n| format!("probe-{n}").into())
        .collect();
    let responses = client.batch_get(keys, &ReadOptions::default()).await;
    responses
        .into_iter()
        .try_for_each(|response| response.map(drop))
}
