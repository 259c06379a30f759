//! Operations on the distinct members of a set or a sorted set.

use std::collections::BTreeSet;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    AddCondition, CollectionKind, Member, MemberResult, ScoreState, StoredMember, member_suffix,
};

use super::sorted_sets::is_skipped;
use super::{Draft, MemberSource, counted, returned};
use crate::error::Error;

impl<S: MemberSource> Draft<S> {
    pub(super) fn find(&mut self, members: &[Bytes]) -> Result<MemberResult, Error> {
        self.charge(members.len(), 0)?;
        let found = members
            .iter()
            .filter_map(|member| self.get(&member_suffix(member)).transpose());
        Ok(returned(&found.collect::<Result<Vec<_>, _>>()?))
    }

    /// Adds members. An existing member is written again, so that it survives a concurrent remove.
    pub(super) fn add(
        &mut self,
        members: &[Member],
        condition: AddCondition,
        counts_updates: bool,
    ) -> Result<MemberResult, Error> {
        self.charge(members.len(), 0)?;
        let mut count = 0;
        for member in members {
            let suffix = member_suffix(&member.value);
            let existing = self.get(&suffix)?;
            let old_score = existing.as_ref().map(|existing| existing.to_member().score);
            if is_skipped(condition, old_score, member.score) {
                continue;
            }
            count += u64::from(old_score.is_none_or(|old| counts_updates && old != member.score));
            let score = (self.kind == CollectionKind::SortedSet)
                .then(|| ScoreState::assigned(member.score, self.writer.id));
            let stored = StoredMember {
                suffix,
                value: member.value.clone(),
                score,
            };
            self.put(stored, existing.map(|existing| existing.sort_key()))?;
        }
        Ok(counted(count))
    }

    pub(super) fn remove_members(&mut self, members: &[Bytes]) -> Result<MemberResult, Error> {
        self.charge(members.len(), 0)?;
        let mut count = 0;
        for member in members {
            if let Some(existing) = self.get(&member_suffix(member))? {
                self.remove(existing.sort_key())?;
                count += 1;
            }
        }
        Ok(counted(count))
    }

    pub(super) fn sample(
        &mut self,
        count: u64,
        seed: u64,
        allows_repeats: bool,
    ) -> Result<MemberResult, Error> {
        self.choose(count, seed, allows_repeats)
            .map(|members| returned(&members))
    }

    pub(super) fn pop_random(&mut self, count: u64, seed: u64) -> Result<MemberResult, Error> {
        self.check_changed(count.min(self.size()))?;
        let members = self.choose(count, seed, false)?;
        members
            .iter()
            .try_for_each(|member| self.remove(member.sort_key()))?;
        Ok(returned(&members))
    }

    fn choose(
        &mut self,
        count: u64,
        seed: u64,
        allows_repeats: bool,
    ) -> Result<Vec<StoredMember>, Error> {
        let size = self.size();
        if size == 0 || (count >= size && !allows_repeats) {
            return self.members(0..size);
        }
        // Each pick is a search of the index, which costs more than a member of a range.
        self.charge(count.saturating_as::<usize>().saturating_mul(7), 0)?;
        let mut random = blake3::Hasher::new()
            .update(&seed.to_be_bytes())
            .finalize_xof();
        let (mut ranks, mut members) = (BTreeSet::new(), Vec::new());
        for pick in 0..count {
            let mut bytes = [0; 8];
            random.fill(&mut bytes);
            // Floyd's algorithm chooses distinct ranks.
            let last = if allows_repeats {
                size - 1
            } else {
                size - count + pick
            };
            let drawn = u64::from_be_bytes(bytes) % (last + 1);
            let rank = if allows_repeats || !ranks.contains(&drawn) {
                drawn
            } else {
                last
            };
            ranks.insert(rank);
            members.extend(self.members(rank..rank + 1)?);
        }
        Ok(members)
    }
}
