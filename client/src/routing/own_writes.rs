//! The client's recent writes, so that one after a failover replaces its earlier ones to the same key.
//!
//! A zone of an `async` keyspace may fail before it has replicated a write. The next zone has not seen that write, so
//! without its context, a deleted value would return together with the zone.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

/// The number of keys after which the older half is forgotten. The client remembers between one and two times this
/// many, which takes at most about 30 MB, and covers a second of replication lag at its highest rate.
const GENERATION_KEYS: usize = 100_000;

/// The last write of a key in one zone.
#[derive(Debug)]
struct LastWrite {
    served_by: Arc<wire::ServedBy>,
    /// Empty for a write whose response has no context: one to a map or a collection, or of a transaction.
    context: Box<[u8]>,
}

impl LastWrite {
    fn is_in(&self, zone: &str) -> bool {
        self.served_by.zone == zone
    }
}

#[derive(Debug, Default)]
struct Generations {
    newer: HashMap<u64, Vec<LastWrite>>,
    older: HashMap<u64, Vec<LastWrite>>,
}

impl Generations {
    fn of_key(&self, id: u64) -> &[LastWrite] {
        let found = self.newer.get(&id).or_else(|| self.older.get(&id));
        found.map_or(&[], Vec::as_slice)
    }

    fn record(&mut self, id: u64, write: LastWrite) {
        if self.newer.len() >= GENERATION_KEYS {
            std::mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }

        let inherit = || {
            self.older
                .remove(&id)
                .unwrap_or_else(|| Vec::with_capacity(1))
        };
        let writes = self.newer.entry(id).or_insert_with(inherit);
        writes.retain(|earlier| !earlier.is_in(&write.served_by.zone));
        writes.push(write);
    }
}

/// The last write in each zone, for the keys that were written most recently.
///
/// Keys are stored as hashes. After a collision, the node ignores the context, which is valid only for its own key.
#[derive(Debug, Default)]
pub(crate) struct OwnWrites {
    hasher: RandomState,
    generations: Mutex<Generations>,
}

impl OwnWrites {
    /// Records an operation that the node `served_by` has acknowledged.
    pub(crate) fn record(
        &self,
        keyspace: &str,
        operation: &Operation,
        outcome: &Outcome,
        served_by: &Arc<wire::ServedBy>,
    ) {
        let context = if let Outcome::Write(write) = outcome {
            &write.context[..]
        } else {
            &[]
        };
        for key in operation.written_keys() {
            let write = LastWrite {
                served_by: Arc::clone(served_by),
                context: context.into(),
            };
            self.lock()
                .record(self.hasher.hash_one((keyspace, key)), write);
        }
    }

    /// Lets a put or a delete that is sent to `zone` replace the earlier writes of its key in other zones.
    pub(crate) fn attach(&self, keyspace: &str, zone: &str, operation: &mut Operation) {
        let Some((key, earlier_writes)) = replacement(operation) else {
            return;
        };
        let id = self.hasher.hash_one((keyspace, key));
        let generations = self.lock();
        let others = generations.of_key(id).iter();
        let others = others.filter(|write| !write.is_in(zone) && !write.context.is_empty());
        *earlier_writes = others
            .map(|write| Bytes::copy_from_slice(&write.context))
            .collect();
    }

    /// Returns whether `operation` follows a write in `zone` that no other zone could replace.
    pub(crate) fn must_stay_in(
        &self,
        keyspace: &str,
        zone: &str,
        operation: &mut Operation,
    ) -> bool {
        replacement(operation).is_some_and(|(key, _)| {
            let id = self.hasher.hash_one((keyspace, key));
            let has_no_context = |write: &LastWrite| write.is_in(zone) && write.context.is_empty();
            self.lock().of_key(id).iter().any(has_no_context)
        })
    }

    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.generations
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the key and the `earlier_writes` of a put or a delete that names no versions.
fn replacement(operation: &mut Operation) -> Option<(&Bytes, &mut Vec<Bytes>)> {
    let (intent, key, earlier_writes) = if let Operation::Put(put) = operation {
        (put.intent(), &put.key, &mut put.earlier_writes)
    } else if let Operation::Delete(delete) = operation {
        (delete.intent(), &delete.key, &mut delete.earlier_writes)
    } else {
        return None;
    };
    matches!(intent, wire::Intent::Blind | wire::Intent::Overwrite).then_some((key, earlier_writes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delete(key: &str) -> Operation {
        Operation::Delete(wire::Delete {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ..wire::Delete::default()
        })
    }

    fn record(writes: &OwnWrites, key: &str, zone: &str, context: &'static str) {
        let outcome = Outcome::Write(wire::WriteResponse {
            context: context.into(),
            ..wire::WriteResponse::default()
        });
        let served_by = wire::ServedBy {
            zone: zone.to_owned(),
            ..wire::ServedBy::default()
        };
        writes.record("carts", &delete(key), &outcome, &served_by.into());
    }

    fn attached(writes: &OwnWrites, keyspace: &str, key: &str, zone: &str) -> Vec<Bytes> {
        let mut operation = delete(key);
        writes.attach(keyspace, zone, &mut operation);
        replacement(&mut operation).unwrap().1.clone()
    }

    #[test]
    fn write_carries_the_last_context_of_its_key_from_each_other_zone() {
        let writes = OwnWrites::default();
        for (zone, context) in [("a", "1"), ("a", "2"), ("b", "3")] {
            record(&writes, "k", zone, context);
        }

        assert_eq!(attached(&writes, "carts", "k", "c"), ["2", "3"]);
        assert_eq!(attached(&writes, "carts", "k", "a"), ["3"]);
        assert!(attached(&writes, "carts", "other", "c").is_empty());
        assert!(attached(&writes, "other", "k", "c").is_empty());
    }

    #[test]
    fn write_without_a_context_keeps_the_next_one_in_its_zone() {
        let writes = OwnWrites::default();
        record(&writes, "k", "a", "");
        assert!(writes.must_stay_in("carts", "a", &mut delete("k")));

        record(&writes, "k", "a", "1");
        assert!(!writes.must_stay_in("carts", "a", &mut delete("k")));
    }

    #[test]
    fn only_the_most_recent_keys_are_remembered() {
        let writes = OwnWrites::default();
        for number in 0..=2 * GENERATION_KEYS {
            record(&writes, &number.to_string(), "a", "1");
        }

        assert!(attached(&writes, "carts", "0", "b").is_empty());
        assert_eq!(
            attached(&writes, "carts", &GENERATION_KEYS.to_string(), "b"),
            ["1"]
        );
    }
}
