//! Per-key latches that serialize read-modify-write commands on this node.
//!
//! Commands on a hot key queue here instead of failing with transaction conflicts. The latches do
//! not exclude other nodes, so each transaction still validates its reads at commit.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

use crate::limits::REDIS_KEY_LATCHES;

/// A table of latches. Keys are mapped to latches by hash, which bounds the size of the table.
#[derive(Debug)]
pub(in crate::redis) struct KeyLatches(Vec<Mutex<()>>);

/// The acquired latches of a set of keys. A transaction holds them until its commit has finished.
pub(in crate::redis) type LatchGuard<'a> = Vec<MutexGuard<'a, ()>>;

impl KeyLatches {
    pub(in crate::redis) fn new() -> Self {
        Self((0..REDIS_KEY_LATCHES).map(|_| Mutex::new(())).collect())
    }

    /// Acquires the latches of all `keys`, or returns `None` if that takes longer than `time_left`.
    /// All callers acquire latches in the same order, which prevents deadlocks.
    pub(super) async fn acquire(
        &self,
        keyspace: &str,
        keys: impl Iterator<Item = &Bytes>,
        time_left: Duration,
    ) -> Option<LatchGuard<'_>> {
        let indexes: BTreeSet<usize> = keys.map(|key| self.latch_index(keyspace, key)).collect();
        let acquire_all = async {
            let mut guard = LatchGuard::with_capacity(indexes.len());
            for latch in indexes.into_iter().filter_map(|index| self.0.get(index)) {
                guard.push(latch.lock().await);
            }
            guard
        };
        timeout(time_left, acquire_all).await.ok()
    }

    fn latch_index(&self, keyspace: &str, key: &Bytes) -> usize {
        let mut hasher = DefaultHasher::new();
        (keyspace, key).hash(&mut hasher);
        let count = self.0.len().saturating_as::<u64>().max(1);
        usize::try_from(hasher.finish() % count).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn latch_is_exclusive_and_does_not_block_other_keys() {
        let (latches, a, b) = (KeyLatches::new(), Bytes::from("a"), Bytes::from("b"));
        let first = latches.acquire("ks", [&a].into_iter(), SHORT).await;
        assert!(first.is_some());
        assert!(
            latches
                .acquire("ks", [&a, &b].into_iter(), SHORT)
                .await
                .is_none()
        );
        assert!(
            latches
                .acquire("ks", [&b].into_iter(), SHORT)
                .await
                .is_some()
        );
        assert!(
            latches
                .acquire("other", [&a].into_iter(), SHORT)
                .await
                .is_some()
        );
        drop(first);
        assert!(
            latches
                .acquire("ks", [&b, &a].into_iter(), SHORT)
                .await
                .is_some()
        );
    }
}
