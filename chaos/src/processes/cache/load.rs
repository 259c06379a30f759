//! The load of the cache experiment: writers that write increasing numbers to each key, and a
//! reader that cycles through the keys in the cache without ever waiting for the store.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use meridian_client::{Cache, Entry, Keyspace, Write, WriteOptions};
use tokio::task::{JoinSet, yield_now};

use super::report::Phase;
use crate::processes::zones::text;

/// The number of writers. Each writer has its own keys, and starts at most one put per
/// `WRITE_INTERVAL`.
const WRITERS: usize = 16;
const WRITE_EVERY: Duration = Duration::from_millis(80);

/// For each key, the times at which its numbers 1, 2, … were acknowledged.
#[derive(Debug)]
struct Acknowledged(Mutex<Vec<Vec<Instant>>>);

impl Acknowledged {
    fn all(&self) -> MutexGuard<'_, Vec<Vec<Instant>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how long before `read_at` the value in `entry` had been replaced, or zero if it was
    /// still current.
    fn age(&self, key: usize, entry: &Entry, asked: Instant) -> Duration {
        let numbers = entry
            .values()
            .filter_map(|value| str::from_utf8(value).ok()?.parse().ok());
        let shown: usize = numbers.max().unwrap_or(0);
        let replaced = self
            .all()
            .get(key)
            .and_then(|times| times.get(shown).copied());
        replaced.map_or(Duration::ZERO, |replaced| {
            asked.saturating_duration_since(replaced)
        })
    }
}

/// The running writers and the state of the reader. Dropping it stops the writers.
pub(super) struct Load {
    cache: Cache,
    keys: Arc<[String]>,
    acknowledged: Arc<Acknowledged>,
    /// The reads that missed the cache and are waiting for the store, at most one per key. Each
    /// returns the index of its key, and the staleness of the value if the read succeeded.
    asking: JoinSet<(usize, Option<Duration>)>,
    is_asked: Vec<bool>,
    _writers: JoinSet<()>,
}

impl Load {
    pub(super) async fn begin(writer: Keyspace, cache: Cache, keys: u32) -> Result<Self, String> {
        let keys: Arc<[String]> = (0..keys).map(|key| format!("price/{key}")).collect();
        let first = keys.iter().map(|key| Write::Put {
            key: key.clone().into(),
            value: "0".into(),
            options: WriteOptions::default(),
        });
        for written in writer.client().batch_write(first.collect()).await {
            written.map_err(text)?;
        }
        let acknowledged = Arc::new(Acknowledged(vec![Vec::new(); keys.len()].into()));
        let writers = (0..WRITERS.min(keys.len())).map(|first| {
            write(
                writer.clone(),
                Arc::clone(&keys),
                first,
                Arc::clone(&acknowledged),
            )
        });
        Ok(Self {
            _writers: writers.collect(),
            asking: JoinSet::new(),
            is_asked: vec![false; keys.len()],
            cache,
            keys,
            acknowledged,
        })
    }

    pub(super) async fn phase(&mut self, name: &'static str, time: Duration) -> Phase {
        let (began, written) = (Instant::now(), self.written());
        let mut phase = Phase::new(name, time);
        while began.elapsed() < time {
            (0..self.keys.len()).for_each(|key| self.read(key, &mut phase));
            yield_now().await;
            while let Some(Ok((key, age))) = self.asking.try_join_next() {
                self.mark(key, false);
                phase.asked_store(age);
            }
        }
        phase.writes = self.written() - written;
        phase
    }

    fn read(&mut self, key: usize, phase: &mut Phase) {
        let (Some(name), asked) = (self.keys.get(key), Instant::now()) else {
            return;
        };
        if let Some(entry) = self.cache.in_memory(name) {
            phase.answered(self.acknowledged.age(key, &entry, asked));
        } else if self.is_asked.get(key) == Some(&false) {
            let (cache, name, acknowledged) = (
                self.cache.clone(),
                name.clone(),
                Arc::clone(&self.acknowledged),
            );
            self.asking.spawn(async move {
                let entry = cache.get(name).await.ok();
                (key, entry.map(|entry| acknowledged.age(key, &entry, asked)))
            });
            self.mark(key, true);
        }
    }

    fn mark(&mut self, key: usize, is_asked: bool) {
        if let Some(mark) = self.is_asked.get_mut(key) {
            *mark = is_asked;
        }
    }

    fn written(&self) -> usize {
        self.acknowledged.all().iter().map(Vec::len).sum()
    }
}

/// Writes increasing numbers to every `WRITERS`-th key, starting at index `first`. A number whose
/// put is not acknowledged is written again.
async fn write(
    keyspace: Keyspace,
    keys: Arc<[String]>,
    first: usize,
    acknowledged: Arc<Acknowledged>,
) {
    for (key, name) in keys.iter().enumerate().skip(first).step_by(WRITERS).cycle() {
        let pause = tokio::time::sleep(WRITE_EVERY);
        let number = acknowledged.all().get(key).map_or(0, Vec::len) + 1;
        if keyspace.put(name, number.to_string()).await.is_ok()
            && let Some(times) = acknowledged.all().get_mut(key)
        {
            times.push(Instant::now());
        }
        pause.await;
    }
}
