//! Samples the requests of the last seconds in fixed memory.
//!
//! This is threshold sampling (Duffield, Lund and Thorup, 2005). A request is kept with the probability of
//! its importance divided by a threshold, and stands for the inverse of that probability, so sums are unbiased.
//! Large and conflicting requests are more important, so they are found among many small ones. The threshold
//! starts each second at 1, which keeps everything, and doubles whenever the window is full.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_proto::admin::v1::{ReportedClient, ReportedKey};
use parking_lot::Mutex;

use crate::limits::{SAMPLE_WINDOWS, SAMPLES_PER_WINDOW_MAX};

/// The size, and the number of requests for a conflict, that are as important as one more request.
const BYTES_PER_IMPORTANCE: f64 = 1024.0;
const CONFLICT_IMPORTANCE: f64 = 16.0;

/// The load that one request causes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// False for a conflict within a Redis command, which is counted separately.
    pub is_request: bool,
    /// The size of the request's keys and values.
    pub bytes_in: usize,
    /// The size of the values in the response.
    pub bytes_out: usize,
    /// Whether the request found siblings or failed a condition.
    pub is_conflict: bool,
}

impl Load {
    fn importance(self) -> f64 {
        1.0 + (self.bytes_in + self.bytes_out) as f64 / BYTES_PER_IMPORTANCE
            + f64::from(self.is_conflict) * CONFLICT_IMPORTANCE
    }
}

/// The subject and the sender of a sampled request.
#[derive(Debug)]
pub struct Sample {
    /// The keyspace that the request names.
    pub keyspace: KeyspaceId,
    /// The shard that served the request, if there was only one.
    pub shard: Option<ShardId>,
    /// The first keys of the request, each with its shard.
    pub keys: Vec<(ShardId, ReportedKey)>,
    /// The sender, or `None` for a request of the node itself.
    pub client: Option<Arc<ReportedClient>>,
}

/// The samples of about one second.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// Each sample with the highest threshold at which it is kept.
    samples: Vec<(f64, Load, Sample)>,
    doublings: u32,
    pub(super) length: Duration,
}

impl Window {
    /// Returns each sample with the number of requests that it stands for.
    pub(super) fn weighted(&self) -> impl Iterator<Item = (f64, Load, &Sample)> {
        let weight = |load: Load| (threshold(self.doublings) / load.importance()).max(1.0);
        self.samples
            .iter()
            .map(move |(_, load, sample)| (weight(*load), *load, sample))
    }
}

fn threshold(doublings: u32) -> f64 {
    (1_u64 << doublings.min(63)) as f64
}

/// The samples of one node.
#[derive(Debug, Default)]
pub struct Sampler {
    /// A copy of the open window's field, so that a request that is not sampled takes no lock.
    doublings: AtomicU32,
    windows: Mutex<Windows>,
}

#[derive(Debug, Default)]
struct Windows {
    open: Window,
    opened_at: Option<Instant>,
    closed: VecDeque<Arc<Window>>,
}

impl Sampler {
    /// Counts a request. `describe` is called only if it is sampled.
    pub fn offer(&self, load: Load, describe: impl FnOnce() -> Option<Sample>) {
        self.offer_with(rand::random(), load, describe);
    }

    fn offer_with(&self, random: u32, load: Load, describe: impl FnOnce() -> Option<Sample>) {
        let priority = load.importance() * f64::from(u32::MAX) / f64::from(random.max(1));
        if priority < threshold(self.doublings.load(Ordering::Relaxed)) {
            return;
        }
        let Some(sample) = describe() else {
            return;
        };

        let open = &mut self.windows.lock().open;
        open.samples.push((priority, load, sample));
        while open.samples.len() > SAMPLES_PER_WINDOW_MAX {
            open.doublings += 1;
            let threshold = threshold(open.doublings);
            open.samples.retain(|(priority, ..)| *priority >= threshold);
        }
        self.doublings.store(open.doublings, Ordering::Relaxed);
    }

    /// Closes the open window, and forgets the oldest.
    pub(crate) fn rotate(&self, now: Instant) {
        let mut windows = self.windows.lock();
        let open = std::mem::take(&mut windows.open);
        self.doublings.store(0, Ordering::Relaxed);

        if let Some(opened_at) = windows.opened_at.replace(now) {
            windows.closed.push_front(Arc::new(Window {
                length: now - opened_at,
                ..open
            }));
            windows.closed.truncate(SAMPLE_WINDOWS);
        }
    }

    /// Forgets the samples with a key that `is_erased`. A closed window is shared, and is forgotten as a whole.
    pub(super) fn forget_keys(&self, is_erased: impl Fn(&ReportedKey) -> bool) {
        let has_key =
            |(.., sample): &(f64, Load, Sample)| sample.keys.iter().any(|(_, key)| is_erased(key));
        let mut windows = self.windows.lock();
        windows.open.samples.retain(|sample| !has_key(sample));
        windows
            .closed
            .retain(|window| !window.samples.iter().any(has_key));
    }

    pub(super) fn closed_windows(&self) -> VecDeque<Arc<Window>> {
        self.windows.lock().closed.clone()
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};

    use super::*;

    fn window_of(loads: impl Iterator<Item = Load>) -> Sampler {
        let (sampler, mut rng) = (Sampler::default(), SmallRng::seed_from_u64(1));
        sampler.rotate(Instant::now());
        for load in loads {
            sampler.offer_with(rng.random(), load, || {
                Some(Sample {
                    keyspace: KeyspaceId::DEFAULT,
                    shard: None,
                    keys: Vec::new(),
                    client: None,
                })
            });
        }
        sampler.rotate(Instant::now());
        sampler
    }

    fn estimate(sampler: &Sampler, matches: impl Fn(Load) -> bool) -> f64 {
        let windows = sampler.closed_windows();
        let samples = windows.iter().flat_map(|window| window.weighted());
        samples
            .filter(|(_, load, _)| matches(*load))
            .map(|(weight, ..)| weight)
            .sum()
    }

    #[test]
    fn rare_large_requests_and_conflicts_are_estimated_in_fixed_memory() {
        let sampler = window_of((0..100_000).map(|number| Load {
            bytes_in: if number % 10_000 == 0 { 1 << 20 } else { 10 },
            is_conflict: number % 50 == 0,
            ..Load::default()
        }));

        assert!(sampler.closed_windows()[0].samples.len() <= SAMPLES_PER_WINDOW_MAX);
        assert!((85_000.0..115_000.0).contains(&estimate(&sampler, |_| true)));
        assert!((1_500.0..2_500.0).contains(&estimate(&sampler, |load| load.is_conflict)));
        assert!((9.9..10.1).contains(&estimate(&sampler, |load| load.bytes_in > 10)));
    }

    #[test]
    fn few_requests_are_counted_exactly_and_old_ones_are_forgotten() {
        let sampler = window_of(std::iter::repeat_n(Load::default(), 7));
        for _ in 0..SAMPLE_WINDOWS {
            assert!((6.9..7.1).contains(&estimate(&sampler, |_| true)));
            sampler.rotate(Instant::now());
        }
        assert!(estimate(&sampler, |_| true) < 0.1);
    }
}
