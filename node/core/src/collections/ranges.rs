//! Operations on consecutive members of any type of collection.

use std::ops::{Bound, Range};

use meridian_causal::{ListEnd, MemberRange, MemberResult, RangeBounds, Score};

use super::{Draft, MemberSource, counted, returned};
use crate::error::Error;

impl<S: MemberSource> Draft<S> {
    pub(super) fn count_range(&mut self, range: &MemberRange) -> Result<MemberResult, Error> {
        self.resolve(range)
            .map(|ranks| counted(ranks.end - ranks.start))
    }

    pub(super) fn read_range(&mut self, range: &MemberRange) -> Result<MemberResult, Error> {
        let ranks = self.resolve(range)?;
        let mut members = self.ordered_members(ranks)?;
        if range.is_reversed {
            members.reverse();
        }
        Ok(returned(&members))
    }

    pub(super) fn remove_range(&mut self, range: &MemberRange) -> Result<MemberResult, Error> {
        let ranks = self.resolve(range)?;
        self.remove_ranks(ranks).map(counted)
    }

    pub(super) fn remove_ranks(&mut self, ranks: Range<u64>) -> Result<u64, Error> {
        let count = ranks.end - ranks.start;
        self.check_changed(count)?;
        self.select(ranks)?
            .into_iter()
            .try_for_each(|key| self.remove(key))?;
        Ok(count)
    }

    pub(super) fn pop(&mut self, end: ListEnd, count: u64) -> Result<MemberResult, Error> {
        let count = count.min(self.size());
        self.check_changed(count)?;
        let mut members = self.ordered_members(self.ranks_from(end, 0..count))?;
        if end == ListEnd::Back {
            members.reverse();
        }
        members
            .iter()
            .try_for_each(|member| self.remove(member.sort_key()))?;
        Ok(returned(&members))
    }

    /// Converts ranks that count from `end` to ranks that count from the front.
    pub(super) const fn ranks_from(&self, end: ListEnd, ranks: Range<u64>) -> Range<u64> {
        match end {
            ListEnd::Front => ranks,
            ListEnd::Back => self.size() - ranks.end..self.size() - ranks.start,
        }
    }

    /// Returns the existing ranks from `start` through `stop`, where a negative rank counts from the end.
    pub(super) fn clamp_ranks(&self, start: i64, stop: i64) -> Range<u64> {
        let size = i128::from(self.size());
        let absolute = |rank: i64| i128::from(rank) + if rank < 0 { size } else { 0 };
        let [start, end] = [absolute(start), absolute(stop) + 1]
            .map(|rank| u64::try_from(rank.clamp(0, size)).unwrap_or(0));
        start..end.max(start)
    }

    /// Returns the ranks of the members in `range`, counted from the front.
    fn resolve(&mut self, range: &MemberRange) -> Result<Range<u64>, Error> {
        let end = if range.is_reversed {
            ListEnd::Back
        } else {
            ListEnd::Front
        };
        let within = match &range.bounds {
            RangeBounds::Rank(start, stop) => self.ranks_from(end, self.clamp_ranks(*start, *stop)),
            RangeBounds::Score(low, high) => {
                self.ranks_between(low, high, |draft, score: &Score, is_after| {
                    draft.rank(&if is_after {
                        score.sortable_end()
                    } else {
                        score.to_sortable()
                    })
                })?
            }
            RangeBounds::Member(low, high) => {
                let first = self
                    .sort_keys(0..self.size().min(1))?
                    .pop()
                    .unwrap_or_default();
                let score = first.get(..size_of::<u64>()).unwrap_or_default();
                self.ranks_between(low, high, |draft, member, is_after| {
                    draft.rank_of_content(score, member, is_after)
                })?
            }
        };
        let skipped = range.offset.min(within.end - within.start);
        let count = range.limit.min(within.end - within.start - skipped);
        Ok(match end {
            ListEnd::Front => within.start + skipped..within.start + skipped + count,
            ListEnd::Back => within.end - skipped - count..within.end - skipped,
        })
    }

    /// Returns the ranks between two bounds. `rank` returns the rank just before a bound's value or, if its last
    /// argument is set, just after it.
    fn ranks_between<T>(
        &mut self,
        low: &Bound<T>,
        high: &Bound<T>,
        rank: impl Fn(&mut Self, &T, bool) -> Result<u64, Error>,
    ) -> Result<Range<u64>, Error> {
        let start = match low {
            Bound::Included(value) => rank(self, value, false)?,
            Bound::Excluded(value) => rank(self, value, true)?,
            Bound::Unbounded => 0,
        };
        let end = match high {
            Bound::Included(value) => rank(self, value, true)?,
            Bound::Excluded(value) => rank(self, value, false)?,
            Bound::Unbounded => self.size(),
        };
        Ok(start..end.max(start))
    }
}
