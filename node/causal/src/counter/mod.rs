//! The counter CRDT: an integer that every zone can increment, with observed-reset semantics.
//!
//! For each key, each writer (*actor*, identified by the incarnation of a shard's Raft group)
//! maintains an *actor total*: the sum of its increments since the total started, and the sequence
//! number of the latest one. That sequence number only grows, so of two states of an actor total
//! the later one wins, and increments by different actors never conflict.
//!
//! Setting or deleting a counter *resets* only the part of each actor total that the write has
//! seen, so a concurrent increment still counts. A value or tombstone that replaces a counter
//! therefore carries a *reset record*, with a *reset point* for each actor. A reset that also
//! cancelled concurrent increments would need half as much state, but would lose acknowledged
//! increments.
//!
//! The totals of actors that no longer write are kept, like their entries in the key's context.
//! Both are removed with the key's tombstone.
//!
//! See Baquero, Almeida and Lerche, "The Problem with Embedded CRDT Counters and a Solution"
//! (2016), for the anomalies that occur if a reset does not record the increments that it has seen.

pub(crate) mod expiry;
pub(crate) mod lifetime;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::codec::{
    CanonicalReader, DecodeError, put_incarnation, put_len, put_varint, serde_by_bytes,
};
use crate::counter::lifetime::CounterLifetime;
use crate::{Content, Dot, Hlc, Incarnation, Sibling};

/// The running total of the increments that one writer has made to a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ActorTotal {
    /// Sequence number of the increment that started this total.
    pub(crate) first_seq: u64,
    /// Sequence number of the latest increment.
    pub(crate) last_seq: u64,
    /// The sum of the increments.
    pub(crate) total: i64,
    /// The amount of the latest increment. If a shard has run on an old copy of its store, its
    /// later writes move to a new writer id, and this is used to divide the total between the two
    /// ids ([`crate::ActorRenaming`]).
    pub(crate) last_delta: i64,
}

/// The increments of one writer that were cancelled when the counter was set or deleted: those that
/// the resetting write had seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ResetPoint {
    /// Sequence number of the first cancelled increment, which is the one that started the writer's
    /// running total.
    pub(crate) first_seq: u64,
    /// Sequence number of the last cancelled increment.
    pub(crate) last_seq: u64,
    /// The sum of the cancelled increments.
    pub(crate) total: i64,
}

/// The value that a counter was last set to. Increments are added to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BaseValue {
    /// The timestamp of the write that set the value.
    pub(crate) written_at: Hlc,
    /// The write that set the value.
    pub(crate) dot: Dot,
    /// The value, or `None` if it has expired, was deleted or is not an integer.
    pub number: Option<i64>,
}

/// The state of a counter CRDT: a base value, each writer's total of increments, and the increments
/// that were cancelled by setting or deleting the counter. A value or tombstone that replaced a
/// counter uses this type to store only the cancelled increments (a *reset record*).
///
/// Invariants:
/// * `first_seq` ≤ `last_seq` in every actor total.
/// * No actor total is completely reset.
/// * No reset point precedes the start of its actor's total.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CounterState {
    pub(crate) base: Option<BaseValue>,
    pub(crate) totals: BTreeMap<Incarnation, ActorTotal>,
    pub(crate) resets: BTreeMap<Incarnation, ResetPoint>,
    /// The counter's start time and expiry times. In a value or tombstone that replaced counters,
    /// it has only the expiry times of those counters.
    pub(crate) lifetime: CounterLifetime,
    /// Set only in the record of a value that was computed from the versions that it replaced.
    pub(crate) is_derived: bool,
}

impl ActorTotal {
    /// Returns this total minus the part that `reset` has cancelled.
    fn net_value(&self, reset: Option<&ResetPoint>) -> i128 {
        let total = i128::from(self.total);
        match reset {
            Some(point) if point.last_seq >= self.last_seq => 0,
            Some(point) if point.last_seq >= self.first_seq => total - i128::from(point.total),
            Some(_) | None => total,
        }
    }
}

