//! The counter CRDT: an integer that every zone can increment, with observed-reset semantics.
//!
//! For each key, each actor (a group's incarnation) maintains an *actor total*: the sum of its
//! increments since the total started, and the sequence number of the latest one. That sequence
//! number only grows, so of two states of an actor total the later one wins, and increments by
//! different actors never conflict.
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

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::codec::{DecodeError, Reader, put_incarnation, put_len, put_varint, serde_by_bytes};
use crate::ends;
use crate::life::Life;
use crate::{Content, Dot, Hlc, Incarnation, Sibling};

/// The running total of one actor's increments to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Line {
    /// Sequence number of the increment that started this total.
    pub(crate) since: u64,
    /// Sequence number of the latest increment.
    pub(crate) upto: u64,
    /// The sum of the increments.
    pub(crate) total: i64,
    /// The amount of the latest increment. When a group continues from an old copy of its store,
    /// this is used to split the total at the point where the copy ended ([`crate::Renaming`]).
    pub(crate) last: i64,
}

/// The prefix of an actor total that a reset has cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct End {
    /// The `first_seq` of the actor total that was reset.
    pub(crate) since: u64,
    /// Sequence number of the last cancelled increment.
    pub(crate) upto: u64,
    /// The sum of the cancelled increments.
    pub(crate) total: i64,
}

/// The value that a counter was last set to. Increments are added to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Base {
    /// The timestamp of the write that set the value.
    pub(crate) at: Hlc,
    /// The write that set the value.
    pub(crate) dot: Dot,
    /// The value, or `None` if it has expired, was deleted or is not an integer.
    pub number: Option<i64>,
}

/// The state of a counter, or the reset record of a write that replaced counters.
///
/// Invariants:
/// * `first_seq` ≤ `last_seq` in every actor total.
/// * No actor total is completely reset.
/// * No reset point precedes the start of its actor's total.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tally {
    pub(crate) base: Option<Base>,
    pub(crate) lines: BTreeMap<Incarnation, Line>,
    pub(crate) ended: BTreeMap<Incarnation, End>,
    /// The counter's start time and expiry times. A reset record has only the expiry times of the
    /// counters that it replaced.
    pub(crate) life: Life,
}

impl Line {
    /// Returns this total minus the part that `reset` has cancelled.
    fn worth(&self, ended: Option<&End>) -> i128 {
        let total = i128::from(self.total);
        match ended {
            Some(end) if end.upto >= self.upto => 0,
            Some(end) if end.upto >= self.since => total - i128::from(end.total),
            Some(_) | None => total,
        }
    }
}

