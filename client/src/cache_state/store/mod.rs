//! The entries of a cache and their LRU eviction. This module does no I/O, and takes the time as an
//! argument.
//!
//! Invariants:
//! * A response is cached only if its key has not been invalidated since the request was sent. A
//!   read reserves a slot before it sends its request, and an invalidation removes that slot.
//! * `stats.bytes` is the sum of the sizes of all slots, and never exceeds the capacity.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lru::LruCache;
use meridian_proto::kv::v1 as wire;
use prost::Message as _;

use crate::values::entry::Entry;
use crate::values::error::Error;

/// Estimated memory overhead per key. `SIBLING_BYTES` and `FIELD_BYTES` are the overhead per
/// sibling and per map field.
const SLOT_BYTES: usize = 512;
const SIBLING_BYTES: usize = 320;
const FIELD_BYTES: usize = 128;

/// Hit, miss and memory statistics of a [`Cache`](crate::Cache).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// The number of reads served from memory.
    pub hits: u64,
    /// The number of reads sent to the cluster.
    pub misses: u64,
    /// The approximate memory use of the cache, in bytes.
    pub bytes: usize,
}

pub(crate) struct CacheStore {
    slots: LruCache<Bytes, CacheSlot>,
    bytes_max: usize,
    max_age: Duration,
    /// The time up to which the cache is known to be current: it has processed the invalidations
    /// for all writes acknowledged before then. `None` while polling for changed keys fails.
    synced_until: Option<Instant>,
    stats: CacheStats,
}

struct CacheSlot {
    /// A unique id of this cache slot. It lets a response detect that its key was invalidated, and
    /// the slot recreated, while the read was in flight.
    id: u64,
    bytes: usize,
    /// The cached entry and the time when the read that fetched it was sent, or `None` while the
    /// first read of the key is in flight.
    read: Option<(Arc<Entry>, Instant)>,
}

/// Identifies the cache slot that a read reserved before it was sent. The response is cached only
/// if no invalidation has removed that slot in the meantime.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotReservation {
    slot_id: u64,
    sent_at: Instant,
}

/// A cached entry that a lookup found, with the time since it was read and the bound on its
/// staleness.
pub(crate) struct CacheHit {
    entry: Arc<Entry>,
    since_read: Duration,
    age: Duration,
}

impl CacheStore {
    pub(crate) fn new(bytes_max: usize, max_age: Duration) -> Self {
        Self {
            slots: LruCache::unbounded(),
            bytes_max,
            max_age,
            synced_until: None,
            stats: CacheStats::default(),
        }
    }

    pub(crate) const fn stats(&self) -> CacheStats {
        self.stats
    }

    pub(crate) fn lookup(&mut self, key: &[u8], now: Instant) -> Option<CacheHit> {
        let synced_until = self.synced_until?;
        let (entry, sent_at) = self.slots.get(key)?.read.as_ref()?;
        let since_read = now.saturating_duration_since(*sent_at);
        let age = now.saturating_duration_since(synced_until).min(since_read);
        let mut expiries = entry.expiries.iter().flatten();
        if age > self.max_age || expiries.any(|expiry| expiry.left <= since_read) {
            return None;
        }
        self.stats.hits += 1;
        let entry = Arc::clone(entry);
        Some(CacheHit {
            entry,
            since_read,
            age,
        })
    }

    /// Counts a cache miss, and reserves a cache slot for the response of the read that follows.
    /// `key` is `None` if the key must not be cached.
    pub(crate) fn reserve(
        &mut self,
        key: Option<&Bytes>,
        sent_at: Instant,
    ) -> Option<SlotReservation> {
        self.stats.misses += 1;
        let key = key?;
        if !self.slots.contains(key) {
            let (id, bytes) = (self.stats.misses, key.len() + SLOT_BYTES);
            self.put_slot(
                key.clone(),
                CacheSlot {
                    id,
                    bytes,
                    read: None,
                },
            );
        }
        let id = self.slots.get(key)?.id;
        Some(SlotReservation {
            slot_id: id,
            sent_at,
        })
    }

    pub(crate) fn fill(&mut self, reservation: SlotReservation, entry: Entry, bytes: usize) {
        let (key, id) = (entry.key.clone(), reservation.slot_id);
        let is_newer = |slot: &CacheSlot| {
            slot.read
                .as_ref()
                .is_none_or(|(_, previous_sent_at)| *previous_sent_at <= reservation.sent_at)
        };
        let slot = self.slots.peek(&key);
        if slot.is_some_and(|slot| slot.id == id && is_newer(slot)) {
            let (bytes, read) = (
                bytes + key.len() + SLOT_BYTES,
                Some((entry.into(), reservation.sent_at)),
            );
            self.put_slot(key, CacheSlot { id, bytes, read });
        }
    }

    /// Evicts `keys`, or all keys if `keys` is `None`, and records that the cache now reflects all
    /// changes made before `until`.
    pub(crate) fn invalidate(&mut self, keys: Option<&[Bytes]>, until: Instant) {
        if let Some(keys) = keys {
            self.evict(keys);
        } else {
            self.slots.clear();
            self.stats.bytes = 0;
        }
        self.synced_until = Some(until);
    }

    /// Makes every lookup miss until the next successful poll for changed keys.
    pub(crate) const fn suspend_hits(&mut self) {
        self.synced_until = None;
    }

    pub(crate) fn evict(&mut self, keys: &[Bytes]) {
        for key in keys {
            self.stats.bytes -= self.slots.pop(key).map_or(0, |slot| slot.bytes);
        }
    }

    fn put_slot(&mut self, key: Bytes, slot: CacheSlot) {
        self.evict(std::slice::from_ref(&key));
        if slot.bytes > self.bytes_max {
            return;
        }
        self.stats.bytes += slot.bytes;
        self.slots.put(key, slot);
        while self.stats.bytes > self.bytes_max
            && let Some((_, oldest)) = self.slots.pop_lru()
        {
            self.stats.bytes -= oldest.bytes;
        }
    }
}

impl CacheHit {
    /// Returns the entry with its staleness, ages and remaining TTLs adjusted to the time of the
    /// lookup.
    pub(crate) fn to_entry(&self) -> Entry {
        let mut entry = Entry::clone(&self.entry);
        entry.versions.staleness = Some(self.age);
        for sibling in &mut entry.versions.siblings {
            sibling.age += self.since_read;
        }
        for expiry in entry.expiries.iter_mut().flatten() {
            expiry.left = expiry.left.saturating_sub(self.since_read);
        }
        entry
    }
}

/// Copies a response into its own allocation, and returns the entry and its size.
///
/// Without the copy, the entry would keep the buffer of a whole batch of responses alive.
pub(crate) fn copy_response(key: Bytes, get: &wire::GetResponse) -> Result<(Entry, usize), Error> {
    let copy = Bytes::from(get.encode_to_vec());
    let maps = get
        .siblings
        .iter()
        .filter_map(|sibling| sibling.map.as_ref());
    let collections = get
        .siblings
        .iter()
        .filter_map(|sibling| sibling.collection.as_ref());
    let fields: usize = maps
        .map(|map| map.fields.len() + map.lost.len())
        .chain(collections.map(|collection| collection.members.len()))
        .sum();
    let bytes = copy.len() + get.siblings.len() * SIBLING_BYTES + fields * FIELD_BYTES;
    let get =
        wire::GetResponse::decode(copy).map_err(|error| Error::bad_response(error.to_string()))?;
    Ok((Entry::from_wire(key, get), bytes))
}

#[cfg(test)]
mod tests;