/// Parses `text` as an integer in canonical decimal form. Accepts `10` and `-3`, but not `+1`,
/// `007` or ` 4`.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

impl CounterState {
    /// Merges the siblings of a key into one counter state.
    pub fn from_siblings<'a>(siblings: impl IntoIterator<Item = &'a Sibling> + Clone) -> Self {
        let live = siblings.clone().into_iter().filter(|other| other.is_live());
        let latest_expiry_ms = live.filter_map(|other| other.expires_at_ms).max();
        let has_lifetimes = expiry::has_lifetimes(siblings.clone());
        let mut joined = Self::default();
        for sibling in siblings.clone() {
            match &sibling.content {
                Content::CounterExpired(counter) if has_lifetimes => {
                    if expiry::is_extended(sibling, siblings.clone()) {
                        joined.join(counter);
                    } else {
                        joined.join_as_reset(counter);
                    }
                }
                Content::Value(_)
                | Content::Tombstone
                | Content::Counter(_)
                | Content::CounterExpired(_)
                | Content::ValueWithReset(..)
                | Content::TombstoneWithReset(_)
                | Content::Add(_)
                | Content::AddAndExpire(_)
                | Content::SetExpiry
                | Content::Fields(_)
                | Content::Members(_)
                | Content::TtlChange(_)
                | Content::Map(_)
                | Content::Clear(_)
                | Content::Nothing => joined.join_sibling(sibling, latest_expiry_ms),
            }
        }
        joined.normalized()
    }

    fn join_sibling(&mut self, sibling: &Sibling, latest_expiry_ms: Option<u64>) {
        let is_outlasted =
            latest_expiry_ms > sibling.expires_at_ms && sibling.expires_at_ms.is_some();
        let to_base = |number| BaseValue {
            written_at: sibling.written_at,
            dot: sibling.dot,
            number,
        };
        match &sibling.content {
            Content::Value(value) => self.join_base(to_base(parse_integer(value))),
            Content::ValueWithReset(value, record) => {
                self.join_base(to_base(parse_integer(value)));
                self.join_resets(&record.resets);
            }
            Content::Tombstone => self.join_base(to_base(None)),
            Content::TombstoneWithReset(record) => {
                self.join_base(to_base(None));
                self.join_resets(&record.resets);
            }
            Content::Counter(counter) => self.join(counter),
            // Another sibling expires later, so the counter's TTL was extended elsewhere and its
            // increments are not reset.
            Content::CounterExpired(counter) if is_outlasted => self.join_resets(&counter.resets),
            Content::CounterExpired(counter) => self.join_as_reset(counter),
            Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::SetExpiry
            | Content::Fields(_)
            | Content::Members(_)
            | Content::TtlChange(_)
            | Content::Map(_)
            | Content::Clear(_)
            | Content::Nothing => {}
        }
    }

    fn join(&mut self, counter: &Self) {
        let base = counter.base.into_iter();
        base.for_each(|base| self.join_base(base));
        for (actor, entry) in &counter.totals {
            let known = self.totals.entry(*actor).or_insert(*entry);
            *known = if entry.last_seq > known.last_seq {
                *entry
            } else {
                *known
            };
        }
        self.join_resets(&counter.resets);
    }

    fn join_as_reset(&mut self, counter: &Self) {
        let cleared = |base: BaseValue| BaseValue {
            number: None,
            ..base
        };
        if let Some(base) = counter.base.map(cleared) {
            self.join_base(base);
        }
        self.join_resets(&counter.full_resets());
    }

    fn join_base(&mut self, base: BaseValue) {
        self.base = self.base.max(Some(base));
    }

    fn join_resets(&mut self, resets: &BTreeMap<Incarnation, ResetPoint>) {
        for (actor, reset) in resets {
            let known = self.resets.entry(*actor).or_insert(*reset);
            *known = if reset.last_seq > known.last_seq {
                *reset
            } else {
                *known
            };
        }
    }

    /// Returns, for each writer, the reset point that cancels all of its increments known to this
    /// state, including those that were already cancelled.
    fn full_resets(&self) -> BTreeMap<Incarnation, ResetPoint> {
        let mut all = Self {
            resets: self.resets.clone(),
            ..Self::default()
        };
        let totals = self.totals.iter().map(|(actor, entry)| {
            let reset = ResetPoint {
                first_seq: entry.first_seq,
                last_seq: entry.last_seq,
                total: entry.total,
            };
            (*actor, reset)
        });
        all.join_resets(&totals.collect());
        all.resets
    }

    pub(crate) fn normalized(mut self) -> Self {
        let resets = &self.resets;
        let is_active = |actor: &Incarnation, entry: &ActorTotal| {
            let reset = resets.get(actor);
            reset.is_none_or(|reset| reset.last_seq < entry.last_seq)
        };
        self.totals.retain(|actor, entry| is_active(actor, entry));
        let totals = &self.totals;
        let is_relevant = |actor: &Incarnation, reset: &ResetPoint| {
            let entry = totals.get(actor);
            entry.is_none_or(|entry| entry.first_seq <= reset.last_seq)
        };
        self.resets.retain(|actor, reset| is_relevant(actor, reset));
        self
    }

    /// Returns the counter's value, saturated to the range of `i64`.
    pub fn number(&self) -> i64 {
        let base = self.base.and_then(|base| base.number).unwrap_or(0);
        let totals = self.totals.iter();
        let totals = totals.map(|(actor, entry)| entry.net_value(self.resets.get(actor)));
        let sum = i128::from(base).saturating_add(totals.sum());
        i64::try_from(sum).unwrap_or(if sum > 0 { i64::MAX } else { i64::MIN })
    }

    /// Returns the state after the write `dot` adds `by`, or `None` if the result overflows `i64`.
    #[must_use]
    pub fn incremented(mut self, by: i64, dot: Dot) -> Option<Self> {
        self.number().checked_add(by)?;
        let first = ActorTotal {
            first_seq: dot.counter,
            last_seq: dot.counter,
            total: by,
            last_delta: by,
        };
        let extend = |entry: &ActorTotal| {
            Some(ActorTotal {
                last_seq: dot.counter,
                total: entry.total.checked_add(by)?,
                last_delta: by,
                ..*entry
            })
        };
        let entry = match self.totals.get(&dot.incarnation) {
            Some(entry) => extend(entry)?,
            None => first,
        };
        self.totals.insert(dot.incarnation, entry);
        Some(self.normalized())
    }

    /// Returns the record of cancelled increments that a value or tombstone must carry if it
    /// replaces this counter, or `None` if there are no increments or earlier resets to record.
    pub fn to_reset_record(&self) -> Option<Box<Self>> {
        let resets = self.full_resets();
        (!resets.is_empty()).then(|| {
            Box::new(Self {
                resets,
                ..Self::default()
            })
        })
    }

    /// Returns the counter's value as decimal text, as a read returns it.
    pub fn to_text(&self) -> Bytes {
        Bytes::from(self.number().to_string())
    }

    /// Returns whether this state only records cancelled increments, as in a value or tombstone
    /// that replaced a counter. It then has a reset point or the mark of a derived value, and no
    /// base value, writer totals or start time.
    pub(crate) fn is_reset_record(&self) -> bool {
        let is_counter =
            self.base.is_some() || !self.totals.is_empty() || self.lifetime.started_ms > 0;
        !is_counter && (self.is_derived || !self.resets.is_empty())
    }

    fn is_valid(&self) -> bool {
        let totals = self.totals.values();
        totals
            .clone()
            .all(|entry| 0 < entry.first_seq && entry.first_seq <= entry.last_seq)
            && self.resets.values().all(|reset| reset.first_seq > 0)
            && self.lifetime.is_valid()
            && (!self.is_derived || self.is_reset_record())
            && *self == self.clone().normalized()
    }

    /// Returns the approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        if self.is_derived && self.resets.is_empty() {
            return 0;
        }
        32 + 32 * (self.totals.len() + self.resets.len() + self.lifetime.expiries.entries.len())
    }

    /// Appends the canonical encoding.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let flag = bit(self.lifetime.is_known(), HAS_LIFETIME) | bit(self.is_derived, DERIVED);
        match self.base {
            None => out.push(flag | NO_BASE),
            Some(base) => {
                let is_cleared = base.number.is_none();
                out.push(flag | if is_cleared { BASE_CLEARED } else { BASE });
                out.extend_from_slice(&base.written_at.0.to_be_bytes());
                put_incarnation(out, base.dot.incarnation);
                put_varint(out, base.dot.counter);
                base.number
                    .into_iter()
                    .for_each(|number| put_signed(out, number));
            }
        }
        put_len(out, self.totals.len());
        for (actor, entry) in &self.totals {
            put_incarnation(out, *actor);
            put_varint(out, entry.first_seq);
            put_varint(out, entry.last_seq - entry.first_seq);
            put_signed(out, entry.total);
            put_signed(out, entry.last_delta);
        }
        put_len(out, self.resets.len());
        for (actor, reset) in &self.resets {
            put_incarnation(out, *actor);
            put_varint(out, reset.first_seq);
            put_varint(out, reset.last_seq - reset.first_seq);
            put_signed(out, reset.total);
        }
        if self.lifetime.is_known() {
            self.lifetime.encode(out);
        }
    }

    /// Decodes the output of [`CounterState::encode`], and rejects any other input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        let state = Self::read(&mut reader)?;
        reader.finish()?;
        Ok(state)
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let kind = reader.byte()?;
        let mut state = Self {
            base: read_base(kind & !(HAS_LIFETIME | DERIVED), reader)?,
            is_derived: kind & DERIVED != 0,
            ..Self::default()
        };
        for _ in 0..reader.item_count(ACTOR_TOTAL_BYTES_MIN)? {
            let actor =
                read_next_actor(reader, state.totals.last_key_value().map(|(last, _)| *last))?;
            let (first_seq, last_seq) = read_seq_range(reader)?;
            let entry = ActorTotal {
                first_seq,
                last_seq,
                total: read_signed(reader)?,
                last_delta: read_signed(reader)?,
            };
            state.totals.insert(actor, entry);
        }
        for _ in 0..reader.item_count(RESET_POINT_BYTES_MIN)? {
            let actor =
                read_next_actor(reader, state.resets.last_key_value().map(|(last, _)| *last))?;
            let (first_seq, last_seq) = read_seq_range(reader)?;
            let reset = ResetPoint {
                first_seq,
                last_seq,
                total: read_signed(reader)?,
            };
            state.resets.insert(actor, reset);
        }
        if kind & HAS_LIFETIME != 0 {
            state.lifetime = CounterLifetime::read(reader)?;
        }
        if state.is_valid() && state.lifetime.is_known() == (kind & HAS_LIFETIME != 0) {
            Ok(state)
        } else {
            Err(DecodeError::Malformed("inconsistent counter state"))
        }
    }
}

