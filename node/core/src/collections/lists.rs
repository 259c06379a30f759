//! Operations on lists.
//!
//! A pushed element gets the position next to the end that its zone sees. The id of the write follows
//! the position in the element's name, so concurrent pushes never replace each other.

use bytes::Bytes;
use meridian_causal::{ListEnd, MemberFailure, MemberResult, StoredMember};

use super::{Draft, MemberSource, counted, failed};
use crate::error::Error;

/// The position of the first element of a new list, which leaves room on both sides.
const FIRST_POSITION: u64 = 1 << 63;

/// The number of sort keys that a search for equal elements reads at a time.
const SEARCH_BATCH: u64 = 64;

fn element(position: u64, write_id: u64, value: &Bytes) -> StoredMember {
    let suffix = [position.to_be_bytes(), write_id.to_be_bytes()]
        .concat()
        .into();
    StoredMember {
        suffix,
        value: value.clone(),
        score: None,
    }
}

impl<S: MemberSource> Draft<S> {
    pub(super) fn push(
        &mut self,
        end: ListEnd,
        elements: &[Bytes],
        requires_list: bool,
    ) -> Result<MemberResult, Error> {
        if requires_list && self.size() == 0 {
            return Ok(counted(0));
        }
        let outermost = self
            .sort_keys(self.ranks_from(end, 0..self.size().min(1)))?
            .pop();
        let mut last = outermost.and_then(|key| key.first_chunk().copied().map(u64::from_be_bytes));
        for value in elements {
            let step = if end == ListEnd::Front { -1 } else { 1 };
            let position = last.map_or(FIRST_POSITION, |last| last.wrapping_add_signed(step));
            self.put(element(position, self.writer.id, value), None)?;
            last = Some(position);
        }
        Ok(counted(self.size()))
    }

    pub(super) fn place(&mut self, index: u32, elements: &[Bytes]) -> Result<MemberResult, Error> {
        for (position, value) in (FIRST_POSITION + u64::from(index)..).zip(elements) {
            let placed = element(position, 0, value);
            let replaced = self.get(&placed.suffix)?.map(|existing| existing.suffix);
            self.put(placed, replaced)?;
        }
        Ok(counted(self.size()))
    }

    pub(super) fn replace(&mut self, rank: i64, value: &Bytes) -> Result<MemberResult, Error> {
        let Some(suffix) = self.sort_keys(self.clamp_ranks(rank, rank))?.pop() else {
            return Ok(failed(if self.size() == 0 {
                MemberFailure::Absent
            } else {
                MemberFailure::NoSuchRank
            }));
        };
        let replacement = StoredMember {
            suffix: suffix.clone(),
            value: value.clone(),
            score: None,
        };
        self.put(replacement, Some(suffix))
            .map(|()| MemberResult::default())
    }

    pub(super) fn remove_equal(
        &mut self,
        value: &Bytes,
        end: ListEnd,
        limit: u64,
    ) -> Result<MemberResult, Error> {
        let (mut equal, mut searched) = (Vec::new(), 0);
        while searched < self.size() && (equal.len() as u64) < limit {
            let next = self.size().min(searched + SEARCH_BATCH);
            let mut keys = self.sort_keys(self.ranks_from(end, searched..next))?;
            if end == ListEnd::Back {
                keys.reverse();
            }
            for key in keys {
                if (equal.len() as u64) < limit
                    && self
                        .get(&key)?
                        .is_some_and(|element| element.value == value)
                {
                    equal.push(key);
                }
            }
            searched = next;
        }
        let count = equal.len() as u64;
        equal.into_iter().try_for_each(|key| self.remove(key))?;
        Ok(counted(count))
    }

    pub(super) fn trim(&mut self, start: i64, stop: i64) -> Result<MemberResult, Error> {
        let kept = self.clamp_ranks(start, stop);
        self.check_changed(self.size() - (kept.end - kept.start))?;
        self.remove_ranks(kept.end..self.size())?;
        self.remove_ranks(0..kept.start)
            .map(|_| MemberResult::default())
    }
}
