//! The requests to the majority side of the partition, which must elect new leaders and accept
//! writes again.

use std::time::{Duration, Instant};

use meridian_client::proto::kv::v1::read_level::Kind;
use tokio::sync::mpsc;
use tokio::time::{interval, timeout_at};

use super::{HOME, KEYSPACE};
use crate::processes::three_zone_cluster::ThreeZoneCluster;
use crate::processes::timed_client::{TimedClient, read_level_of};

/// The interval between two puts to the same shard from the same zone.
const PUT_INTERVAL: Duration = Duration::from_millis(20);
const READ_TIME_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The majority side of the partition: a client for each of the two zones that can still reach each
/// other.
pub(super) struct MajoritySide {
    clients: Vec<TimedClient>,
}

/// The failover result of one shard.
#[derive(Clone, Debug)]
pub(super) struct ShardRecovery {
    /// The time from the start of the partition until the shard acknowledged a put, or `None` if it
    /// did not do so in time.
    pub(super) failover_time: Option<Duration>,
    /// The key whose put was acknowledged, if there was one.
    pub(super) acked_key: Option<String>,
}

impl MajoritySide {
    pub(super) fn new(zones: &ThreeZoneCluster) -> Self {
        let clients = zones.timed_clients.iter().enumerate();
        let clients = clients.filter(|(zone, _)| *zone != HOME);
        Self {
            clients: clients.map(|(_, client)| client.clone()).collect(),
        }
    }

    /// Puts each key repeatedly until one of its puts is acknowledged or `timeout` has passed since
    /// `start`. All keys are written concurrently, one per shard.
    pub(super) async fn wait_for_recovery(
        &self,
        keys: Vec<String>,
        start: Instant,
        timeout: Duration,
    ) -> Result<Vec<ShardRecovery>, String> {
        let deadline = start + timeout;
        let shards: Vec<_> = keys
            .into_iter()
            .map(|key| {
                tokio::spawn(wait_for_recovery(
                    self.clients.clone(),
                    key,
                    start,
                    deadline,
                ))
            })
            .collect();
        let mut recoveries = Vec::new();
        for shard in shards {
            recoveries.push(shard.await.map_err(|error| error.to_string())?);
        }
        Ok(recoveries)
    }
}

/// Starts a put of `key` in each zone at a fixed interval, without waiting for earlier puts, until
/// one is acknowledged or the deadline passes.
async fn wait_for_recovery(
    clients: Vec<TimedClient>,
    key: String,
    start: Instant,
    deadline: Instant,
) -> ShardRecovery {
    let (ack_sender, mut first_ack) = mpsc::channel(1);
    let mut ticker = interval(PUT_INTERVAL);
    loop {
        tokio::select! {
            biased;
            Some(at) = first_ack.recv() => {
                let at: Instant = at;
                return ShardRecovery {
                    failover_time: Some(at.saturating_duration_since(start)),
                    acked_key: Some(key),
                };
            }
            due = timeout_at(deadline.into(), ticker.tick()) => {
                if due.is_err() {
                    return ShardRecovery { failover_time: None, acked_key: None };
                }
                for client in &clients {
                    let (client, key, ack_sender) = (client.clone(), key.clone(), ack_sender.clone());
                    tokio::spawn(async move {
                        if client.put(KEYSPACE, &key, "majority").await.1.is_ok() {
                            // Only the first acknowledgment matters, so ignore a full or closed
                            // channel.
                            ack_sender.try_send(Instant::now()).ok();
                        }
                    });
                }
            }
        }
    }
}

/// Looks up `keys`, whose puts were acknowledged, in every zone. Returns a description of each key
/// that a zone is missing.
pub(super) async fn find_missing_keys(zones: &ThreeZoneCluster, keys: &[String]) -> Vec<String> {
    let mut lost = Vec::new();
    for (zone, client) in zones.timed_clients.iter().enumerate() {
        for key in keys {
            if !key_exists(client, key).await {
                lost.push(format!("{key} in zone {}", zone + 1));
            }
        }
    }
    lost
}

/// Returns whether `key` exists, according to the first linearizable read that succeeds. Returns
/// `false` if no read succeeds in time.
async fn key_exists(client: &TimedClient, key: &str) -> bool {
    let deadline = Instant::now() + READ_TIME_MAX;
    while Instant::now() < deadline {
        let get = client
            .get(KEYSPACE, key, read_level_of(Kind::Linearizable))
            .await;
        if let (_, Ok(get)) = get {
            return get.found;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}