const NO_BASE: u8 = 0;
const BASE_CLEARED: u8 = 1;
const BASE: u8 = 2;
/// Flag in the first byte of an encoded counter, which also indicates whether there is a base
/// value. If it is set, the counter's start and expiry times are encoded at the end.
const HAS_LIFETIME: u8 = 1 << 2;

/// Flag in that byte for the record of a derived value. Requires feature level 14.
const DERIVED: u8 = 1 << 3;

/// Minimum encoded size of an `ActorTotal`: the writer id (zone and random nonce), two sequence
/// numbers and two amounts.
const ACTOR_TOTAL_BYTES_MIN: usize = 11;

/// Minimum encoded size of a `ResetPoint`: the writer id, two sequence numbers and one amount.
const RESET_POINT_BYTES_MIN: usize = 10;

pub(crate) fn read_next_actor(
    reader: &mut CanonicalReader<'_>,
    last: Option<Incarnation>,
) -> Result<Incarnation, DecodeError> {
    let next = reader.incarnation()?;
    if last >= Some(next) {
        return Err(DecodeError::Malformed("incarnations out of order"));
    }
    Ok(next)
}

/// Reads the first and the last sequence number of a range.
fn read_seq_range(reader: &mut CanonicalReader<'_>) -> Result<(u64, u64), DecodeError> {
    let first_seq = reader.varint()?;
    let last_seq = first_seq.checked_add(reader.varint()?);
    Ok((
        first_seq,
        last_seq.ok_or(DecodeError::Malformed("counter exceeds 64 bits"))?,
    ))
}

