//! The requests to the majority side of the partition, which must elect new leaders and accept
//! writes again.

use std::time::{Duration, Instant};

use meridian_client::proto::kv::v1::read_level::Kind;
use tokio::sync::mpsc;
use tokio::time::{interval, timeout_at};

use super::{HOME, KEYSPACE};
use crate::processes::ask::{Asker, level};
use crate::processes::zones::Zones;

/// The interval between two puts to the same shard from the same zone.
const EVERY: Duration = Duration::from_millis(20);
const READ_TIME_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// The probes for the two zones that are not partitioned.
pub(super) struct Majority {
    askers: Vec<Asker>,
}

/// The failover result of one shard.
#[derive(Clone, Debug)]
pub(super) struct WentOn {
    /// The time from the start of the partition until the shard acknowledged a put, or `None` if it
    /// did not do so in time.
    pub(super) after: Option<Duration>,
    /// The key whose put was acknowledged, if there was one.
    pub(super) acknowledged: Option<String>,
}

impl Majority {
    pub(super) fn new(zones: &Zones) -> Self {
        let askers = zones.askers.iter().enumerate();
        let askers = askers.filter(|(zone, _)| *zone != HOME);
        Self {
            askers: askers.map(|(_, asker)| asker.clone()).collect(),
        }
    }

    /// Puts each key repeatedly until one of its puts is acknowledged or `timeout` has passed since
    /// `start`. All keys are written concurrently, one per shard.
    pub(super) async fn go_on(
        &self,
        keys: Vec<String>,
        begun: Instant,
        within: Duration,
    ) -> Result<Vec<WentOn>, String> {
        let until = begun + within;
        let shards: Vec<_> = keys
            .into_iter()
            .map(|key| tokio::spawn(go_on(self.askers.clone(), key, begun, until)))
            .collect();
        let mut told = Vec::new();
        for shard in shards {
            told.push(shard.await.map_err(|error| error.to_string())?);
        }
        Ok(told)
    }
}

/// Starts a put of `key` in each zone at a fixed interval, without waiting for earlier puts, until
/// one is acknowledged or the deadline passes.
async fn go_on(askers: Vec<Asker>, key: String, begun: Instant, until: Instant) -> WentOn {
    let (done, mut first) = mpsc::channel(1);
    let mut beat = interval(EVERY);
    loop {
        tokio::select! {
            biased;
            Some(at) = first.recv() => {
                let at: Instant = at;
                return WentOn {
                    after: Some(at.saturating_duration_since(begun)),
                    acknowledged: Some(key),
                };
            }
            due = timeout_at(until.into(), beat.tick()) => {
                if due.is_err() {
                    return WentOn { after: None, acknowledged: None };
                }
                for asker in &askers {
                    let (asker, key, done) = (asker.clone(), key.clone(), done.clone());
                    tokio::spawn(async move {
                        if asker.put(KEYSPACE, &key, "majority").await.1.is_ok() {
                            // Only the first acknowledgment matters, so ignore a full or closed
                            // channel.
                            done.try_send(Instant::now()).ok();
                        }
                    });
                }
            }
        }
    }
}

/// Returns a description of each acknowledged key that is missing in some zone.
pub(super) async fn missing(zones: &Zones, keys: &[String]) -> Vec<String> {
    let mut lost = Vec::new();
    for (zone, asker) in zones.askers.iter().enumerate() {
        for key in keys {
            if !is_there(asker, key).await {
                lost.push(format!("{key} in zone {}", zone + 1));
            }
        }
    }
    lost
}

/// Returns whether `key` exists, according to the first linearizable read that succeeds. Returns
/// `false` if no read succeeds in time.
async fn is_there(asker: &Asker, key: &str) -> bool {
    let until = Instant::now() + READ_TIME_MAX;
    while Instant::now() < until {
        let get = asker.get(KEYSPACE, key, level(Kind::Linearizable)).await;
        if let (_, Ok(get)) = get {
            return get.found;
        }
        tokio::time::sleep(POLL).await;
    }
    false
}
