//! A client that reads, puts, expires and deletes its own keys, also in transactions, and checks every read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Client, Effect, Error, Intent, ReadOptions, Versions, Write, WriteOptions};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::{Instant, sleep, sleep_until};

use super::ledger::{Ledger, LedgerWrite};
use super::load_state::LoadState;
use super::setup::ASYNC;

const VALUE_BYTES: usize = 100;
const TTL_SECONDS: u32 = 10;
/// The keys in one batch of the initial load or of the final check.
const BATCH_KEYS: usize = 16;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A counter that all clients of a keyspace increment.
pub(super) const SHARED_COUNTER: &str = "total";

pub(super) struct KeyWorker {
    pub(super) keyspace: &'static str,
    /// The least and the most that this client has added to the shared counter.
    pub(super) added: (i64, i64),
    client: Client,
    zone: usize,
    id: u64,
    ledger: Ledger,
    version: u32,
    rng: SmallRng,
    state: Arc<LoadState>,
}

impl KeyWorker {
    pub(super) fn new(
        client: &Client,
        keyspace: &'static str,
        zone: usize,
        id: u64,
        keys: usize,
        state: &Arc<LoadState>,
    ) -> Self {
        Self {
            keyspace,
            added: (0, 0),
            client: client.keyspace(keyspace),
            zone,
            id,
            ledger: Ledger::new(keys),
            version: 0,
            rng: SmallRng::seed_from_u64(id),
            state: Arc::clone(state),
        }
    }

    fn name(&self, key: usize) -> Bytes {
        format!("key/{key:08}/{:03}", self.id).into()
    }

    /// Returns an incompressible value that starts with its version.
    fn value(&self, key: usize, version: u32) -> Bytes {
        let mut filler = [0; VALUE_BYTES - 4];
        SmallRng::seed_from_u64((self.id << 54) ^ ((key as u64) << 27) ^ u64::from(version))
            .fill(&mut filler[..]);
        [&version.to_be_bytes()[..], &filler].concat().into()
    }

    fn batches(&self) -> impl Iterator<Item = Vec<usize>> + use<> {
        let keys = self.ledger.key_count();
        (0..keys)
            .step_by(BATCH_KEYS)
            .map(move |first| (first..keys.min(first + BATCH_KEYS)).collect())
    }

    /// Writes every key. The caller sets a deadline.
    pub(super) async fn load(self) -> Self {
        for mut keys in self.batches() {
            while !keys.is_empty() {
                let put = |key: &usize| Write::Put {
                    key: self.name(*key),
                    value: self.value(*key, 0),
                    options: overwrite(None),
                };
                let results = self
                    .client
                    .batch_write(keys.iter().map(put).collect())
                    .await;
                self.keep_failed(&mut keys, &results).await;
            }
        }
        self
    }

    /// Reads and checks every key. The caller sets a deadline.
    pub(super) async fn verify(self) -> Self {
        for mut keys in self.batches() {
            while !keys.is_empty() {
                let (names, from) = (
                    keys.iter().map(|key| self.name(*key)).collect(),
                    self.state.second(),
                );
                let results = self.client.batch_get(names, &ReadOptions::default()).await;
                for (key, read) in keys.iter().zip(&results) {
                    if let Ok(read) = read {
                        self.check(*key, read, from);
                    }
                }
                self.keep_failed(&mut keys, &results).await;
            }
        }
        self
    }