fn read_base(kind: u8, reader: &mut CanonicalReader<'_>) -> Result<Option<BaseValue>, DecodeError> {
    if kind == NO_BASE {
        return Ok(None);
    }
    if kind != BASE && kind != BASE_CLEARED {
        return Err(DecodeError::Malformed("unknown kind of base"));
    }
    let at = Hlc(u64::from_be_bytes(reader.array()?));
    let (incarnation, counter) = (reader.incarnation()?, reader.varint()?);
    if counter == 0 {
        return Err(DecodeError::Malformed("base has counter 0"));
    }
    Ok(Some(BaseValue {
        written_at: at,
        dot: Dot::new(incarnation, counter),
        number: (kind == BASE).then(|| read_signed(reader)).transpose()?,
    }))
}

/// Appends `number` in zigzag encoding (0, -1, 1, -2, …), which keeps small numbers of either sign
/// short.
fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_varint(out, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

fn read_signed(reader: &mut CanonicalReader<'_>) -> Result<i64, DecodeError> {
    let zigzag = reader.varint()?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

serde_by_bytes!(CounterState);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ZoneId;

    fn dot(zone: u16, counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(zone), 1), counter)
    }

    #[test]
    fn only_canonical_decimal_text_parses_as_an_integer() {
        for (text, number) in [("0", 0), ("-3", -3), ("9223372036854775807", i64::MAX)] {
            assert_eq!(parse_integer(text.as_bytes()), Some(number));
        }
        for text in [
            "",
            "+1",
            "007",
            " 4",
            "-0",
            "1.5",
            "9223372036854775808",
            "x",
        ] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn counter_round_trips_and_truncated_input_is_rejected() {
        let mut counter = CounterState::default().incremented(5, dot(1, 3)).unwrap();
        counter.join_base(BaseValue {
            written_at: Hlc(7),
            dot: dot(2, 9),
            number: Some(-1),
        });
        counter.join_resets(&BTreeMap::from([(
            dot(3, 1).incarnation,
            ResetPoint {
                first_seq: 1,
                last_seq: 4,
                total: i64::MIN,
            },
        )]));
        let mut bytes = Vec::new();
        counter.encode(&mut bytes);
        assert_eq!(CounterState::decode(&bytes), Ok(counter));
        for end in 0..bytes.len() {
            assert!(CounterState::decode(&bytes[..end]).is_err());
        }
    }

    #[test]
    fn overflowing_increment_is_rejected() {
        let max = CounterState::default()
            .incremented(i64::MAX, dot(1, 1))
            .unwrap();
        assert_eq!(max.clone().incremented(1, dot(2, 1)), None);
        assert_eq!(max.clone().incremented(1, dot(1, 2)), None);
        assert_eq!(
            max.incremented(-1, dot(2, 1)).unwrap().number(),
            i64::MAX - 1
        );
    }
}
