//! The scores of a sorted set, and how concurrent increments of a score are summed.
//!
//! A version stores the score that its zone has computed, so a score without concurrent writes is exactly
//! the result of its operations. It also stores each writer's running total since the score was last
//! assigned. The newest version wins, and gains the increments of the other versions that it has not seen.

use std::collections::BTreeMap;

use az::SaturatingAs;
use bytes::{Buf as _, BufMut as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::ids::Dot;

const FORMAT: u8 = 1;
const SIGN: u64 = 1 << 63;

/// The number of writers whose totals a score keeps. It exceeds the number of zones.
const WRITERS_MAX: usize = 32;

/// A floating-point number other than NaN, in which -0 equals 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Score(u64);

impl Score {
    /// The score 0.
    pub const ZERO: Self = Self(SIGN);

    /// Converts a number. Returns `None` for NaN.
    pub fn new(number: f64) -> Option<Self> {
        let bits = (number + 0.0).to_bits();
        (!number.is_nan()).then_some(Self(if bits & SIGN == 0 { bits | SIGN } else { !bits }))
    }

    /// Returns the number.
    pub const fn get(self) -> f64 {
        f64::from_bits(if self.0 & SIGN == 0 {
            !self.0
        } else {
            self.0 & !SIGN
        })
    }

    /// Returns bytes that sort like the number.
    pub const fn to_sortable(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }

    /// Returns bytes that sort after this score with any suffix, and before every greater score.
    pub const fn sortable_end(self) -> [u8; 8] {
        self.0.saturating_add(1).to_be_bytes()
    }
}

/// The sum of one writer's increments, and the sequence number of the latest.
#[derive(Clone, Copy, Debug, PartialEq)]
struct WriterTotal {
    writer: u64,
    sequence: u64,
    total: f64,
}

/// One version of a score.
#[derive(Clone, Debug, PartialEq)]
pub struct ScoreState {
    score: Score,
    /// The id of the write that assigned the score, or 0 if an increment created the member.
    origin: u64,
    /// The most recent writer comes last.
    totals: Vec<WriterTotal>,
}

impl ScoreState {
    /// Returns the state after the write with the id `origin` has assigned `score`.
    pub const fn assigned(score: Score, origin: u64) -> Self {
        Self {
            score,
            origin,
            totals: Vec::new(),
        }
    }

    /// Returns the score.
    pub const fn score(&self) -> Score {
        self.score
    }

    /// Returns the state after the write `dot` has added `amount`, or `None` if the sum is NaN.
    pub fn incremented(mut self, amount: Score, dot: Dot) -> Option<Self> {
        self.score = Score::new(self.score.get() + amount.get())?;
        let writer = dot.incarnation.raw();
        let total = self.take_total(writer).map_or(0.0, |before| before.total) + amount.get();
        self.totals.push(WriterTotal {
            writer,
            sequence: dot.counter,
            total,
        });
        self.totals
            .drain(..self.totals.len().saturating_sub(WRITERS_MAX));
        Some(self)
    }

    /// Adds the increments of older concurrent versions that build on the same assignment. They are added in
    /// the order of their writers, because a floating-point sum depends on its order.
    pub(super) fn merge(&mut self, others: &[Self]) {
        let mut latest: BTreeMap<u64, WriterTotal> = BTreeMap::new();
        let related = others.iter().filter(|other| other.origin == self.origin);
        for entry in related.flat_map(|other| &other.totals) {
            let known = latest.entry(entry.writer).or_insert(*entry);
            if entry.sequence > known.sequence {
                *known = *entry;
            }
        }
        for entry in latest.into_values() {
            if self
                .totals
                .iter()
                .any(|own| own.writer == entry.writer && own.sequence >= entry.sequence)
            {
                continue;
            }
            let unseen = entry.total - self.take_total(entry.writer).map_or(0.0, |own| own.total);
            self.score = Score::new(self.score.get() + unseen).unwrap_or(self.score);
            self.totals.push(entry);
        }
    }

    /// Returns whether merging two concurrent versions discards a score or an increment.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let are_assigned = self.totals.is_empty() && other.totals.is_empty();
        self.origin != other.origin && !(are_assigned && self.score == other.score)
    }

    fn take_total(&mut self, writer: u64) -> Option<WriterTotal> {
        let at = self
            .totals
            .iter()
            .position(|entry| entry.writer == writer)?;
        Some(self.totals.remove(at))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let count = self.totals.len().saturating_as::<u8>();
        let mut out = vec![FORMAT, count];
        out.put_u64(self.score.0);
        out.put_u64(self.origin);
        for entry in self.totals.iter().take(count.into()) {
            out.put_u64(entry.writer);
            out.put_u64(entry.sequence);
            // The bits of a NaN differ between processors, and replicas must store equal bytes.
            out.put_f64(if entry.total.is_nan() {
                0.0
            } else {
                entry.total
            });
        }
        out
    }

    /// Removes a state from the start of `value`. Returns `None` if it is malformed.
    pub(crate) fn read(value: &mut Bytes) -> Option<Self> {
        value.try_get_u8().ok().filter(|format| *format == FORMAT)?;
        let count = value.try_get_u8().ok()?;
        let mut next = || value.try_get_u64().ok();
        let (score, origin) = (Score::new(Score(next()?).get())?, next()?);
        let totals = (0..count).map(|_| {
            Some(WriterTotal {
                writer: next()?,
                sequence: next()?,
                total: f64::from_bits(next()?),
            })
        });
        Some(Self {
            score,
            origin,
            totals: totals.collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;

    fn score(number: f64) -> Score {
        Score::new(number).unwrap()
    }

    fn add(state: &ScoreState, amount: f64, (writer, counter): (u64, u64)) -> ScoreState {
        state
            .clone()
            .incremented(
                score(amount),
                Dot::new(Incarnation::from_raw(writer), counter),
            )
            .unwrap()
    }

    #[test]
    fn scores_sort_like_their_numbers() {
        let numbers = [
            f64::NEG_INFINITY,
            -2.5,
            -1e-300,
            0.0,
            1e-300,
            2.5,
            f64::INFINITY,
        ];
        assert!(
            numbers
                .map(|number| score(number).to_sortable())
                .is_sorted_by(|a, b| a < b)
        );
        assert_eq!(
            numbers.map(|number| score(number).get().to_bits()),
            numbers.map(f64::to_bits)
        );
        assert_eq!(score(-0.0), Score::ZERO);
    }

    #[test]
    fn nan_is_not_a_score() {
        assert_eq!(Score::new(f64::NAN), None);
        let infinite = ScoreState::assigned(score(f64::INFINITY), 1);
        assert_eq!(
            infinite.incremented(
                score(f64::NEG_INFINITY),
                Dot::new(Incarnation::from_raw(1), 1)
            ),
            None
        );
    }

    #[test]
    fn concurrent_increments_count_once_whichever_version_is_newest() {
        let shared = add(&ScoreState::assigned(score(10.0), 7), 1.0, (1, 1));
        let mut versions = [
            add(&shared, 2.0, (1, 2)),
            add(&shared, 4.0, (2, 1)),
            add(&shared, 8.0, (3, 1)),
        ];
        for _ in 0..versions.len() {
            versions.rotate_left(1);
            let mut newest = versions[0].clone();
            newest.merge(&versions[1..]);
            assert_eq!(newest.score(), score(25.0));
        }
    }

    #[test]
    fn a_newer_assignment_replaces_concurrent_increments() {
        let mut newest = ScoreState::assigned(score(5.0), 8);
        newest.merge(&[add(&ScoreState::assigned(score(10.0), 7), 1.0, (1, 1))]);
        assert_eq!(newest.score(), score(5.0));
    }
}
