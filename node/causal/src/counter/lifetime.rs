//! The lifetime of a counter: its start time, and the expiry times that its writers (actors) have
//! set.
//!
//! Invariant: the lifetime state grows monotonically. It keeps the most recent expiry that each
//! actor has set. An expiry that was replaced by a write which had seen it stays replaced. An
//! integer that was put without a TTL is persistent unless an expiry was set later.

use std::collections::BTreeMap;

use crate::codec::{CanonicalReader, DecodeError, put_incarnation, put_len, put_varint};
use crate::counter::read_next_actor;
use crate::version_grouping::NEVER_MS;
use crate::{Dot, Incarnation};

/// The most recent expiry that one writer has set on a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ActorExpiry {
    /// Sequence number of the write that set the expiry.
    pub(crate) seq: u64,
    /// The expiry time in Unix milliseconds, or 0 if another write has replaced it.
    pub(crate) expires_at_ms: u64,
    /// The time at which the expiry was set. It is 0 if the expiry came with an increment that
    /// found no existing value; such an expiry does not apply to an integer that was put without a
    /// TTL.
    pub(crate) set_at_ms: u64,
}

/// The expiry times of a counter, by the writer that set them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ExpiryByActor {
    pub(crate) entries: BTreeMap<Incarnation, ActorExpiry>,
    /// The last time that the key was set to an integer without a TTL, or 0 if it never was.
    /// Expiries that were set before this time do not apply.
    pub(crate) persisted_at_ms: u64,
}

impl ExpiryByActor {
    pub(crate) fn from_write(dot: Dot, set_at_ms: u64, expires_at_ms: Option<u64>) -> Self {
        let entry = expires_at_ms.map(|expires_at_ms| ActorExpiry {
            seq: dot.counter,
            expires_at_ms,
            set_at_ms,
        });
        let entry = entry.map(|entry| (dot.incarnation, entry));
        Self {
            entries: entry.into_iter().collect(),
            persisted_at_ms: 0,
        }
    }

    /// Creates the state for an integer that was put without a TTL at `at_ms`.
    pub(crate) fn persisted_at(at_ms: u64) -> Self {
        Self {
            entries: BTreeMap::new(),
            persisted_at_ms: at_ms,
        }
    }

    /// Merges `other` into this state. The operation is commutative, associative and idempotent.
    pub(crate) fn join(&mut self, other: &Self) {
        for (actor, entry) in &other.entries {
            let known = self.entries.entry(*actor).or_insert(*entry);
            let is_later =
                entry.seq > known.seq || (entry.seq == known.seq && entry.expires_at_ms == 0);
            *known = if is_later { *entry } else { *known };
        }
        self.persisted_at_ms = self.persisted_at_ms.max(other.persisted_at_ms);
    }

    /// Replaces all expiry times with the one that the write `dot` sets. That write has also seen
    /// every put without a TTL that is recorded here, so its expiry overrides those too.
    pub(crate) fn replaced_by(
        mut self,
        dot: Dot,
        set_at_ms: u64,
        expires_at_ms: Option<u64>,
    ) -> Self {
        self.entries
            .values_mut()
            .for_each(|entry| entry.expires_at_ms = 0);
        let set_at_ms = set_at_ms.max(self.persisted_at_ms);
        self.join(&Self::from_write(dot, set_at_ms, expires_at_ms));
        self
    }

    /// Returns the latest expiry time that is in effect. If there is none, returns `NEVER_MS` if
    /// the key was set to an integer without a TTL, and `None` otherwise.
    pub(crate) fn latest_ms(&self) -> Option<u64> {
        let unreplaced = self
            .entries
            .values()
            .filter(|entry| entry.expires_at_ms > 0);
        let effective = unreplaced.filter(|entry| entry.set_at_ms >= self.persisted_at_ms);
        let persistent = (self.persisted_at_ms > 0).then_some(NEVER_MS);
        effective
            .map(|entry| entry.expires_at_ms)
            .max()
            .or(persistent)
    }
}

/// The start time of a counter and the expiry times that were set on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CounterLifetime {
    /// The time at which the counter started, in Unix milliseconds. It is 0 (unknown) in counters
    /// written by an earlier release, and in the record that a value or tombstone keeps of a
    /// counter that it replaced.
    pub(crate) started_ms: u64,
    pub(crate) expiries: ExpiryByActor,
}

/// Minimum encoded size of an `ActorExpiry`: the writer id (zone and random nonce), a sequence
/// number, the expiry time and the time at which it was set.
const ACTOR_EXPIRY_BYTES_MIN: usize = 10;

impl CounterLifetime {
    /// Returns whether the counter has a start time or an expiry time recorded.
    pub(crate) fn is_known(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.expiries.entries.values().all(|entry| entry.seq > 0)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.started_ms);
        put_varint(out, self.expiries.persisted_at_ms);
        put_len(out, self.expiries.entries.len());
        for (actor, entry) in &self.expiries.entries {
            put_incarnation(out, *actor);
            put_varint(out, entry.seq);
            put_varint(out, entry.expires_at_ms);
            put_varint(out, entry.set_at_ms);
        }
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let started_ms = reader.varint()?;
        let mut expiries = ExpiryByActor::persisted_at(reader.varint()?);
        for _ in 0..reader.item_count(ACTOR_EXPIRY_BYTES_MIN)? {
            let last = expiries.entries.last_key_value().map(|(last, _)| *last);
            let actor = read_next_actor(reader, last)?;
            let entry = ActorExpiry {
                seq: reader.varint()?,
                expires_at_ms: reader.varint()?,
                set_at_ms: reader.varint()?,
            };
            expiries.entries.insert(actor, entry);
        }
        Ok(Self {
            started_ms,
            expiries,
        })
    }
}
