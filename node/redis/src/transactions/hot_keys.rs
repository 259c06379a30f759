//! The keys and scripts whose transactions have recently conflicted.
//!
//! A mark only decides where a transaction runs, and every commit is validated. A missing or a wrong mark,
//! such as from a hash collision, therefore costs only time.

use std::collections::BTreeMap;

use meridian_core::catalog::key_hash;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::steps::TxnStep;
use crate::limits::{REDIS_HOT_KEY_TIME, REDIS_HOT_KEYS_MAX, REDIS_HOT_KEYS_PER_STEP_MAX};

/// The scope of a mark.
#[derive(Clone, Copy, Debug)]
pub(super) enum MarkKind {
    /// The transactions that declare a key.
    Key,
    /// The calls of a script, which may have conflicted on keys that it does not declare.
    Script,
    /// The plain writes to a key, which have kept a transaction from committing.
    PlainWrites,
}

impl MarkKind {
    /// Returns the ids of the marks of this kind that apply to `steps`. They are equal on all nodes.
    pub(super) fn ids(self, keyspace: &str, steps: &[TxnStep]) -> Vec<u64> {
        let id = |name: &[u8]| self.id(keyspace, name);
        match self {
            Self::Script => {
                let names = steps.iter().filter_map(TxnStep::script_name);
                names.map(|name| id(name.as_bytes())).collect()
            }
            Self::Key | Self::PlainWrites => steps
                .iter()
                .flat_map(|step| step.keys().take(REDIS_HOT_KEYS_PER_STEP_MAX))
                .take(REDIS_HOT_KEYS_MAX / 4)
                .map(|key| id(key))
                .collect(),
        }
    }

    fn id(self, keyspace: &str, name: &[u8]) -> u64 {
        key_hash(keyspace.as_bytes()).rotate_left(1 + self as u32) ^ key_hash(name)
    }
}

#[derive(Debug)]
struct Mark {
    end: Instant,
    /// The earliest time at which the mark is announced to the other nodes again.
    announce_from: Instant,
}

/// This node's marks, by id.
#[derive(Debug, Default)]
pub(crate) struct HotKeys(Mutex<BTreeMap<u64, Mark>>);

impl HotKeys {
    pub(super) fn has(&self, kind: MarkKind, keyspace: &str, steps: &[TxnStep]) -> bool {
        !self.is_empty() && self.has_any(&kind.ids(keyspace, steps))
    }

    /// Returns whether a write to `key` that needs no transaction must queue with the transactions on it.
    pub(crate) fn queues_plain_writes(&self, keyspace: &str, key: &[u8]) -> bool {
        self.has_any(&[MarkKind::PlainWrites.id(keyspace, key)])
    }

    /// Returns whether there is no mark, which is cheaper than a search.
    pub(crate) fn is_empty(&self) -> bool {
        // Each call removes one ended mark, so that the table of a node without conflicts becomes empty.
        let mut marks = self.lock();
        let ended = marks
            .first_entry()
            .filter(|first| first.get().end <= Instant::now());
        ended.map(std::collections::btree_map::OccupiedEntry::remove);
        marks.is_empty()
    }

    /// Adds or extends marks.
    pub(super) fn mark(&self, ids: &[u64]) {
        let (mut marks, now) = (self.lock(), Instant::now());
        if marks.len() + ids.len() > REDIS_HOT_KEYS_MAX {
            marks.retain(|_, mark| mark.end > now);
        }

        let (end, announce_from) = (now + REDIS_HOT_KEY_TIME, now);
        for id in ids {
            if let Some(mark) = marks.get_mut(id) {
                mark.end = end;
            } else if marks.len() < REDIS_HOT_KEYS_MAX {
                marks.insert(*id, Mark { end, announce_from });
            }
        }
    }

    /// Extends the marks of the keys and scripts of `steps`, if they have any.
    pub(super) fn renew(&self, keyspace: &str, steps: &[TxnStep]) {
        let ids = [MarkKind::Key, MarkKind::Script].map(|kind| kind.ids(keyspace, steps));
        let (mut marks, now) = (self.lock(), Instant::now());
        for id in ids.iter().flatten() {
            if let Some(mark) = marks.get_mut(id).filter(|mark| mark.end > now) {
                mark.end = now + REDIS_HOT_KEY_TIME;
            }
        }
    }

    /// Returns those of `ids` that are marked and were not returned recently.
    pub(super) fn take_unannounced(&self, mut ids: Vec<u64>) -> Vec<u64> {
        let (mut marks, now) = (self.lock(), Instant::now());
        ids.retain(|id| {
            let due = marks.get_mut(id).filter(|mark| mark.announce_from <= now);
            due.map(|mark| mark.announce_from = now + REDIS_HOT_KEY_TIME / 4)
                .is_some()
        });
        ids
    }

    fn has_any(&self, ids: &[u64]) -> bool {
        let (marks, now) = (self.lock(), Instant::now());
        ids.iter()
            .any(|id| marks.get(id).is_some_and(|mark| mark.end > now))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Mark>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::MarkKind::Key;
    use super::*;

    fn get(key: &str) -> [TxnStep; 1] {
        [TxnStep::data(vec!["get".into(), key.to_owned().into()]).unwrap()]
    }

    #[tokio::test(start_paused = true)]
    async fn mark_ends_unless_it_is_renewed_in_time() {
        let hot = HotKeys::default();
        hot.mark(&Key.ids("ks", &get("a")));
        assert!(!hot.has(Key, "ks", &get("b")) && !hot.has(Key, "other", &get("a")));
        assert!(!hot.queues_plain_writes("ks", b"a"));

        for _ in 0..3 {
            tokio::time::advance(REDIS_HOT_KEY_TIME / 2).await;
            assert!(hot.has(Key, "ks", &get("a")));
            hot.renew("ks", &get("a"));
        }
        tokio::time::advance(REDIS_HOT_KEY_TIME).await;
        hot.renew("ks", &get("a"));
        assert!(!hot.has(Key, "ks", &get("a")) && hot.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn full_table_takes_new_marks_once_old_ones_have_ended() {
        let hot = HotKeys::default();
        hot.mark(&(0..2 * REDIS_HOT_KEYS_MAX as u64).collect::<Vec<_>>());
        hot.mark(&Key.ids("ks", &get("a")));
        assert_eq!(hot.lock().len(), REDIS_HOT_KEYS_MAX);

        tokio::time::advance(REDIS_HOT_KEY_TIME).await;
        hot.mark(&Key.ids("ks", &get("a")));
        assert!(hot.has(Key, "ks", &get("a")));
    }

    #[tokio::test(start_paused = true)]
    async fn mark_is_announced_again_before_it_ends_but_not_at_every_conflict() {
        let hot = HotKeys::default();
        hot.mark(&[1]);
        assert_eq!(hot.take_unannounced(vec![1, 1, 2]), [1]);

        hot.mark(&[1]);
        assert!(hot.take_unannounced(vec![1]).is_empty());
        tokio::time::advance(REDIS_HOT_KEY_TIME / 2).await;
        assert_eq!(hot.take_unannounced(vec![1]), [1]);
    }
}