/// Parses `text` as an integer in canonical decimal form. Accepts `10` and `-3`, but not `+1`,
/// `007` or ` 4`.
pub fn number_of(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

impl Tally {
    /// Merges the siblings of a key into one counter state.
    pub fn of<'a>(siblings: impl IntoIterator<Item = &'a Sibling> + Clone) -> Self {
        let live = siblings.clone().into_iter().filter(|one| one.is_live());
        let lasts = live.filter_map(|one| one.expires_at_ms).max();
        let are_known = ends::are_known(siblings.clone());
        let mut joined = Self::default();
        for sibling in siblings.clone() {
            match &sibling.content {
                Content::CountEnded(count) if are_known => {
                    if ends::lives_on(sibling, siblings.clone()) {
                        joined.join(count);
                    } else {
                        joined.end_whole(count);
                    }
                }
                Content::Value(_)
                | Content::Tombstone
                | Content::Count(_)
                | Content::CountEnded(_)
                | Content::ValueOver(..)
                | Content::TombstoneOver(_)
                | Content::Add(_)
                | Content::AddAndExpire(_)
                | Content::Same
                | Content::Fields(_)
                | Content::Map(_)
                | Content::Nothing => joined.take(sibling, lasts),
            }
        }
        joined.settled()
    }

    fn take(&mut self, sibling: &Sibling, lasts: Option<u64>) {
        let is_outlasted = lasts > sibling.expires_at_ms && sibling.expires_at_ms.is_some();
        let set = |number| Base {
            at: sibling.written_at,
            dot: sibling.dot,
            number,
        };
        match &sibling.content {
            Content::Value(value) => self.begin_from(set(number_of(value))),
            Content::ValueOver(value, seen) => {
                self.begin_from(set(number_of(value)));
                self.end(&seen.ended);
            }
            Content::Tombstone => self.begin_from(set(None)),
            Content::TombstoneOver(seen) => {
                self.begin_from(set(None));
                self.end(&seen.ended);
            }
            Content::Count(count) => self.join(count),
            // Another sibling expires later, so the counter's TTL was extended elsewhere and its
            // increments are not reset.
            Content::CountEnded(count) if is_outlasted => self.end(&count.ended),
            Content::CountEnded(count) => self.end_whole(count),
            Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::Same
            | Content::Fields(_)
            | Content::Map(_)
            | Content::Nothing => {}
        }
    }

    fn join(&mut self, count: &Self) {
        let base = count.base.into_iter();
        base.for_each(|base| self.begin_from(base));
        for (group, line) in &count.lines {
            let known = self.lines.entry(*group).or_insert(*line);
            *known = if line.upto > known.upto {
                *line
            } else {
                *known
            };
        }
        self.end(&count.ended);
    }

    fn end_whole(&mut self, count: &Self) {
        let over = |base: Base| Base {
            number: None,
            ..base
        };
        if let Some(base) = count.base.map(over) {
            self.begin_from(base);
        }
        self.end(&count.all_ended());
    }

    fn begin_from(&mut self, base: Base) {
        self.base = self.base.max(Some(base));
    }

    fn end(&mut self, ended: &BTreeMap<Incarnation, End>) {
        for (group, end) in ended {
            let known = self.ended.entry(*group).or_insert(*end);
            *known = if end.upto > known.upto { *end } else { *known };
        }
    }

    /// Returns the reset points that cancel every actor total, joined with the existing reset
    /// points.
    fn all_ended(&self) -> BTreeMap<Incarnation, End> {
        let mut all = Self {
            ended: self.ended.clone(),
            ..Self::default()
        };
        let lines = self.lines.iter().map(|(group, line)| {
            let end = End {
                since: line.since,
                upto: line.upto,
                total: line.total,
            };
            (*group, end)
        });
        all.end(&lines.collect());
        all.ended
    }

    pub(crate) fn settled(mut self) -> Self {
        let ended = &self.ended;
        let stands = |group: &Incarnation, line: &Line| {
            let end = ended.get(group);
            end.is_none_or(|end| end.upto < line.upto)
        };
        self.lines.retain(|group, line| stands(group, line));
        let lines = &self.lines;
        let matters = |group: &Incarnation, end: &End| {
            let line = lines.get(group);
            line.is_none_or(|line| line.since <= end.upto)
        };
        self.ended.retain(|group, end| matters(group, end));
        self
    }

    /// Returns the counter's value, saturated to the range of `i64`.
    pub fn number(&self) -> i64 {
        let base = self.base.and_then(|base| base.number).unwrap_or(0);
        let lines = self.lines.iter();
        let lines = lines.map(|(group, line)| line.worth(self.ended.get(group)));
        let sum = i128::from(base).saturating_add(lines.sum());
        i64::try_from(sum).unwrap_or(if sum > 0 { i64::MAX } else { i64::MIN })
    }

    /// Returns the state after the write `dot` adds `by`, or `None` if the result overflows `i64`.
    #[must_use]
    pub fn plus(mut self, by: i64, dot: Dot) -> Option<Self> {
        self.number().checked_add(by)?;
        let begun = Line {
            since: dot.counter,
            upto: dot.counter,
            total: by,
            last: by,
        };
        let grown = |line: &Line| {
            Some(Line {
                upto: dot.counter,
                total: line.total.checked_add(by)?,
                last: by,
                ..*line
            })
        };
        let line = match self.lines.get(&dot.incarnation) {
            Some(line) => grown(line)?,
            None => begun,
        };
        self.lines.insert(dot.incarnation, line);
        Some(self.settled())
    }

    /// Returns the reset record for a write that replaces this state, or `None` if there are no
    /// increments or resets to record.
    pub fn seen(&self) -> Option<Box<Self>> {
        let ended = self.all_ended();
        (!ended.is_empty()).then(|| {
            Box::new(Self {
                ended,
                ..Self::default()
            })
        })
    }

    /// Returns the counter's value as decimal text, as a read returns it.
    pub fn text(&self) -> Bytes {
        Bytes::from(self.number().to_string())
    }

    /// Returns whether this state is a reset record: it has at least one reset point, and no base,
    /// actor totals or start time.
    pub(crate) fn is_memory(&self) -> bool {
        let counts = self.base.is_some() || !self.lines.is_empty() || self.life.began_ms > 0;
        !counts && !self.ended.is_empty()
    }

    fn is_valid(&self) -> bool {
        let lines = self.lines.values();
        lines
            .clone()
            .all(|line| 0 < line.since && line.since <= line.upto)
            && self.ended.values().all(|end| end.since > 0)
            && self.life.is_valid()
            && *self == self.clone().settled()
    }

    /// Returns the approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        32 + 32 * (self.lines.len() + self.ended.len() + self.life.ends.given.len())
    }

    /// Appends the canonical encoding.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let life = if self.life.is_known() { LIFE } else { 0 };
        match self.base {
            None => out.push(life | NO_BASE),
            Some(base) => {
                let is_over = base.number.is_none();
                out.push(life | if is_over { BASE_OVER } else { BASE });
                out.extend_from_slice(&base.at.0.to_be_bytes());
                put_incarnation(out, base.dot.incarnation);
                put_varint(out, base.dot.counter);
                base.number
                    .into_iter()
                    .for_each(|number| put_signed(out, number));
            }
        }
        put_len(out, self.lines.len());
        for (group, line) in &self.lines {
            put_incarnation(out, *group);
            put_varint(out, line.since);
            put_varint(out, line.upto - line.since);
            put_signed(out, line.total);
            put_signed(out, line.last);
        }
        put_len(out, self.ended.len());
        for (group, end) in &self.ended {
            put_incarnation(out, *group);
            put_varint(out, end.since);
            put_varint(out, end.upto - end.since);
            put_signed(out, end.total);
        }
        if self.life.is_known() {
            self.life.encode(out);
        }
    }

    /// Decodes the output of [`CounterState::encode`], and rejects any other input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let tally = Self::read(&mut reader)?;
        reader.finish()?;
        Ok(tally)
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let kind = reader.byte()?;
        let mut tally = Self {
            base: read_base(kind & !LIFE, reader)?,
            ..Self::default()
        };
        for _ in 0..reader.count(LINE_BYTES_MIN)? {
            let group = next_of(reader, tally.lines.last_key_value().map(|(last, _)| *last))?;
            let (since, upto) = read_stretch(reader)?;
            let line = Line {
                since,
                upto,
                total: read_signed(reader)?,
                last: read_signed(reader)?,
            };
            tally.lines.insert(group, line);
        }
        for _ in 0..reader.count(END_BYTES_MIN)? {
            let group = next_of(reader, tally.ended.last_key_value().map(|(last, _)| *last))?;
            let (since, upto) = read_stretch(reader)?;
            let end = End {
                since,
                upto,
                total: read_signed(reader)?,
            };
            tally.ended.insert(group, end);
        }
        if kind & LIFE != 0 {
            tally.life = Life::read(reader)?;
        }
        if tally.is_valid() && tally.life.is_known() == (kind & LIFE != 0) {
            Ok(tally)
        } else {
            Err(DecodeError::Malformed("inconsistent counter state"))
        }
    }
}