    async fn keep_failed<T: Sync>(&self, keys: &mut Vec<usize>, results: &[Result<T, Error>]) {
        let mut results = results
            .iter()
            .inspect(|result| self.state.record(self.zone, result));
        keys.retain(|_| results.next().is_none_or(Result::is_err));
        if !keys.is_empty() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Runs as fast as possible for `calibration`, and then at a third of that rate until the load ends.
    pub(super) async fn run(mut self, calibration: Duration) -> Self {
        let (started, mut requests) = (Instant::now(), 0);
        while started.elapsed() < calibration {
            Box::pin(self.request()).await;
            requests += 1;
        }

        let interval = started.elapsed() * 3 / requests.max(1);
        let mut due = Instant::now() + interval.mul_f64(self.rng.random());
        while self.state.is_running() {
            sleep_until(due).await;
            Box::pin(self.request()).await;
            // The requests that an outage has delayed are not sent in one burst.
            due = (due + interval).max(Instant::now() - Duration::from_secs(1));
        }
        self
    }

    async fn request(&mut self) {
        let key = self.rng.random_range(0..self.ledger.key_count());
        let (name, from, was_at_risk) = (self.name(key), self.state.second(), self.is_at_risk());
        self.version += 1;
        let (value, mut write) = (
            self.value(key, self.version),
            LedgerWrite {
                version: self.version,
                expires_at: 0,
            },
        );

        let mut keys = vec![key];
        let result = match self.rng.random_range(0..100) {
            0..30 => return self.read(key).await,
            30..32 => {
                keys.clear();
                self.client
                    .add(SHARED_COUNTER, 1, &WriteOptions::default())
                    .await
                    .map(drop)
            }
            32..35 => {
                keys.push((key + 1) % self.ledger.key_count());
                self.transact(&keys).await
            }
            35..40 => {
                write = LedgerWrite::DELETE;
                self.client.delete(name, &overwrite(None)).await.map(drop)
            }
            40..48 => {
                // One second less, for the difference between the clocks.
                write.expires_at = from + TTL_SECONDS - 1;
                let ttl = Duration::from_secs(TTL_SECONDS.into());
                self.client
                    .put(name, value, &overwrite(Some(ttl)))
                    .await
                    .map(drop)
            }
            _ => self
                .client
                .put(name, value, &overwrite(None))
                .await
                .map(drop),
        };

        self.state.record(self.zone, &result);
        if result
            .as_ref()
            .is_err_and(|error| error.effect() == Effect::None)
        {
            return;
        }

        let is_certain = result.is_ok() && !was_at_risk && !self.is_at_risk();
        if keys.is_empty() {
            self.added = (self.added.0 + i64::from(is_certain), self.added.1 + 1);
        }
        for key in keys {
            if is_certain {
                self.ledger.acknowledge(key, write, from);
            } else {
                self.ledger.doubt(key, write, from);
            }
        }
    }

    async fn transact(&self, keys: &[usize]) -> Result<(), Error> {
        let writes: Vec<_> = keys
            .iter()
            .map(|key| (self.name(*key), self.value(*key, self.version)))
            .collect();
        let keyspace = self.client.open_here();
        let transaction = keyspace.txn(async move |txn| {
            for (name, value) in writes.clone() {
                txn.get(name.clone()).await?;
                txn.put(name, value)?;
            }
            Ok::<_, Error>(())
        });
        Box::pin(transaction).await
    }

    async fn read(&self, key: usize) {
        let (from, was_at_risk) = (self.state.second(), self.is_at_risk());
        let read = self
            .client
            .get(self.name(key), &ReadOptions::default())
            .await;
        self.state.record(self.zone, &read);

        if let Ok(read) = read
            && !was_at_risk
            && !self.is_at_risk()
        {
            self.check(key, &read, from);
        }
    }

    fn check(&self, key: usize, read: &Versions, from: u32) {
        let live = read.siblings.iter().filter(|sibling| !sibling.deleted);
        let versions = live.map(|sibling| {
            let version = u32::from_be_bytes(*sibling.value.first_chunk()?);
            (sibling.value == self.value(key, version)).then_some(version)
        });

        let verdict = match versions.collect::<Option<Vec<_>>>() {
            Some(versions) => self.ledger.check(key, &versions, from, self.state.second()),
            None => Err("has a value that was never written".to_owned()),
        };
        if let Err(problem) = verdict {
            self.state.violate(&format!(
                "{} in {} of zone-{} {problem}",
                read.key.escape_ascii(),
                self.keyspace,
                self.zone + 1
            ));
        }
    }

    fn is_at_risk(&self) -> bool {
        self.keyspace == ASYNC
            && self.zone == 2
            && self.state.is_zone_at_risk.load(Ordering::SeqCst)
    }
}

fn overwrite(ttl: Option<Duration>) -> WriteOptions {
    WriteOptions {
        intent: Intent::Overwrite,
        ttl,
        ..WriteOptions::default()
    }
}
