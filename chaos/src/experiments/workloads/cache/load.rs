//! The load of the workload `cache`: writers that write increasing numbers to each key, and a
//! reader that cycles through the keys in the cache without ever waiting for the store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_client::{Cache, Entry, Keyspace, Write, WriteOptions};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::{JoinSet, yield_now};

use super::report::SecondStats;
use crate::experiments::workloads::stage::{KEYSPACE, Stage, error_text};

/// The number of writers. Each writer has its own keys, and starts at most one put per
/// `WRITE_INTERVAL`.
const WRITERS: usize = 16;
const WRITE_INTERVAL: Duration = Duration::from_millis(80);

/// For each key, the times at which the writes of its successive values 1, 2, … were acknowledged.
#[derive(Debug)]
struct AckTimes(Mutex<Vec<Vec<Instant>>>);

impl AckTimes {
    fn lock(&self) -> MutexGuard<'_, Vec<Vec<Instant>>> {
        self.0.lock()
    }

    /// Returns how long before `read_at` the value in `entry` had been replaced, or zero if it was
    /// still current.
    fn staleness(&self, key: usize, entry: &Entry, read_at: Instant) -> Duration {
        let numbers = entry
            .values()
            .filter_map(|value| str::from_utf8(value).ok()?.parse().ok());
        let number: usize = numbers.max().unwrap_or(0);
        let replaced_at = self
            .lock()
            .get(key)
            .and_then(|times| times.get(number).copied());
        replaced_at.map_or(Duration::ZERO, |replaced_at| {
            read_at.saturating_duration_since(replaced_at)
        })
    }
}

/// The running writers and the state of the reader. Dropping it stops the writers.
pub(super) struct CacheLoad {
    cache: Cache,
    keys: Arc<[String]>,
    ack_times: Arc<AckTimes>,
    /// The reads that missed the cache and are waiting for the store, at most one per key. Each
    /// returns the index of its key, and the staleness of the value if the read succeeded.
    pending_reads: JoinSet<(usize, Option<Duration>)>,
    is_pending: Vec<bool>,
    _writers: JoinSet<()>,
}

impl CacheLoad {
    pub(super) async fn start(
        stage: &Stage,
        zone: usize,
        cache: Cache,
        keys: u64,
    ) -> Result<Self, String> {
        let writer = stage.zone(zone)?.client.open(KEYSPACE);
        let keys: Arc<[String]> = (0..keys).map(|key| format!("price/{key}")).collect();
        let first = keys.iter().map(|key| Write::Put {
            key: key.clone().into(),
            value: "0".into(),
            options: WriteOptions::default(),
        });
        for written in writer.client().batch_write(first.collect()).await {
            written.map_err(error_text)?;
        }
        let ack_times = Arc::new(AckTimes(vec![Vec::new(); keys.len()].into()));
        let writers = (0..WRITERS.min(keys.len())).map(|first| {
            run_writer(
                (stage.clone(), zone),
                writer.clone(),
                Arc::clone(&keys),
                first,
                Arc::clone(&ack_times),
            )
        });
        Ok(Self {
            _writers: writers.collect(),
            pending_reads: JoinSet::new(),
            is_pending: vec![false; keys.len()],
            cache,
            keys,
            ack_times,
        })
    }

    /// Reads until the stage stops.
    pub(super) async fn run(mut self, stage: Stage) -> Vec<SecondStats> {
        let mut seconds = Vec::new();
        while !stage.is_stopped() {
            seconds.push(self.run_second().await);
        }
        seconds
    }

    async fn run_second(&mut self) -> SecondStats {
        let (start, writes_before) = (Instant::now(), self.write_count());
        let mut stats = SecondStats::default();
        while start.elapsed() < Duration::from_secs(1) {
            (0..self.keys.len()).for_each(|key| self.read(key, &mut stats));
            yield_now().await;
            while let Some(Ok((key, staleness))) = self.pending_reads.try_join_next() {
                self.set_pending(key, false);
                stats.record_miss(staleness);
            }
        }
        stats.writes = self.write_count() - writes_before;
        stats
    }

    fn read(&mut self, key: usize, stats: &mut SecondStats) {
        let (Some(name), read_at) = (self.keys.get(key), Instant::now()) else {
            return;
        };
        if let Some(entry) = self.cache.in_memory(name) {
            stats.record_hit(self.ack_times.staleness(key, &entry, read_at));
        } else if self.is_pending.get(key) == Some(&false) {
            let (cache, name, ack_times) = (
                self.cache.clone(),
                name.clone(),
                Arc::clone(&self.ack_times),
            );
            self.pending_reads.spawn(async move {
                let entry = cache.get(name).await.ok();
                (
                    key,
                    entry.map(|entry| ack_times.staleness(key, &entry, read_at)),
                )
            });
            self.set_pending(key, true);
        }
    }

    fn set_pending(&mut self, key: usize, is_pending: bool) {
        if let Some(flag) = self.is_pending.get_mut(key) {
            *flag = is_pending;
        }
    }

    fn write_count(&self) -> usize {
        self.ack_times.lock().iter().map(Vec::len).sum()
    }
}

/// Writes increasing numbers to every `WRITERS`-th key, starting at index `first`. A number whose
/// put is not acknowledged is written again.
async fn run_writer(
    (stage, zone): (Stage, usize),
    keyspace: Keyspace,
    keys: Arc<[String]>,
    first: usize,
    ack_times: Arc<AckTimes>,
) {
    for (key, name) in keys.iter().enumerate().skip(first).step_by(WRITERS).cycle() {
        let pause = tokio::time::sleep(WRITE_INTERVAL);
        let number = ack_times.lock().get(key).map_or(0, Vec::len) + 1;
        if stage
            .write(
                zone,
                Box::pin(async { keyspace.put(name, number.to_string()).await }),
            )
            .await
            .is_ok()
            && let Some(times) = ack_times.lock().get_mut(key)
        {
            times.push(Instant::now());
        }
        pause.await;
    }
}