const NO_BASE: u8 = 0;
const BASE_OVER: u8 = 1;
const BASE: u8 = 2;
/// Flag that is combined with the base's kind. If it is set, the lifetime is encoded after the
/// reset points.
const LIFE: u8 = 1 << 2;

/// Minimum encoded size of an actor total: zone, nonce, two sequence numbers and two amounts.
const LINE_BYTES_MIN: usize = 11;

/// Minimum encoded size of a reset point: zone, nonce, two sequence numbers and one amount.
const END_BYTES_MIN: usize = 10;

pub(crate) fn next_of(
    reader: &mut Reader<'_>,
    last: Option<Incarnation>,
) -> Result<Incarnation, DecodeError> {
    let next = reader.incarnation()?;
    if last >= Some(next) {
        return Err(DecodeError::Malformed("incarnations out of order"));
    }
    Ok(next)
}

/// Reads the first and the last sequence number of a range.
fn read_stretch(reader: &mut Reader<'_>) -> Result<(u64, u64), DecodeError> {
    let since = reader.varint()?;
    let upto = since.checked_add(reader.varint()?);
    Ok((
        since,
        upto.ok_or(DecodeError::Malformed("counter exceeds 64 bits"))?,
    ))
}

fn read_base(kind: u8, reader: &mut Reader<'_>) -> Result<Option<Base>, DecodeError> {
    if kind == NO_BASE {
        return Ok(None);
    }
    if kind != BASE && kind != BASE_OVER {
        return Err(DecodeError::Malformed("unknown kind of base"));
    }
    let at = Hlc(u64::from_be_bytes(reader.array()?));
    let (incarnation, counter) = (reader.incarnation()?, reader.varint()?);
    if counter == 0 {
        return Err(DecodeError::Malformed("base has counter 0"));
    }
    Ok(Some(Base {
        at,
        dot: Dot::new(incarnation, counter),
        number: (kind == BASE).then(|| read_signed(reader)).transpose()?,
    }))
}

