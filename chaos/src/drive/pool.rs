//! The keys for the transaction workloads. Only a few keys are in use at any time, and each is
//! replaced after a fixed number of writes, so that lists stay short.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use rand::rngs::SmallRng;

use crate::sim::rng::Draw;

/// The number of writes to a key after which a new key replaces it.
const WRITES_MAX: u32 = 64;

/// The keys in use, and a source of unique values to write.
#[derive(Debug)]
pub(super) struct Pool {
    places: Mutex<Places>,
    value: AtomicU64,
}

#[derive(Debug)]
struct Places {
    /// Each key in use, with the number of writes to it.
    keys: Vec<(u64, u32)>,
    next: u64,
}

impl Pool {
    /// Creates a pool of `keys` keys. A pool has at least one key.
    pub(super) fn new(keys: u64) -> Self {
        let keys = keys.max(1);
        Self {
            places: Mutex::new(Places {
                keys: (0..keys).map(|key| (key, 0)).collect(),
                next: keys,
            }),
            value: AtomicU64::new(1),
        }
    }

    /// Returns a value that no other operation writes.
    pub(super) fn value(&self) -> u64 {
        self.value.fetch_add(1, Ordering::Relaxed)
    }

    /// Picks a random key. If `is_write` is set, this counts as one of the writes after which the
    /// key is replaced.
    pub(super) fn key(&self, rng: &mut SmallRng, is_write: bool) -> u64 {
        let mut places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        let place = rng.index(places.keys.len());
        let next = places.next;
        let Some((key, writes)) = places.keys.get_mut(place) else {
            return 0;
        };
        let drawn = *key;
        *writes += u32::from(is_write);
        if *writes >= WRITES_MAX {
            (*key, *writes) = (next, 0);
            places.next += 1;
        }
        drawn
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::rng::Streams;

    #[test]
    fn a_key_is_retired_after_its_writes_and_values_are_unique() {
        let pool = Pool::new(1);
        let mut rng = Streams::new(1).stream("pool", 0);
        let keys: Vec<u64> = (0..WRITES_MAX).map(|_| pool.key(&mut rng, true)).collect();
        assert!(keys.iter().all(|key| *key == 0));
        assert_eq!(pool.key(&mut rng, false), 1);
        assert_ne!(pool.value(), pool.value());
    }
}
