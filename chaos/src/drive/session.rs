//! What all clients of a run share: the cluster, the clock, the names of keys, and whether to go on.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use meridian_client::{Client, Effect, Error, Versions};

use crate::histories::samples::Sample;
use crate::serial::Status;
use crate::sim::rng::Streams;

/// What a run is asked for.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How many clients.
    pub clients: u64,
    /// Decides what they ask.
    pub seed: u64,
    /// Keys in use at one time.
    pub keys: Option<u64>,
    /// Accounts of a bank.
    pub accounts: u64,
    /// Operations a second that each client begins at most.
    pub rate: Option<u64>,
    /// Of a hundred operations on registers, so many write; the workload's own mix when absent.
    pub writes_percent: Option<u64>,
}

/// How operations ended so far.
#[derive(Debug, Default)]
pub struct Counts {
    ok: AtomicU64,
    fail: AtomicU64,
    info: AtomicU64,
}

impl Counts {
    fn add(&self, status: Status) {
        let count = match status {
            Status::Ok => &self.ok,
            Status::Fail => &self.fail,
            Status::Info => &self.info,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// On a line.
    pub fn line(&self) -> String {
        let [ok, fail, info] =
            [&self.ok, &self.fail, &self.info].map(|count| count.load(Ordering::Relaxed));
        format!("{ok} succeeded, {fail} failed, {info} with unknown outcome")
    }
}

/// What all clients of a run share; each has the client library of its own zone.
#[derive(Clone)]
pub struct Session {
    /// The cluster, in one zone.
    pub client: Client,
    zone: usize,
    /// All zones that are asked, each with its place among those of the cluster.
    zones: Arc<[(usize, Client)]>,
    /// What the run is asked for.
    pub settings: Settings,
    /// How operations ended.
    pub counts: Arc<Counts>,
    prefix: Arc<str>,
    begun: Instant,
    stop: Arc<AtomicBool>,
    strange: Arc<Mutex<Vec<String>>>,
    samples: Arc<Mutex<Vec<Sample>>>,
}

impl Session {
    /// A session in one zone, whose keys no other one uses.
    pub fn new(client: Client, settings: Settings) -> Self {
        Self::over((0, client), Vec::new(), settings)
    }

    /// The same over several zones: its clients take turns over them, and share their keys.
    pub fn over(first: (usize, Client), others: Vec<(usize, Client)>, settings: Settings) -> Self {
        let (zone, client) = first.clone();
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self {
            client,
            zone,
            zones: std::iter::once(first).chain(others).collect(),
            settings,
            counts: Arc::default(),
            prefix: format!("drive/{:x}-{:x}", since.as_nanos(), std::process::id()).into(),
            begun: Instant::now(),
            stop: Arc::default(),
            strange: Arc::default(),
            samples: Arc::default(),
        }
    }

    /// Another session with keys of its own, that begins and ends with this one.
    pub fn beside(
        &self,
        name: &str,
        first: (usize, Client),
        others: Vec<(usize, Client)>,
        settings: Settings,
    ) -> Self {
        Self {
            prefix: format!("{}/{name}", self.prefix).into(),
            begun: self.begun,
            stop: Arc::clone(&self.stop),
            samples: Arc::clone(&self.samples),
            ..Self::over(first, others, settings)
        }
    }

    /// As the client with this number has it.
    pub(super) fn at(&self, number: u64) -> Self {
        let zones = u64::try_from(self.zones.len()).unwrap_or(1);
        let place = usize::try_from(number.checked_rem(zones).unwrap_or(0)).unwrap_or(0);
        match self.zones.get(place).cloned() {
            Some((zone, client)) => Self {
                client,
                zone,
                ..self.clone()
            },
            None => self.clone(),
        }
    }

    /// Notes how an operation ended for its client.
    pub fn tried(&self, is_write: bool, call_ns: u64, ended: Result<bool, &Error>) {
        let sample = Sample {
            zone: self.zone,
            is_write,
            call_ns,
            return_ns: self.now_ns(),
            conflict: matches!(ended, Ok(true)),
            error: ended.err().map(|error| error.reason().to_owned()),
        };
        let samples = self.samples.lock();
        samples.unwrap_or_else(PoisonError::into_inner).push(sample);
    }

    /// How many operations have ended, and how many of these failed.
    pub fn ended_so_far(&self) -> (usize, usize) {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let failed = samples.iter().filter(|one| one.error.is_some());
        (samples.len(), failed.count())
    }

    /// What was noted so far, of all sessions that began together.
    pub fn samples(&self) -> Vec<Sample> {
        let samples = self.samples.lock();
        samples.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until a client that began an operation then may begin the next one.
    pub async fn pace(&self, begun_ns: u64) {
        if let Some(rate) = self.settings.rate {
            let next_ns = begun_ns + 1_000_000_000 / rate.max(1);
            let wait_ns = next_ns.saturating_sub(self.now_ns());
            tokio::time::sleep(Duration::from_nanos(wait_ns)).await;
        }
    }

    /// Nanoseconds since the session began.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// The key under this name.
    pub fn key(&self, kind: &str, name: impl std::fmt::Display) -> String {
        format!("{}/{kind}/{name}", self.prefix)
    }

    /// The streams of chance.
    pub const fn streams(&self) -> Streams {
        Streams::new(self.settings.seed)
    }

    /// Ends the load: nothing new is begun.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Whether the load is to end.
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Counts the end of an operation.
    pub fn ended(&self, status: Status) {
        self.counts.add(status);
    }

    /// Notes an answer that no checker could take in, which is wrong by itself.
    pub fn note_strange(&self, what: String) {
        self.strange
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(what);
        self.stop();
    }

    /// What was noted.
    pub fn strange(&self) -> Vec<String> {
        self.strange
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// The one value of a key, or nothing. Within one zone that writes there are no siblings.
    pub fn value(&self, versions: &Versions) -> Option<String> {
        let live = versions.siblings.iter().filter(|sibling| !sibling.deleted);
        let mut values = live.map(|sibling| String::from_utf8_lossy(&sibling.value).into_owned());
        let value = values.next();
        if versions.in_conflict() {
            let key = String::from_utf8_lossy(&versions.key);
            self.note_strange(format!(
                "key {key} has {} conflicting values (siblings), expected one",
                versions.siblings.len()
            ));
        }
        value
    }
}

/// What an error says of a write.
pub(super) fn status_of(error: &Error) -> Status {
    match error.effect() {
        Effect::None => Status::Fail,
        Effect::Applied | Effect::Unknown => Status::Info,
    }
}