/// Appends `number` in zigzag encoding (0, -1, 1, -2, …), which keeps small numbers of either sign
/// short.
fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_varint(out, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

fn read_signed(reader: &mut Reader<'_>) -> Result<i64, DecodeError> {
    let folded = reader.varint()?;
    Ok((folded >> 1).cast_signed() ^ -(folded & 1).cast_signed())
}

serde_by_bytes!(Tally);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ZoneId;

    fn dot(zone: u16, counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(zone), 1), counter)
    }

    #[test]
    fn only_numbers_as_they_are_written_are_numbers() {
        for (text, number) in [("0", 0), ("-3", -3), ("9223372036854775807", i64::MAX)] {
            assert_eq!(number_of(text.as_bytes()), Some(number));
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
            assert_eq!(number_of(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn a_count_reads_back_and_a_cut_one_is_refused() {
        let mut count = Tally::default().plus(5, dot(1, 3)).unwrap();
        count.begin_from(Base {
            at: Hlc(7),
            dot: dot(2, 9),
            number: Some(-1),
        });
        count.end(&BTreeMap::from([(
            dot(3, 1).incarnation,
            End {
                since: 1,
                upto: 4,
                total: i64::MIN,
            },
        )]));
        let mut bytes = Vec::new();
        count.encode(&mut bytes);
        assert_eq!(Tally::decode(&bytes), Ok(count));
        for end in 0..bytes.len() {
            assert!(Tally::decode(&bytes[..end]).is_err());
        }
    }

    #[test]
    fn what_64_bits_do_not_hold_is_refused() {
        let most = Tally::default().plus(i64::MAX, dot(1, 1)).unwrap();
        assert_eq!(most.clone().plus(1, dot(2, 1)), None);
        assert_eq!(most.clone().plus(1, dot(1, 2)), None);
        assert_eq!(most.plus(-1, dot(2, 1)).unwrap().number(), i64::MAX - 1);
    }
}
