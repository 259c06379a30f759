//! An in-memory cache of a leader's newest effects.
//!
//! Replication usually sends effects that were just applied, and the cache avoids reading them back
//! from the engine. Only effects of the leader's own incarnation are cached. Others are rarely
//! relayed, and are read from the outbox on disk.
//!
//! Invariant: the cached effects of an incarnation are contiguous.

use std::collections::{BTreeMap, VecDeque};

use meridian_causal::{Dot, Incarnation};

use crate::api::write::Effect;

/// The maximum size of the cached writes per shard, in bytes. Older writes are read from the outbox
/// on disk.
const CACHE_BYTES_MAX: usize = 2 << 20;

/// A size-bounded cache of recently applied effects to send to other zones, by incarnation and
/// sequence number.
#[derive(Default)]
pub(super) struct RecentWritesCache {
    effects: BTreeMap<Incarnation, VecDeque<(u64, Effect)>>,
    bytes: usize,
}

impl RecentWritesCache {
    pub(super) fn extend(&mut self, effects: impl Iterator<Item = (Dot, Effect)>) {
        for (dot, effect) in effects {
            let queue = self.effects.entry(dot.incarnation).or_default();
            if queue
                .back()
                .is_some_and(|(last, _)| last.saturating_add(1) != dot.counter)
            {
                self.bytes = self
                    .bytes
                    .saturating_sub(queue.iter().map(|(_, effect)| effect.encoded_bytes()).sum());
                queue.clear();
            }
            self.bytes = self.bytes.saturating_add(effect.encoded_bytes());
            queue.push_back((dot.counter, effect));
        }
        while self.bytes > CACHE_BYTES_MAX {
            let Some(longest) = self.effects.values_mut().max_by_key(|queue| queue.len()) else {
                break;
            };
            let Some((_, dropped)) = longest.pop_front() else {
                break;
            };
            self.bytes = self.bytes.strict_sub(dropped.encoded_bytes());
        }
    }

    /// Returns the effect of `incarnation` that follows sequence number `after`, if it is cached.
    pub(super) fn effect_after(&self, incarnation: Incarnation, after: u64) -> Option<&Effect> {
        let queue = self.effects.get(&incarnation)?;
        let first = queue.front().map(|(counter, _)| *counter)?;
        let skip = after.saturating_add(1).checked_sub(first)?;
        let (_, effect) = queue.get(usize::try_from(skip).ok()?)?;
        Some(effect)
    }

    /// Returns the effects of `incarnation` that follow sequence number `after`, up to about
    /// `max_bytes`. The effects of one transaction are never split. Returns `None` if the cache
    /// does not reach back that far.
    pub(super) fn read(
        &self,
        incarnation: Incarnation,
        after: u64,
        max_bytes: usize,
    ) -> Option<Vec<Effect>> {
        let queue = self.effects.get(&incarnation)?;
        let first = queue.front().map(|(counter, _)| *counter)?;
        let skip = after.saturating_add(1).checked_sub(first)?;
        let mut bytes = 0_usize;
        let mut found = Vec::new();
        for (_, effect) in queue.iter().skip(usize::try_from(skip).ok()?) {
            bytes = bytes.saturating_add(effect.encoded_bytes());
            let is_full = bytes > max_bytes && !found.is_empty();
            if is_full
                && !found
                    .last()
                    .is_some_and(|last| effect.is_same_transaction(last))
            {
                break;
            }
            found.push(effect.clone());
        }
        Some(found)
    }
}
