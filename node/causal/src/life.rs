//! The lifetime of a counter: its start time, and the expiry times that actors have set.
//!
//! Invariant: the lifetime state grows monotonically. It keeps the most recent expiry that each
//! actor has set. An expiry that was replaced by a write which had seen it stays replaced. An
//! integer that was put without a TTL is persistent unless an expiry was set later.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Reader, put_incarnation, put_len, put_varint};
use crate::count::next_of;
use crate::version::NEVER_MS;
use crate::{Dot, Incarnation};

/// The most recent expiry that one actor has set on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Given {
    /// Sequence number of the write that set the expiry.
    pub(crate) by: u64,
    /// The expiry time in Unix milliseconds, or 0 if another write has replaced it.
    pub(crate) ends_ms: u64,
    /// The time at which the expiry was set. It is 0 if the expiry came with an increment that
    /// found no existing value; such an expiry does not apply to a persistent integer.
    pub(crate) at_ms: u64,
}

/// The expiry times of a key, by the actor that set them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ends {
    pub(crate) given: BTreeMap<Incarnation, Given>,
    /// The last time that a persistent integer was put, or 0 if none was.
    pub(crate) stays_since_ms: u64,
}

impl Ends {
    pub(crate) fn given_by(dot: Dot, at_ms: u64, ends_ms: Option<u64>) -> Self {
        let given = ends_ms.map(|ends_ms| Given {
            by: dot.counter,
            ends_ms,
            at_ms,
        });
        let given = given.map(|given| (dot.incarnation, given));
        Self {
            given: given.into_iter().collect(),
            stays_since_ms: 0,
        }
    }

    /// Creates the state for an integer that was put without a TTL at `at_ms`.
    pub(crate) fn stays_since(at_ms: u64) -> Self {
        Self {
            given: BTreeMap::new(),
            stays_since_ms: at_ms,
        }
    }

    /// Merges `other` into this state. The operation is commutative, associative and idempotent.
    pub(crate) fn join(&mut self, other: &Self) {
        for (group, given) in &other.given {
            let known = self.given.entry(*group).or_insert(*given);
            let is_later = given.by > known.by || (given.by == known.by && given.ends_ms == 0);
            *known = if is_later { *given } else { *known };
        }
        self.stays_since_ms = self.stays_since_ms.max(other.stays_since_ms);
    }

    /// Replaces all expiry times with the one that the write `dot` sets. That write has seen every
    /// persistent put recorded here, so it overrides them too.
    pub(crate) fn replaced_by(mut self, dot: Dot, at_ms: u64, ends_ms: Option<u64>) -> Self {
        self.given.values_mut().for_each(|given| given.ends_ms = 0);
        let at_ms = at_ms.max(self.stays_since_ms);
        self.join(&Self::given_by(dot, at_ms, ends_ms));
        self
    }

    /// Returns the latest expiry time that is in effect. If there is none, returns `NEVER_MS` for a
    /// persistent integer and `None` otherwise.
    pub(crate) fn last_ms(&self) -> Option<u64> {
        let standing = self.given.values().filter(|given| given.ends_ms > 0);
        let holding = standing.filter(|given| given.at_ms >= self.stays_since_ms);
        let stays = (self.stays_since_ms > 0).then_some(NEVER_MS);
        holding.map(|given| given.ends_ms).max().or(stays)
    }
}

/// The start time of a counter and the expiry times that were set on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Life {
    /// The start time in Unix milliseconds. It is 0 (unknown) in counters written by an earlier
    /// release, and in reset records.
    pub(crate) began_ms: u64,
    pub(crate) ends: Ends,
}

/// Minimum encoded size of an `ActorExpiry`: zone, nonce, sequence number, expiry time and the time
/// at which it was set.
const GIVEN_BYTES_MIN: usize = 10;

impl Life {
    /// Returns whether any lifetime information is recorded.
    pub(crate) fn is_known(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.ends.given.values().all(|given| given.by > 0)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.began_ms);
        put_varint(out, self.ends.stays_since_ms);
        put_len(out, self.ends.given.len());
        for (group, given) in &self.ends.given {
            put_incarnation(out, *group);
            put_varint(out, given.by);
            put_varint(out, given.ends_ms);
            put_varint(out, given.at_ms);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let began_ms = reader.varint()?;
        let mut ends = Ends::stays_since(reader.varint()?);
        for _ in 0..reader.count(GIVEN_BYTES_MIN)? {
            let last = ends.given.last_key_value().map(|(last, _)| *last);
            let group = next_of(reader, last)?;
            let given = Given {
                by: reader.varint()?,
                ends_ms: reader.varint()?,
                at_ms: reader.varint()?,
            };
            ends.given.insert(group, given);
        }
        Ok(Self { began_ms, ends })
    }
}
