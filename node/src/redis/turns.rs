//! Per-key latches that serialize read-modify-write commands on this node.
//!
//! Commands on a hot key queue here instead of failing with transaction conflicts. The latches do
//! not exclude other nodes, so each transaction still validates its reads at commit.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

use crate::limits::REDIS_TURNS;

/// A table of latches. Keys are mapped to latches by hash, which bounds the size of the table.
#[derive(Debug)]
pub(super) struct Turns(Vec<Mutex<()>>);

/// The acquired latches of a set of keys. A transaction holds them until its commit has finished.
pub(super) type Turn<'a> = Vec<MutexGuard<'a, ()>>;

impl Turns {
    pub(super) fn new() -> Self {
        Self((0..REDIS_TURNS).map(|_| Mutex::new(())).collect())
    }

    /// Acquires the latches of all `keys`, or returns `None` if that takes longer than `time_left`.
    /// All callers acquire latches in the same order, which prevents deadlocks.
    pub(super) async fn take(
        &self,
        keyspace: &str,
        keys: impl Iterator<Item = &Bytes>,
        left: Duration,
    ) -> Option<Turn<'_>> {
        let places: BTreeSet<usize> = keys.map(|key| self.place(keyspace, key)).collect();
        let taking = async {
            let mut turn = Turn::with_capacity(places.len());
            for one in places.into_iter().filter_map(|place| self.0.get(place)) {
                turn.push(one.lock().await);
            }
            turn
        };
        timeout(left, taking).await.ok()
    }

    fn place(&self, keyspace: &str, key: &Bytes) -> usize {
        let mut hasher = DefaultHasher::new();
        (keyspace, key).hash(&mut hasher);
        let places = u64::try_from(self.0.len()).unwrap_or(u64::MAX).max(1);
        usize::try_from(hasher.finish() % places).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn one_key_has_one_turn_at_a_time_and_others_do_not_wait() {
        let (turns, a, b) = (Turns::new(), Bytes::from("a"), Bytes::from("b"));
        let first = turns.take("ks", [&a].into_iter(), SHORT).await;
        assert!(first.is_some());
        assert!(
            turns
                .take("ks", [&a, &b].into_iter(), SHORT)
                .await
                .is_none()
        );
        assert!(turns.take("ks", [&b].into_iter(), SHORT).await.is_some());
        assert!(turns.take("other", [&a].into_iter(), SHORT).await.is_some());
        drop(first);
        assert!(
            turns
                .take("ks", [&b, &a].into_iter(), SHORT)
                .await
                .is_some()
        );
    }
}
