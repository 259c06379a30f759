//! The keys for the transaction workloads. Only a few keys are in use at any time, and each is
//! replaced after a fixed number of writes, so that the lists that the `append` workload stores in
//! them stay short.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_sim::rng::RandomDraws;
use parking_lot::Mutex;
use rand::rngs::SmallRng;

/// The number of writes to a key after which a new key replaces it.
const WRITES_MAX: u32 = 64;

/// The keys that a transaction workload currently uses, and a source of unique values to write.
#[derive(Debug)]
pub(super) struct KeyPool {
    active: Mutex<ActiveKeys>,
    next_value: AtomicU64,
}

#[derive(Debug)]
struct ActiveKeys {
    /// Each key in use, with the number of writes to it.
    keys: Vec<(u64, u32)>,
    next_key: u64,
}

impl KeyPool {
    /// Creates a pool of `keys` keys. A pool has at least one key.
    pub(super) fn new(keys: u64) -> Self {
        let keys = keys.max(1);
        Self {
            active: Mutex::new(ActiveKeys {
                keys: (0..keys).map(|key| (key, 0)).collect(),
                next_key: keys,
            }),
            next_value: AtomicU64::new(1),
        }
    }

    /// Returns a value that no other operation writes.
    pub(super) fn unique_value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    /// Picks a random key from the pool. If `is_write` is set, counts a write to that key; after
    /// `WRITES_MAX` writes, a new key replaces it.
    pub(super) fn pick_key(&self, rng: &mut SmallRng, is_write: bool) -> u64 {
        let mut active = self.active.lock();
        let index = rng.index(active.keys.len());
        let next = active.next_key;
        let Some((key, writes)) = active.keys.get_mut(index) else {
            return 0;
        };
        let picked = *key;
        *writes += u32::from(is_write);
        if *writes >= WRITES_MAX {
            (*key, *writes) = (next, 0);
            active.next_key += 1;
        }
        picked
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_sim::rng::RngStreams;

    #[test]
    fn key_is_replaced_after_the_write_limit_and_values_are_unique() {
        let pool = KeyPool::new(1);
        let mut rng = RngStreams::new(1).stream("pool", 0);
        let keys: Vec<u64> = (0..WRITES_MAX)
            .map(|_| pool.pick_key(&mut rng, true))
            .collect();
        assert!(keys.iter().all(|key| *key == 0));
        assert_eq!(pool.pick_key(&mut rng, false), 1);
        assert_ne!(pool.unique_value(), pool.unique_value());
    }
}
