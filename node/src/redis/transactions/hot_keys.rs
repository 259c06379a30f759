//! The keys and scripts whose transactions have recently conflicted.
//!
//! A mark only decides where a transaction runs, and every commit is validated. A missing or a wrong mark,
//! such as from a hash collision, therefore costs only time.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::steps::TxnStep;
use crate::limits::{REDIS_HOT_KEY_TIME, REDIS_HOT_KEYS_MAX, REDIS_HOT_KEYS_PER_STEP_MAX};

/// The time at which each mark ends, by the hash of the keyspace and the key or script.
#[derive(Debug, Default)]
pub(in crate::redis) struct HotKeys(Mutex<BTreeMap<u64, Instant>>);

impl HotKeys {
    /// Marks the keys that `steps` declare.
    pub(super) fn mark_keys(&self, keyspace: &str, steps: &[TxnStep]) {
        self.mark(key_hashes(keyspace, steps));
    }

    /// Marks the scripts of `steps`, which may have conflicted on keys that they do not declare.
    pub(super) fn mark_scripts(&self, keyspace: &str, steps: &[TxnStep]) {
        self.mark(script_hashes(keyspace, steps));
    }

    pub(super) fn has_hot_key(&self, keyspace: &str, steps: &[TxnStep]) -> bool {
        self.has_any(key_hashes(keyspace, steps))
    }

    pub(super) fn has_hot_script(&self, keyspace: &str, steps: &[TxnStep]) -> bool {
        self.has_any(script_hashes(keyspace, steps))
    }

    /// Extends the marks that `steps` have.
    pub(super) fn renew(&self, keyspace: &str, steps: &[TxnStep]) {
        let (mut marks, now) = (self.lock(), Instant::now());
        for hash in key_hashes(keyspace, steps).chain(script_hashes(keyspace, steps)) {
            if let Some(end) = marks.get_mut(&hash).filter(|end| **end > now) {
                *end = now + REDIS_HOT_KEY_TIME;
            }
        }
    }

    fn mark(&self, hashes: impl Iterator<Item = u64>) {
        let (mut marks, now) = (self.lock(), Instant::now());
        if marks.len() >= REDIS_HOT_KEYS_MAX {
            marks.retain(|_, end| *end > now);
        }

        let free = REDIS_HOT_KEYS_MAX.saturating_sub(marks.len());
        marks.extend(
            hashes
                .take(free)
                .map(|hash| (hash, now + REDIS_HOT_KEY_TIME)),
        );
    }

    fn has_any(&self, mut hashes: impl Iterator<Item = u64>) -> bool {
        let (marks, now) = (self.lock(), Instant::now());
        !marks.is_empty() && hashes.any(|hash| marks.get(&hash).is_some_and(|end| *end > now))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key_hashes(keyspace: &str, steps: &[TxnStep]) -> impl Iterator<Item = u64> {
    let keys = steps
        .iter()
        .flat_map(|step| step.keys().take(REDIS_HOT_KEYS_PER_STEP_MAX));
    keys.map(move |key| hash(keyspace, key))
}

fn script_hashes(keyspace: &str, steps: &[TxnStep]) -> impl Iterator<Item = u64> {
    let names = steps.iter().filter_map(TxnStep::script_name);
    names.map(move |name| hash(keyspace, name.as_bytes()))
}

fn hash(keyspace: &str, name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (keyspace, name).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(key: &str) -> [TxnStep; 1] {
        [TxnStep::data(vec!["get".into(), key.to_owned().into()]).unwrap()]
    }

    #[tokio::test(start_paused = true)]
    async fn mark_ends_unless_it_is_renewed_in_time() {
        let hot = HotKeys::default();
        hot.mark_keys("ks", &get("a"));
        assert!(!hot.has_hot_key("ks", &get("b")) && !hot.has_hot_key("other", &get("a")));

        for _ in 0..3 {
            tokio::time::advance(REDIS_HOT_KEY_TIME / 2).await;
            assert!(hot.has_hot_key("ks", &get("a")));
            hot.renew("ks", &get("a"));
        }
        tokio::time::advance(REDIS_HOT_KEY_TIME).await;
        hot.renew("ks", &get("a"));
        assert!(!hot.has_hot_key("ks", &get("a")));
    }

    #[tokio::test(start_paused = true)]
    async fn full_table_takes_new_marks_once_old_ones_have_ended() {
        let hot = HotKeys::default();
        hot.mark(0..);
        hot.mark_keys("ks", &get("a"));
        assert_eq!(hot.lock().len(), REDIS_HOT_KEYS_MAX);

        tokio::time::advance(REDIS_HOT_KEY_TIME).await;
        hot.mark_keys("ks", &get("a"));
        assert!(hot.has_hot_key("ks", &get("a")));
    }
}
