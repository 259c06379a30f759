//! What a cache has in memory. Pure: time comes in.
//!
//! Invariants:
//! * an answer is kept only if its key was not named since before it was asked for: a read takes a place first, and whatever forgets the key
//!   takes that away;
//! * `stats.bytes` is the sum over all places, and not above the bound.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lru::LruCache;
use meridian_proto::kv::v1 as wire;
use prost::Message as _;

use crate::entry::Entry;
use crate::error::Error;

/// What a key takes in memory beside its bytes; a version of it; a field of a map.
const PLACE_BYTES: usize = 512;
const SIBLING_BYTES: usize = 320;
const FIELD_BYTES: usize = 128;

/// How a cache has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// Reads that were answered from memory.
    pub hits: u64,
    /// Reads that asked the store.
    pub misses: u64,
    /// About how much memory it takes.
    pub bytes: usize,
}

pub(super) struct Held {
    places: LruCache<Bytes, Place>,
    bytes_max: usize,
    max_age: Duration,
    /// All that was acknowledged until then has been told; `None`: the zone does not tell at present.
    told_at: Option<Instant>,
    stats: CacheStats,
}

struct Place {
    /// Tells it from a later one of the same key.
    number: u64,
    bytes: usize,
    /// With when it was asked for; `None`: it is still.
    read: Option<(Arc<Entry>, Instant)>,
}

/// A read that is under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    number: u64,
    asked_at: Instant,
}

/// An answer from memory.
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

    /// The store is about to be asked for a key; `None`: for one that is not to be kept.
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

    /// These keys have changed until then; `None`: any may have.
    pub(super) fn told(&mut self, keys: Option<&[Bytes]>, until: Instant) {
        if let Some(keys) = keys {
            self.forget(keys);
        } else {
            self.places.clear();
            self.stats.bytes = 0;
        }
        self.told_at = Some(until);
    }

    /// Nothing is answered until the zone tells again.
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
    /// With its times as they are now.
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

/// An answer in memory of its own, with its size: as it came, it would hold on to a message with many others.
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
