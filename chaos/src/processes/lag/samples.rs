//! Takes replication lag samples: puts a key in one zone, and polls the other zones until the key
//! is visible.

use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::Client;
use meridian_client::proto::kv::v1 as wire;
use tokio::task::JoinHandle;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::processes::put_load::put;
use crate::processes::three_zone_cluster::ThreeZoneCluster;
use crate::processes::timed_client::read_level_of;

/// The pause between two polls for a key in another zone. On average it adds half of this time to
/// the measured lag. It is not shorter because polling uses the same CPUs as the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long before a put can first arrive in another zone, given the network delay, that zone is
/// first polled for it. Polling starts early because a key that the first poll finds may have been
/// visible for an unknown time.
const FIRST_POLL_LEAD: Duration = Duration::from_millis(3);
/// A key that is not visible in another zone within this time after its put counts as lost.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(20);

/// The replication lag of one put to one other zone.
#[derive(Clone, Copy, Debug)]
pub(super) struct LagSample {
    pub(super) from: usize,
    pub(super) to: usize,
    /// The time from the put's acknowledgment until it was visible in zone `to`, or `None` if it
    /// never became visible there.
    pub(super) lag: Option<Duration>,
    /// The time from the start of the put until it was visible in zone `to`.
    pub(super) since_request: Option<Duration>,
}

/// Takes lag samples from every zone to every other zone.
pub(super) struct LagSampler<'a> {
    zones: &'a ThreeZoneCluster,
    clients: &'a [Client],
    run: u32,
}

impl<'a> LagSampler<'a> {
    pub(super) const fn new(zones: &'a ThreeZoneCluster, clients: &'a [Client], run: u32) -> Self {
        Self {
            zones,
            clients,
            run,
        }
    }

    /// Starts `per_second` samples per second in each zone for the duration `time`, and waits until
    /// all of them have completed.
    pub(super) async fn take_samples(
        &self,
        per_second: u32,
        time: Duration,
    ) -> Result<Vec<LagSample>, String> {
        let start = Instant::now();
        let mut tasks = Vec::new();
        for number in 0_u32.. {
            // Samples have their own schedule, independent of the load. Each round starts one
            // sample in each zone.
            let due = start + Duration::from_secs(1) * number / per_second;
            if due >= start + time {
                break;
            }
            tokio::time::sleep_until(due.into()).await;
            for from in 0..self.clients.len() {
                tasks.extend(self.spawn_sample(from, number));
            }
        }
        let mut samples = Vec::new();
        for sample in tasks {
            samples.extend(sample.await.map_err(|error| error.to_string())?);
        }
        Ok(samples)
    }

    /// Spawns a task that puts a new key in zone `from`, and then polls for the key in the other
    /// zones.
    fn spawn_sample(&self, from: usize, number: u32) -> Option<JoinHandle<Vec<LagSample>>> {
        let key = Bytes::from(format!("lag-{}-{from}-{number}", self.run));
        let client = self.clients.get(from)?.clone();
        let pollers: Vec<KeyPoller> = self
            .clients
            .iter()
            .enumerate()
            .filter(|(to, _)| *to != from)
            .map(|(to, client)| KeyPoller {
                client: client.clone(),
                key: key.clone(),
                from,
                to,
                delay: self.zones.delay(from, to),
            })
            .collect();
        Some(tokio::spawn(async move {
            let requested = Instant::now();
            if put(&client, key, Bytes::from_static(b"sample"))
                .await
                .is_err()
            {
                // The put was not acknowledged, so it is not guaranteed to be replicated.
                return Vec::new();
            }
            let acknowledged = Instant::now();
            let polls = pollers
                .into_iter()
                .map(|poller| poller.poll_until_visible(requested, acknowledged));
            spawn_and_join(polls).await
        }))
    }
}

async fn spawn_and_join(
    polls: impl Iterator<Item = impl Future<Output = LagSample> + Send + 'static>,
) -> Vec<LagSample> {
    let tasks: Vec<_> = polls.map(tokio::spawn).collect();
    let mut samples = Vec::new();
    for sample in tasks {
        samples.extend(sample.await.ok());
    }
    samples
}

/// Polls one zone until a key is visible there.
struct KeyPoller {
    client: Client,
    key: Bytes,
    from: usize,
    to: usize,
    delay: Duration,
}

impl KeyPoller {
    async fn poll_until_visible(self, requested: Instant, acknowledged: Instant) -> LagSample {
        let earliest = (acknowledged + self.delay).checked_sub(FIRST_POLL_LEAD);
        tokio::time::sleep_until(earliest.unwrap_or(acknowledged).into()).await;
        let mut visible_at = None;
        while visible_at.is_none() && acknowledged.elapsed() < VISIBILITY_TIMEOUT {
            if self.is_visible().await {
                visible_at = Some(Instant::now());
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        LagSample {
            from: self.from,
            to: self.to,
            lag: visible_at.map(|visible_at| visible_at.saturating_duration_since(acknowledged)),
            since_request: visible_at
                .map(|visible_at| visible_at.saturating_duration_since(requested)),
        }
    }

    async fn is_visible(&self) -> bool {
        let get = wire::Get {
            key: self.key.clone(),
            level: Some(read_level_of(wire::read_level::Kind::Eventual)),
            ..wire::Get::default()
        };
        let response = self.client.operate(Operation::Get(get)).await;
        matches!(response, Ok(Outcome::Get(get)) if get.found)
    }
}
