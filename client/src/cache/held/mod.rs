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

use crate::entry::Entry;
use crate::error::Error;

/// Estimated memory overhead per key. `SIBLING_BYTES` and `FIELD_BYTES` are the overhead per
/// sibling and per map field.
const PLACE_BYTES: usize = 512;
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

pub(super) struct Held {
    places: LruCache<Bytes, Place>,
    bytes_max: usize,
    max_age: Duration,
    /// The time before which invalidations have been received for all acknowledged writes. `None`
    /// while polling fails.
    told_at: Option<Instant>,
    stats: CacheStats,
}

struct Place {
    /// An id that distinguishes this slot from a later slot for the same key.
    number: u64,
    bytes: usize,
    /// The cached entry and the time its read was sent, or `None` while the first read is in
    /// flight.
    read: Option<(Arc<Entry>, Instant)>,
}

/// Identifies the slot that an in-flight read has reserved.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    number: u64,
    asked_at: Instant,
}

/// A cache hit.
pub(super) struct Found {
    entry: Arc<Entry>,
    since_read: Duration,
    age: Duration,
}

impl Held {
    pub(super) fn new(bytes_max: usize, max_age: Duration) -> Self {
        Self {
            places: LruCache::unbounded(),
            bytes_max,
            max_age,
            told_at: None,
            stats: CacheStats::default(),
        }
    }

    pub(super) const fn stats(&self) -> CacheStats {
        self.stats
    }

    pub(super) fn find(&mut self, key: &[u8], now: Instant) -> Option<Found> {
        let told_at = self.told_at?;
        let (entry, asked_at) = self.places.get(key)?.read.as_ref()?;
        let since_read = now.saturating_duration_since(*asked_at);
        let age = now.saturating_duration_since(told_at).min(since_read);
        let mut ends = entry.expiries.iter().flatten();
        if age > self.max_age || ends.any(|end| end.left <= since_read) {
            return None;
        }
        self.stats.hits += 1;
        let entry = Arc::clone(entry);
        Some(Found {
            entry,
            since_read,
            age,
        })
    }

    /// Records a miss and reserves a slot for the result. `key` is `None` if the key must not be
    /// cached.
    pub(super) fn ask(&mut self, key: Option<&Bytes>, asked_at: Instant) -> Option<Ticket> {
        self.stats.misses += 1;
        let key = key?;
        if !self.places.contains(key) {
            let (number, bytes) = (self.stats.misses, key.len() + PLACE_BYTES);
            self.put(
                key.clone(),
                Place {
                    number,
                    bytes,
                    read: None,
                },
            );
        }
        let number = self.places.get(key)?.number;
        Some(Ticket { number, asked_at })
    }

    pub(super) fn keep(&mut self, ticket: Ticket, entry: Entry, bytes: usize) {
        let (key, number) = (entry.key.clone(), ticket.number);
        let is_newer = |place: &Place| {
            place
                .read
                .as_ref()
                .is_none_or(|(_, at)| *at <= ticket.asked_at)
        };
        let place = self.places.peek(&key);
        if place.is_some_and(|place| place.number == number && is_newer(place)) {
            let (bytes, read) = (
                bytes + key.len() + PLACE_BYTES,
                Some((entry.into(), ticket.asked_at)),
            );
            self.put(
                key,
                Place {
                    number,
                    bytes,
                    read,
                },
            );
        }
    }

    /// Evicts the keys that changed before `until`, or all keys if `keys` is `None`.
    pub(super) fn told(&mut self, keys: Option<&[Bytes]>, until: Instant) {
        if let Some(keys) = keys {
            self.forget(keys);
        } else {
            self.places.clear();
            self.stats.bytes = 0;
        }
        self.told_at = Some(until);
    }

    /// Disables cache hits until the next poll succeeds.
    pub(super) const fn doubt(&mut self) {
        self.told_at = None;
    }

    pub(super) fn forget(&mut self, keys: &[Bytes]) {
        for key in keys {
            self.stats.bytes -= self.places.pop(key).map_or(0, |place| place.bytes);
        }
    }

    fn put(&mut self, key: Bytes, place: Place) {
        self.forget(std::slice::from_ref(&key));
        if place.bytes > self.bytes_max {
            return;
        }
        self.stats.bytes += place.bytes;
        self.places.put(key, place);
        while self.stats.bytes > self.bytes_max
            && let Some((_, oldest)) = self.places.pop_lru()
        {
            self.stats.bytes -= oldest.bytes;
        }
    }
}

impl Found {
    /// Returns the entry with its staleness, ages and remaining TTLs adjusted to the time of the
    /// lookup.
    pub(super) fn shown(&self) -> Entry {
        let mut entry = Entry::clone(&self.entry);
        entry.versions.staleness = Some(self.age);
        for sibling in &mut entry.versions.siblings {
            sibling.age += self.since_read;
        }
        for end in entry.expiries.iter_mut().flatten() {
            end.left = end.left.saturating_sub(self.since_read);
        }
        entry
    }
}

/// Copies a response into its own allocation, and returns the entry and its size.
///
/// Without the copy, the entry would keep the buffer of a whole batch of responses alive.
pub(super) fn apart(key: Bytes, get: &wire::GetResponse) -> Result<(Entry, usize), Error> {
    let copy = Bytes::from(get.encode_to_vec());
    let maps = get
        .siblings
        .iter()
        .filter_map(|sibling| sibling.map.as_ref());
    let fields: usize = maps.map(|map| map.fields.len() + map.lost.len()).sum();
    let bytes = copy.len() + get.siblings.len() * SIBLING_BYTES + fields * FIELD_BYTES;
    let get =
        wire::GetResponse::decode(copy).map_err(|error| Error::bad_answer(error.to_string()))?;
    Ok((Entry::from_wire(key, get), bytes))
}

#[cfg(test)]
mod tests;
