//! The state that all clients of a workload share: the connections to the cluster, the clock, the
//! key prefix and the stop flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use az::SaturatingAs;
use meridian_client::{Client, Effect, Error, Versions};
use meridian_sim::rng::RngStreams;
use meridian_sim::serializability::OperationStatus;
use parking_lot::Mutex;

use crate::histories::operation_sample::OperationSample;

/// The parameters of a workload.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadSettings {
    /// The number of concurrent clients.
    pub clients: u64,
    /// The random seed that determines the clients' operations.
    pub seed: u64,
    /// The number of keys in use at any time, or `None` for the workload's default.
    pub keys: Option<u64>,
    /// The number of accounts in the bank workload.
    pub accounts: u64,
    /// The maximum number of operations that each client starts per second, or `None` for no limit.
    pub rate: Option<u64>,
    /// The percentage of register operations that are writes, or `None` for the workload's default
    /// mix.
    pub writes_percent: Option<u64>,
}

/// Running totals of completed operations, by outcome.
#[derive(Debug, Default)]
pub struct OutcomeCounters {
    ok: AtomicU64,
    fail: AtomicU64,
    info: AtomicU64,
}

impl OutcomeCounters {
    fn add(&self, status: OperationStatus) {
        let count = match status {
            OperationStatus::Ok => &self.ok,
            OperationStatus::Fail => &self.fail,
            OperationStatus::Info => &self.info,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Formats the totals as one line of text.
    pub fn summary(&self) -> String {
        let [ok, fail, info] =
            [&self.ok, &self.fail, &self.info].map(|count| count.load(Ordering::Relaxed));
        format!("{ok} succeeded, {fail} failed, {info} with unknown outcome")
    }
}

/// The state that all clients of a workload share. Each client has its own copy, which is connected
/// to that client's zone.
#[derive(Clone)]
pub struct WorkloadSession {
    /// The connection to the cluster, in one zone.
    pub client: Client,
    zone: usize,
    /// A connection for each zone that the workload uses, with the index of that zone in the
    /// cluster.
    zones: Arc<[(usize, Client)]>,
    /// The parameters of the workload.
    pub settings: WorkloadSettings,
    /// The number of completed operations, by outcome.
    pub counts: Arc<OutcomeCounters>,
    prefix: Arc<str>,
    started_at: Instant,
    stop: Arc<AtomicBool>,
    anomalies: Arc<Mutex<Vec<String>>>,
    samples: Arc<Mutex<Vec<OperationSample>>>,
    /// The number of successful writes among `samples`.
    acknowledged: Arc<AtomicU64>,
}

impl WorkloadSession {
    /// Creates a session in one zone. Its key prefix is unique, so no other session uses its keys.
    pub fn new(client: Client, settings: WorkloadSettings) -> Self {
        Self::with_zones((0, client), Vec::new(), settings)
    }

    /// Creates a workload session whose clients are spread over several zones, round-robin. They
    /// all use the same keys, under a prefix that no other session uses.
    pub fn with_zones(
        first: (usize, Client),
        others: Vec<(usize, Client)>,
        settings: WorkloadSettings,
    ) -> Self {
        let (zone, client) = first.clone();
        let since_epoch = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self {
            client,
            zone,
            zones: std::iter::once(first).chain(others).collect(),
            settings,
            counts: Arc::default(),
            prefix: format!(
                "drive/{:x}-{:x}",
                since_epoch.as_nanos(),
                std::process::id()
            )
            .into(),
            started_at: Instant::now(),
            stop: Arc::default(),
            anomalies: Arc::default(),
            samples: Arc::default(),
            acknowledged: Arc::default(),
        }
    }

    /// Creates a session for an additional, concurrent workload. It has its own keys, but shares
    /// this session's start time, stop flag and latency samples.
    pub fn fork(
        &self,
        name: &str,
        first: (usize, Client),
        others: Vec<(usize, Client)>,
        settings: WorkloadSettings,
    ) -> Self {
        Self {
            prefix: format!("{}/{name}", self.prefix).into(),
            started_at: self.started_at,
            stop: Arc::clone(&self.stop),
            samples: Arc::clone(&self.samples),
            acknowledged: Arc::clone(&self.acknowledged),
            ..Self::with_zones(first, others, settings)
        }
    }

    /// Returns the copy of this session for client `number`, connected to that client's zone.
    pub(super) fn for_client(&self, number: u64) -> Self {
        let zones = u64::try_from(self.zones.len()).unwrap_or(1);
        let index = usize::try_from(number.checked_rem(zones).unwrap_or(0)).unwrap_or(0);
        match self.zones.get(index).cloned() {
            Some((zone, client)) => Self {
                client,
                zone,
                ..self.clone()
            },
            None => self.clone(),
        }
    }

    /// Records the latency and the result of an operation, as its client observed them. `Ok(true)`
    /// means that a read returned siblings.
    pub fn record_sample(&self, is_write: bool, call_ns: u64, outcome: Result<bool, &Error>) {
        self.push_sample(OperationSample {
            zone: self.zone,
            is_write,
            call_ns,
            return_ns: self.now_ns(),
            conflict: matches!(outcome, Ok(true)),
            error: outcome.err().map(|error| error.reason().to_owned()),
        });
    }

    /// Records an operation of any zone or protocol.
    pub fn push_sample(&self, sample: OperationSample) {
        if sample.is_write && sample.error.is_none() {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        self.samples.lock().push(sample);
    }

    /// Returns the number of successful writes so far, including those of related sessions.
    pub fn acknowledged_writes(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Returns the number of operations that have completed so far, and how many of them failed.
    pub fn completed_and_failed(&self) -> (usize, usize) {
        let samples = self.samples.lock();
        let failed = samples.iter().filter(|sample| sample.error.is_some());
        (samples.len(), failed.count())
    }

    /// Returns the latency and result of every operation recorded so far, including those of the
    /// sessions that are related to this one through `fork`.
    pub fn samples(&self) -> Vec<OperationSample> {
        self.samples.lock().clone()
    }

    /// Enforces the rate limit: waits until a client whose last operation started at `start_ns` may
    /// start the next one.
    pub async fn pace(&self, start_ns: u64) {
        if let Some(rate) = self.settings.rate {
            let next_ns = start_ns + 1_000_000_000 / rate.max(1);
            let wait_ns = next_ns.saturating_sub(self.now_ns());
            tokio::time::sleep(Duration::from_nanos(wait_ns)).await;
        }
    }

    /// Returns the time since the session started, in nanoseconds.
    pub fn now_ns(&self) -> u64 {
        self.started_at.elapsed().as_nanos().saturating_as::<u64>()
    }

    /// Returns the key `PREFIX/kind/name`, where `PREFIX` is the key prefix that is unique to this
    /// session.
    pub fn key(&self, kind: &str, name: impl std::fmt::Display) -> String {
        format!("{}/{kind}/{name}", self.prefix)
    }

    /// Returns the random number streams for the workload's seed.
    pub const fn streams(&self) -> RngStreams {
        RngStreams::new(self.settings.seed)
    }

    /// Stops the workload. Clients start no new operations.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Returns whether the workload has been stopped.
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Counts a completed operation.
    pub fn count_outcome(&self, status: OperationStatus) {
        self.counts.add(status);
    }

    /// Records a response that cannot be represented in a history, and stops the workload. Such a
    /// response is a violation in itself.
    pub fn record_anomaly(&self, message: String) {
        self.anomalies.lock().push(message);
        self.stop();
    }

    /// Returns the descriptions of all invalid responses seen so far, such as a value that no
    /// client wrote.
    pub fn anomalies(&self) -> Vec<String> {
        self.anomalies.lock().clone()
    }

    /// Returns the value of a key, or `None` if it has none. Siblings are recorded as an anomaly,
    /// because they cannot occur while only one zone writes the key.
    pub fn single_value(&self, versions: &Versions) -> Option<String> {
        let live = versions.siblings.iter().filter(|sibling| !sibling.deleted);
        let mut values = live.map(|sibling| String::from_utf8_lossy(&sibling.value).into_owned());
        let value = values.next();
        if versions.in_conflict() {
            let key = String::from_utf8_lossy(&versions.key);
            self.record_anomaly(format!(
                "key {key} has {} conflicting values (siblings), expected one",
                versions.siblings.len()
            ));
        }
        value
    }
}

/// Returns the status to record in the history for a write that failed with `error`: `Fail` if the
/// write definitely had no effect, otherwise `Info` (Jepsen's term for an unknown outcome).
pub(super) fn write_status(error: &Error) -> OperationStatus {
    match error.effect() {
        Effect::None => OperationStatus::Fail,
        Effect::Applied | Effect::Unknown => OperationStatus::Info,
    }
}
